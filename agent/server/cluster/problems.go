package cluster

import (
	"context"
	"slices"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/telemetry/health"
	"lictor/rpc/wire"
)

const (
	// remoteHeadStart is how long a server of another datacenter may take before the next one is asked, too.
	remoteHeadStart = time.Second
	// tokenWait limits the lookup of a token that this server does not have. The lookup asks the leader, which may hang.
	tokenWait = 500 * time.Millisecond
)

// problemsMethod returns the method Health.Servers. The server that is called answers it, because there may be no leader.
func (e *admin) problemsMethod() call.Method {
	type answerFunc = call.Func[wire.DCSpecificRequest, wire.ServerProblems]
	m := call.InDatacenter(e.calls, wire.MethodHealthServers, call.InHandler, e.problems)
	return call.Wrap(m, func(ctx context.Context, original *wire.DCSpecificRequest, reply *wire.ServerProblems, answer answerFunc) error {
		req := *original
		req.HeadStart = remoteHeadStart
		return answer(ctx, &req, reply)
	})
}

// problems replies with the problems that the caller may see. While writes fail, the lookup of the token may fail too, because
// it needs the leader. The caller is then treated as one without rights, who learns only that writes fail.
func (e *admin) problems(ctx context.Context, req *wire.DCSpecificRequest, reply *wire.ServerProblems) error {
	// Concurrent callers share one diagnosis. It does not depend on their rights, and it makes many calls while there
	// is no leader.
	// A diagnosis that began before this call is good enough.
	problems, err := e.diagnoses.Do(ctx, struct{}{}, func() (wire.Problems, error) {
		found := e.cfg.Operator.Diagnose(ctx)
		return found, ctx.Err()
	})
	if err != nil {
		// The context has ended. Either this server is stopping, or the caller has gone and never sees the error.
		return wire.ErrStopping
	}
	writesFail := problems.StopWrites()
	if writesFail {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, tokenWait)
		defer cancel()
	}
	a, err := e.calls.Asker(ctx, req)
	if err != nil {
		if wire.RefusedByACLs(err) || !writesFail {
			return err
		}
		reply.Problems = health.WithoutRights(problems)
		return nil
	}
	if !a.SeesSome(acl.Node) {
		reply.Problems = health.WithoutRights(problems)
		return nil
	}
	mayReadNode := func(node string) bool { return a.May(acl.Node, node, acl.Read) }
	hasDetail := slices.ContainsFunc(problems, func(p wire.Problem) bool { return p.Detail != "" })
	readsOperator := hasDetail && a.May(acl.Operator, "", acl.Read) // ask only if needed: report mode records each check
	problems, reply.ResultsFilteredByACLs = problems.For(mayReadNode, readsOperator)
	reply.Problems, reply.Notices = problems.Split()
	return nil
}

package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/internal/plural"
	"lictor/rpc/wire"
)

// This file asks the servers why writes fail. If no server answers, this agent describes that problem itself.

const (
	// A call first goes to one server. If that server has not answered after a head start, other servers are asked too. problemsTimeout
	// covers the head start of a server that hangs, and the three seconds that the next server may need.
	problemsTimeout   = 5 * time.Second
	problemsHeadStart = time.Second
	// problemsInterval is how often a blocking query polls for problems, which have no index.
	problemsInterval = 2 * time.Second
	// lastResortTimeout limits each call that is made although the servers have problems.
	lastResortTimeout   = time.Second
	lastResortHeadStart = lastResortTimeout / 4
)

// askProblems returns the problems of the servers. The call is routed like a write. With older servers and servers of Consul, it
// finds out only whether a leader answers.
//
// If no server or no leader answers, askProblems returns that as a problem, and not as an error.
func (a *API) askProblems(ctx context.Context, r *request) (*wire.ServerProblems, error) {
	shortCtx, cancel := context.WithTimeout(ctx, problemsTimeout)
	defer cancel()
	req := wire.DCSpecificRequest{Datacenter: r.dc()}
	req.Token, req.From, req.HeadStart = r.token(), r.from, problemsHeadStart
	reply, err := callLictor[wire.ServerProblems](shortCtx, a, wire.MethodHealthServers, &req)
	if errors.Is(err, wire.ErrNoMethod) {
		reply, err = &wire.ServerProblems{}, a.tryLeader(shortCtx, req)
	}
	if err == nil {
		return reply, nil
	}
	noAnswer := shortCtx.Err() != nil || meansNoAnswer(err)
	requestEnded := ctx.Err() != nil
	if !noAnswer || requestEnded {
		return nil, err
	}
	if a.serverAnswers(ctx, req) { // a server is reachable, so the failed call has waited for a leader
		err = wire.ErrNoLeader
	}
	return a.noAnswerProblem(ctx, r, err), nil
}

// tryLeader makes a small consistent read, which every kind of server has, and which needs a leader with a majority.
func (a *API) tryLeader(ctx context.Context, req wire.DCSpecificRequest) error {
	read := wire.NodeSpecificRequest{Datacenter: req.Datacenter, Node: a.cfg.Data.Node, QueryOptions: req.QueryOptions}
	read.RequireConsistent = true
	_, err := sendRead[wire.IndexedHealthChecks](ctx, a, wire.MethodHealthNodeChecks, &read)
	return err
}

// serverAnswers reports whether any server answers a question that needs no leader.
func (a *API) serverAnswers(ctx context.Context, req wire.DCSpecificRequest) bool {
	ctx, cancel := context.WithTimeout(ctx, lastResortTimeout)
	defer cancel()
	req.AllowStale, req.HeadStart = true, lastResortHeadStart
	var leader string
	return a.cfg.Backend.RPC(ctx, wire.MethodStatusLeader, &req, &leader) == nil
}

// meansNoAnswer reports whether an error means that no server or no leader could be reached.
func meansNoAnswer(err error) bool {
	kinds := []error{wire.ErrNoServers, wire.ErrRemoteDCUnreachable, wire.ErrNoLeader, wire.ErrNotReady, context.DeadlineExceeded}
	_, network := errors.AsType[net.Error](err)
	return network || slices.ContainsFunc(kinds, func(kind error) bool { return errors.Is(err, kind) })
}

// noAnswerProblem returns the problem for a call that has failed with err, reduced to what the caller's token may see.
func (a *API) noAnswerProblem(ctx context.Context, r *request, err error) *wire.ServerProblems {
	p := a.whyNoAnswer(r.dc(), err)
	p.StopsWrites = true
	ctx, cancel := context.WithTimeout(ctx, lastResortTimeout)
	defer cancel()
	caller, authErr := a.cfg.Backend.Authorize(ctx, r.token())
	tokenIsKnown := authErr == nil // without servers, this agent knows only the tokens in its cache
	mayReadNode := func(node string) bool { return tokenIsKnown && caller.May(acl.Node, node, acl.Read) }
	hasOperatorRead := tokenIsKnown && caller.May(acl.Operator, "", acl.Read)
	visible, _ := wire.Problems{p}.For(mayReadNode, hasOperatorRead)
	return &wire.ServerProblems{Problems: visible}
}

// whyNoAnswer describes why a call to the servers of the datacenter dc has failed with err, and gives advice. For its own datacenter,
// this agent adds what gossip knows about the servers.
func (a *API) whyNoAnswer(dc string, err error) wire.Problem {
	if errors.Is(err, wire.ErrNoLeader) || errors.Is(err, wire.ErrNotReady) { // a server has answered, but has not described the problem
		return wire.Problem{
			Kind: wire.ProblemNoLeader, Text: string(wire.ErrNoLeader) + " answers.",
			Advice: "More than half of the servers must run and reach each other. To see which do: lictor members",
		}
	}
	p := wire.Problem{Kind: wire.ProblemUnreachable, Detail: cause(err)}
	if !a.isLocal(dc) {
		p.Text = "No server of the datacenter " + dc + " answers this agent."
		p.Advice = "Run lictor health in both datacenters, and check the network between their servers."
		return p
	}
	if errors.Is(err, wire.ErrOtherCluster) {
		p.Text, p.Advice = "The servers that run are of another cluster than this agent.", wire.OtherClusterAdvice
		return p
	}
	someServerAlive := false
	const wan = false
	for _, m := range a.cfg.Backend.Members(wan) {
		isServer := m.Tags["role"] == wire.ConsulService
		if isServer && m.Status != serf.StatusLeft {
			p.Others = append(p.Others, m.Name)
			someServerAlive = someServerAlive || m.Status == serf.StatusAlive
		}
	}
	slices.Sort(p.Others)
	p.Text = "No server answers this agent. It knows " + plural.List(p.Others) + "."
	switch {
	case len(p.Others) == 0:
		return wire.Problem{
			Kind: wire.ProblemNoServer, Text: wire.ProblemKinds[wire.ProblemNoServer],
			Advice: "Join a cluster with lictor join ADDRESS, or with retry_join in the agent's configuration. " +
				"If a join has failed, the agent's log says why.",
		}
	case someServerAlive:
		p.Advice = "Check that the servers run, and that this agent can reach their RPC port (ports.server)."
	default:
		p.Advice = "The servers are down, or this agent is cut off. Check that they run, and check the network."
	}
	return p
}

// unansweredError returns the error for a problem that has prevented a read. It begins like the error of any other read, because
// programs search for these words.
func (a *API) unansweredError(dc string, p wire.Problem) error {
	switch {
	case p.Kind == wire.ProblemNoServer:
		return wire.ErrNoServers
	case p.Kind != wire.ProblemUnreachable:
		return wire.ErrNoLeader
	case !a.isLocal(dc):
		return wire.ErrRemoteDCUnreachable
	}
	return fmt.Errorf("%w: %s", wire.ErrNoServers, p.Text)
}

// cause returns what an error says beyond "no answer": why a connection or its handshake has failed.
func cause(err error) string {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return op.Err.Error() // without the address, which differs from call to call
	}
	nothingNew := errors.Is(err, wire.ErrNoServers) || errors.Is(err, context.DeadlineExceeded) ||
		errors.Is(err, wire.ErrRemoteDCUnreachable)
	if nothingNew {
		return ""
	}
	return strings.ReplaceAll(err.Error(), "rpc: ", "")
}

package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/agent/telemetry/health"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// This file asks the servers for their problems. If no server answers, this agent describes that problem itself.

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

// askProblems returns the problems of the cluster. The call is routed like a write. With Consul servers, it finds out only
// whether a leader answers.
//
// If no server or no leader answers, askProblems returns that as a problem, and not as an error.
func (a *API) askProblems(ctx context.Context, r *handler.Request) (*wire.ServerProblems, error) {
	shortCtx, cancel := context.WithTimeout(ctx, problemsTimeout)
	defer cancel()
	req := wire.DCSpecificRequest{Datacenter: r.DC()}
	req.Token, req.From, req.HeadStart = r.Token(), r.From, problemsHeadStart
	reply, err := a.Servers.SendToLictor[wire.ServerProblems](shortCtx, wire.MethodHealthServers, &req)
	if errors.Is(err, wire.ErrNoMethod) {
		reply, err = &wire.ServerProblems{}, a.tryLeader(shortCtx, req)
	}
	if err == nil {
		return a.addVisible(ctx, r, reply, a.ownProblems(r)), nil
	}
	noAnswer := shortCtx.Err() != nil || health.MeansNoAnswer(err)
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
	read := wire.NodeSpecificRequest{Datacenter: req.Datacenter, Node: a.Node, QueryOptions: req.QueryOptions}
	read.RequireConsistent = true
	_, err := a.Servers.Send[wire.IndexedHealthChecks](ctx, wire.MethodHealthNodeChecks, &read)
	return err
}

// serverAnswers reports whether any server answers a question that needs no leader.
func (a *API) serverAnswers(ctx context.Context, req wire.DCSpecificRequest) bool {
	ctx, cancel := context.WithTimeout(ctx, lastResortTimeout)
	defer cancel()
	req.AllowStale, req.HeadStart = true, lastResortHeadStart
	var leader string
	return a.Servers.RPC(ctx, wire.MethodStatusLeader, &req, &leader) == nil
}

// ownProblems returns the problems that this agent finds in itself, if the request is about its datacenter.
func (a *API) ownProblems(r *handler.Request) wire.Problems {
	if a.OwnProblems == nil || !a.Servers.IsLocal(r.DC()) {
		return nil
	}
	return a.OwnProblems()
}

// addVisible adds to a report those of this agent's findings that the caller's token may see. They take precedence, because the
// servers know only the symptoms of a client agent, and not their causes.
func (a *API) addVisible(ctx context.Context, r *handler.Request, report *wire.ServerProblems, findings wire.Problems) *wire.ServerProblems {
	if len(findings) == 0 {
		return report
	}
	ctx, cancel := context.WithTimeout(ctx, lastResortTimeout)
	defer cancel()
	caller, authErr := a.Agent.Authorize(ctx, r.Token())
	tokenIsKnown := authErr == nil // without servers, this agent knows only the tokens in its cache
	mayReadNode := func(node string) bool { return tokenIsKnown && caller.May(acl.Node, node, acl.Read) }
	hasOperatorRead := tokenIsKnown && caller.May(acl.Operator, "", acl.Read)
	visible, hidSome := findings.For(mayReadNode, hasOperatorRead)
	if seesNoNode := !tokenIsKnown || !caller.MaySome(acl.Node, "", acl.Read); seesNoNode {
		visible, hidSome = health.WithoutRights(findings), false
	}
	merged := &wire.ServerProblems{QueryMeta: report.QueryMeta}
	merged.ResultsFilteredByACLs = merged.ResultsFilteredByACLs || hidSome
	merged.Problems, merged.Notices = health.Merge(visible, report.Problems, report.Notices).Split()
	return merged
}

// noAnswerProblem returns the report for a call that has failed with err.
func (a *API) noAnswerProblem(ctx context.Context, r *handler.Request, err error) *wire.ServerProblems {
	facts := health.NoAnswer{Err: err, Node: a.Node, Own: a.ownProblems(r)}
	if !a.Servers.IsLocal(r.DC()) {
		facts.Datacenter = r.DC()
	} else if a.UnansweredSince != nil {
		facts.Since = a.UnansweredSince()
	}
	for _, m := range a.Agent.Members(gossip.LAN) {
		if isServer := m.Tags["role"] == wire.ConsulService; isServer && m.Status != serf.StatusLeft {
			facts.Servers = append(facts.Servers, m.Name)
			facts.SomeAlive = facts.SomeAlive || m.Status == serf.StatusAlive
		}
	}
	slices.Sort(facts.Servers)
	return a.addVisible(ctx, r, &wire.ServerProblems{}, facts.Problems())
}

// unansweredError returns the error for a problem that has prevented a read. It begins like the error of any other read, because
// programs search for these words.
func (a *API) unansweredError(dc string, p wire.Problem) error {
	switch {
	case p.Kind == wire.ProblemNoServer:
		return wire.ErrNoServers
	case p.Kind != wire.ProblemUnreachable:
		return wire.ErrNoLeader
	case !a.Servers.IsLocal(dc):
		return wire.ErrRemoteDCUnreachable
	}
	return fmt.Errorf("%w: %s", wire.ErrNoServers, p.Text)
}

package guard

import (
	"cmp"
	"context"
	"time"

	"lictor/agent/acl/tokens"
	"lictor/agent/config"
	"lictor/rpc/wire"
)

// InReportMode reports whether access control only records what it would refuse.
func (g *Guard) InReportMode() bool { return g.Report.Observer() != nil }

// useReportMode starts or stops report mode.
func (g *Guard) useReportMode(c config.ACL) {
	if c.Enabled && c.Mode == config.ACLReport {
		g.Report.Start()
	} else {
		g.Report.Stop()
		g.needs.Forget()
	}
}

// NoteCall examines a call that has succeeded. In report mode, it remembers sessions and locks, which will need writes later.
func (g *Guard) NoteCall(method string, args, reply any) {
	if g.InReportMode() {
		g.needs.Note(g.cfg.Datacenter, method, args, reply)
	}
}

const (
	// SendUsesEvery is how often a client agent in ACL report mode sends its observations to the servers.
	SendUsesEvery = 10 * time.Second
	maxUsesSent   = 1024 // in one request
)

// SendUses sends this agent's observations in ACL report mode to the servers. Each observation is a use of a token: a request
// that the agent has permitted, or would have refused. After an error, the unsent observations are kept for the next call.
func (g *Guard) SendUses(ctx context.Context, call Call) {
	unsent := g.Report.Take()
	for len(unsent) > 0 {
		batch := unsent[:min(len(unsent), maxUsesSent)]
		if err := call(ctx, wire.MethodACLObserved, &wire.ACLObservedRequest{Uses: batch}, &wire.Empty{}); err != nil {
			g.cfg.Log.Debug("could not send the report about tokens to the servers, will retry", "error", err)
			g.Report.Add(unsent...)
			return
		}
		unsent = unsent[len(batch):]
	}
}

// AcceptNeedsQuery takes the payload of the gossip query wire.ACLNeedsQuery. It returns a function that tells the servers, for a
// report, what this agent will write later, or nil if the query gets no answer. registered returns what the agent's services and checks
// need. The agent answers whatever its own acl.mode is, because the servers decide about these writes.
func (g *Guard) AcceptNeedsQuery(payload []byte, registered func() []wire.ACLNeed, call Call) func(context.Context) {
	answer := g.needs.Accept(payload)
	if answer == nil {
		return nil
	}
	return func(agentCtx context.Context) {
		err := answer(agentCtx, func(ctx context.Context, req *wire.ACLNeedsRequest) error {
			if !g.cfg.Server {
				g.SendUses(agentCtx, call)
			}
			req.Node, req.MemberKey = g.cfg.Node, g.MemberKey()
			req.Needs = append(req.Needs, registered()...)
			for i, need := range req.Needs {
				req.Needs[i].Token = cmp.Or(need.Token, g.Token(tokens.Default)) // as for the real write
			}
			return call(ctx, wire.MethodACLNeeds, req, &wire.Empty{})
		})
		if err != nil {
			g.cfg.Log.Debug("could not tell the servers which permissions this agent needs", "error", err)
		}
	}
}

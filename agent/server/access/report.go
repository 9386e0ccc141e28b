package access

import (
	"context"
	"time"

	"lictor/agent/acl"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// This file has the RPC methods of report mode (acl.mode = "report"), in which access control records every decision and refuses
// only requests that need a right for the resource acl.

// reportTimeout is how long accessReport waits for another server.
const reportTimeout = 5 * time.Second

// accessReport returns the decisions that all servers of this datacenter have recorded, and those about what its agents will need.
func (e *ACLSystem) accessReport(ctx context.Context, req *wire.ACLReportRequest, reply *wire.ACLReportReply) error {
	if !e.Enabled() {
		return wire.ErrACLDisabled
	}
	merged := &acl.Report{}
	if !req.LocalOnly && e.InReportMode() && e.cfg.Query != nil {
		// This comes first, because client agents send their own decisions to a server before they answer.
		reply.MissingAgents, reply.UnknownSessions = e.gatherNeeds(ctx, merged)
	}
	if e.cfg.Settings.Report != nil {
		reply.Uses, reply.Dropped = e.cfg.Settings.Report.Uses()
	}
	if req.LocalOnly {
		return nil
	}
	merged.Add(reply.Uses...)
	for _, s := range e.cfg.Router.Servers(e.cfg.Datacenter) {
		if s.Name == e.cfg.Settings.Node {
			continue
		}
		localReq := *req
		localReq.LocalOnly = true
		var serverReply wire.ACLReportReply
		callCtx, cancel := context.WithTimeout(ctx, reportTimeout)
		err := e.cfg.Router.CallServer(callCtx, e.cfg.Datacenter, s.Addr, wire.MethodACLReport, &localReq, &serverReply)
		cancel()
		if err != nil {
			reply.Missing = append(reply.Missing, s.Name)
			continue
		}
		merged.Add(serverReply.Uses...)
		reply.Dropped += serverReply.Dropped
	}
	var droppedInMerge int
	reply.Uses, droppedInMerge = merged.Uses()
	reply.Dropped += droppedInMerge
	return nil
}

// maxObserved is the maximum number of uses in one request of a client agent.
const maxObserved = 4096

// observed records the decisions that a client agent has made itself. The agent may lie. That is acceptable, because the report is
// only advice to an operator.
func (e *ACLSystem) observed(_ context.Context, c *rpcserver.Call) error {
	var req wire.ACLObservedRequest
	if err := c.Decode(&req); err != nil {
		return err
	}
	if r := e.cfg.Settings.Report; r.Observer() != nil && len(req.Uses) <= maxObserved {
		r.Add(req.Uses...)
	}
	return c.Reply(wire.Empty{})
}

package access

import (
	"context"
	"time"

	"lictor/agent/acl"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file has the methods about report mode (acl.mode = "report"), in which access control decides
// everything and refuses nothing.

// reportTimeout is how long accessReport waits for another server.
const reportTimeout = 5 * time.Second

// accessReport returns what all servers of this datacenter have seen.
func (e *Control) accessReport(ctx context.Context, req *wire.ACLReportRequest, reply *wire.ACLReportReply) error {
	if !e.Enabled() {
		return wire.ErrACLDisabled
	}
	if e.cfg.Settings.Report != nil {
		reply.Uses, reply.Dropped = e.cfg.Settings.Report.Uses()
	}
	if req.LocalOnly {
		return nil
	}
	all := &acl.Report{}
	all.Add(reply.Uses...)
	for _, s := range e.cfg.Router.Servers(e.cfg.Datacenter) {
		if s.Name == e.cfg.Settings.Node {
			continue
		}
		only := *req
		only.LocalOnly = true
		var other wire.ACLReportReply
		asked, cancel := context.WithTimeout(ctx, reportTimeout)
		err := e.cfg.Router.CallServer(asked, e.cfg.Datacenter, s.Addr, wire.MethodACLReport, &only, &other)
		cancel()
		if err != nil {
			reply.Missing = append(reply.Missing, s.Name)
			continue
		}
		all.Add(other.Uses...)
		reply.Dropped += other.Dropped
	}
	var more int
	reply.Uses, more = all.Uses()
	reply.Dropped += more
	return nil
}

// maxObserved is the maximum number of uses in one request of a client agent.
const maxObserved = 4096

// observed takes what a client agent has decided itself. An agent can claim what it likes: the report is
// advice, and nothing follows it without an operator.
func (e *Control) observed(_ context.Context, c *rpc.Call) error {
	var req wire.ACLObservedRequest
	if err := c.Decode(&req); err != nil {
		return err
	}
	if r := e.cfg.Settings.Report; r.Observer() != nil && len(req.Uses) <= maxObserved {
		r.Add(req.Uses...)
	}
	return c.Reply(wire.Empty{})
}

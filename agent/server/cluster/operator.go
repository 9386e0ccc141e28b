package cluster

import (
	"context"
	"fmt"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// Operator answers the methods about Raft and autopilot. *leader.Cluster implements it. It does not
// forward calls. This package calls it only on the leader, except for Peers, RaftStats,
// RaftGetConfiguration and AutopilotGetConfiguration.
type Operator interface {
	// Peers returns the addresses of the servers in the Raft configuration.
	Peers(ctx context.Context, req *wire.DCSpecificRequest, reply *[]string) error
	RaftStats(ctx context.Context, req *wire.Empty, reply *wire.RaftStats) error

	RaftGetConfiguration(ctx context.Context, req *wire.DCSpecificRequest, reply *wire.RaftConfiguration) error
	RaftRemovePeerByAddress(ctx context.Context, req *wire.RaftRemovePeerRequest, reply *wire.Empty) error
	RaftRemovePeerByID(ctx context.Context, req *wire.RaftRemovePeerRequest, reply *wire.Empty) error
	ForceLeave(ctx context.Context, req *wire.ForceLeaveRequest, known *bool) error
	TransferLeader(ctx context.Context, req *wire.TransferLeaderRequest, reply *wire.TransferLeaderResponse) error

	AutopilotGetConfiguration(ctx context.Context, req *wire.DCSpecificRequest, reply *wire.AutopilotConfig) error
	AutopilotSetConfiguration(ctx context.Context, req *wire.AutopilotSetConfigRequest, reply *bool) error
	ServerHealth(ctx context.Context, req *wire.DCSpecificRequest, reply *wire.AutopilotHealth) error
	AutopilotState(ctx context.Context, req *wire.DCSpecificRequest, reply *wire.AutopilotState) error
}

func (e *admin) statusMethods() []call.Method {
	return []call.Method{
		call.Unary(e.calls, wire.MethodStatusPing, call.Free, func(context.Context, *wire.Empty, *wire.Empty) error { return nil }),
		call.Raw(wire.MethodStatusCallerAddress, call.Free, func(_ context.Context, c *rpc.Call) error { return c.Reply(c.Peer.IP().Unmap().String()) }),
		call.Routed(e.calls, wire.MethodStatusLeader, call.Free, nil, e.leader),
		call.Routed(e.calls, wire.MethodStatusPeers, call.Free, nil, operator(e, Operator.Peers)),
		call.Unary(e.calls, wire.MethodStatusRaftStats, call.Free, operator(e, Operator.RaftStats)), // only for servers
	}
}

func (e *admin) operatorMethods() []call.Method {
	return []call.Method{
		call.ReadOnce(e.calls, wire.MethodOperatorRaftGetConfiguration, call.To(acl.Operator, acl.Read), e.mayListServers, operator(e, Operator.RaftGetConfiguration)),
		call.ReadOnce(e.calls, wire.MethodOperatorAutopilotGetConfiguration, call.To(acl.Operator, acl.Read), e.calls.MayAnswer, operator(e, Operator.AutopilotGetConfiguration)),
		call.Routed(e.calls, wire.MethodOperatorServerHealth, call.To(acl.Operator, acl.Read), nil, operator(e, Operator.ServerHealth)),
		call.Routed(e.calls, wire.MethodOperatorAutopilotState, call.To(acl.Operator, acl.Read), nil, operator(e, Operator.AutopilotState)),
		call.Permitted(call.Routed(e.calls, wire.MethodOperatorRaftRemovePeerByAddress, call.To(acl.Operator, acl.Write), nil, operator(e, Operator.RaftRemovePeerByAddress)), e.mayRemovePeer),
		call.Permitted(call.Routed(e.calls, wire.MethodOperatorRaftRemovePeerByID, call.To(acl.Operator, acl.Write), nil, operator(e, Operator.RaftRemovePeerByID)), e.mayRemovePeer),
		call.Routed(e.calls, wire.MethodOperatorForceLeave, call.Needs(e.mayForceLeave), nil, operator(e, Operator.ForceLeave)),
		call.Routed(e.calls, wire.MethodOperatorTransferLeader, call.To(acl.Operator, acl.Write), nil, operator(e, Operator.TransferLeader)),
		call.Routed(e.calls, wire.MethodOperatorAutopilotSetConfiguration, call.To(acl.Operator, acl.Write), nil, operator(e, Operator.AutopilotSetConfiguration)),
		e.usageMethod(),
	}
}

// mayForceLeave lets operators remove the nodes of agents. A node that somebody has registered by hand also needs the
// right that its deregistration needs.
func (e *admin) mayForceLeave(a *call.Asker, req *wire.ForceLeaveRequest) error {
	if err := a.Require(acl.Operator, "", acl.Write); err != nil {
		return err
	}
	s := e.cfg.State()
	if _, n := s.Node(nil, req.Node); n == nil || len(s.ChecksWithID(req.Node, wire.SerfHealth)) > 0 {
		return nil
	}
	return a.Require(acl.Node, req.Node, acl.Write)
}

// mayListServers is like call.Methods.MayAnswer. But the Raft configuration is in the log and not in the state, and
// operators need it most while there is no leader.
func (e *admin) mayListServers(o *wire.QueryOptions) bool {
	addr, _ := e.cfg.Consensus.Leader()
	return e.calls.MayAnswer(o) || o.AllowStale && !o.RequireConsistent && addr == ""
}

// operator returns a handler that calls a method of e.cfg.Operator, which may be nil if nobody calls it.
func operator[Req, Reply any](e *admin, m func(Operator, context.Context, *Req, *Reply) error) call.Func[Req, Reply] {
	return func(ctx context.Context, req *Req, reply *Reply) error { return m(e.cfg.Operator, ctx, req, reply) }
}

// answerTimeout is how long mayRemovePeer waits for the answer of a server.
const answerTimeout = 2 * time.Second

// mayRemovePeer lets an operator remove a server that no longer answers through any agent. Only a server of this
// datacenter can remove one that still answers. Otherwise the certificate of a single client would be enough to
// destroy the cluster.
func (e *admin) mayRemovePeer(ctx context.Context, peer rpc.Peer, req *wire.RaftRemovePeerRequest) error {
	if !e.calls.Here(req.Datacenter) || peer.Classes()&wire.AllowServer != 0 {
		return nil
	}
	var conf wire.RaftConfiguration
	if err := e.cfg.Operator.RaftGetConfiguration(ctx, &wire.DCSpecificRequest{}, &conf); err != nil {
		return err
	}
	for _, s := range conf.Servers {
		if s.ID != req.ID && s.Address != req.Address {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, answerTimeout)
		defer cancel()
		if s.ID == e.cfg.NodeID || e.cfg.Router.CallServer(ctx, e.cfg.Datacenter, s.Address, wire.MethodStatusRaftStats, &wire.Empty{}, &wire.RaftStats{}) == nil {
			return fmt.Errorf("server %s (%s) still answers, so no client agent and no other datacenter can take it out of the cluster: "+
				"have it leave with lictor leave, or run this command on a server", s.Node, s.Address)
		}
	}
	return nil
}

// usageMethod returns a method that counts the nodes and services of one datacenter, or of
// each datacenter if the request is global. It never blocks.
func (e *admin) usageMethod() call.Method {
	one := call.Read(e.calls, wire.MethodOperatorUsage, call.To(acl.Operator, acl.Read), nil, func(s *state.Store, _ state.WatchSet, _ *wire.UsageRequest, reply *wire.UsageResponse) (uint64, error) {
		idx, usage := s.Usage()
		reply.Usage = map[string]wire.ServiceUsage{e.cfg.Datacenter: usage}
		return idx, nil
	})
	return call.Instead(one, func(ctx context.Context, in *wire.UsageRequest, reply *wire.UsageResponse, next call.Func[wire.UsageRequest, wire.UsageResponse]) error {
		req := *in
		req.Global, req.MinQueryIndex = false, 0
		if err := next(ctx, &req, reply); err != nil || !in.Global || !e.calls.Here(in.Datacenter) {
			return err
		}
		for _, dc := range e.cfg.Datacenters() {
			if dc == e.cfg.Datacenter {
				continue
			}
			var other wire.UsageResponse
			req.Datacenter = dc
			if err := next(ctx, &req, &other); err != nil {
				return fmt.Errorf("datacenter %s: %w", dc, err)
			}
			reply.Usage[dc] = other.Usage[dc]
		}
		return nil
	})
}

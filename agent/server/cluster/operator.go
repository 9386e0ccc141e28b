package cluster

import (
	"context"
	"fmt"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// Operator answers the methods about Raft and autopilot. *leader.Operator implements it. It does not
// forward calls. This package calls it only on the leader, except for Peers, RaftStats, CheckDisk, Diagnose,
// RaftGetConfiguration and AutopilotGetConfiguration.
type Operator interface {
	// Peers returns the addresses of the servers in the Raft configuration.
	Peers(ctx context.Context, req *wire.DCSpecificRequest, reply *[]string) error
	RaftStats(ctx context.Context, req *wire.Empty, reply *wire.RaftStats) error
	CheckDisk(ctx context.Context, req *wire.Empty, reply *wire.Empty) error
	// Diagnose returns the problems of the cluster, as this server sees them.
	Diagnose(ctx context.Context) wire.Problems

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
		call.Raw(wire.MethodStatusCallerAddress, call.Free, func(_ context.Context, c *rpcserver.Call) error {
			return c.Reply(c.Peer.IP().Unmap().String())
		}),
		call.Routed(e.calls, wire.MethodStatusLeader, call.Free, nil, e.leader),
		call.Routed(e.calls, wire.MethodStatusPeers, call.Free, nil, operator(e, Operator.Peers)),
		call.Unary(e.calls, wire.MethodStatusRaftStats, call.Free, operator(e, Operator.RaftStats)), // only for servers
		call.Unary(e.calls, wire.MethodStatusProbeDisk, call.Free, operator(e, Operator.CheckDisk)), // only for servers
	}
}

func (e *admin) leader(_ context.Context, _ *wire.DCSpecificRequest, reply *string) error {
	*reply, _ = e.cfg.Consensus.Leader()
	return nil
}

func (e *admin) operatorMethods() []call.Method {
	return []call.Method{
		call.ReadOnce(e.calls, wire.MethodOperatorRaftGetConfiguration, call.To(acl.Operator, acl.Read),
			e.mayListServers, operator(e, Operator.RaftGetConfiguration)),
		call.ReadOnce(e.calls, wire.MethodOperatorAutopilotGetConfiguration, call.To(acl.Operator, acl.Read),
			e.calls.MayAnswer, operator(e, Operator.AutopilotGetConfiguration)),
		call.Routed(e.calls, wire.MethodOperatorServerHealth, call.To(acl.Operator, acl.Read), nil, operator(e, Operator.ServerHealth)),
		call.Routed(e.calls, wire.MethodOperatorAutopilotState, call.To(acl.Operator, acl.Read), nil, operator(e, Operator.AutopilotState)),
		call.Permitted(
			call.Routed(e.calls, wire.MethodOperatorRaftRemovePeerByAddress, call.To(acl.Operator, acl.Write),
				nil, operator(e, Operator.RaftRemovePeerByAddress)),
			e.mayRemovePeer),
		call.Permitted(
			call.Routed(e.calls, wire.MethodOperatorRaftRemovePeerByID, call.To(acl.Operator, acl.Write),
				nil, operator(e, Operator.RaftRemovePeerByID)),
			e.mayRemovePeer),
		call.Routed(e.calls, wire.MethodOperatorForceLeave, call.Needs(e.mayForceLeave), nil, operator(e, Operator.ForceLeave)),
		call.Routed(e.calls, wire.MethodOperatorTransferLeader, call.To(acl.Operator, acl.Write),
			nil, operator(e, Operator.TransferLeader)),
		call.Routed(e.calls, wire.MethodOperatorAutopilotSetConfiguration, call.To(acl.Operator, acl.Write),
			nil, operator(e, Operator.AutopilotSetConfiguration)),
		e.usageMethod(),
		e.problemsMethod(),
	}
}

// mayForceLeave requires operator:write to remove the node of an agent. A node that was registered by hand also
// requires node:write, as its deregistration does.
func (e *admin) mayForceLeave(a *call.Asker, req *wire.ForceLeaveRequest) error {
	if err := a.Require(acl.Operator, "", acl.Write); err != nil {
		return err
	}
	s := e.cfg.State()
	_, node := s.Node(nil, req.Node)
	registeredByHand := node != nil && len(s.ChecksWithID(req.Node, wire.SerfHealth)) == 0 // only agents have this check
	if !registeredByHand {
		return nil
	}
	return a.Require(acl.Node, req.Node, acl.Write)
}

// mayListServers is like call.Methods.MayAnswer, but also permits a stale read whenever there is no leader. The Raft
// configuration is in the log and not in the state, and operators need it most while there is no leader.
func (e *admin) mayListServers(o *wire.QueryOptions) bool {
	addr, _ := e.cfg.Consensus.Leader()
	staleWithoutLeader := o.AllowStale && !o.RequireConsistent && addr == ""
	return e.calls.MayAnswer(o) || staleWithoutLeader
}

// operator returns a handler that calls the method m of e.cfg.Operator. e.cfg.Operator may be nil if the handler is never called.
func operator[Req, Reply any](e *admin, m func(Operator, context.Context, *Req, *Reply) error) call.Func[Req, Reply] {
	return func(ctx context.Context, req *Req, reply *Reply) error { return m(e.cfg.Operator, ctx, req, reply) }
}

// answerTimeout is how long mayRemovePeer waits for the answer of a server.
const answerTimeout = 2 * time.Second

// mayRemovePeer decides who may remove a server from the Raft configuration. A server that does not answer may be
// removed through any agent. A server that answers may be removed only by a server of this datacenter, or by the holder
// of a token with operator:write. Otherwise the certificate of a single client would be enough to destroy the cluster.
func (e *admin) mayRemovePeer(ctx context.Context, peer rpcserver.Peer, req *wire.RaftRemovePeerRequest) error {
	// A request for another datacenter is forwarded, and the servers there decide.
	if !e.calls.Here(req.Datacenter) || peer.Classes()&wire.AllowServer != 0 {
		return nil
	}
	operatorWrite := acl.Permission{Resource: acl.Operator, Level: acl.Write}
	if a, err := e.calls.Asker(ctx, req); err == nil && a.RequireWithKnownToken(operatorWrite) == nil {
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
		if s.ID == e.cfg.NodeID || e.serverAnswers(ctx, s.Address) {
			return fmt.Errorf("server %s (%s) still answers, so no client agent and no other datacenter can take it out of the cluster: "+
				"have it leave with lictor leave, or run this command on a server", s.Node, s.Address)
		}
	}
	return nil
}

// serverAnswers reports whether the server of this datacenter at addr answers a call within answerTimeout.
func (e *admin) serverAnswers(ctx context.Context, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	return e.cfg.Router.CallServer(ctx, e.cfg.Datacenter, addr, wire.MethodStatusRaftStats, &wire.Empty{}, &wire.RaftStats{}) == nil
}

// usageMethod returns a method that counts the nodes and services of one datacenter, or of
// each datacenter if the request is global. A blocking query waits only for a change in the datacenter that the request names.
func (e *admin) usageMethod() call.Method {
	singleDatacenter := call.Read(e.calls, wire.MethodOperatorUsage, call.To(acl.Operator, acl.Read), nil,
		func(s *state.Store, ws state.WatchSet, _ *wire.UsageRequest, reply *wire.UsageResponse) (uint64, error) {
			idx, usage := s.Usage(ws)
			reply.Usage = map[string]wire.ServiceUsage{e.cfg.Datacenter: usage}
			return idx, nil
		})
	return call.Wrap(singleDatacenter, func(
		ctx context.Context, original *wire.UsageRequest, reply *wire.UsageResponse, next call.Func[wire.UsageRequest, wire.UsageResponse],
	) error {
		if err := next(ctx, original, reply); err != nil {
			return err
		}
		if !original.Global || !e.calls.Here(original.Datacenter) {
			return nil
		}
		req := *original
		req.Global, req.MinQueryIndex = false, 0
		for _, dc := range e.cfg.Router.Datacenters() { // without those that are down
			if dc == e.cfg.Datacenter {
				continue
			}
			var remote wire.UsageResponse
			req.Datacenter = dc
			if err := next(ctx, &req, &remote); err != nil {
				return fmt.Errorf("datacenter %s: %w", dc, err)
			}
			reply.Usage[dc] = remote.Usage[dc]
		}
		return nil
	})
}

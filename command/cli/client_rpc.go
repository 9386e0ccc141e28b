package cli

import (
	"cmp"
	"context"
	"errors"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/httpapi/trust"
	"lictor/agent/localrpc"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// RPCClient implements AgentClient over the local RPC.
type RPCClient struct{ *localrpc.Client }

// DialRPC connects to the local RPC at t. Unlike Dial, it never falls back to the HTTP API.
func DialRPC(ctx context.Context, t Target) (AgentClient, error) {
	c, err := localrpc.Dial(ctx, t.RPCAddr, localrpc.Options{AuthKey: t.RPCAuth, Token: t.Token})
	if err != nil {
		return nil, explainRPC(t.RPCAddr, err)
	}
	return &RPCClient{c}, nil
}

// noLocalRPC reports whether DialRPC failed because no agent serves its local RPC at the
// address.
func noLocalRPC(err error) bool { return isDialError(err) || errors.Is(err, localrpc.ErrProtocol) }

// Members implements AgentClient.
func (r *RPCClient) Members(ctx context.Context, kind gossip.Kind) ([]*api.AgentMember, error) {
	list, err := r.Client.Members(ctx, kind)
	if err != nil {
		return nil, err
	}
	out := make([]*api.AgentMember, 0, len(list))
	for _, m := range list {
		// The local RPC sends the status as a name, and the API type needs its number. An unknown name becomes StatusNone.
		status := serf.StatusFailed
		for status > serf.StatusNone && status.String() != m.Status {
			status--
		}
		out = append(out, &api.AgentMember{
			Name: m.Name, Addr: m.Addr.String(), Port: m.Port, Tags: m.Tags, Status: int(status),
			ProtocolMin: m.ProtocolMin, ProtocolMax: m.ProtocolMax, ProtocolCur: m.ProtocolCur,
			DelegateMin: m.DelegateMin, DelegateMax: m.DelegateMax, DelegateCur: m.DelegateCur,
		})
	}
	return out, nil
}

// Keyring implements AgentClient. It turns the errors of single pools and nodes into an error of the call. To the error "No
// known Consul servers", it adds which servers are down.
func (r *RPCClient) Keyring(ctx context.Context, req *wire.KeyringRequest) ([]*wire.KeyringResponse, error) {
	res, err := r.Client.Keyring(ctx, req)
	if IsKind(err, wire.ErrNoServers) {
		if members, listErr := r.Members(ctx, gossip.LAN); listErr == nil {
			return nil, advise(err, string(wire.ErrNoServers)+": "+quorumAdvice(members, nil), "")
		}
	}
	return res, cmp.Or(err, trust.KeyringErrors(res, Escape))
}

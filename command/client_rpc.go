package command

import (
	"cmp"
	"context"
	"errors"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/httpapi"
	"lictor/agent/localrpc"
	"lictor/rpc/wire"
)

// rpcClient implements agentClient over the local RPC.
type rpcClient struct{ *localrpc.Client }

func dialRPC(ctx context.Context, t target) (agentClient, error) {
	c, err := localrpc.Dial(ctx, t.RPCAddr, localrpc.Options{AuthKey: t.RPCAuth, Token: t.Token})
	if err != nil {
		return nil, explainRPC(t.RPCAddr, err)
	}
	return &rpcClient{c}, nil
}

// noLocalRPC reports whether dialRPC failed because no agent serves its local RPC at the
// address.
func noLocalRPC(err error) bool { return isDialError(err) || errors.Is(err, localrpc.ErrProtocol) }

func (r *rpcClient) Members(ctx context.Context, wan bool) ([]*api.AgentMember, error) {
	list, err := r.Client.Members(ctx, wan)
	if err != nil {
		return nil, err
	}
	out := make([]*api.AgentMember, 0, len(list))
	for _, m := range list {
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

// Keyring adds the state of the servers to the error "No known Consul servers".
func (r *rpcClient) Keyring(ctx context.Context, req *wire.KeyringRequest) ([]*wire.KeyringResponse, error) {
	res, err := r.Client.Keyring(ctx, req)
	if isKind(err, wire.ErrNoServers) {
		if members, listErr := r.Members(ctx, false); listErr == nil {
			return nil, advise(err, string(wire.ErrNoServers)+": "+quorum(members, nil), "")
		}
	}
	return res, cmp.Or(err, httpapi.KeyringErrors(res, clean))
}

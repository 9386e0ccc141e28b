package gossipkeys

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/gossip"
	"lictor/plural"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// keyringTimeout limits the time for the answer of one other datacenter to a keyring
// operation. It must be enough for a gossip query there and for the way there and back.
const keyringTimeout = 30 * time.Second

// keyringMethod returns the method that lists and changes the gossip keys. Servers of
// this datacenter and operators see the keys and may change them. Any other caller may be
// a thief who has only the certificate of a client, or of a server of another datacenter.
// Such a caller sees fingerprints, from which its agent recognizes the keys that it has.
// It may change keys only if it proves that it has one of them. So a machine that a key
// rotation has locked out cannot come back with its certificate alone. Agents of Consul
// send no proof and know no fingerprints: see consulWithKey.
func (k *Manager) keyringMethod() call.Method {
	m := call.Unary(k.calls, wire.MethodInternalKeyringOperation, call.Needs(mayUseKeyring), func(ctx context.Context, req *wire.KeyringRequest, reply *wire.KeyringResponses) error {
		resp, err := k.Keyring(ctx, req)
		if err != nil {
			return err
		}
		*reply = *resp
		return nil
	})
	m.Handle = func(ctx context.Context, c *rpc.Call) error {
		var req wire.KeyringRequest
		if err := c.Decode(&req); err != nil {
			return err
		}
		trusted := c.Peer.Classes()&(wire.AllowServer|wire.AllowCLI) != 0
		pool := k.sharedPool(c.Peer)
		member := !trusted && len(req.Proof) == 0 && consulWithKey(ctx, pool, c.Peer)
		if !trusted && !member {
			if err := k.mayChangeKeys(c.Peer, pool, &req); err != nil {
				return err
			}
		}
		var resp wire.KeyringResponses
		if err := k.calls.Call(ctx, m.Name, &req, &resp); err != nil {
			return err
		}
		if !trusted {
			resp.RenameKeys(gossip.KeyName)
		}
		if member { // it could ask any member for the keys of this pool
			resp.RenameKeys(gossip.KeyFinder("", pool))
		}
		return c.Reply(&resp)
	}
	return m
}

func mayUseKeyring(a *call.Asker, req *wire.KeyringRequest) error {
	level := acl.Write
	if req.Operation == wire.KeyringList {
		level = acl.Read
	}
	return a.Require(acl.Keyring, "", level)
}

// errNoProof means that the caller did not prove that it has a gossip key.
var errNoProof = errors.New("the gossip keys were not changed: the agent that asked did not prove that it has one of them; " +
	"run the command on a server of this datacenter, or on an agent that is in its gossip")

// sharedPool returns the pool that a peer shares with this server: the LAN pool for a client agent, the WAN pool for a
// server of another datacenter. It may be nil.
func (k *Manager) sharedPool(peer rpc.Peer) *gossip.Pool {
	if peer.Classes()&wire.AllowRemoteServer != 0 {
		return k.cfg.WAN
	}
	return k.cfg.LAN
}

// consulWithKey reports whether an agent of Consul at the address of a peer is a member of a pool, and has its present key.
// That is as good as a proof, because such a member can list and change the keys of the pool by gossip.
func consulWithKey(ctx context.Context, pool *gossip.Pool, peer rpc.Peer) bool {
	if pool == nil {
		return false
	}
	all := pool.Members()
	i := slices.IndexFunc(all, func(m serf.Member) bool {
		return m.Status == serf.StatusAlive && members.HasAddr(&m, peer.IP()) && !members.Parse(m).IsLictor()
	})
	return i >= 0 && pool.HasKey(ctx, all[i])
}

// mayChangeKeys returns an error if a peer does not prove that it has a key of the pool.
func (k *Manager) mayChangeKeys(peer rpc.Peer, pool *gossip.Pool, req *wire.KeyringRequest) error {
	switch req.Operation {
	case wire.KeyringInstall, wire.KeyringUse, wire.KeyringRemove:
	default:
		return nil // other operations change nothing
	}
	switch {
	case pool == nil, !pool.Encrypted():
		return gossip.ErrNotEncrypted
	case pool.Proves(req.Claim(), req.Proof):
		return nil
	}
	if k.logLimit.Allow("keyring", peer.IP().String()) {
		k.log.Warn("refused to change the gossip keys", "operation", req.Operation, "from", peer.String(), "reason", "no proof that it has one of them")
	}
	return errNoProof
}

// Keyring runs a keyring operation on this server's WAN and LAN pools, and through other
// servers on the LAN pools of all other datacenters. The errors of single pools and nodes
// are in the responses. Keyring itself returns an error only if the request is invalid or
// could not be run at all. It waits for the slowest datacenter, but not longer than
// keyringTimeout.
func (k *Manager) Keyring(ctx context.Context, req *wire.KeyringRequest) (*wire.KeyringResponses, error) {
	switch req.Operation {
	case wire.KeyringList, wire.KeyringInstall, wire.KeyringUse, wire.KeyringRemove:
	default:
		return nil, fmt.Errorf("invalid keyring operation %.32q", req.Operation)
	}
	if req.LocalOnly && req.Operation != wire.KeyringList {
		return nil, errors.New("argument 'local-only' can only be used for list requests")
	}

	if req.Operation == wire.KeyringRemove && !req.Forwarded {
		if refused, err := k.mayRemove(ctx, req); err != nil || refused != nil {
			return refused, err
		}
	}
	return k.everywhere(ctx, req), nil
}

// mayRemove checks that no node of any pool still encrypts with the key. Without this check,
// some pools would remove a key that others still need. It returns nil if the key can be
// removed, and otherwise the responses that say why not.
func (k *Manager) mayRemove(ctx context.Context, req *wire.KeyringRequest) (*wire.KeyringResponses, error) {
	list := *req
	list.Operation = wire.KeyringList
	found := k.everywhere(ctx, &list)
	refused := false
	for _, r := range found.Responses {
		switch n := r.PrimaryKeys[req.Key]; {
		case r.Error != "":
			r.Error = "nothing was removed, because it is not known whether every node has stopped using the key: " + r.Error
		case n > 0:
			r.Error = fmt.Sprintf("Removing the primary key is not allowed: %d of %s %s with it", n, plural.Count(r.NumNodes, "node"), plural.Pick(n, "encrypts", "encrypt"))
		default:
			continue
		}
		refused = true
	}
	if !refused {
		return nil, nil
	}
	for _, r := range found.Responses {
		r.Keys, r.PrimaryKeys = nil, nil
	}
	return found, nil
}

// everywhere runs an operation on all pools at the same time.
func (k *Manager) everywhere(ctx context.Context, req *wire.KeyringRequest) *wire.KeyringResponses {
	others := k.otherDatacenters(req)
	results := make([]*wire.KeyringResponse, 2, 2+len(others))
	remote := make([][]*wire.KeyringResponse, len(others))
	var ops sync.WaitGroup
	if !req.Forwarded && k.cfg.WAN != nil {
		ops.Go(func() { results[0] = k.poolKeyring(k.cfg.WAN, true, req) })
	}
	ops.Go(func() { results[1] = k.poolKeyring(k.cfg.LAN, false, req) })
	for i, dc := range others {
		ops.Go(func() { remote[i] = k.remoteKeyring(ctx, dc, req) })
	}
	ops.Wait()

	for _, r := range remote {
		results = append(results, r...)
	}
	results = slices.DeleteFunc(results, func(r *wire.KeyringResponse) bool { return r == nil })
	return &wire.KeyringResponses{Responses: results}
}

// otherDatacenters returns the datacenters to which a request is forwarded, sorted by name.
func (k *Manager) otherDatacenters(req *wire.KeyringRequest) []string {
	if req.Forwarded || req.LocalOnly || k.cfg.WAN == nil {
		return nil
	}
	var dcs []string
	for _, s := range members.Servers(k.cfg.WAN.Members()) {
		if s.Alive() && s.Datacenter != k.cfg.Datacenter {
			dcs = append(dcs, s.Datacenter)
		}
	}
	slices.Sort(dcs)
	return slices.Compact(dcs)
}

func (k *Manager) poolKeyring(pool *gossip.Pool, wan bool, req *wire.KeyringRequest) *wire.KeyringResponse {
	r, err := pool.Keyring(req.Operation, req.Key, req.RelayFactor)
	resp := &wire.KeyringResponse{WAN: wan, Datacenter: k.cfg.Datacenter}
	if r != nil {
		resp.Messages, resp.Keys, resp.PrimaryKeys, resp.NumNodes = r.Messages, r.Keys, r.PrimaryKeys, r.NumNodes
	}
	if err != nil {
		resp.Error = err.Error()
	}
	return resp
}

func (k *Manager) remoteKeyring(ctx context.Context, dc string, req *wire.KeyringRequest) []*wire.KeyringResponse {
	ctx, cancel := context.WithTimeout(ctx, keyringTimeout)
	defer cancel()
	fwd := *req
	fwd.Datacenter, fwd.Forwarded, fwd.Proof = dc, true, k.cfg.WAN.Prove(req.Claim())
	var reply wire.KeyringResponses
	if err := k.cfg.Access.CallRemote(ctx, wire.MethodInternalKeyringOperation, &fwd, &reply, rpc.CallOptions{Datacenter: dc}); err != nil {
		return []*wire.KeyringResponse{{Datacenter: dc, Error: err.Error()}}
	}
	reply.RenameKeys(gossip.KeyFinder(req.Key, k.cfg.LAN, k.cfg.WAN))
	return reply.Responses
}

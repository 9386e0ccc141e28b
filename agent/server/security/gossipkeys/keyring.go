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
	m := call.Unary(k.calls, wire.MethodInternalKeyringOperation, call.Needs(mayUseKeyring), k.keyring)
	m.Handle = call.WithPeer(func(ctx context.Context, peer rpc.Peer, req *wire.KeyringRequest) (*wire.KeyringResponses, error) {
		trusted := peer.Classes()&(wire.AllowServer|wire.AllowCLI) != 0
		pool := k.sharedPool(peer)
		member := !trusted && len(req.Proof) == 0 && consulWithKey(ctx, pool, peer)
		if !trusted && !member {
			if err := k.mayChangeKeys(peer, pool, req); err != nil {
				return nil, err
			}
		}
		reply := &wire.KeyringResponses{}
		if err := k.calls.Call(ctx, m.Name, req, reply); err != nil {
			return nil, err
		}
		if !trusted {
			reply.RenameKeys(gossip.KeyName)
		}
		if member { // it could ask any member for the keys of this pool
			reply.RenameKeys(gossip.KeyFinder("", pool))
		}
		return reply, nil
	})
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

func changesKeys(req *wire.KeyringRequest) bool {
	return req.Operation == wire.KeyringInstall || req.Operation == wire.KeyringUse || req.Operation == wire.KeyringRemove
}

// mayChangeKeys returns an error if a peer does not prove that it has a key of the pool.
func (k *Manager) mayChangeKeys(peer rpc.Peer, pool *gossip.Pool, req *wire.KeyringRequest) error {
	switch {
	case !changesKeys(req):
		return nil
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

// keyring runs a keyring operation on this server's WAN and LAN pools, and through other
// servers on the LAN pools of all other datacenters. The errors of single pools and nodes
// are in the responses. keyring itself returns an error only if the request is invalid.
// It waits for the slowest datacenter, but not longer than keyringTimeout.
func (k *Manager) keyring(ctx context.Context, req *wire.KeyringRequest, reply *wire.KeyringResponses) error {
	switch {
	case req.Operation != wire.KeyringList && !changesKeys(req):
		return fmt.Errorf("invalid keyring operation %.32q", req.Operation)
	case req.Operation != wire.KeyringList && req.LocalOnly:
		return errors.New("argument 'local-only' can only be used for list requests")
	}
	*reply = wire.KeyringResponses{Responses: k.run(ctx, req)}
	return nil
}

// run is keyring for a valid request. Before it removes a key, it checks that no node of any pool still encrypts with it.
// Otherwise some pools would remove a key that others still need.
func (k *Manager) run(ctx context.Context, req *wire.KeyringRequest) []*wire.KeyringResponse {
	if req.Operation != wire.KeyringRemove || req.Forwarded {
		return k.everywhere(ctx, req)
	}
	list := *req
	list.Operation = wire.KeyringList
	found, refused := k.everywhere(ctx, &list), false
	for _, r := range found {
		if n := r.PrimaryKeys[req.Key]; r.Error != "" {
			r.Error = "nothing was removed, because it is not known whether every node has stopped using the key: " + r.Error
		} else if n > 0 {
			r.Error = fmt.Sprintf("Removing the primary key is not allowed: %d of %s %s with it", n, plural.Count(r.NumNodes, "node"), plural.Pick(n, "encrypts", "encrypt"))
		}
		r.Keys, r.PrimaryKeys = nil, nil
		refused = refused || r.Error != ""
	}
	if refused {
		return found
	}
	return k.everywhere(ctx, req)
}

// everywhere runs an operation on all pools at the same time.
func (k *Manager) everywhere(ctx context.Context, req *wire.KeyringRequest) []*wire.KeyringResponse {
	others := k.otherDatacenters(req)
	results := make([][]*wire.KeyringResponse, 2+len(others))
	var ops sync.WaitGroup
	if !req.Forwarded && k.cfg.WAN != nil {
		ops.Go(func() { results[0] = append(results[0], k.poolKeyring(k.cfg.WAN, true, req)) })
	}
	ops.Go(func() { results[1] = append(results[1], k.poolKeyring(k.cfg.LAN, false, req)) })
	for i, dc := range others {
		ops.Go(func() { results[2+i] = k.remoteKeyring(ctx, dc, req) })
	}
	ops.Wait()
	return slices.DeleteFunc(slices.Concat(results...), func(r *wire.KeyringResponse) bool { return r == nil }) // another datacenter can send nil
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

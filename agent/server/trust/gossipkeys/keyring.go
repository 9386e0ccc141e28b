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
	"lictor/internal/text/plural"
	rpcroute "lictor/rpc/client/route"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// keyringTimeout limits the wait for another datacenter's reply to a keyring operation. It must cover a gossip query in that
// datacenter and the round trip.
const keyringTimeout = 30 * time.Second

// keyringMethod returns the method that lists and changes the gossip keys. Every caller needs the ACL right for the keyring. Beyond
// that, there are three kinds of callers:
//
//   - Servers of this datacenter and operators are trusted. They see the keys, and may change them.
//   - An agent of Consul cannot prove in its request that it has a key, and cannot read fingerprints of keys. If it has the current key
//     (see isConsulWithKey), it may change keys, and sees the keys of the pool that it shares with this server.
//   - Any other caller may be an attacker who has only the certificate of a client, or of a server of another datacenter. It sees
//     fingerprints, from which an agent recognizes its own keys. It may change keys only if it proves that it has a current key. So a
//     machine that a key rotation has locked out cannot come back with its certificate alone.
func (k *Manager) keyringMethod() call.Method {
	m := call.Unary(k.calls, wire.MethodInternalKeyringOperation, call.Needs(mayUseKeyring), k.keyring)
	m.Handle = call.WithPeer(func(ctx context.Context, peer rpcserver.Peer, req *wire.KeyringRequest) (*wire.KeyringResponses, error) {
		trusted := peer.Classes()&(wire.AllowServer|wire.AllowCLI) != 0
		pool := k.sharedPool(peer, req)
		isConsulMember := !trusted && len(req.Proof) == 0 && isConsulWithKey(ctx, pool, peer)
		if !trusted && !isConsulMember {
			if err := k.authorizeKeyChange(peer, pool, req); err != nil {
				return nil, err
			}
		}
		reply := &wire.KeyringResponses{}
		if err := k.calls.Call(ctx, m.Name, req, reply); err != nil {
			return nil, err
		}
		if !trusted { // replace the keys by their fingerprints
			reply.RenameKeys(gossip.KeyName)
		}
		if isConsulMember { // put the keys of the shared pool back: the member can list those by gossip anyway
			reply.RenameKeys(gossip.KeyFinder("", pool))
		}
		return reply, nil
	})
	return m
}

func mayUseKeyring(a *call.Asker, req *wire.KeyringRequest) error {
	return a.Require(acl.Keyring, "", neededLevel(req))
}

func neededLevel(req *wire.KeyringRequest) acl.Level {
	if req.Operation == wire.KeyringList {
		return acl.Read
	}
	return acl.Write
}

// errNoProof means that the caller did not prove that it has a gossip key.
var errNoProof = errors.New("the gossip keys were not changed: the requesting agent did not prove that it has one of them; " +
	"run the command on a server in this datacenter, or on an agent in its gossip pool")

// sharedPool returns the pool that a peer shares with this server: the LAN pool for a client agent, the WAN pool for a
// server of another datacenter. If the peer's address belongs to both, its proof decides. The result may be nil.
func (k *Manager) sharedPool(peer rpcserver.Peer, req *wire.KeyringRequest) *gossip.Pool {
	mayBeRemote, mayBeClient := peer.Classes()&wire.AllowRemoteServer != 0, peer.Classes()&wire.AllowClient != 0
	provesWAN := func() bool { return k.cfg.WAN != nil && k.cfg.WAN.Proves(req.Claim(), req.Proof) }
	if mayBeRemote && (!mayBeClient || provesWAN()) {
		return k.cfg.WAN
	}
	return k.cfg.LAN
}

// isConsulWithKey reports whether the pool has a live Consul agent at the peer's address, and that agent has the current key.
// That is as good as a proof, because such a member can list and change the keys of the pool by gossip.
func isConsulWithKey(ctx context.Context, pool *gossip.Pool, peer rpcserver.Peer) bool {
	if pool == nil {
		return false
	}
	membersAtAddr := pool.MembersAt(peer.IP())
	i := slices.IndexFunc(membersAtAddr, func(m serf.Member) bool { return m.Status == serf.StatusAlive && !members.Parse(m).IsLictor() })
	return i >= 0 && pool.HasKey(ctx, membersAtAddr[i])
}

func changesKeys(req *wire.KeyringRequest) bool {
	return req.Operation == wire.KeyringInstall || req.Operation == wire.KeyringUse || req.Operation == wire.KeyringRemove
}

// authorizeKeyChange returns an error if the request changes keys, and the peer does not prove that it has a key of the pool.
func (k *Manager) authorizeKeyChange(peer rpcserver.Peer, pool *gossip.Pool, req *wire.KeyringRequest) error {
	switch {
	case !changesKeys(req):
		return nil
	case pool == nil, !pool.Encrypted():
		return gossip.ErrNotEncrypted
	case pool.Proves(req.Claim(), req.Proof):
		return nil
	}
	if k.logLimit.Allow("keyring", peer.IP().String()) {
		k.log.Warn("refused to change the gossip keys",
			"operation", req.Operation, "from", peer.String(), "reason", "no proof that it has one of them")
	}
	return errNoProof
}

// keyring runs a keyring operation on this server's WAN and LAN pools, and through other
// servers on the LAN pools of all other datacenters. The errors of single pools and nodes
// are in the responses. keyring itself returns an error only if the request is invalid or refused.
// It waits for the slowest datacenter, but not longer than keyringTimeout.
func (k *Manager) keyring(ctx context.Context, req *wire.KeyringRequest, reply *wire.KeyringResponses) error {
	switch {
	case req.Operation != wire.KeyringList && !changesKeys(req):
		return fmt.Errorf("invalid keyring operation %.32q", req.Operation)
	case req.Operation != wire.KeyringList && req.LocalOnly:
		return errors.New("argument 'local-only' can only be used for list requests")
	}
	if !req.Forwarded { // also with LocalOnly, because the other datacenters use the same keys as this one
		if err := k.requireEverywhere(ctx, req.Token, neededLevel(req)); err != nil {
			return err
		}
	}
	precedesRemoval := req.Operation == wire.KeyringList && req.Forwarded && req.Key != "" // see run
	if req.Operation == wire.KeyringRemove || precedesRemoval {
		hasLeader := func() bool { leader, _ := k.cfg.Consensus.Leader(); return leader != "" }
		if err := k.cfg.SeenStatement().CheckKeyRemoval(gossip.KeyName(req.Key), k.cfg.Datacenter, hasLeader); err != nil {
			return err
		}
	}
	*reply = wire.KeyringResponses{Responses: k.run(ctx, req)}
	return nil
}

// requireEverywhere returns an error if a datacenter that shares the gossip keys denies the token this access to them.
func (k *Manager) requireEverywhere(ctx context.Context, token string, level acl.Level) error {
	return k.cfg.Access.RequireIn(ctx, k.otherDatacenters(&wire.KeyringRequest{}), token, acl.Keyring, level)
}

// run executes a valid keyring request. Before it removes a key, it checks that no node of any pool still encrypts with the
// key. Otherwise one pool could remove a key that another pool still needs.
func (k *Manager) run(ctx context.Context, req *wire.KeyringRequest) []*wire.KeyringResponse {
	if req.Operation != wire.KeyringRemove || req.Forwarded {
		return k.runOnAllPools(ctx, req)
	}
	listRequest := *req
	listRequest.Operation = wire.KeyringList
	responses := k.runOnAllPools(ctx, &listRequest)
	refused := false
	for _, r := range responses {
		n := nodesEncryptingWith(r, req.Key)
		if r.Error != "" {
			r.Error = "nothing was removed, because it is not known whether every agent has stopped using the key: " + r.Error
		} else if n > 0 {
			r.Error = fmt.Sprintf("Removing the primary key is not allowed: %d of %s %s with it",
				n, plural.Count(r.NumNodes, "node"), plural.Pick(n, "encrypts", "encrypt"))
		}
		r.Keys, r.PrimaryKeys = nil, nil
		refused = refused || r.Error != ""
	}
	if refused {
		return responses
	}
	return k.runOnAllPools(ctx, req)
}

// nodesEncryptingWith returns how many nodes of a pool encrypt with a key. It compares fingerprints, because one key has several
// spellings in base64, for example with a line break at the end.
func nodesEncryptingWith(list *wire.KeyringResponse, key string) int {
	total := 0
	for primaryKey, nodes := range list.PrimaryKeys {
		if gossip.KeyName(primaryKey) == gossip.KeyName(key) {
			total += nodes
		}
	}
	return total
}

// runOnAllPools runs an operation on all pools at the same time.
func (k *Manager) runOnAllPools(ctx context.Context, req *wire.KeyringRequest) []*wire.KeyringResponse {
	otherDatacenters := k.otherDatacenters(req)
	results := make([][]*wire.KeyringResponse, 2+len(otherDatacenters)) // the WAN pool, the LAN pool, and then the other datacenters
	var ops sync.WaitGroup
	if k.includesWAN(req) {
		ops.Go(func() {
			results[0] = append(results[0], k.poolKeyring(k.cfg.WAN, gossip.WAN, req, k.awayDatacenters(otherDatacenters)))
		})
	}
	ops.Go(func() {
		results[1] = append(results[1], k.poolKeyring(k.cfg.LAN, gossip.LAN, req, k.cfg.Plan.AwayFromKeyChange()))
	})
	for i, dc := range otherDatacenters {
		ops.Go(func() { results[2+i] = k.remoteKeyring(ctx, dc, req) })
	}
	ops.Wait()
	// The reply of another datacenter may have nil entries.
	return slices.DeleteFunc(slices.Concat(results...), func(r *wire.KeyringResponse) bool { return r == nil })
}

// includesWAN reports whether a request is also for the WAN pool and the other datacenters.
func (k *Manager) includesWAN(req *wire.KeyringRequest) bool {
	return k.cfg.WAN != nil && !req.Forwarded && !req.LocalOnly
}

// otherDatacenters returns the datacenters to which a request is forwarded, sorted by name.
func (k *Manager) otherDatacenters(req *wire.KeyringRequest) []string {
	if !k.includesWAN(req) {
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

// awayDatacenters returns the datacenters that share the gossip keys, but miss the operation: they have no live server in the WAN
// pool, and so are not among askedDatacenters.
func (k *Manager) awayDatacenters(askedDatacenters []string) (away []wire.AwayAgent) {
	for _, dc := range k.cfg.Plan.GossipDatacenters() {
		if !slices.Contains(askedDatacenters, dc) {
			away = append(away, wire.AwayAgent{Datacenter: dc, Server: true})
		}
	}
	return away
}

// poolKeyring runs an operation on one pool of this server. kind and awayAgents are only copied into the response. awayAgents
// are the agents or datacenters that are down, but expected back.
func (k *Manager) poolKeyring(pool *gossip.Pool, kind gossip.Kind, req *wire.KeyringRequest, awayAgents []wire.AwayAgent) *wire.KeyringResponse {
	r, err := pool.Keyring(req.Operation, req.Key, req.RelayFactor)
	resp := &wire.KeyringResponse{WAN: kind == gossip.WAN, Datacenter: k.cfg.Datacenter, Away: awayAgents}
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
	options := rpcroute.CallOptions{Datacenter: dc}
	if err := k.cfg.Access.CallRemote(ctx, wire.MethodInternalKeyringOperation, &fwd, &reply, options); err != nil {
		return []*wire.KeyringResponse{{Datacenter: dc, Error: err.Error()}}
	}
	// The other datacenter has sent fingerprints. Replace them by the keys that this server knows.
	reply.RenameKeys(gossip.KeyFinder(req.Key, k.cfg.LAN, k.cfg.WAN))
	return reply.Responses
}

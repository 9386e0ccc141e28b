package gossipkeys

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"

	"lictor/gossip"
	rpcroute "lictor/rpc/client/route"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file hands out the new gossip key during a key change. An agent asks a server, a follower asks its leader, and a leader
// asks the datacenter that made the key. See rotate.go for how a change starts.

// errNoKeyProof means that a caller did not prove that it belongs to the gossip pool.
var errNoKeyProof = errors.New("the new gossip key is only for agents that have a certificate and the current key")

// errNoNewKey means that the caller or this server does not know the latest key change yet.
var errNoNewKey = errors.New("this server does not have the new gossip key: try again")

// errEvicted means that an operator has evicted the caller's machine.
var errEvicted = errors.New("this machine was evicted (lictor evict): if it is yours, rejoin its agent with a new join token")

// giveGossipKey gives the new gossip key to an agent that has an agent's certificate and proves that it has a current gossip key.
// req.Key and plan.Keys.Key are fingerprints: only the reply has the key itself.
func (k *Manager) giveGossipKey(ctx context.Context, peer rpcserver.Peer, req *wire.GossipKeyRequest) (*wire.GossipKeyReply, error) {
	pool, id := k.cfg.LAN, &peer.Identity
	if id.Role == tlsutil.RoleRemoteServer {
		pool = k.cfg.WAN
	}
	_, plan := k.cfg.State().SecurePlan(nil)
	hasAgentCertificate := peer.TLS && id.Role != tlsutil.RoleNone && id.Role != tlsutil.RoleCLI
	var err error
	switch {
	case !hasAgentCertificate || pool == nil || !pool.Proves(req.Claim(), req.Proof):
		err = errNoKeyProof
	case plan != nil && k.isLeftOut(id, &plan.Keys), k.isEvictedKey(id.KeyID):
		err = errEvicted
	}
	if err != nil {
		k.refusals.Log("get the new gossip key", peer.IP().String(), err)
		return nil, err
	}
	// Only the key of the change in the plan is handed out, because isLeftOut has checked the caller only against that change.
	if plan == nil || plan.Keys.Key != req.Key {
		return nil, errNoNewKey
	}
	sources := askLeaderOrOrigin
	if id.Role == tlsutil.RoleServer { // so that requests between the servers of this datacenter cannot loop
		sources = askOnlyOrigin
	}
	key, err := k.fetchKey(ctx, plan, req.Key, sources)
	return &wire.GossipKeyReply{Key: key}, err
}

// isLeftOut reports whether a change withholds the new key from the machine with this identity. The machine's certificate is
// also revoked, but that is not enough: this server may not have closed the machine's connections yet, and other datacenters do
// not know the revocations.
func (k *Manager) isLeftOut(id *tlsutil.Identity, change *wire.KeyChange) bool {
	return id.Datacenter == change.Origin && slices.ContainsFunc(change.Without, func(node string) bool {
		return slices.ContainsFunc(id.Names, func(name string) bool {
			// An agent's certificate has the name <node>.<role>.<datacenter>.<domain>.
			rest, ok := strings.CutPrefix(strings.ToLower(name), strings.ToLower(node)+".")
			hasAgentRole := strings.HasPrefix(rest, "client.") || strings.HasPrefix(rest, "server.")
			return ok && hasAgentRole
		})
	})
}

// isEvictedKey is like isLeftOut, for a machine whose certificate has a name that another member has too.
func (k *Manager) isEvictedKey(key string) bool {
	return slices.ContainsFunc(k.cfg.State().Evictions(nil), func(e wire.Eviction) bool { return slices.Contains(e.Keys, key) })
}

// FetchKey returns the new gossip key with this fingerprint. If this server does not have the key, it asks another server.
func (k *Manager) FetchKey(ctx context.Context, fingerprint string) ([]byte, error) {
	_, plan := k.cfg.State().SecurePlan(nil)
	return k.fetchKey(ctx, plan, fingerprint, askLeaderOrOrigin)
}

// keySources says whom a server may ask for a new gossip key that it does not have.
type keySources int

const (
	askLeaderOrOrigin keySources = iota // a follower asks its leader, and a leader asks the datacenter that is the origin of the change
	askOnlyOrigin                       // a follower asks nobody
)

// fetchKey returns the new gossip key with this fingerprint.
func (k *Manager) fetchKey(ctx context.Context, plan *wire.SecurePlan, fingerprint string, sources keySources) ([]byte, error) {
	if key := k.generatedKey.Load(); key != nil && gossip.Fingerprint(*key) == fingerprint {
		return slices.Clone(*key), nil
	}
	if text := k.cfg.LAN.KeysByFingerprint()[fingerprint]; text != "" {
		return base64.StdEncoding.DecodeString(text)
	}
	isLeader := k.cfg.Consensus.IsLeader()
	if plan == nil || plan.Keys.Key != fingerprint {
		return nil, errNoNewKey
	}
	leadsChange := isLeader && plan.Keys.Origin == k.cfg.Datacenter // there is no other server to ask
	couldLoop := sources == askOnlyOrigin && !isLeader
	if leadsChange || couldLoop {
		return nil, errNoNewKey
	}
	req, reply := &wire.GossipKeyRequest{Key: fingerprint}, &wire.GossipKeyReply{}
	dc, pool := k.cfg.Datacenter, k.cfg.LAN
	if isLeader { // another datacenter is the origin
		dc, pool = plan.Keys.Origin, k.cfg.WAN
	}
	if pool == nil {
		return nil, wire.ErrNoPath
	}
	req.Proof = pool.Prove(req.Claim())
	if dc != k.cfg.Datacenter {
		err := k.cfg.Router.Call(ctx, wire.MethodSecureGossipKey, req, reply, rpcroute.CallOptions{Datacenter: dc})
		if err == nil && gossip.Fingerprint(reply.Key) != fingerprint {
			err = fmt.Errorf("datacenter %s sent a key other than %s", dc, fingerprint)
		}
		return reply.Key, err
	}
	addr, _ := k.cfg.Consensus.Leader()
	if addr == "" {
		return nil, wire.ErrNoLeader
	}
	err := k.cfg.Router.CallServer(ctx, dc, addr, wire.MethodSecureGossipKey, req, reply)
	return reply.Key, err
}

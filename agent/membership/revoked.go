package membership

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config"
	"lictor/agent/members"
	"lictor/agent/server/security/authority"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// revocations are the last that a client agent has heard of.
type revocations struct {
	mu    sync.Mutex // guards the fields below
	known string
	nodes []string
	asked time.Time // when the agent asked because of an event
}

func (r *revocations) has(node string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.nodes, func(name string) bool { return wire.SameName(name, node) })
}

// WasRevoked reports whether certificates of a node were revoked. The node may have joined again since.
func (k *Keeper) WasRevoked(node string) bool {
	if k.cfg.Server != nil {
		return k.cfg.Server.WasRevoked(node)
	}
	return k.revoked.has(node)
}

// serverAddrs returns the RPC addresses of a datacenter's servers, the best one first.
func (k *Keeper) serverAddrs(dc string) []string {
	return members.Revoked(k.WasRevoked).ServerAddrs(k.cfg.Router, dc)
}

// refuse makes a client agent refuse certificates that were revoked, and closes their connections.
// Servers know revocations from Raft.
func (r *revocations) refuse(k *Keeper, list []*wire.Revocation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	node, now := k.cfg.Settings().Node, authority.RevocationsID(list)
	if k.cfg.Server != nil || now == r.known {
		return
	}
	r.known, r.nodes = now, nil
	for _, revoked := range list {
		r.nodes = append(r.nodes, revoked.Node)
	}
	k.cfg.TLS.RefuseRevoked(authority.Revoked(list, node.Datacenter, node.Domain))
	if k.isMember() { // others ask again after a restart
		if err := enrolled(k.cfg.Settings()).KeepRevoked(list); err != nil {
			k.log.Warn("could not write which certificates have been revoked; this agent may accept them for a moment after its next start", "error", err)
		}
	}
	k.cfg.Conns.Recheck()
	k.cfg.CloseRefused()
}

// Times of CheckEviction.
const (
	evictionPause = 5 * time.Second // between two events that count: everybody with the gossip key can send them
	evictionWait  = 3 * time.Second // for the revocation
)

// CheckEviction is for an event that says that a machine is being shut out. If that is a server, this agent
// calls others from now on: it would not learn from that server what has happened. Another one tells it.
func (k *Keeper) CheckEviction(ctx context.Context, node string) {
	r := &k.revoked
	r.mu.Lock()
	soon := time.Since(r.asked) < evictionPause
	if !soon {
		r.asked = time.Now()
	}
	r.mu.Unlock()
	if k.cfg.Server != nil || soon {
		return
	}
	dc := k.cfg.Settings().Node.Datacenter
	k.cfg.Router.Avoid(dc, node)
	for _, s := range k.cfg.Router.Servers(dc) {
		if !wire.SameName(s.Name, node) && k.heardOf(ctx, dc, s.Addr, node) {
			return
		}
	}
}

// heardOf asks a server for revocations until there is one of node. It returns false if the server does
// not answer.
func (k *Keeper) heardOf(ctx context.Context, dc, addr, node string) bool {
	req := &wire.SecurePlanRequest{QueryOptions: wire.QueryOptions{AllowStale: true}}
	for end := time.Now().Add(evictionWait); time.Now().Before(end) && !k.revoked.has(node); {
		var reply wire.SecurePlanReply
		if k.cfg.Router.CallServer(ctx, dc, addr, wire.MethodSecurePlan, req, &reply) != nil {
			return false
		}
		k.revoked.refuse(k, reply.Revoked)
		req.MinQueryIndex, req.MaxQueryTime = reply.Index, evictionWait
	}
	return true
}

// RefuseKnown makes a client agent refuse the certificates of which it has heard before that they are revoked. It
// does nothing for other agents: servers know revocations from their state.
func RefuseKnown(cfg *config.Config, conf *tlsutil.Configurator, log hclog.Logger) {
	who := enrolled(cfg)
	if cfg.Node.Server || cfg.TLS.InternalRPC.CertFile != who.CertFile() {
		return
	}
	list, err := who.Revoked()
	if err != nil {
		log.Warn("could not read which certificates have been revoked; this agent asks the servers again", "error", err)
		return
	}
	conf.RefuseRevoked(authority.Revoked(list, cfg.Node.Datacenter, cfg.Node.Domain))
}

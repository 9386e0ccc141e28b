package trust

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/members"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file makes a client agent refuse the certificates of evicted nodes. The agent gets the list of revocations in the answers to
// its query for the plan, and a member stores the list for its next start. Servers have the list in their Raft state.

// revocations is the latest list of revoked nodes that a client agent has received.
type revocations struct {
	mu              sync.Mutex // guards the fields below
	listFingerprint string     // "" before the first list
	list            []*wire.Revocation
	changedAt       time.Time // when the agent got list
	lastEviction    time.Time // when CheckEviction last accepted an event
}

func (r *revocations) has(node string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.list, func(revoked *wire.Revocation) bool { return wire.SameName(revoked.Node, node) })
}

func (r *revocations) fingerprint() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.listFingerprint
}

// WasRevoked reports whether certificates of a node were revoked. The node may have joined again since.
func (rec *Reconciler) WasRevoked(node string) bool {
	if rec.cfg.Server != nil {
		return rec.cfg.Server.WasRevoked(node)
	}
	return rec.revoked.has(node)
}

// serverAddrs returns the RPC addresses of a datacenter's servers, the best one first.
func (rec *Reconciler) serverAddrs(dc string) []string {
	return members.Revoked(rec.WasRevoked).ServerAddrs(rec.cfg.Router, dc)
}

// applyList makes a client agent refuse the certificates that reply lists as revoked, and closes their connections. It does nothing on
// a server, which has the revocations in its Raft state. mustAskAgain means that the agent has kept its list, because the server may lag.
func (r *revocations) applyList(rec *Reconciler, reply *wire.SecurePlanReply) (mustAskAgain bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	list, self := reply.Revoked, rec.cfg.Settings().Self
	if rec.cfg.Server != nil || reply.SameRevoked || authority.RevocationsFingerprint(list) == r.listFingerprint {
		return false
	}
	if roster.ServerMayLag(list, r.list, r.changedAt) {
		return true
	}
	hasRevocations := len(list)+len(r.list)+len(StoredRevocations(rec.cfg.Settings())) > 0
	if !hasRevocations { // saves a disk write in each start of an agent
		r.use(rec, list)
		return false
	}
	// The file comes first, so that an agent which has refused a certificate also does so after a crash.
	if rec.isMember() { // other agents store nothing, and ask again after a restart
		verdict, err := self.TakeRevocations(rec.statements.get(self), list)
		if verdict != enroll.Accepted {
			return verdict == enroll.Postponed
		}
		if err != nil {
			rec.log.Warn("could not write which certificates have been revoked; this agent may accept them for a moment after its next start",
				"error", err)
		}
	}
	r.use(rec, list)
	rec.cfg.Conns.Recheck()
	rec.cfg.CloseRefused()
	return false
}

// applyStored makes a client agent use the list that a renewal has left in its data directory.
func (r *revocations) applyStored(rec *Reconciler) {
	r.mu.Lock()
	defer r.mu.Unlock()
	cfg := rec.cfg.Settings()
	if cfg.Self.Server || !cfg.usesClusterCertificate() {
		return
	}
	if list, err := cfg.Self.Revoked(); err == nil && !roster.ServerMayLag(list, r.list, r.changedAt) {
		r.use(rec, list)
	}
}

// use makes new connections refuse the certificates in list. The caller must hold r.mu.
func (r *revocations) use(rec *Reconciler, list []*wire.Revocation) {
	if fingerprint := authority.RevocationsFingerprint(list); fingerprint != r.listFingerprint {
		r.listFingerprint, r.changedAt = fingerprint, time.Now()
	}
	r.list = list
	self := rec.cfg.Settings().Self
	rec.cfg.TLS.RefuseRevoked(authority.Revoked(list, self.Datacenter, self.Domain))
}

// Times of CheckEviction.
const (
	evictionPause = 5 * time.Second // minimum time between two accepted events: any holder of the gossip key can send them
	evictionWait  = 3 * time.Second // how long to wait for the revocation on one server
)

// CheckEviction handles the gossip event that announces the eviction of node. An evicted server would not report its own revocation.
// So a client agent prefers the other servers from now on, and asks one of them for the revocations. Servers ignore the event, and so
// does a client agent within evictionPause after the last event that it has accepted.
func (rec *Reconciler) CheckEviction(ctx context.Context, node string) {
	r := &rec.revoked
	r.mu.Lock()
	tooSoon := time.Since(r.lastEviction) < evictionPause
	if !tooSoon {
		r.lastEviction = time.Now()
	}
	r.mu.Unlock()
	if rec.cfg.Server != nil || tooSoon {
		return
	}
	dc := rec.cfg.Settings().Self.Datacenter
	rec.cfg.Router.Avoid(dc, node)
	if !sleep.For(ctx, rec.spreadDelay(handshakeCost)) { // meanwhile, most agents get the revocation with the plan, and need no call
		return
	}
	for _, s := range rec.cfg.Router.Servers(dc) {
		if !wire.SameName(s.Name, node) && rec.awaitRevocation(ctx, dc, s.Addr, node) {
			return
		}
	}
}

// awaitRevocation asks the server at addr for revocations until node is among them, or evictionWait has passed. It returns false if a call
// fails, or the server is at another statement.
func (rec *Reconciler) awaitRevocation(ctx context.Context, dc, addr, node string) bool {
	req := &wire.SecurePlanRequest{QueryOptions: wire.QueryOptions{AllowStale: true, MaxStaleDuration: planStale}}
	for deadline := time.Now().Add(evictionWait); time.Now().Before(deadline) && !rec.revoked.has(node); {
		var reply wire.SecurePlanReply
		req.KnownRevoked, req.Member = rec.revoked.fingerprint(), rec.memberState()
		if rec.cfg.Router.CallServer(ctx, dc, addr, wire.MethodSecurePlan, req, &reply) != nil {
			return false
		}
		switch err := rec.followStatements(req.Member, &reply); {
		case errors.Is(err, errAskAgain):
			req.MinQueryIndex = 0
		case err != nil:
			return false
		default:
			rec.revoked.applyList(rec, &reply)
			req.MinQueryIndex, req.MaxQueryTime = reply.Index, evictionWait
		}
	}
	return true
}

// ApplyStoredRevocations makes a client agent refuse the revoked certificates that are listed in its data directory. It does nothing on a
// server, which has the revocations in its Raft state, or on an agent that uses no certificate from the cluster.
func ApplyStoredRevocations(cfg *Settings, conf *tlsutil.Configurator, log hclog.Logger) {
	self := cfg.Self
	if cfg.Self.Server || !cfg.usesClusterCertificate() {
		return
	}
	list, err := self.Revoked()
	if err != nil {
		log.Warn("could not read which certificates have been revoked; this agent asks the servers again", "error", err)
		return
	}
	conf.RefuseRevoked(authority.Revoked(list, cfg.Self.Datacenter, cfg.Self.Domain))
}

// StoredRevocations returns the revocations in the data directory of a member, or nil.
func StoredRevocations(cfg *Settings) []*wire.Revocation {
	if !cfg.isMember() {
		return nil
	}
	list, _ := cfg.Self.Revoked() // the next renewal replaces a damaged file
	return list
}

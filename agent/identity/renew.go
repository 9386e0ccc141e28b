package identity

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"time"

	"lictor/agent/identity/enroll"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file renews the certificate that a member has from its cluster. A renewal is due after about half of the certificate's
// lifetime, and also when the cluster's CAs or revocations change (see trust.go). The agent hears of such a change in two ways:
// from gossip, and from its blocking query for the plan, whose answers also carry the revocations (see revoked.go).

const (
	// maxRenewalPause limits a member's backoff after failed renewals. An agent with auto_encrypt has no backoff: it waits for
	// minRenewalPause plus a random part of maxRenewalPause.
	minRenewalPause, maxRenewalPause = time.Minute, 10 * time.Minute
	// firstRenewalPause is the backoff after a member's first failed renewal. It is short, because the eviction of a stolen
	// machine (lictor evict) may be waiting for this agent to renew.
	firstRenewalPause = 4 * time.Second
	// urgentFor is how long the backoff does not grow after RenewSoon. It covers the 90 seconds for which an eviction waits
	// (longer in a large cluster).
	urgentFor = 2 * time.Minute
)

// renewal renews the certificate that the cluster has issued to this agent.
type renewal struct {
	k   *Keeper
	due time.Time
	// validFrom is the start of the certificate. It is zero once the agent has noticed that the clock was set back to before that time.
	validFrom time.Time
	failed    int // consecutive failures
	// doublings is how often the backoff has doubled. Before urgentUntil, each failure resets it.
	doublings   int
	urgentUntil time.Time
	// staleRenewals counts the consecutive renewals after which this server still had old CAs or revocations, because the issuing
	// server lagged.
	staleRenewals int
	staleRetry    *time.Timer // starts the next renewal after a stale one; nil before the first stale renewal
	// gossipRenewals limits the renewals that gossip causes, because any holder of the gossip key can announce other CAs.
	gossipRenewals pacer
	// dueByGossip means that gossip has called for a renewal. That renewal is canceled if the query for the plan brings the same change
	// first.
	dueByGossip bool
	turn        turn // when a renewal that takeTurn has postponed may run
}

// newRenewalTask returns a function that renews the certificate if it is due. The function must be called regularly.
func (k *Keeper) newRenewalTask() func(context.Context) {
	var r *renewal
	watch := &trustWatch{k: k}
	return func(ctx context.Context) {
		if !k.isMember() {
			return
		}
		if r == nil {
			r = &renewal{k: k}
			r.schedule()
		}
		isDue := r.updateDue(watch)
		if !isDue || !r.takeTurn(ctx) {
			return
		}
		r.run(ctx)
		// A server can compare the CAs and revocations that it has just received with its own Raft state. If they differ, the issuing
		// server has lagged, and this server renews again, with exponential backoff.
		issuerLagged := k.cfg.Server != nil && hasClusterCAs(k.cfg.Settings()) && r.failed == 0 && !k.hasCurrentTrust()
		if !issuerLagged {
			r.staleRenewals = 0
			return
		}
		if r.staleRetry != nil {
			r.staleRetry.Stop() // keep only one timer, even if this renewal had another cause
		}
		r.staleRetry = time.AfterFunc(serverLag<<min(r.staleRenewals, 8), k.RenewSoon)
		r.staleRenewals++
	}
}

// updateDue applies the pending requests for a renewal, and reports whether the agent needs a new certificate now. There are two
// reasons:
//
//   - r.due has come. RenewSoon moves that time to now, and so does a certificate that is not valid yet.
//   - Gossip has announced other CAs or revocations. That takes two calls of updateDue. The first call sees the announcement, and
//     starts a timer for the agent's turn. The timer sets k.gossipRenewalDue, which a later call turns into r.dueByGossip.
func (r *renewal) updateDue(watch *trustWatch) bool {
	k, now := r.k, time.Now()
	if clockWasSetBack := now.Before(r.validFrom); k.mustRenew.Swap(false) || clockWasSetBack {
		r.due, r.urgentUntil, r.validFrom = now, now.Add(urgentFor), time.Time{}
	}
	if k.gossipRenewalDue.Swap(false) {
		r.dueByGossip, r.urgentUntil = true, now.Add(urgentFor)
	}
	// Gossip is often faster than the query for the plan. If that query has brought the change meanwhile, no renewal is needed.
	r.dueByGossip = r.dueByGossip && !k.hasCaughtUpByRPC()
	gossipCalls := r.gossipCallsForRenewal(watch, now)
	if r.dueByGossip || !now.Before(r.due) {
		return true
	}
	r.turn = turn{}
	if gossipCalls {
		// A timer starts this renewal on time. If r.due were changed instead, Run would notice that up to checkEvery late.
		k.scheduleSpreadRenewal(causeGossip)
	}
	return false
}

// takeTurn reports whether the agent may renew now. If the agent's server answers slowly, takeTurn postpones the renewal to a later
// turn (see spread.go). It then sets a timer and does not wait, because Keeper.Run has other tasks.
func (r *renewal) takeTurn(ctx context.Context) bool {
	now := time.Now()
	if now.Before(r.turn.at) {
		return false
	}
	wait := r.k.spreadDelay(renewalShare)
	if postponed := r.turn.postponeIfLagging(ctx, r.k.serverLags, wait); !postponed {
		r.dueByGossip = false
		return true
	}
	if now.Before(r.urgentUntil) { // a postponement must not use up the time of quick retries
		r.urgentUntil = r.urgentUntil.Add(wait)
	}
	time.AfterFunc(wait, r.k.CheckRenewal)
	return false
}

// gossipCallsForRenewal reports whether the trust fingerprints that the servers announce in gossip call for a renewal. It
// records them in watch and uses up a rate-limited attempt, so a second call may not report the same change again.
func (r *renewal) gossipCallsForRenewal(watch *trustWatch, now time.Time) bool {
	k := r.k
	if !hasClusterCAs(k.cfg.Settings()) { // an operator's CAs never match the fingerprint, so the agent renews only when the fingerprint changes
		return watch.pollChange()
	}
	// The agent has just learned of the change by RPC, so a different fingerprint in gossip may simply be old.
	if k.cfg.Server == nil && k.trust.isAheadOfGossip() {
		return false
	}
	// A holder of the gossip key could keep announcing the old fingerprint. So the agent also renews when a second fingerprint
	// appears, even if one of them matches its own.
	firstLook := watch.known == nil
	changed := watch.pollChange() || firstLook
	serversDisagree := len(watch.known) > 1
	if changed && serversDisagree {
		return true
	}
	return !k.hasCurrentTrust() && r.gossipRenewals.allow(now)
}

// schedule sets the time of the next renewal.
func (r *renewal) schedule() {
	cert, err := r.k.cfg.Settings().Self.Certificate()
	if err != nil {
		r.k.log.Error("could not read the certificate of this agent", "error", err)
		r.retry()
		return
	}
	r.failed, r.doublings, r.validFrom = 0, 0, cert.NotBefore
	r.due = enroll.RenewAt(cert.NotBefore, cert.NotAfter, time.Now(), rand.Float64())
	r.k.log.Info("this agent renews its certificate by itself",
		"expires", cert.NotAfter.UTC().Format(time.RFC3339), "renewal", r.due.UTC().Format(time.RFC3339))
}

// retry schedules the next attempt, with exponential backoff. The jitter spreads the agents after an outage of the servers.
func (r *renewal) retry() {
	if time.Now().Before(r.urgentUntil) {
		r.doublings = 0
	}
	pause := jitter(min(firstRenewalPause<<min(r.doublings, 8), maxRenewalPause))
	r.doublings++
	r.failed++
	pause += r.k.spreadDelay(shareAfterFailures(renewalShare, r.failed))
	r.due = time.Now().Add(pause)
	time.AfterFunc(pause, r.k.CheckRenewal)
}

// run makes one attempt to renew the certificate, and schedules the next. A server that has the CA's key issues its own
// certificate.
func (r *renewal) run(ctx context.Context) {
	k := r.k
	k.changing.Lock()
	defer k.changing.Unlock()
	cfg := k.cfg.Settings()
	self := cfg.Self
	if k.followsWithoutRenewal(cfg) {
		r.schedule()
		return
	}
	var m *wire.Membership
	// A client agent has no key of the CA, so it asks the servers, as a server without that key does.
	err := error(wire.ErrNoCAKey)
	if k.cfg.Server != nil {
		m, err = self.RenewWith(k.cfg.Server.RenewSelf)
	}
	if errors.Is(err, wire.ErrNoCAKey) {
		m, err = k.renewAtServers(ctx, cfg)
	}
	if err == nil {
		err = k.useRenewed(m)
	}
	if ctx.Err() != nil {
		return
	}
	if _, refused := errors.AsType[*enroll.RefusedError](err); refused {
		r.urgentUntil = time.Time{}
	}
	if err != nil {
		r.retry()
		k.log.Warn("could not renew the certificate of this agent, will try again",
			"at", r.due.UTC().Format(time.RFC3339), "error", err)
		return
	}
	k.revokedSinceRenewal.Store(false)
	r.schedule()
	if ownClockIsBehind := time.Now().Before(r.validFrom); ownClockIsBehind { // the servers accept the certificate, and another would be no better
		r.validFrom = time.Time{}
	}
}

// followsWithoutRenewal lets a client agent drop the CAs that its statement has dropped, if its certificate is from the CA that remains. It
// reports whether the agent has done so. That saves each agent two handshakes at the end of a change of the CA.
func (k *Keeper) followsWithoutRenewal(cfg *Settings) bool {
	statement := k.statements.get(cfg.Self).Current
	if k.cfg.Server != nil || !cfg.Self.HasOldCAs(statement) || k.cfg.TLS.Trust().Signer != statement.Signer {
		return false
	}
	return cfg.Self.DropRetiredCAs(statement) && k.cfg.ReplaceTLS(k.cfg.UpdateTLS) == nil
}

// renewAtServers gets a new certificate from any server that has the CA's key. While a leader of an older release evicts a server,
// only that leader uses the key.
//
// If the servers that the router knows lack the key, renewAtServers asks one of them for the leader's address, and tries there. The
// router may not know the leader during an upgrade, because servers of older releases do not announce their cluster: see
// members.Home.
func (k *Keeper) renewAtServers(ctx context.Context, cfg *Settings) (*wire.Membership, error) {
	servers := k.renewalServers(cfg)
	m, err := cfg.Self.Renew(ctx, servers, k.joinAddrs())
	if !errors.Is(err, wire.ErrNoCAKey) {
		return m, err
	}
	leader := k.unroutedLeader(ctx, cfg.Self.Datacenter)
	if leader == "" {
		return nil, err
	}
	servers.Find = func(context.Context) ([]enroll.Server, error) { return []enroll.Server{{Addr: leader}}, nil }
	return cfg.Self.Renew(ctx, servers, k.joinAddrs())
}

// leaderLookupTimeout limits how long a failed renewal waits for the leader's address.
const leaderLookupTimeout = 2 * time.Second

// unroutedLeader asks a server for the leader's RPC address. It returns "" if it gets none, or if the router has that address.
func (k *Keeper) unroutedLeader(ctx context.Context, dc string) (addr string) {
	ctx, cancel := context.WithTimeout(ctx, leaderLookupTimeout)
	defer cancel()
	if err := k.cfg.Call(ctx, wire.MethodStatusLeader, &wire.DCSpecificRequest{}, &addr); err != nil {
		return ""
	}
	if slices.ContainsFunc(k.cfg.Router.Servers(dc), func(t rpc.Target) bool { return t.Addr == addr }) {
		return ""
	}
	return addr
}

// maxJoinAddrs is how many servers an agent remembers for its next start.
const maxJoinAddrs = 8

// joinAddrs returns the gossip addresses of the other live servers. The agent stores them, so that it finds the cluster after a
// restart even if the server through which it first joined is gone.
func (k *Keeper) joinAddrs() []string {
	var addrs []string
	for _, s := range k.servers() {
		if s.Alive() && s.Name != k.cfg.Settings().Self.Node && len(addrs) < maxJoinAddrs {
			addrs = append(addrs, net.JoinHostPort(s.Member.Addr.String(), strconv.Itoa(int(s.Port))))
		}
	}
	return addrs
}

// renewalServers returns the servers to ask for a renewal: those that the router knows, or those in retry_join if it knows none.
func (k *Keeper) renewalServers(cfg *Settings) enroll.Servers {
	s := serversWithoutRetry(cfg, func(line string) { k.log.Debug("renewal of the certificate: " + line) })
	findInRetryJoin := s.Find
	s.Find = func(ctx context.Context) (list []enroll.Server, err error) {
		for _, addr := range k.serverAddrs(cfg.Self.Datacenter) {
			list = append(list, enroll.Server{Addr: addr})
		}
		if len(list) == 0 {
			return findInRetryJoin(ctx)
		}
		return list, nil
	}
	return s
}

// useRenewed starts using the new certificate, which is on disk already. m is the server's answer. Usually only the TLS
// files are loaded again. If m names another step than the agent's, all settings from the cluster are applied, as in a reload.
func (k *Keeper) useRenewed(m *wire.Membership) error {
	if m.Step != wire.SecureUnknown && m.Step.String() != k.cfg.Settings().Step {
		const mayLower = false
		return k.useMembership(mayLower)
	}
	err := k.cfg.ReplaceTLS(func() error {
		if err := k.cfg.UpdateTLS(); err != nil {
			return err
		}
		ApplyStoredRevocations(k.cfg.Settings(), k.cfg.TLS, k.log)
		return nil
	})
	if clockWarning := enroll.ClockWarning(m.Time, time.Now()); err == nil && clockWarning != "" {
		k.log.Warn(clockWarning)
	}
	return err
}

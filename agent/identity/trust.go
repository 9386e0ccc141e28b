package identity

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lictor/agent/identity/authority"
	"lictor/tlsutil"
)

// This file makes agents renew their certificates when the cluster changes its CAs or revokes certificates. A renewal brings the
// current CAs and revocations, which together are the agent's "trust". Each server announces a fingerprint of the current trust in
// gossip. An agent whose own fingerprint differs renews its certificate.

// announcement is a result of announcedTrust. It is valid while the LAN pool's counter ServerChanges equals serverChanges.
type announcement struct {
	serverChanges uint64
	fingerprints  []string
}

// announcedTrust returns the fingerprints that the live servers announce, sorted. The caller must not change the list.
func (k *Keeper) announcedTrust() (list []string) {
	changes := k.cfg.LAN.ServerChanges()
	if last := k.announced.Load(); last != nil && last.serverChanges == changes {
		return last.fingerprints
	}
	for _, s := range k.servers() {
		if s.Alive() && s.Encryption.MemberTrust != "" {
			list = append(list, s.Encryption.MemberTrust)
		}
	}
	slices.Sort(list)
	list = slices.Compact(list)
	k.announced.Store(&announcement{changes, list})
	return list
}

// hasCurrentTrust reports whether this agent's CAs and revocations match a fingerprint that a server announces, or no server
// announces one. A server compares with its own state, not with gossip.
func (k *Keeper) hasCurrentTrust() bool {
	var announced []string
	if k.cfg.Server == nil {
		announced = k.announcedTrust()
	} else if own := k.cfg.Server.MemberTrust(); own != "" {
		announced = []string{own}
	}
	if len(announced) == 0 {
		return true
	}
	revoked, err := k.cfg.Settings().Self.Revoked()
	return err == nil && slices.Contains(announced, authority.Trust(k.cfg.TLS.Trust(), revoked))
}

// trustWatch detects changes of the fingerprints that the servers announce. Unlike hasCurrentTrust, it does not look at the agent's
// own trust. So it also works on agents whose trust never matches those fingerprints, such as agents with an operator's CAs.
type trustWatch struct {
	k        *Keeper
	known    []string // the fingerprints that pollChange has last recorded; nil before the first ones
	attempts pacer
}

// pollChange reports whether the announced fingerprints differ from w.known, and records them if so. The first fingerprints that it sees
// are recorded, but do not count as a change. Because gossip can be forged, changes are rate-limited: a change that comes too soon is
// reported by a later call.
func (w *trustWatch) pollChange() bool {
	announced := w.k.announcedTrust()
	if len(announced) == 0 || slices.Equal(announced, w.known) {
		return false
	}
	first := w.known == nil
	if !first && !w.attempts.allow(time.Now()) {
		return false
	}
	w.known = announced
	return !first
}

// FollowCAs returns a function that calls onChange if the servers announce another trust. The CA may have changed then, and the
// services on this machine need new certificates. The function must be called regularly.
func (k *Keeper) FollowCAs(onChange func()) func() {
	watch := &trustWatch{k: k}
	var due time.Time // zero unless the agent waits for its turn: see spread.go
	return func() {
		changed := watch.pollChange()
		if changed && due.IsZero() {
			due = time.Now().Add(k.spreadDelay(renewalShare))
		}
		if !due.IsZero() && !time.Now().Before(due) {
			due = time.Time{}
			onChange()
		}
	}
}

// serverLag is how much later than the other servers a server may apply a change. Until then, it issues certificates from the
// previous CA.
const serverLag = 300 * time.Millisecond

// spreadRenewalTime returns the time for this agent's renewal after a change of the CA. For a client agent, the time is random and after
// serverLag. A server does not wait, because it accepts certificates from a dropped CA until it has renewed.
func (k *Keeper) spreadRenewalTime() time.Time {
	if k.cfg.Server != nil {
		return time.Now()
	}
	return time.Now().Add(serverLag + k.spreadDelay(renewalShare))
}

// tagLag is how long gossip may take to deliver the servers' new fingerprint.
const tagLag = 10 * time.Second

// trustChange makes an agent renew only once for a change, although it learns of the change twice: by RPC and from gossip. The
// zero value is ready to use, and safe for concurrent use.
type trustChange struct {
	mu           sync.Mutex     // guards the fields below
	learnedByRPC time.Time      // when an answer of a server last brought changed CAs or revocations
	renewal      *spreadRenewal // the last scheduled one; nil before the first
}

// spreadRenewal is a renewal that waits for the agent's turn.
type spreadRenewal struct {
	at       time.Time
	required atomic.Bool // one of its causes is causeRPC
}

// renewalCause says how an agent has learned that it should renew its certificate.
type renewalCause int

const (
	causeGossip renewalCause = iota // the servers announce another fingerprint, perhaps only because of a revocation
	causeRPC                        // a server has answered with other CAs
)

func (c *trustChange) markLearnedByRPC() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.learnedByRPC = time.Now()
}

// isAheadOfGossip reports whether the agent has just learned of a change by RPC, so that the fingerprints in gossip may be old.
func (c *trustChange) isAheadOfGossip() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.learnedByRPC) < tagLag
}

// scheduleSpreadRenewal schedules a renewal for a change that affects all agents. It adds none if a renewal is already scheduled at
// least serverLag from now, because that renewal covers this change too.
func (k *Keeper) scheduleSpreadRenewal(cause renewalCause) {
	c := &k.trust
	c.mu.Lock()
	defer c.mu.Unlock()
	isNew := c.renewal == nil || time.Until(c.renewal.at) < serverLag
	if isNew {
		c.renewal = &spreadRenewal{at: k.spreadRenewalTime()}
	}
	renewal := c.renewal
	if cause == causeRPC {
		renewal.required.Store(true)
	}
	if isNew {
		time.AfterFunc(time.Until(renewal.at), func() { k.beginTurn(renewal) })
	}
}

// beginTurn wakes Run when the time of a scheduled renewal has come. A required renewal always takes place. A renewal that only
// gossip has caused is skipped if hasCaughtUpByRPC is true by then.
func (k *Keeper) beginTurn(renewal *spreadRenewal) {
	if renewal.required.Load() {
		k.RenewSoon()
		return
	}
	k.gossipRenewalDue.Store(true)
	k.CheckRenewal()
}

// hasCaughtUpByRPC reports whether a server has told this client agent of a revocation, and all servers announce the trust that the
// agent has after that revocation. A renewal would then bring nothing new.
func (k *Keeper) hasCaughtUpByRPC() bool {
	serversAgree := len(k.announcedTrust()) == 1
	return k.revokedSinceRenewal.Load() && serversAgree && k.hasCurrentTrust()
}

// hasClusterCAs returns whether the agent's CAs are from the cluster, and not from an operator.
func hasClusterCAs(cfg *Settings) bool {
	return cfg.CAFile == cfg.Self.CAsFile()
}

// ManualCAs returns the CAs in this agent's configuration, in PEM, or nil if they are from the
// cluster.
func ManualCAs(cfg *Settings, conf *tlsutil.Configurator) []byte {
	if hasClusterCAs(cfg) {
		return nil
	}
	return conf.Roots()
}

package identity

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"lictor/agent/identity/enroll"
	"lictor/agent/identity/roster"
	"lictor/rpc/wire"
)

// This file decides when a running member tries to catch up: see catchup.go.

const (
	// surveyShare is the time that the servers need when one agent asks three of them: see spread.go.
	surveyShare = 3 * renewalShare
	// surveyTimeout limits the questions of one attempt, and surveyStragglers the wait after the first answer.
	surveyTimeout, surveyStragglers = 8 * time.Second, 3 * time.Second
	// maxIgnoredKeys limits how often in a row the agent takes the word of its own server that an unknown gossip key is the peer's fault.
	// One such peer sooner or later contacts all members. But that server may be the one that has missed a change.
	maxIgnoredKeys = 3
	// settleAfter is how long the agent looks for a proven statement in place of one that is not proven: see roster.Trust.Settled.
	settleAfter = 24 * time.Hour
)

// catchUpTask is the state of the task. Only Keeper.Run uses it.
type catchUpTask struct {
	k *Keeper
	// attempt asks at addrs, or at all known addresses if addrs is nil. It returns those that it could not connect to. Tests replace it.
	attempt func(ctx context.Context, addrs []string, metOtherKey bool) (unreached []string, err error)

	attempts  pacer
	turn      turn          // when a postponed attempt is due
	unreached []string      // the result of the last attempt
	delay     time.Duration // a random extra wait before the first attempt: without a leader, the queries of all agents fail together

	keysSince   time.Time // unknown gossip keys count from this time
	ignoredKeys int       // see maxIgnoredKeys

	fork      wire.StatementRef // the agent's last fork, or the zero value
	forkedAt  time.Time         // when the task first saw it
	nextDoubt time.Time         // when the agent asks about it again
}

func (k *Keeper) newCatchUpTask() *catchUpTask {
	return &catchUpTask{k: k, attempt: k.catchUp, keysSince: time.Unix(0, 0)} // the pool may have met a key before this call
}

// run makes an attempt if there is a reason. It must be called regularly. Three rules limit the load:
//
//   - If the agent's server seems overloaded, the attempt is postponed.
//   - Attempts back off, because each costs every server a handshake.
//   - The backoff does not apply to servers that were unreachable. A failed dial costs them nothing, and the agent must not wait for
//     minutes after a long outage.
func (t *catchUpTask) run(ctx context.Context) {
	k, now := t.k, time.Now()
	cfg := k.cfg.Settings()
	if !cfg.Enrolled || k.cfg.LAN.Leaving() {
		t.keysSince = now
		return
	}
	trust := k.statements.get(cfg.Self)
	metOtherKey := cfg.isMember() && k.cfg.LAN.MetOtherKey(t.keysSince)
	// While the key changes, the statement may come before the agent's turn.
	mayAwaitTurn := k.keyChanges.Load() && !metOtherKey
	missesKey := cfg.isMember() && trust.Current.MissesGossipKey(k.cfg.LAN.Fingerprints()) && !mayAwaitTurn
	mustAsk := t.isCutOff(now) || missesKey || k.statements.inDoubt.Load() || t.doubtsFork(trust, now)
	if !mustAsk && !metOtherKey {
		t.unreached, t.turn = nil, turn{}
		return
	}
	if now.Before(t.turn.at) || t.turn.postponeIfLagging(ctx, k.serverLags, k.spreadDelay(surveyShare)) {
		return
	}
	if !t.attempts.allow(now) {
		if mustAsk && len(t.unreached) > 0 {
			t.unreached, _ = t.attempt(ctx, t.unreached, metOtherKey) // the next full attempt reports an error
		}
		return
	}
	t.keysSince, t.nextDoubt = now, now.Add(now.Sub(t.forkedAt)+k.spreadDelay(surveyShare))
	if !mustAsk && k.serverHasOwnKey() && t.ignoredKeys < maxIgnoredKeys {
		t.ignoredKeys++
		return
	}
	t.ignoredKeys = 0
	var err error
	if t.unreached, err = t.attempt(ctx, nil, metOtherKey); err != nil && ctx.Err() == nil {
		k.log.Warn("this agent may have missed a change of the cluster's encryption, and could not catch up; will try again", "error", err)
	}
}

// isCutOff reports whether the queries for the plan have failed for so long that the servers may be refusing this agent.
func (t *catchUpTask) isCutOff(now time.Time) bool {
	since := t.k.unansweredSince.Load()
	if since == nil { // choose the delay for the next outage
		t.delay = t.k.spreadDelay(surveyShare)
		return false
	}
	return now.Sub(*since) > secureCatchUp+t.delay
}

// doubtsFork reports whether it is time to ask about a statement that is not proven. The pauses double, and after settleAfter the agent
// accepts the statement for good.
func (t *catchUpTask) doubtsFork(trust roster.Trust, now time.Time) bool {
	if len(trust.Forks) == 0 {
		return false
	}
	if last := trust.Forks[len(trust.Forks)-1].At.Ref(); last != t.fork {
		t.fork, t.forkedAt, t.nextDoubt = last, now, now.Add(minPause+t.k.spreadDelay(surveyShare))
	}
	if now.Sub(t.forkedAt) > settleAfter {
		const wasMisled = false
		_ = t.k.statements.advance(t.k.cfg.Settings().Self, trust, trust.Settled(), wasMisled) // the next call tries again
		return false
	}
	return !now.Before(t.nextDoubt)
}

// serverHasOwnKey reports whether this is a client agent whose server answers, and has named the agent's gossip key in its last answer.
func (k *Keeper) serverHasOwnKey() bool {
	ownKey, _ := k.cfg.LAN.Fingerprints()
	return k.cfg.Server == nil && k.unansweredSince.Load() == nil && k.serverGossipKey.Load() == ownKey
}

// catchUp is catchUpTask.attempt. The agent starts using a new certificate only if the renewal has brought something new. Using it replaces
// the agent's connections, and an unauthenticated peer, which can cause an attempt, must not be able to cause that.
func (k *Keeper) catchUp(ctx context.Context, addrs []string, metOtherKey bool) (unreached []string, _ error) {
	c := &catchUp{
		cfg: k.cfg.Settings(), statements: &k.statements, stragglers: surveyStragglers, retryJoin: k.joinAddrs(),
		lan: k.cfg.LAN, metOtherKey: metOtherKey,
	}
	if state := k.memberState(); state != nil {
		c.ownKey = state.Key
	}
	if addrs == nil {
		servers, _ := k.otherServers(ctx) // even after an error, there may be some; retry_join reports it
		addrs = c.addrsWith(servers)
	}
	surveyCtx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	found, err := c.survey(surveyCtx, addrs)
	if err == nil {
		err = k.renewIfBehind(ctx, c, found)
	}
	if err == nil && len(found.Witnesses()) > 0 {
		k.statements.inDoubt.Store(false)
	}
	return found.Unreached(), err
}

// renewIfBehind renews the certificate if a survey calls for that, and then joins the gossip of a real server if the agent is not in it.
func (k *Keeper) renewIfBehind(ctx context.Context, c *catchUp, found enroll.Findings) error {
	k.changing.Lock()
	c.cfg = k.cfg.Settings()
	m, err := c.renew(ctx, found, func(m *wire.Membership) (bool, error) { return k.takeGossipKeys(m, found.Trust.Current) })
	if m != nil {
		err = errors.Join(err, k.useRenewed(m))
	}
	k.changing.Unlock()
	addrs := joinAddrsOf(found, nil)
	mayBeOutOfGossip := m != nil || !roster.Overlap(addrs, k.joinAddrs())
	if err == nil && len(addrs) > 0 && mayBeOutOfGossip {
		k.cfg.LAN.Join(ctx, addrs[:1]) // retry_join and Serf try again if this fails
	}
	return err
}

// otherServers returns all servers that this agent knows from retry_join, gossip and Raft, in any status. It leaves out duplicates
// and the agent itself.
func (k *Keeper) otherServers(ctx context.Context) ([]enroll.Server, error) {
	cfg := k.cfg.Settings()
	found, err := retryJoinServers(cfg, sayNothing).Find(ctx)
	for _, m := range k.servers() {
		found = append(found, enroll.Server{Addr: m.RPCAddr.String()})
	}
	if k.cfg.Server != nil {
		for _, addr := range k.cfg.Server.Peers() {
			found = append(found, enroll.Server{Addr: addr})
		}
	}
	ownAddr := netip.AddrPortFrom(cfg.AdvertiseAddr, uint16(cfg.RPCPort)).String()
	seen := map[string]bool{ownAddr: cfg.Self.Server} // a server counts its own address as a duplicate
	return slices.DeleteFunc(found, func(s enroll.Server) bool {
		isDuplicate := seen[s.Addr]
		seen[s.Addr] = true
		return isDuplicate
	}), err
}

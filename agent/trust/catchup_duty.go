package trust

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file decides when a running member tries to catch up: see catchup.go.

const (
	// surveyCost is the time that the servers need when one agent asks three of them: see spread.go.
	surveyCost = 3 * handshakeCost
	// surveyTimeout limits one round of questions, and surveyStragglers the wait after the first answer.
	surveyTimeout, surveyStragglers = 8 * time.Second, 3 * time.Second
	// maxIgnoredKeys limits how often in a row the agent takes the word of its own server that an unknown gossip key is the peer's fault.
	// One such peer sooner or later contacts all members. But that server may be the one that has missed a change.
	maxIgnoredKeys = 3
	// divergedPause is the time between two attempts while only servers answer that the agent cannot follow. They may be about to restore a
	// snapshot of its cluster.
	divergedPause = 10 * time.Second
)

// askServers asks at addrs, or at all known addresses if addrs is nil. It returns those that it could not connect to. The error is
// errDiverged if no server that has answered is at the agent's statement, and one is at a statement that the agent cannot follow.
type askServers func(ctx context.Context, addrs []string, metOtherKey bool) (unreached []string, err error)

// catchUpState is the state of the duties to catch up.
type catchUpState struct {
	rec *Reconciler
	ask askServers
	// unreached and isDiverged are the result of the last attempt.
	unreached  []string
	isDiverged bool
	// returned has the servers that have accepted a connection after they were unreached. Such a server may have been starting, so the
	// backoff begins anew. That happens once for each address in an outage, because anybody can open a port.
	returned []string

	// These are what the last check has found: a sure reason to ask, a peer with an unknown gossip key, and that the only reason is
	// one that all agents may have.
	mustAsk, metOtherKey, isCommon bool

	keysSince   time.Time // unknown gossip keys count from this time
	ignoredKeys int       // see maxIgnoredKeys
}

// catchUpProgress is the need.cause of asking all servers. The backoff begins anew when a field changes, because another attempt may then succeed.
type catchUpProgress struct {
	statement       string // the hash of the agent's trust statement
	needsSurvey     bool   // see statements.needsSurvey
	returnedServers int    // see catchUpState.returned
}

// catchUpDuties returns two duties. The first asks all servers, and backs off, because each attempt costs every server a handshake. The second
// keeps asking those that were unreachable. A failed dial costs them nothing, and the agent must not wait for minutes after a long outage.
func (rec *Reconciler) catchUpDuties(ask askServers) []*duty {
	t := &catchUpState{rec: rec, ask: ask, keysSince: time.Unix(0, 0)} // the pool may have met a key before this call
	const failed = "this agent may have missed a change of the cluster's encryption, and could not catch up; will try again"
	logFailure := func(args ...any) {
		if !t.isDiverged { // reportDivergedServers has logged that
			rec.logAt(hclog.Warn, failed)(args...)
		}
	}
	return []*duty{
		{check: t.check, attempt: t.askAll, logFailure: logFailure},
		{check: t.checkUnreached, attempt: t.askUnreached},
	}
}

func (t *catchUpState) check() *need {
	rec, cfg, now := t.rec, t.rec.cfg.Settings(), time.Now()
	if !cfg.Enrolled || rec.cfg.LAN.Leaving() {
		t.keysSince, t.mustAsk = now, false
		return nil
	}
	statement, plan := rec.statements.get(cfg.Self), rec.answers.plan()
	t.metOtherKey = cfg.isMember() && rec.cfg.LAN.MetOtherKey(t.keysSince)
	// While the key changes, the statement may come before the agent's slot.
	mayAwaitSlot := plan != nil && plan.Keys.Phase != wire.KeysSettled && !t.metOtherKey
	missesKey := cfg.isMember() && rec.missesGossipKey(statement) && !mayAwaitSlot
	needsSurvey := rec.statements.needsSurvey.Load()
	hasOwnReason := missesKey || needsSurvey
	isCutOff := rec.answers.missingFor() > cutOffAfter // without a leader, all agents are
	t.mustAsk, t.isCommon = hasOwnReason || isCutOff, !hasOwnReason && !t.metOtherKey
	if !t.mustAsk && !t.metOtherKey {
		t.unreached, t.isDiverged, t.returned = nil, false, nil
		return nil
	}
	progress := catchUpProgress{statement: statement.Ref().Hash, needsSurvey: needsSurvey, returnedServers: len(t.returned)}
	n := &need{cause: fmt.Sprint(progress), backoff: patient, cost: surveyCost, isCommon: t.isCommon}
	if t.isDiverged && isCutOff {
		n.cause, n.backoff = "diverged", every(divergedPause)
	}
	return n
}

func (t *catchUpState) askAll(ctx context.Context) error {
	if t.isCommon && t.rec.serversAreBack(ctx) {
		return nil
	}
	t.keysSince = time.Now()
	if !t.mustAsk && t.rec.serverHasOwnKey() && t.ignoredKeys < maxIgnoredKeys {
		t.ignoredKeys++
		return nil
	}
	t.ignoredKeys = 0
	return t.askAt(ctx, nil)
}

func (t *catchUpState) askAt(ctx context.Context, addrs []string) (err error) {
	earlier := t.unreached
	t.unreached, err = t.ask(ctx, addrs, t.metOtherKey)
	for _, addr := range earlier {
		if !slices.Contains(t.unreached, addr) && !slices.Contains(t.returned, addr) {
			t.returned = append(t.returned, addr)
		}
	}
	t.isDiverged = errors.Is(err, errDiverged) || (t.isDiverged && addrs != nil)
	return err
}

func (t *catchUpState) checkUnreached() *need {
	if !t.mustAsk || len(t.unreached) == 0 {
		return nil
	}
	return &need{backoff: every(checkEvery), cost: handshakeCost, delay: checkEvery}
}

func (t *catchUpState) askUnreached(ctx context.Context) error { return t.askAt(ctx, t.unreached) }

// serversAreBack reports whether the servers of a large cluster answer again. After a stall, the surveys of all their agents would bring
// nothing but the next stall.
func (rec *Reconciler) serversAreBack(ctx context.Context) bool {
	return rec.window(surveyCost) > 0 && rec.answers.latest() != nil && rec.refreshPlan(ctx) == nil
}

// serverHasOwnKey reports whether this is a client agent whose server answers, and has named the agent's gossip key in its last answer.
func (rec *Reconciler) serverHasOwnKey() bool {
	ownKey, _ := rec.cfg.LAN.Fingerprints()
	answer := rec.answers.latest()
	return rec.cfg.Server == nil && rec.answers.missingFor() == 0 && answer != nil && answer.GossipKey == ownKey
}

// catchUp is an askServers. The agent starts using a new certificate only if the renewal has brought something new. Using it replaces
// the agent's connections, and an unauthenticated peer, which can cause an attempt, must not be able to cause that.
func (rec *Reconciler) catchUp(ctx context.Context, addrs []string, metOtherKey bool) (unreached []string, _ error) {
	c := &catchUp{
		cfg: rec.cfg.Settings(), statements: &rec.statements, retryJoin: rec.joinAddrs(),
		timeout: surveyTimeout, stragglers: surveyStragglers, isPatient: true,
		reconciler: rec, metOtherKey: metOtherKey,
	}
	if state := rec.memberState(); state != nil {
		c.ownKey = state.Key
	}
	if addrs == nil {
		servers, _ := rec.otherServers(ctx) // even after an error, there may be some; retry_join reports it
		addrs = c.addrsWith(servers)
	}
	found, err := c.survey(ctx, addrs)
	if err == nil && rec.isReportDue() && c.showStatement(ctx, found) {
		found, err = c.survey(ctx, addrs)
	}
	if err == nil {
		err = rec.renewIfBehind(ctx, c, found)
	}
	isConfirmed := len(found.Witnesses()) > 0
	diverged := found.Diverged()
	if err == nil && isConfirmed {
		rec.statements.needsSurvey.Store(false)
	}
	if err == nil { // otherwise the agent may still lack the CAs and revocations that replace the limit
		rec.limitServers(found.StillUnproven(rec.unproven))
	}
	switch {
	case len(diverged) == 0 || !c.cfg.isMember():
		rec.divergedSince = time.Time{}
	case !isConfirmed:
		rec.reportDivergedServers(ctx, c, diverged)
		err = errDiverged
	case rec.divergedSince.IsZero(): // an evicted server confirms the old statement until it misses its leader
		rec.divergedSince = time.Now()
	case time.Since(rec.divergedSince) > roster.Patience:
		rec.reportDivergedServers(ctx, c, diverged)
	}
	return found.Unreached(), err
}

var errDiverged = errors.New("the servers are at a trust statement that this agent cannot follow")

// divergenceReport is the last call of reportDivergedServers that has done something.
type divergenceReport struct {
	statement wire.StatementRef // the agent's own
	repeatAt  time.Time
}

// isReportDue reports whether the agent may tell servers that it cannot follow them.
func (rec *Reconciler) isReportDue() bool {
	return rec.isMember() && (rec.lastReport.statement != rec.Statement().Ref() || time.Now().After(rec.lastReport.repeatAt))
}

// reportDivergedServers says in the log that this agent may need a join token, and tells the servers whose statements it cannot follow.
func (rec *Reconciler) reportDivergedServers(ctx context.Context, c *catchUp, diverged []enroll.Answer) {
	if !rec.isReportDue() {
		return
	}
	own, pause := rec.Statement().Ref(), patient.Limit
	for _, a := range diverged {
		rec.log.Warn("this agent is ignoring a server whose trust statements do not continue its own. If that server is yours, and is "+
			"not about to restore a snapshot, restart this agent with a new join token (lictor join-token create)",
			"server", a.Addr, "its_statement", a.Newest.Number, "own_statement", own.Number)
	}
	if err := c.reportDivergence(ctx, diverged, nil); err != nil {
		rec.log.Debug("could not tell a server that this agent cannot follow it", "error", err)
		pause = roster.Patience
	}
	rec.lastReport = divergenceReport{own, time.Now().Add(pause)}
}

// renewIfBehind renews the certificate if a survey calls for that, and then joins the gossip of a real server if the agent is not in it.
func (rec *Reconciler) renewIfBehind(ctx context.Context, c *catchUp, found enroll.Findings) error {
	m, err := c.renew(ctx, found, func(m *wire.Membership) (bool, error) { return rec.takeGossipKeys(m, found.Statement) })
	if m != nil {
		err = errors.Join(err, rec.useRenewed(m))
	}
	addrs := joinAddrsOf(found, nil)
	mayBeOutOfGossip := m != nil || !roster.Overlap(addrs, rec.joinAddrs())
	if err == nil && len(addrs) > 0 && mayBeOutOfGossip {
		rec.cfg.LAN.Join(ctx, addrs[:1]) // retry_join and Serf try again if this fails
	}
	return err
}

// otherServers returns all servers that this agent knows from retry_join, gossip and Raft, in any status. It leaves out duplicates
// and the agent itself.
func (rec *Reconciler) otherServers(ctx context.Context) ([]enroll.Server, error) {
	cfg := rec.cfg.Settings()
	found, err := retryJoinServers(cfg, sayNothing).Find(ctx)
	for _, m := range rec.servers() {
		found = append(found, enroll.Server{Addr: m.RPCAddr.String()})
	}
	if rec.cfg.Server != nil {
		for _, addr := range rec.cfg.Server.Peers() {
			found = append(found, enroll.Server{Addr: addr})
		}
	}
	ownAddr := netip.AddrPortFrom(cfg.Self.Addr, uint16(cfg.RPCPort)).String()
	seen := map[string]bool{ownAddr: cfg.Self.Server} // a server counts its own address as a duplicate
	return slices.DeleteFunc(found, func(s enroll.Server) bool {
		isDuplicate := seen[s.Addr]
		seen[s.Addr] = true
		return isDuplicate
	}), err
}

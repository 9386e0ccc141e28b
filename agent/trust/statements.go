package trust

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file keeps the trust statement that a member follows, and its row in the roster. While the servers answer, both come with the query
// for the plan. Otherwise the member asks for the statements: see catchup.go.

// statements holds the content of the agent's file with its statement. The zero value is ready, and safe for concurrent use.
type statements struct {
	mu        sync.Mutex // guards the fields below, and the file
	current   *roster.Statement
	isRead    bool
	isUnsaved bool // the file has an earlier statement than current

	moved sleep.Signal // raised by advance
	// needsSurvey means that the agent must ask all servers: its own has a later statement, but no proof for it.
	needsSurvey atomic.Bool
	// followsRecovery means that this server has taken the statement of its log after a recovery with peers.json.
	followsRecovery atomic.Bool
}

// get returns the statement, or nil.
func (s *statements) get(self enroll.Agent) *roster.Statement {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isRead {
		s.current, s.isRead = self.Statement(), true
	}
	return s.current
}

// reread must be called after an adoption, which writes the file.
func (s *statements) reread() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isRead = false
}

// advance replaces from, which is a result of get, by next. It does nothing if another caller was faster. After an error, next counts all
// the same, because a full disk must not keep revocations from the agent. The next call then writes the file.
func (s *statements) advance(self enroll.Agent, from, next *roster.Statement) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if isOvertaken := !s.isRead || s.current != from; isOvertaken || (next == from && !s.isUnsaved) {
		return nil
	}
	err := self.SaveStatement(next)
	s.current, s.isUnsaved = next, err != nil
	if next != from {
		s.moved.Raise()
	}
	if err != nil {
		return fmt.Errorf("store the cluster's trust statement: %w", err)
	}
	return nil
}

// Statement returns the trust statement that this agent follows, or nil.
func (rec *Reconciler) Statement() *roster.Statement {
	if cfg := rec.cfg.Settings(); cfg.isMember() {
		return rec.statements.get(cfg.Self)
	}
	return nil
}

// MemberKey returns the ID of this agent's identity key, or "" if it is not a member.
func (rec *Reconciler) MemberKey() string {
	cfg := rec.cfg.Settings()
	if !cfg.isMember() {
		return ""
	}
	chain := rec.cfg.TLS.Chain()
	if chain == nil { // the cluster is going back to plaintext
		return ""
	}
	return tlsutil.KeyIDOf(chain[0])
}

// memberState returns what this agent says about itself in a query for the plan, or nil if it is not a member.
func (rec *Reconciler) memberState() *wire.MemberState {
	cfg, key := rec.cfg.Settings(), rec.MemberKey()
	if key == "" {
		return nil
	}
	known := wire.KnownStatements{Current: rec.statements.get(cfg.Self).Ref()}
	return &wire.MemberState{Key: key, Node: cfg.Self.Node, Statements: known}
}

// errAskAgain means that the agent has moved to a later statement, and that the server may have more.
var errAskAgain = errors.New("the response is for an earlier trust statement")

// followStatements takes the statements in the answer to a query for the plan. asked is the Member in that query, and may be nil. The rest
// of the answer counts only if the result is nil, which means that the agent and the server are at the same statement. So when a member has
// confirmed a change, it has stored every statement that was published before.
func (rec *Reconciler) followStatements(asked *wire.MemberState, reply *wire.SecurePlanReply) error {
	if asked == nil {
		return nil
	}
	self := rec.cfg.Settings().Self
	current, newest := rec.statements.get(self), roster.Last(reply.Statements)
	if current.Ref() != asked.Statements.Current {
		return errAskAgain
	}
	next := roster.Follow(current, roster.Offer{Statements: reply.Statements, FromServer: true})
	if rec.cfg.Server != nil {
		next = rec.followLog(current, reply.Statements)
	}
	if err := rec.statements.advance(self, current, next); err != nil && rec.logLimit.Allow("statement", "") {
		rec.log.Warn("this agent cannot renew its certificate until it can write to data_dir", "error", err)
	}
	switch {
	case len(reply.Statements) >= roster.MaxOffered && next != current:
		return errAskAgain
	case len(reply.Statements) == 0, next.Ref() == newest.Ref(): // the server has no later one
		return nil
	case newest.Ref().Number > next.Ref().Number:
		rec.statements.needsSurvey.Store(true)
		rec.CheckNow()
	}
	return enroll.ErrOtherStatement
}

// followLog returns the statement that a server follows after it has read some in its own log. With peers.json, the operator has declared
// that this log is the cluster's, whatever the lost servers had. So the first statement from the log replaces even a later one.
func (rec *Reconciler) followLog(current *roster.Statement, offered []wire.SignedStatement) *roster.Statement {
	if len(offered) > 0 && rec.cfg.Server.WasRecovered() && !rec.statements.followsRecovery.Swap(true) {
		return roster.Last(offered)
	}
	return roster.FollowLog(current, offered)
}

// enlistTimeout limits one attempt to enlist.
const enlistTimeout = 10 * time.Second

// enlistDuty gets this agent a row in the roster if it needs one. An attempt returns errClone if the agent must stop.
func (rec *Reconciler) enlistDuty() *duty {
	cfg := rec.cfg.Settings()
	hasCAKeys := !cfg.Dev && len(cfg.Self.LeftoverCAKeys()) > 0
	var settled *wire.SecurePlanReply // the latest answer when the agent last enlisted
	check := func() *need {
		answer := rec.answers.latest()
		isAsked := answer != nil && answer.MustEnlist && answer != settled
		if !rec.isMember() || (!isAsked && !hasCAKeys) {
			return nil
		}
		n := need{backoff: patient, cost: handshakeCost, isCommon: isAsked}
		if isAsked { // the statement that follows a server's row makes the client agents try again
			n.cause = strconv.FormatUint(answer.Index, 10)
		}
		if rec.cfg.Server != nil {
			n.backoff = every(checkEvery)
		}
		return &n
	}
	attempt := func(ctx context.Context) error {
		err := rec.enlist(ctx)
		if errors.Is(err, wire.ErrClone) {
			return errClone
		}
		if err == nil {
			hasCAKeys, settled = false, rec.answers.latest()
			rec.log.Info("the cluster has recorded the key of this agent")
		}
		return err
	}
	return &duty{check: check, attempt: attempt, logFailure: rec.logAt(hclog.Debug, "could not get a row in the cluster's roster; will try again")}
}

var errClone = fmt.Errorf("the cluster refuses this agent: %w. Start it with a join token of its own (lictor join-token create)", wire.ErrClone)

func (rec *Reconciler) enlist(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, enlistTimeout)
	defer cancel()
	cfg := rec.cfg.Settings()
	if rec.cfg.Server != nil {
		return rec.cfg.Server.EnlistSelf(ctx, &wire.EnlistRequest{Node: cfg.Self.Node, Statement: rec.statements.get(cfg.Self).Ref()})
	}
	return cfg.Self.Enlist(ctx, rec.renewalServers(cfg))
}

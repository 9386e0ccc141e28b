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
func (k *Keeper) Statement() *roster.Statement {
	if cfg := k.cfg.Settings(); cfg.isMember() {
		return k.statements.get(cfg.Self)
	}
	return nil
}

// MemberKey returns the ID of this agent's identity key, or "" if it is not a member.
func (k *Keeper) MemberKey() string {
	cfg := k.cfg.Settings()
	if !cfg.isMember() {
		return ""
	}
	chain := k.cfg.TLS.Chain()
	if chain == nil { // the cluster is going back to plaintext
		return ""
	}
	return tlsutil.KeyIDOf(chain[0])
}

// memberState returns what this agent says about itself in a query for the plan, or nil if it is not a member.
func (k *Keeper) memberState() *wire.MemberState {
	cfg, key := k.cfg.Settings(), k.MemberKey()
	if key == "" {
		return nil
	}
	known := wire.KnownStatements{Current: k.statements.get(cfg.Self).Ref()}
	return &wire.MemberState{Key: key, Node: cfg.Self.Node, Statements: known}
}

// errAskAgain means that the agent has moved to a later statement, and that the server may have more.
var errAskAgain = errors.New("the response is for an earlier trust statement")

// followStatements takes the statements in the answer to a query for the plan. asked is the Member in that query, and may be nil. The rest
// of the answer counts only if the result is nil, which means that the agent and the server are at the same statement. So when a member has
// confirmed a change, it has stored every statement that was published before.
func (k *Keeper) followStatements(asked *wire.MemberState, reply *wire.SecurePlanReply) error {
	if asked == nil {
		return nil
	}
	self := k.cfg.Settings().Self
	current, newest := k.statements.get(self), roster.Last(reply.Statements)
	if current.Ref() != asked.Statements.Current {
		return errAskAgain
	}
	next := roster.Follow(current, roster.Offer{Statements: reply.Statements, FromServer: true})
	if k.cfg.Server != nil {
		next = k.followLog(current, reply.Statements)
	}
	if err := k.statements.advance(self, current, next); err != nil && k.logLimit.Allow("statement", "") {
		k.log.Warn("this agent cannot renew its certificate until it can write to data_dir", "error", err)
	}
	switch {
	case len(reply.Statements) >= roster.MaxOffered && next != current:
		return errAskAgain
	case len(reply.Statements) == 0, next.Ref() == newest.Ref(): // a server of an older release has none
		return nil
	case newest.Ref().Number > next.Ref().Number:
		k.statements.needsSurvey.Store(true)
		k.CheckNow()
	}
	return enroll.ErrOtherStatement
}

// followLog returns the statement that a server follows after it has read some in its own log. With peers.json, the operator has declared
// that this log is the cluster's, whatever the lost servers had. So the first statement from the log replaces even a later one.
func (k *Keeper) followLog(current *roster.Statement, offered []wire.SignedStatement) *roster.Statement {
	if len(offered) > 0 && k.cfg.Server.WasRecovered() && !k.statements.followsRecovery.Swap(true) {
		return roster.Last(offered)
	}
	return roster.FollowLog(current, offered)
}

// enlistTimeout limits one attempt to enlist.
const enlistTimeout = 10 * time.Second

// enlistDuty gets this agent a row in the roster if it needs one. An attempt returns errClone if the agent must stop.
func (k *Keeper) enlistDuty() *duty {
	cfg := k.cfg.Settings()
	hasCAKeys := !cfg.Dev && len(cfg.Self.LeftoverCAKeys()) > 0
	var settled *wire.SecurePlanReply // the latest answer when the agent last enlisted
	check := func() *need {
		answer := k.answers.latest()
		isAsked := answer != nil && answer.MustEnlist && answer != settled
		if !k.isMember() || (!isAsked && !hasCAKeys) {
			return nil
		}
		n := need{backoff: patient, cost: handshakeCost, isCommon: isAsked}
		if isAsked { // the statement that follows a server's row makes the client agents try again
			n.cause = strconv.FormatUint(answer.Index, 10)
		}
		if k.cfg.Server != nil {
			n.backoff = every(checkEvery)
		}
		return &n
	}
	attempt := func(ctx context.Context) error {
		err := k.enlist(ctx)
		if errors.Is(err, wire.ErrClone) {
			return errClone
		}
		if err == nil {
			hasCAKeys, settled = false, k.answers.latest()
			k.log.Info("the cluster has recorded the key of this agent")
		}
		return err
	}
	return &duty{check: check, attempt: attempt, logFailure: k.logAt(hclog.Debug, "could not get a row in the cluster's roster; will try again")}
}

var errClone = fmt.Errorf("the cluster refuses this agent: %w. Start it with a join token of its own (lictor join-token create)", wire.ErrClone)

func (k *Keeper) enlist(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, enlistTimeout)
	defer cancel()
	cfg := k.cfg.Settings()
	if k.cfg.Server != nil {
		return k.cfg.Server.EnlistSelf(ctx, &wire.EnlistRequest{Node: cfg.Self.Node, Statement: k.statements.get(cfg.Self).Ref()})
	}
	return cfg.Self.Enlist(ctx, k.renewalServers(cfg))
}

package identity

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/identity/enroll"
	"lictor/agent/identity/roster"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file keeps the trust statements that a member follows, and its row in the roster. While the servers answer, both come with the query
// for the plan. Otherwise the member asks for the statements: see catchup.go.

// statements holds the content of the agent's file of statements. The zero value is ready, and safe for concurrent use.
type statements struct {
	mu    sync.Mutex    // guards the fields below, and the file
	trust *roster.Trust // nil if the file must be read

	// inDoubt means that the agent must catch up: its files may be from a thief, or its server has a statement that nobody has signed.
	inDoubt atomic.Bool
}

func (s *statements) get(self enroll.Agent) roster.Trust {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.trust == nil {
		s.trust = new(self.Trust())
	}
	return *s.trust
}

// reread must be called after an adoption, which writes the file.
func (s *statements) reread() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.trust = nil
}

// advance replaces from, which is a result of get, by next. It does nothing if another caller was faster, unless that one was misled too.
func (s *statements) advance(self enroll.Agent, from, next roster.Trust, wasMisled bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	isOvertaken := s.trust == nil || !s.trust.Equal(from)
	if !wasMisled && (isOvertaken || next.Equal(from)) {
		return nil
	}
	if err := self.SaveTrust(next, wasMisled); err != nil {
		return fmt.Errorf("store the cluster's trust statement: %w", err)
	}
	s.trust = &next
	if wasMisled {
		s.inDoubt.Store(true)
	}
	return nil
}

// memberState returns what this agent says about itself in a query for the plan, or nil if it is not a member.
func (k *Keeper) memberState() *wire.MemberState {
	cfg := k.cfg.Settings()
	if !cfg.isMember() {
		return nil
	}
	chain := k.cfg.TLS.Chain()
	if chain == nil { // the cluster is going back to plaintext
		return nil
	}
	return &wire.MemberState{Key: tlsutil.KeyIDOf(chain[0]), Node: cfg.Self.Node, Statements: k.statements.get(cfg.Self).Known()}
}

// followRoster takes the statements in the answer to a query for the plan. It reports whether the server may have further statements.
func (k *Keeper) followRoster(reply *wire.SecurePlanReply) (askAgain bool) {
	if len(reply.Statements) == 0 {
		return false
	}
	self := k.cfg.Settings().Self
	trust := k.statements.get(self)
	// An ordinary connection may still accept a stolen CA, so its peer vouches only where nobody can sign. A server reads its own state.
	isVouched := k.cfg.Server != nil || trust.Current == nil || len(trust.Current.Servers) == 0
	next, wasMisled := trust.Follow(roster.Offer{Statements: reply.Statements, FromServer: isVouched})
	if ifVouched, _ := next.Follow(roster.Offer{Statements: reply.Statements, FromServer: true}); !ifVouched.Equal(next) {
		k.statements.inDoubt.Store(true)
	}
	if err := k.statements.advance(self, trust, next, wasMisled); err != nil {
		k.log.Warn("this agent may need a join token if it is down while a server is evicted", "error", err)
		return false
	}
	wasCutShort := len(reply.Statements) >= roster.MaxOffered && !next.Equal(trust)
	return wasMisled || wasCutShort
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
		n := need{backoff: patient, share: renewalShare, isCommon: isAsked}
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
		return k.cfg.Server.EnlistSelf(ctx, &wire.EnlistRequest{Node: cfg.Self.Node})
	}
	return cfg.Self.Enlist(ctx, k.renewalServers(cfg))
}

package statements

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file moves the cluster on when an agent has a statement that the servers have lost. Package roster has the rules, in rollback.go.

// branchEvery limits how often a leader begins a branch, because that needs no proof, and wakes all agents. One branch is enough for a
// rollback, and a rollback also takes the leader's memory of the last one.
const branchEvery = time.Hour

// LeaveBehind publishes a statement that no lost one can follow, unless the cluster has one already. lost is the statement of an agent, which
// this cluster has not published, and shown is that statement with its signatures, or nil. canFollow reports whether the agent needs no join
// token. Only the leader may call it.
func (p *Publisher) LeaveBehind(ctx context.Context, lost wire.StatementRef, shown *wire.SignedStatement) (canFollow bool, _ error) {
	p.publishing.Lock()
	defer p.publishing.Unlock()
	if p.afterRollback(lost, shown) == nil { // all members ask, so this check calls no other server
		return Newest(p.cfg.State()).Admits(shown), nil
	}
	// A draft may be waiting for the next number, and the newest statement may lack a change.
	if err := p.publishLocked(ctx); err != nil && !errors.Is(err, ErrNotProven) {
		return false, err
	}
	if next := p.afterRollback(lost, shown); next != nil {
		if err := p.publishAfterRollback(ctx, next); err != nil {
			return false, err
		}
	}
	return Newest(p.cfg.State()).Admits(shown), nil
}

// afterRollback returns the statement that LeaveBehind must publish, or nil. The caller holds p.publishing.
func (p *Publisher) afterRollback(lost wire.StatementRef, shown *wire.SignedStatement) *roster.Statement {
	switch newest := Newest(p.cfg.State()); {
	case newest.Admits(shown):
		return newest.Jump(shown, rand.Text(), time.Now())
	case p.branchedAt.IsZero() || time.Since(p.branchedAt) > branchEvery:
		return newest.BranchOff(lost, rand.Text())
	}
	return nil
}

// publishAfterRollback writes next as a draft, and publishes it. The draft of a jump comes before its number: a new leader that found only
// the number would jump without telling members that it is for a rollback. The caller holds p.publishing.
func (p *Publisher) publishAfterRollback(ctx context.Context, next *roster.Statement) error {
	changes := []state.MetadataChange{state.StatementChange(next.Number, &wire.SignedStatement{Text: next.Text})}
	isJump := next.NumberBefore() != next.Number-1
	if isJump {
		changes = append(changes, state.MinStatementNumberChange(next.Number))
	}
	if err := p.write(ctx, changes...); err != nil {
		return err
	}
	if err := p.publishLocked(ctx); err != nil && !errors.Is(err, ErrNotProven) {
		return err
	}
	if isJump {
		p.cfg.Log.Info("the servers have gone back to an older state, and have moved their trust statements ahead of the members'",
			"number", next.Number)
	} else {
		p.branchedAt = time.Now()
	}
	return nil
}

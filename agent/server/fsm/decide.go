package fsm

import (
	"fmt"
	"slices"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file turns the requests that the leader decides (see MessageType.LeaderDecides) into entries of format 2.

// decide evaluates a request for data that only Lictor has, in a write that it then aborts. It returns the metadata entries that
// have the same effect. body is a result of bodyOf. While the cluster may go back to Consul, no such data may be written, and
// decide returns wire.ErrMayGoBack.
func (f *FSM) decide(t MessageType, body any) (*Prepared, error) {
	setTimesToUTC(body)
	cmd, err := entryTypes[t].command(body)
	if err != nil {
		return nil, fmt.Errorf("fsm: the request cannot be stored: %w", err)
	}
	store := f.State()
	if store.MayGoBack() {
		if t == ACLTokenUses { // the uses of tokens are only for information, so they are dropped without an error
			return &Prepared{Decided: true}, nil
		}
		return nil, wire.ErrMayGoBack
	}
	w := store.Begin()
	defer w.Abort()
	answer := cmd.apply(w, 0) // the objects get their real index when the metadata entries are applied
	if err, failed := answer.(error); failed {
		return nil, err
	}
	changes, err := w.MetadataChanges()
	if err != nil {
		return nil, err
	}
	p := &Prepared{Answer: answer, Decided: true}
	for _, c := range changes {
		p.Entries = append(p.Entries, MetadataEntry(c))
	}
	return p, nil
}

// setTimesToUTC converts all times in the body of a request to UTC, so that the stored JSON does not depend on the leader's
// time zone. body is a shallow copy of the caller's request, so the objects that it refers to are replaced, not changed.
func setTimesToUTC(body any) {
	switch m := body.(type) {
	case *JoinTokenRequest:
		m.Create = changedCopy(m.Create, joinTokenToUTC)
		m.Revoke = changedCopy(m.Revoke, func(r *JoinTokenRevocation) { r.Time = r.Time.UTC() })
		m.Use = changedCopy(m.Use, joinAttemptToUTC)
		m.Uses = changedCopies(m.Uses, joinAttemptToUTC)
	case *wire.Revocation:
		m.Time, m.Until = m.Time.UTC(), m.Until.UTC()
	case *ACLTokenUsesRequest:
		m.Time = m.Time.UTC()
	case *wire.CARootsRequest:
		m.Roots = changedCopies(m.Roots, caRootToUTC)
	}
}

func joinTokenToUTC(t *wire.JoinToken) {
	t.Created, t.Expires = t.Created.UTC(), t.Expires.UTC()
	t.UsedBy = slices.Clone(t.UsedBy)
	for i, use := range t.UsedBy {
		t.UsedBy[i].Time = use.Time.UTC()
	}
}

func joinAttemptToUTC(a *state.JoinAttempt) { a.Use.Time = a.Use.Time.UTC() }

func caRootToUTC(r *wire.CARoot) {
	r.NotBefore, r.NotAfter, r.Replaced = r.NotBefore.UTC(), r.NotAfter.UTC(), r.Replaced.UTC()
}

// changedCopy returns a shallow copy of original to which change was applied, or nil if original is nil.
func changedCopy[T any](original *T, change func(*T)) *T {
	if original == nil {
		return nil
	}
	copied := *original
	change(&copied)
	return &copied
}

// changedCopies is changedCopy for each element of a list.
func changedCopies[T any](originals []*T, change func(*T)) []*T {
	copies := slices.Clone(originals)
	for i, original := range originals {
		copies[i] = changedCopy(original, change)
	}
	return copies
}

package fsm

import (
	"fmt"
	"slices"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file encodes requests about data that only Lictor has, such as join tokens and revocations.
//
// The log has Consul's format, which has no entry types for this data. It does have system metadata, a table of texts by key.
// So the leader "decides" such a request: it runs the request on its own state as a trial, and logs the objects that would
// change as system metadata, in JSON. All servers, including the leader, then apply those entries. See also
// MessageType.LeaderDecides.

// decide runs a request in a write that it then aborts. It returns the answer, and the metadata entries that have the same
// effect. body is the copy of the request that bodyOf has made.
//
// While the cluster may roll back to Consul, no data that only Lictor has may be written, and decide returns wire.ErrMayRollBack.
func (f *FSM) decide(t MessageType, body any) (*Prepared, error) {
	setTimesToUTC(body)
	cmd, err := entryTypes[t].command(body)
	if err != nil {
		return nil, fmt.Errorf("fsm: the request cannot be stored: %w", err)
	}
	store := f.State()
	if store.MayRollBack() {
		if t == ACLTokenUses { // the uses of tokens are only for information, so they are dropped without an error
			return &Prepared{Decided: true}, nil
		}
		return nil, wire.ErrMayRollBack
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

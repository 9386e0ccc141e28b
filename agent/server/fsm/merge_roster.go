package fsm

import (
	"maps"
	"slices"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// inheritRoster gives a new cluster the saved roster. Each member counts as diverged until it has followed this cluster's statements.
func (m *merging) inheritRoster(lastIndex uint64) {
	var changes []state.MetadataChange
	for _, note := range m.savedRoster {
		m.metadata = append(m.metadata, note)
		if row := state.MemberIn(note); row != nil {
			changes = append(changes, state.DivergedChange(state.DivergedMember{Node: row.Node}))
		}
	}
	m.setNotes(lastIndex, changes...)
	m.jumpAhead(lastIndex)
}

// letLostMembersFollow handles the snapshot of another cluster that has none of the current CAs. The members of that cluster may still trust
// the current CA, because the snapshot can be older than the CA. They then get their rows by their certificates.
//
// It returns false if they cannot follow. The statements jump on that chance only while the first server is alone: another member that is
// down could check no signature across the jump.
func (m *merging) letLostMembersFollow(lastIndex uint64) bool {
	if m.memberCount > 1 {
		return m.isFarAhead()
	}
	m.jumpAhead(lastIndex)
	return true
}

// jumpAhead moves the statements of this cluster ahead of those of the lost one, whose members never go back to a lower number.
func (m *merging) jumpAhead(lastIndex uint64) {
	if !m.isFarAhead() { // a standby cluster restores many snapshots, and one jump is enough for all of them
		m.setNotes(lastIndex, state.MinStatementNumberChange(wire.NumberAfterRestore(m.saved.statementNumber, time.Now())))
	}
}

func (m *merging) isFarAhead() bool {
	return m.current.statementNumber >= m.saved.statementNumber+wire.RestoreJump
}

// reopenEvictions makes the leader look for the restored ACL tokens that these evicted machines know, so that lictor health reports them.
func (m *merging) reopenEvictions(nodes []string, lastIndex uint64) {
	var changes []state.MetadataChange
	for _, note := range m.metadata {
		if change, ok := state.ReopenedEviction(note.(*state.ConsulObject), nodes); ok {
			changes = append(changes, change)
		}
	}
	m.setNotes(lastIndex, changes...)
}

// setNotes adds notes to the metadata that the cluster keeps, in place of any with the same keys.
func (m *merging) setNotes(lastIndex uint64, changes ...state.MetadataChange) {
	values := map[string]string{}
	for _, change := range changes {
		values[change.Key] = string(change.Value)
	}
	m.metadata = slices.DeleteFunc(m.metadata, func(note any) bool {
		_, isReplaced := values[note.(*state.ConsulObject).MetadataKey()]
		return isReplaced
	})
	for _, key := range slices.Sorted(maps.Keys(values)) {
		m.metadata = append(m.metadata, state.NewMetadata(key, values[key], wire.RaftIndex{CreateIndex: lastIndex, ModifyIndex: lastIndex}))
	}
}

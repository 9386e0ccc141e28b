package fsm

import (
	"maps"
	"slices"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// inheritRoster gives a new cluster the saved roster. Its members follow the statements of the lost cluster, and never go back to a lower
// number. So the statements of this cluster jump ahead of those, and each member counts as stranded until it has followed.
func (m *merging) inheritRoster(lastIndex uint64) {
	changes := map[string]state.MetadataChange{}
	for _, note := range m.savedRoster {
		m.metadata = append(m.metadata, note)
		if row := state.MemberIn(note); row != nil {
			change := state.StrandedChange(state.Stranded{Node: row.Node})
			changes[change.Key] = change
		}
	}
	// A standby cluster restores many snapshots. One jump is enough for all of them.
	if isFarAhead := m.current.statementNumber >= m.saved.statementNumber+wire.RestoreJump; !isFarAhead {
		change := state.MinStatementNumberChange(wire.NumberAfterRestore(m.saved.statementNumber, time.Now()))
		changes[change.Key] = change
	}
	m.metadata = slices.DeleteFunc(m.metadata, func(note any) bool {
		_, isReplaced := changes[note.(*state.ConsulObject).MetadataKey()]
		return isReplaced
	})
	for _, key := range slices.Sorted(maps.Keys(changes)) {
		m.metadata = append(m.metadata, state.NewMetadata(key, string(changes[key].Value), wire.RaftIndex{CreateIndex: lastIndex, ModifyIndex: lastIndex}))
	}
}

package state

import "lictor/rpc/wire"

// AutopilotConfig returns autopilot's configuration, or nil if none was ever set.
func (s *Store) AutopilotConfig() (uint64, *wire.AutopilotConfig) {
	c := tableAutopilot.get(s.read(nil), byID, "")
	return indexesOf(c).ModifyIndex, c
}

// AutopilotSetConfig replaces autopilot's configuration, and reports whether it did. With cas, c.ModifyIndex must match
// the stored configuration, or be 0 if there is none.
func (w *Write) AutopilotSetConfig(idx uint64, c wire.AutopilotConfig, cas bool) bool {
	cur := indexesOf(tableAutopilot.get(w.Txn, byID, ""))
	if cas && cur.ModifyIndex != c.ModifyIndex {
		return false
	}
	setRaftIndexes(&c.RaftIndex, cur.CreateIndex, idx)
	tableAutopilot.insert(w, &c)
	return true
}

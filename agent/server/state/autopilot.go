package state

import "lictor/rpc/wire"

// AutopilotConfig returns autopilot's configuration, or nil if none was ever set.
func (s *Store) AutopilotConfig() (uint64, *wire.AutopilotConfig) {
	c := get[wire.AutopilotConfig](s.read(nil), tableAutopilot, byID, "")
	if c == nil {
		return 0, nil
	}
	return c.ModifyIndex, c
}

// AutopilotSetConfig replaces autopilot's configuration.
func (s *Store) AutopilotSetConfig(idx uint64, c *wire.AutopilotConfig) error {
	return s.Write(func(w *Write) error { return w.AutopilotSetConfig(idx, c) })
}

// AutopilotSetConfig is Store.AutopilotSetConfig as part of w.
func (w *Write) AutopilotSetConfig(idx uint64, c *wire.AutopilotConfig) error {
	n := *c
	var created uint64
	if cur := get[wire.AutopilotConfig](w.Txn, tableAutopilot, byID, ""); cur != nil {
		created = cur.CreateIndex
	}
	stamp(&n.RaftIndex, created, idx)
	w.insert(tableAutopilot, &n)
	return nil
}

// AutopilotCASConfig replaces autopilot's configuration if its ModifyIndex is cidx, and
// reports whether it did. If there is no configuration yet, cidx must be 0.
func (s *Store) AutopilotCASConfig(idx, cidx uint64, c *wire.AutopilotConfig) (bool, error) {
	return s.writeIf(func(w *Write) (bool, error) { return w.AutopilotCASConfig(idx, cidx, c) })
}

// AutopilotCASConfig is Store.AutopilotCASConfig as part of w.
func (w *Write) AutopilotCASConfig(idx, cidx uint64, c *wire.AutopilotConfig) (bool, error) {
	var have uint64
	if cur := get[wire.AutopilotConfig](w.Txn, tableAutopilot, byID, ""); cur != nil {
		have = cur.ModifyIndex
	}
	if have != cidx {
		return false, nil
	}
	return true, w.AutopilotSetConfig(idx, c)
}

package secure

import (
	"context"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/trust/roster"
)

// This file is only for the data of releases without a roster.

// inviteLeftBehind replaces the list of clients that such a leader has left behind by invitations.
func (d *Driver) inviteLeftBehind(ctx context.Context) error {
	list := d.cfg.State().LeftBehind()
	if len(list) == 0 {
		return nil
	}
	var changes []state.MetadataChange
	for _, c := range list {
		if time.Now().Before(c.Until) {
			changes = append(changes, state.RowChange(roster.Invitation(c.Node, c.Key, c.Addr, c.HasLeft)))
		}
	}
	return d.calls.WriteNotes(ctx, append(changes, state.MetadataChange{Key: state.LeftBehindKey})...)
}

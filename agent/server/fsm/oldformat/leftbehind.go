package oldformat

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/trust/roster"
)

// LeftBehindKey is the key of the note in which builds without a roster have listed the clients that missed "lictor secure".
const LeftBehindKey = state.LictorPrefix + "left-behind/clients"

// leftClient has the arguments of roster.Invitation, and the end of the invitation.
type leftClient struct {
	Node, Key string
	Addr      net.IP
	Until     time.Time
	HasLeft   bool
}

// leftBehind returns the list at LeftBehindKey, or nil if it is missing or cannot be read.
func leftBehind(s *state.Store) (clients []leftClient) {
	_, notes := s.ConsulObjects(nil, state.KindMetadata)
	i := slices.IndexFunc(notes, func(note *state.ConsulObject) bool { return note.Key == LeftBehindKey })
	if i < 0 {
		return nil
	}
	body, _ := notes[i].Body.(map[string]any)
	if json.Unmarshal([]byte(state.Text(body, "Value")), &clients) != nil {
		return nil
	}
	return clients
}

// invite replaces the note at LeftBehindKey by invitations.
func (m *Migration) invite(ctx context.Context, clients []leftClient) error {
	var changes []state.MetadataChange
	for _, c := range clients {
		if time.Now().Before(c.Until) {
			changes = append(changes, state.RowChange(roster.Invitation(c.Node, c.Key, c.Addr, c.HasLeft)))
		}
	}
	if err := m.WriteNotes(ctx, append(changes, state.MetadataChange{Key: LeftBehindKey})...); err != nil {
		return fmt.Errorf("invite the clients that were left behind: %w", err)
	}
	return nil
}

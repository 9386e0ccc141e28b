package state

import (
	"net"
	"time"
)

// This file only reads what a leader without a roster writes in place of invitations.

// LeftBehindKey is the key of a note with a list of LeftClient.
const LeftBehindKey = LictorPrefix + "left-behind/clients"

// LeftClient has the arguments of roster.Invitation, and the end of the invitation.
type LeftClient struct {
	Node, Key string
	Addr      net.IP
	Until     time.Time
	HasLeft   bool
}

// LeftBehind returns the note at LeftBehindKey.
func (s *Store) LeftBehind() []LeftClient {
	return readNote[[]LeftClient](metadata(s.read(nil), nil, LeftBehindKey))
}

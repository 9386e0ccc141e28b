package tlsutil

import "slices"

// Posture is an agent's level of encryption for one kind of traffic, RPC or gossip. A higher posture is stricter, so
// postures can be compared. A cluster goes up one posture at a time: agents with neighbouring postures can always talk
// to each other.
type Posture uint8

// The postures, lowest first.
const (
	Unknown Posture = iota
	Plain           // sends and accepts plaintext only
	Ready           // sends plaintext, accepts both
	Sending         // sends encrypted, accepts both
	Strict          // sends and accepts encrypted only
)

var postureNames = []string{"", "plain", "ready", "sending", "strict"}

// String returns the name of the posture, or "" for Unknown.
func (p Posture) String() string { return postureNames[p] }

// ParsePosture returns the posture with this name, or Unknown if there is none.
func ParsePosture(name string) Posture { return Posture(max(0, slices.Index(postureNames, name))) }

// Posture returns the posture of the protocol to which the settings belong.
func (s Settings) Posture() Posture {
	switch {
	case s.VerifyOutgoing && s.VerifyIncoming:
		return Strict
	case s.VerifyOutgoing:
		return Sending
	case s.HasCert:
		return Ready
	}
	return Plain
}

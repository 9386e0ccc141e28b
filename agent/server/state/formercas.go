package state

import (
	"slices"
	"strings"
	"time"

	"lictor/rpc/wire"
)

// This file has the notes about CAs: see notes.go. They stand with the roster, so a restore keeps them, and a new cluster inherits them.

const (
	formerCAPrefix = RosterPrefix + "former-ca/" // followed by the fingerprint
	exposedCAKey   = RosterPrefix + "exposed-ca" // see ExposedCA
)

// FormerCA is the note about a CA that the agents have stopped trusting. Programs may still trust it.
type FormerCA struct {
	Fingerprint string
	Root        *wire.CARoot
	// ListedUntil is when the API stops listing the CA as a root. Until then, services may have certificates from it.
	ListedUntil time.Time `json:",omitzero"`
	// InJoinTokens means that join tokens that are older than this note may name the CA.
	InJoinTokens bool `json:",omitempty"`
	Stolen       bool `json:",omitempty"` // an evicted machine has had its key

	CreateIndex uint64 `json:"-"` // of the note
}

// FormerCAs returns all such notes. The caller may modify them. A note is written before its CA is dropped, and a renewed CA has the
// same fingerprint, so CARoots may have it too.
func (s *Store) FormerCAs() []*FormerCA {
	return slices.Collect(notesBelow(s, formerCAPrefix, FormerCAIn))
}

// FormerCAIn returns the former CA in a note, or nil if the note is about something else.
func FormerCAIn(note *ConsulObject) *FormerCA {
	if !strings.HasPrefix(note.MetadataKey(), formerCAPrefix) {
		return nil
	}
	former := readNote[*FormerCA](note)
	if former == nil || former.Root == nil {
		return nil
	}
	former.CreateIndex = note.CreateIndex
	return former
}

// Change returns the change that stores f.
func (f *FormerCA) Change() MetadataChange { return noteChange(formerCAPrefix+f.Fingerprint, f) }

// ExposedCA returns the fingerprint of the CA that the cluster has kept from Consul, or "". Snapshots from that time contain its key.
func (s *Store) ExposedCA() string { return readNote[string](metadata(s.read(nil), nil, exposedCAKey)) }

// ExposedCAChange returns the change that stores the result of ExposedCA.
func ExposedCAChange(fingerprint string) MetadataChange { return noteChange(exposedCAKey, fingerprint) }

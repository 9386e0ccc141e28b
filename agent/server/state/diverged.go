package state

import (
	"iter"
	"strings"

	"lictor/rpc/wire"
)

// This file stores what a cluster knows about the members that follow other trust statements than its own.

const (
	divergedPrefix = RosterPrefix + "stranded/"  // followed by the node name in lower case
	minNumberKey   = RosterPrefix + "min-number" // see MinStatementNumber
)

// DivergedMember is the record of such a member.
type DivergedMember struct {
	Node string
	// HasAsked means that the member has reached a server, and could not follow it. Otherwise it has not been back since a restore into
	// this cluster, and can follow for as long as the cluster keeps its CA.
	HasAsked bool `json:",omitempty"`
}

// DivergedMember returns the record of a node, or nil.
func (s *Store) DivergedMember(node string) *DivergedMember {
	return readNote[*DivergedMember](metadata(s.read(nil), nil, divergedPrefix+fold(node)))
}

// DivergedMembers returns all records.
func (s *Store) DivergedMembers() iter.Seq[*DivergedMember] {
	return notesBelow(s, divergedPrefix, readNote[*DivergedMember])
}

// DivergedChange returns the change that stores a record.
func DivergedChange(m DivergedMember) MetadataChange {
	return noteChange(divergedPrefix+fold(m.Node), m)
}

// DivergedDeletion returns the change that deletes the record of a node.
func DivergedDeletion(node string) MetadataChange {
	return MetadataChange{Key: divergedPrefix + fold(node)}
}

// MinStatementNumber returns roster.Facts.MinNumber.
func (s *Store) MinStatementNumber() uint64 {
	return readNote[uint64](metadata(s.read(nil), nil, minNumberKey))
}

// MinStatementNumberChange returns the change that stores the result of MinStatementNumber.
func MinStatementNumberChange(number uint64) MetadataChange { return noteChange(minNumberKey, number) }

// StatementNumberIn returns the number in a note, if the note is that of NewestStatement or of MinStatementNumber, and otherwise 0.
func StatementNumberIn(note *ConsulObject) uint64 {
	if key := note.MetadataKey(); key != newestKey && key != minNumberKey {
		return 0
	}
	return readNote[uint64](note)
}

// MemberIn returns the row in a note, if the note has that of a member, and otherwise nil.
func MemberIn(note *ConsulObject) *wire.RosterRow {
	if !strings.HasPrefix(note.MetadataKey(), rowPrefix) {
		return nil
	}
	if row := rowIn(note); row != nil && row.InvitedKey == "" && !row.Ended {
		return row
	}
	return nil
}

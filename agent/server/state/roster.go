package state

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"lictor/rpc/wire"
)

// This file stores the roster, the trust statements and the evictions. All of them are notes (see notes.go).

// RosterPrefix begins the keys of all notes in this file.
const RosterPrefix = LictorPrefix + "roster/"

const (
	rowPrefix        = RosterPrefix + "member/"        // followed by the key ID
	rosterAgeKey     = RosterPrefix + "age"            // see RosterAge
	statementPrefix  = RosterPrefix + "statement/"     // followed by the number
	newestKey        = RosterPrefix + "newest"         // see NewestStatement
	evictionsKey     = RosterPrefix + "evictions"      // the evictions that are not finished
	evictedPrefix    = RosterPrefix + "evicted/"       // followed by the node name in lower case
	evictedNodesKey  = RosterPrefix + "restored-nodes" // see EvictedNodes
	servicesPrefix   = RosterPrefix + "services/"      // followed by the node name in lower case
	foundNodePrefix  = RosterPrefix + "found-node/"    // followed by the node name in lower case
	datacenterPrefix = RosterPrefix + "datacenter/"    // followed by the name of another datacenter
)

// IsInheritedRosterKey reports whether a new cluster takes the note with this key from the snapshot that it restores.
func IsInheritedRosterKey(key string) bool {
	isStatement := key == newestKey || key == minNumberKey || strings.HasPrefix(key, statementPrefix)
	return strings.HasPrefix(key, RosterPrefix) && !isStatement
}

// AsOldest returns a copy of a note with the lowest index. The rows that a new cluster inherits are older than its own.
func (obj *ConsulObject) AsOldest() *ConsulObject {
	return NewMetadata(obj.MetadataKey(), obj.metadataValue(), wire.RaftIndex{CreateIndex: 1, ModifyIndex: 1})
}

// RosterRow returns the row with a key ID, or nil. The caller may modify the result.
func (s *Store) RosterRow(key string) *wire.RosterRow {
	return rowIn(metadata(s.read(nil), nil, rowPrefix+key))
}

func rowIn(note *ConsulObject) *wire.RosterRow {
	row := readNote[*wire.RosterRow](note)
	if row != nil {
		row.CreateIndex = note.CreateIndex
	}
	return row
}

// RosterRows returns all rows, ordered by key ID. It decodes each row that the caller asks for.
func (s *Store) RosterRows() iter.Seq[*wire.RosterRow] { return s.rowsBelow(rowPrefix) }

// Invitations returns those rows that are invitations.
func (s *Store) Invitations() iter.Seq[*wire.RosterRow] {
	return s.rowsBelow(rowPrefix + wire.InvitationKey(""))
}

func (s *Store) rowsBelow(prefix string) iter.Seq[*wire.RosterRow] {
	return notesBelow(s, prefix, rowIn)
}

// notesBelow returns the notes whose keys begin with prefix. It leaves out those for which decode returns nil.
func notesBelow[T any](s *Store, prefix string, decode func(*ConsulObject) *T) iter.Seq[*T] {
	return func(yield func(*T) bool) {
		it, err := s.read(nil).LowerBound(string(tableConsul), byID, string(KindMetadata), prefix)
		if err != nil {
			panic(fmt.Sprintf("state: read the roster: %v", err))
		}
		for raw := it.Next(); raw != nil; raw = it.Next() {
			note := raw.(*ConsulObject)
			if !strings.HasPrefix(note.MetadataKey(), prefix) {
				return
			}
			if decoded := decode(note); decoded != nil && !yield(decoded) {
				return
			}
		}
	}
}

// HasRoster reports whether the roster has a row.
func (s *Store) HasRoster() bool {
	for range s.RosterRows() {
		return true
	}
	return false
}

// RowChange returns the change that stores a row.
func RowChange(row *wire.RosterRow) MetadataChange { return noteChange(rowPrefix+row.Key, row) }

// RowDeletion returns the change that deletes the row with a key ID.
func RowDeletion(key string) MetadataChange { return MetadataChange{Key: rowPrefix + key} }

// FoundNode returns the record about a node that a newcomer has found under its name, or nil.
func (s *Store) FoundNode(node string) *wire.FoundNode {
	return readNote[*wire.FoundNode](metadata(s.read(nil), nil, foundNodePrefix+fold(node)))
}

// FoundNodes returns all results of FoundNode.
func (s *Store) FoundNodes() iter.Seq[*wire.FoundNode] {
	return notesBelow(s, foundNodePrefix, readNote[*wire.FoundNode])
}

// FoundNodeChange returns the change that stores the result of FoundNode.
func FoundNodeChange(found *wire.FoundNode) MetadataChange {
	return noteChange(foundNodePrefix+fold(found.Node), found)
}

// FoundNodeDeletion returns the change that deletes the result of FoundNode.
func FoundNodeDeletion(node string) MetadataChange {
	return MetadataChange{Key: foundNodePrefix + fold(node)}
}

// RosterAge returns for how long the cluster has had a leader while members were away. Leaders add the time of their monotonic
// clocks, so neither a jump of the clock nor a time in which the cluster was off counts.
func (s *Store) RosterAge() time.Duration {
	return readNote[time.Duration](metadata(s.read(nil), nil, rosterAgeKey))
}

// RosterAgeChange returns the change that stores the result of RosterAge.
func RosterAgeChange(age time.Duration) MetadataChange { return noteChange(rosterAgeKey, age) }

// NewestStatement returns the number of the newest published statement, or 0, and the Raft index at which it was published. The
// statement with the next number, if there is one, waits for its signatures.
func (s *Store) NewestStatement(ws WatchSet) (index, number uint64) {
	note := metadata(s.read(ws), ws, newestKey)
	if note == nil {
		return 0, 0
	}
	return note.ModifyIndex, readNote[uint64](note)
}

// NewestStatementChange returns the change that publishes the statement with a number.
func NewestStatementChange(number uint64) MetadataChange { return noteChange(newestKey, number) }

// Statement returns the statement with a number, or nil.
func (s *Store) Statement(ws WatchSet, number uint64) *wire.SignedStatement {
	return readNote[*wire.SignedStatement](metadata(s.read(ws), ws, statementKey(number)))
}

// PublishedStatements returns the published statements that the cluster has kept, the newest first.
func (s *Store) PublishedStatements() (list []wire.SignedStatement) {
	_, newest := s.NewestStatement(nil)
	byNumber := map[uint64]wire.SignedStatement{}
	for note := range notesBelow(s, statementPrefix, func(note *ConsulObject) *ConsulObject { return note }) {
		if number, err := strconv.ParseUint(strings.TrimPrefix(note.MetadataKey(), statementPrefix), 10, 64); err == nil && number <= newest {
			byNumber[number] = readNote[wire.SignedStatement](note)
		}
	}
	for _, number := range slices.Backward(slices.Sorted(maps.Keys(byNumber))) {
		list = append(list, byNumber[number])
	}
	return list
}

// StatementChange returns the change that stores the statement with a number, or deletes it if statement is nil.
func StatementChange(number uint64, statement *wire.SignedStatement) MetadataChange {
	if statement == nil {
		return MetadataChange{Key: statementKey(number)}
	}
	return noteChange(statementKey(number), statement)
}

// StatementIn returns the statement in a note with its number, or 0 and nil if the note is about something else.
func StatementIn(note *ConsulObject) (uint64, *wire.SignedStatement) {
	text, isStatement := strings.CutPrefix(note.MetadataKey(), statementPrefix)
	number, err := strconv.ParseUint(text, 10, 64)
	if !isStatement || err != nil {
		return 0, nil
	}
	return number, readNote[*wire.SignedStatement](note)
}

func statementKey(number uint64) string { return statementPrefix + strconv.FormatUint(number, 10) }

// Evictions returns the evictions that are not finished. The caller may modify the result.
func (s *Store) Evictions(ws WatchSet) []wire.Eviction {
	return readNote[[]wire.Eviction](metadata(s.read(ws), ws, evictionsKey))
}

// EvictedNames returns the names that open evictions have revoked, unless an agent has joined with such a name since.
func (s *Store) EvictedNames() (names []string) {
	for _, goal := range s.Evictions(nil) {
		if goal.Revoked {
			names = append(names, goal.Names...)
		}
	}
	return slices.DeleteFunc(names, func(name string) bool {
		r := s.Revocation(name)
		return r != nil && s.HasRejoined(r)
	})
}

// HasRejoined reports whether a machine has joined again with a join token since its certificates were revoked.
func (s *Store) HasRejoined(r *wire.Revocation) bool {
	_, tokens := s.JoinTokens(nil)
	return slices.ContainsFunc(tokens, func(t *wire.JoinToken) bool {
		return slices.ContainsFunc(t.UsedBy, func(u wire.JoinTokenUse) bool {
			return wire.SameName(u.Node, r.Node) && u.Time.After(r.Time)
		})
	})
}

// EvictionsIn returns the open or finished evictions in a note, if it has any.
func EvictionsIn(note *ConsulObject) []wire.Eviction {
	switch key := note.MetadataKey(); {
	case key == evictionsKey:
		return readNote[[]wire.Eviction](note)
	case strings.HasPrefix(key, evictedPrefix):
		if e := readNote[*wire.Eviction](note); e != nil {
			return []wire.Eviction{*e}
		}
	}
	return nil
}

// EvictionsChange returns the change that stores the result of Evictions.
func EvictionsChange(list []wire.Eviction) MetadataChange {
	if len(list) == 0 {
		return MetadataChange{Key: evictionsKey}
	}
	return noteChange(evictionsKey, list)
}

// FinishedEviction returns the last finished eviction of a node, or nil.
func (s *Store) FinishedEviction(node string) *wire.Eviction {
	return readNote[*wire.Eviction](metadata(s.read(nil), nil, evictedPrefix+fold(node)))
}

// FinishedEvictions returns each finished eviction once.
func (s *Store) FinishedEvictions() iter.Seq[*wire.Eviction] {
	return notesBelow(s, evictedPrefix, func(note *ConsulObject) *wire.Eviction {
		if e := readNote[*wire.Eviction](note); e != nil && note.MetadataKey() == evictedPrefix+fold(e.Node) {
			return e
		}
		return nil // it is stored under each further name of its machine too
	})
}

// RevokedServices returns the names of the services that a node had when it was revoked. Its eviction needs them, and deletes the note.
func (s *Store) RevokedServices(node string) []string {
	return readNote[[]string](metadata(s.read(nil), nil, servicesPrefix+fold(node)))
}

// RevokedServicesChange returns the change that stores the result of RevokedServices.
func RevokedServicesChange(node string, services []string) MetadataChange {
	if len(services) == 0 {
		return MetadataChange{Key: servicesPrefix + fold(node)}
	}
	return noteChange(servicesPrefix+fold(node), services)
}

// LastRemoval returns an index that changes when a machine is revoked, when its eviction finishes, and when that result changes. ws
// watches only the first of these: also watch Evictions.
func (s *Store) LastRemoval(ws WatchSet) uint64 {
	last := lastIndex(s.read(ws), ws, scopeRevocations)
	for note := range notesBelow(s, evictedPrefix, func(note *ConsulObject) *ConsulObject { return note }) {
		last = max(last, note.ModifyIndex)
	}
	return last
}

// FinishedEvictionChange returns the change that stores the result of FinishedEviction.
func FinishedEvictionChange(node string, e *wire.Eviction) MetadataChange {
	if e == nil {
		return MetadataChange{Key: evictedPrefix + fold(node)}
	}
	return noteChange(evictedPrefix+fold(node), e)
}

// ReopenedEviction returns the change that makes the leader check a finished eviction again. ok is false unless the note is the finished
// eviction of one of these nodes.
func ReopenedEviction(note *ConsulObject, nodes []string) (_ MetadataChange, ok bool) {
	if !strings.HasPrefix(note.MetadataKey(), evictedPrefix) {
		return MetadataChange{}, false
	}
	e := readNote[*wire.Eviction](note)
	if e == nil || !slices.Contains(nodes, e.Node) {
		return MetadataChange{}, false
	}
	e.LeftOpen = true
	return noteChange(note.MetadataKey(), e), true
}

// EvictedNodes is the note about the nodes of evicted machines that a restore has brought back, and that the leader has not deleted yet. It
// has the ModifyIndex of each node, by its name.
type EvictedNodes map[string]uint64

// EvictedNodes returns that note.
func (s *Store) EvictedNodes() EvictedNodes {
	return readNote[EvictedNodes](metadata(s.read(nil), nil, evictedNodesKey))
}

// Change returns the change that stores nodes.
func (nodes EvictedNodes) Change() MetadataChange {
	if len(nodes) == 0 {
		return MetadataChange{Key: evictedNodesKey}
	}
	return noteChange(evictedNodesKey, nodes)
}

// RemoteTrust is what this datacenter has learned from the statements of another one.
type RemoteTrust struct {
	Trust        string   // its statement: see roster.EncodeTrust
	Addrs        []string // the RPC addresses that its servers have had in gossip, the latest last
	SharesGossip bool     // it has been in the WAN pool. Gossip forgets a datacenter that is off for days
}

// RemoteTrust returns the note about another datacenter, which is empty if there is none.
func (s *Store) RemoteTrust(dc string) RemoteTrust {
	return readNote[RemoteTrust](metadata(s.read(nil), nil, datacenterPrefix+dc))
}

// RemoteTrustChange returns the change that stores the note about another datacenter.
func RemoteTrustChange(dc string, t RemoteTrust) MetadataChange {
	return noteChange(datacenterPrefix+dc, t)
}

package state

import (
	"encoding/json"
	"time"

	"lictor/rpc/wire"
)

// A note is a small record that Lictor keeps about the cluster, under one of the keys below. It is an entry of the system metadata
// (a text under a key), and has no table of its own. Every release that reads format 2 (Consul's format of the log and the snapshots)
// keeps unknown keys, so a new kind of note needs no new format.
//
// Backups have several notes, so that the two writers cannot overwrite each other: the leader writes BackupsKey, and a restore writes
// RestoredKey and RestoresKey.
const (
	FinishedKey  = LictorPrefix + "only"                 // an operator has finished the takeover
	LostKey      = LictorPrefix + "lost/servers"         // see Lost
	BackupsKey   = LictorPrefix + "backups/status"       // see Backups
	IdentityKey  = LictorPrefix + "cluster/identity"     // see Store.Identity
	RestoredKey  = LictorPrefix + "backups/restored"     // see WasRestored
	RestoresKey  = LictorPrefix + "backups/restores"     // see Restores
	LeafTTLKey   = LictorPrefix + "consul/leaf-cert-ttl" // see Store.LeafTTL
	ACLOriginKey = LictorPrefix + "acl/origin"           // see Store.ACLOrigin
)

// readNote decodes the note in k. The result is empty if k is nil or cannot be read: the next note then replaces it.
func readNote[T any](k *ConsulObject) (note T) {
	if json.Unmarshal([]byte(k.metadataValue()), &note) != nil {
		return *new(T)
	}
	return note
}

// noteChange returns the change that stores a note.
func noteChange(key string, note any) MetadataChange {
	value, _ := json.Marshal(note) // notes have only texts, numbers and times
	return MetadataChange{key, value}
}

// Lost is the note about lost servers: those that are gone without a graceful leave, and have not been replaced.
type Lost struct {
	wire.Losses
	// Voters has the IDs of the servers that cannot be the replacement of a lost server: they were voters at the
	// time of the loss, or have replaced a lost server since.
	Voters []string
}

// Lost returns the note about lost servers. The caller may modify the result. A change of the note also raises the
// index of FailingChecks.
func (s *Store) Lost() Lost { return readNote[Lost](metadata(s.read(nil), nil, LostKey)) }

// Change returns the change that stores l.
func (l Lost) Change() MetadataChange {
	if len(l.Servers) == 0 {
		return MetadataChange{Key: LostKey}
	}
	return noteChange(LostKey, l)
}

// Backups is the leader's note about backups, from which the next leader continues.
type Backups struct {
	Cluster  string        // a random ID, which is in the name of each backup of this cluster
	Interval time.Duration // 0 if backups are off
	Since    time.Time     // when backups were turned on

	LastGood time.Time // when the last good backup was made
	Newest   string    // the name of the last good backup
	Target   string    // where that backup is stored, and to which key it is encrypted
	Restore  uint64    `json:",omitempty"` // Restores.Last when that backup began
	// NewestFollowsRestore means that a restore has caused that backup.
	NewestFollowsRestore bool   `json:",omitempty"`
	Removal              uint64 `json:",omitempty"` // Store.LastRemoval when that backup began
	// LastRegular is set if that backup is an extra one, outside the schedule. It is the time of the last backup that was not.
	LastRegular time.Time `json:",omitzero"`

	// Unseen is the index of the newest backup at a time when the leader found none, until all servers have answered. If none of them has
	// such a backup, the leader sets FoundGone to the present time.
	Unseen    uint64    `json:",omitempty"`
	FoundGone time.Time `json:",omitzero"`

	Error string // the error of the last attempt, or ""
	Held  bool   // the leader makes no backups on purpose, and Error says why
}

// Backups returns the leader's note. If the note is empty, the leader starts anew, and deletes no earlier backup.
func (s *Store) Backups() Backups { return BackupsIn(metadata(s.read(nil), nil, BackupsKey)) }

// BackupsIn returns the note in the metadata with the key BackupsKey.
func BackupsIn(k *ConsulObject) Backups { return readNote[Backups](k) }

// Change returns the change that stores b.
func (b Backups) Change() MetadataChange { return noteChange(BackupsKey, b) }

// WasRestored reports whether this cluster was restored from the snapshot of another cluster, and at least one of the
// two made backups.
func (s *Store) WasRestored() bool { return metadata(s.read(nil), nil, RestoredKey) != nil }

// Restores is the note from which the backups learn about restores. It is part of the restored state, so no election or
// restart can come between a restore and its note.
type Restores struct {
	Last uint64 // the Raft index of the last restore
}

// Restores returns the note about restores.
func (s *Store) Restores() Restores {
	return readNote[Restores](metadata(s.read(nil), nil, RestoresKey))
}

// Change returns the change that stores r.
func (r Restores) Change() MetadataChange { return noteChange(RestoresKey, r) }

// Identity returns the identity of the cluster, which is zero until a leader has written it.
func (s *Store) Identity(ws WatchSet) wire.ClusterIdentity {
	return IdentityIn(metadata(s.read(ws), ws, IdentityKey))
}

// IdentityIn returns the note in the metadata with the key IdentityKey.
func IdentityIn(k *ConsulObject) wire.ClusterIdentity { return readNote[wire.ClusterIdentity](k) }

// IdentityChange returns the change that stores an identity.
func IdentityChange(c wire.ClusterIdentity) MetadataChange { return noteChange(IdentityKey, c) }

// ACLOrigin identifies the primary datacenter from which this one has replicated its ACLs, by the creation time of that datacenter's
// anonymous token. It is zero if no leader has recorded it.
func (s *Store) ACLOrigin() time.Time {
	return readNote[time.Time](metadata(s.read(nil), nil, ACLOriginKey))
}

// ACLOriginChange returns the change that stores the result of ACLOrigin.
func ACLOriginChange(origin time.Time) MetadataChange {
	if origin.IsZero() {
		return MetadataChange{Key: ACLOriginKey}
	}
	return noteChange(ACLOriginKey, origin.UTC())
}

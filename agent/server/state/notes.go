package state

import (
	"encoding/json"
	"time"

	"lictor/rpc/wire"
)

// Notes are system metadata that has no table: it stays among Consul's objects. Every release that reads format 2 keeps such
// keys, so a new note needs no new format. Only the leader's duty writes BackupsKey, and only a restore writes RestoredKey, so
// neither can undo what the other has written.
const (
	FinishedKey = LictorPrefix + "only" // an operator has said that the cluster stays with Lictor
	LostKey     = LictorPrefix + "lost/servers"
	BackupsKey  = LictorPrefix + "backups/status"
	RestoredKey = LictorPrefix + "backups/restored" // see WasRestored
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

// Lost is what the leader has noted about lost servers.
type Lost struct {
	wire.Losses
	// Voters has the IDs of the servers that cannot take the place of a lost one: they had a vote at the time of the loss,
	// or have taken a place since.
	Voters []string
}

// Lost returns the lost servers, which the caller may change. A change of them also changes the index of FailingChecks.
func (s *Store) Lost() Lost { return readNote[Lost](metadata(s.read(nil), nil, LostKey)) }

// Change returns the change that stores l.
func (l Lost) Change() MetadataChange {
	if len(l.Servers) == 0 {
		return MetadataChange{Key: LostKey}
	}
	return noteChange(LostKey, l)
}

// Backups is what the leader has noted about backups, so that the next leader can go on.
type Backups struct {
	Cluster  string        // a random ID, which is in the name of each backup of this cluster
	Interval time.Duration // 0 if backups are off
	Since    time.Time     // when they were turned on

	LastGood time.Time
	Newest   string // the name of the last good backup
	Target   string // where it went, and to which key it is encrypted

	Error string // of the last attempt
	Held  bool   // the last attempt has found the backups of another cluster
}

// Backups returns the leader's note. If it is empty, the leader begins anew, and deletes no backup from before.
func (s *Store) Backups() Backups { return BackupsIn(metadata(s.read(nil), nil, BackupsKey)) }

// BackupsIn returns the note in the metadata with the key BackupsKey.
func BackupsIn(k *ConsulObject) Backups { return readNote[Backups](k) }

// Change returns the change that stores b.
func (b Backups) Change() MetadataChange { return noteChange(BackupsKey, b) }

// WasRestored reports whether this cluster has got the data of another one, while one of the two made backups.
func (s *Store) WasRestored() bool { return metadata(s.read(nil), nil, RestoredKey) != nil }

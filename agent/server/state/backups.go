package state

import (
	"encoding/json"
	"time"
)

// Keys of the metadata about backups. Like the lost servers, they are kept objects, and need no new format. Only the leader's
// duty writes the first, and only a restore writes the second, so neither can undo what the other has written.
const (
	backupsKey  = OwnPrefix + "backups/status"
	restoredKey = OwnPrefix + "backups/restored"
)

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

// Backups returns the leader's note.
func (s *Store) Backups() Backups {
	return BackupsIn(get[Kept](s.read(nil), tableKept, byID, string(KeptMetadata), backupsKey))
}

// BackupsIn returns the note in k. It is empty if k is nil or another object.
func BackupsIn(k *Kept) (b Backups) {
	if k == nil || k.Kind != KeptMetadata || k.Key != backupsKey {
		return b
	}
	body, _ := k.Body.(map[string]any)
	if json.Unmarshal([]byte(Text(body, "Value")), &b) != nil {
		return Backups{} // the leader begins anew, and deletes no backup from before
	}
	return b
}

// Change returns the change that stores b.
func (b Backups) Change() OwnChange {
	value, _ := json.Marshal(b) // it has only texts, numbers and times
	return OwnChange{backupsKey, value}
}

// WasRestored reports whether this cluster has got the data of another one, while one of the two made backups.
func (s *Store) WasRestored() bool {
	return get[Kept](s.read(nil), tableKept, byID, string(KeptMetadata), restoredKey) != nil
}

// RestoredMark returns the object that makes WasRestored true.
func RestoredMark(idx uint64) *Kept {
	k := &Kept{Kind: KeptMetadata, Key: restoredKey, Body: map[string]any{"Key": restoredKey, "Value": "true"}}
	stamp(&k.RaftIndex, 0, idx)
	return k
}

// IsRestoredMark reports whether k is the object that RestoredMark returns.
func IsRestoredMark(k *Kept) bool { return k.Kind == KeptMetadata && k.Key == restoredKey }

// IsAboutBackups reports whether k is the leader's note or the mark of a restore.
func IsAboutBackups(k *Kept) bool {
	return k.Kind == KeptMetadata && (k.Key == backupsKey || k.Key == restoredKey)
}

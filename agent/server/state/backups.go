package state

import (
	"encoding/json"
	"time"
)

// Keys of the metadata about backups. Like the lost servers, they are kept objects, and need no new format. Only the leader's
// duty writes the first, and only a restore writes the second, so neither can undo what the other has written.
const (
	backupsKey  = LictorPrefix + "backups/status"
	restoredKey = LictorPrefix + "backups/restored"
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
	return BackupsIn(get[ConsulObject](s.read(nil), tableConsul, byID, string(KindMetadata), backupsKey))
}

// BackupsIn returns the note in k. It is empty if k is nil or another object.
func BackupsIn(k *ConsulObject) (b Backups) {
	if k == nil || k.Kind != KindMetadata || k.Key != backupsKey {
		return b
	}
	body, _ := k.Body.(map[string]any)
	if json.Unmarshal([]byte(Text(body, "Value")), &b) != nil {
		return Backups{} // the leader begins anew, and deletes no backup from before
	}
	return b
}

// Change returns the change that stores b.
func (b Backups) Change() MetadataChange {
	value, _ := json.Marshal(b) // it has only texts, numbers and times
	return MetadataChange{backupsKey, value}
}

// WasRestored reports whether this cluster has got the data of another one, while one of the two made backups.
func (s *Store) WasRestored() bool {
	return get[ConsulObject](s.read(nil), tableConsul, byID, string(KindMetadata), restoredKey) != nil
}

// RestoredMark returns the object that makes WasRestored true.
func RestoredMark(idx uint64) *ConsulObject {
	k := &ConsulObject{Kind: KindMetadata, Key: restoredKey, Body: map[string]any{"Key": restoredKey, "Value": "true"}}
	stamp(&k.RaftIndex, 0, idx)
	return k
}

// IsRestoredMark reports whether k is the object that RestoredMark returns.
func IsRestoredMark(k *ConsulObject) bool { return k.Kind == KindMetadata && k.Key == restoredKey }

// IsAboutBackups reports whether k is the leader's note or the mark of a restore.
func IsAboutBackups(k *ConsulObject) bool {
	return k.Kind == KindMetadata && (k.Key == backupsKey || k.Key == restoredKey)
}

package wire

import "time"

// Values of SnapshotRequest.Op that only Lictor has.
const (
	SnapshotList  = 100 // a BackupList follows the answer, as JSON
	SnapshotFetch = 101 // a backup follows the answer, as it is stored
)

// Texts of the errors that mean "not found".
const (
	NoBackups    = "no server has a backup block in its configuration"
	NoSuchBackup = "this datacenter has no backup with that name"
)

// The errors with these texts. errors.Is also finds them in an error that a server has sent.
const (
	ErrNoBackups    Error = NoBackups
	ErrNoSuchBackup Error = NoSuchBackup
)

// Backup is a snapshot that a leader has saved by itself, and has read back.
type Backup struct {
	Name      string
	Time      time.Time
	Cluster   string // the ID that the cluster has given to its backups
	Index     uint64
	Size      int64
	Encrypted bool
	Restored  bool     // the cluster's data was restored from another cluster
	Servers   []string `json:",omitempty"` // the servers that have the backup in their folder; none if it is in a bucket
}

// BackupList has the backups of a datacenter. It is the answer of /v1/snapshot/backups.
type BackupList struct {
	Place   string   // the folder or the bucket; "" if no server has a backup block
	Cluster string   // the ID in this cluster's own backups
	Backups []Backup // the newest first
	// Latest names the backup to restore if the operator names none. If it is "", NoLatest says why.
	Latest   string
	NoLatest string   `json:",omitempty"`
	Missing  []string `json:",omitempty"` // for each server whose folder could not be read, its name and the reason
}

// BackupTrouble says that the last good backup is older than two intervals, or that the cluster may not make any.
type BackupTrouble struct {
	LastGood string `json:",omitempty"` // RFC 3339; "" if there is none
	Interval string
	Error    string `json:",omitempty"` // the error of the last attempt; only callers with operator:read get it
}

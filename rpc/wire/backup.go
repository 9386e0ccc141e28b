package wire

import "time"

// Values of SnapshotRequest.Op that only Lictor has.
const (
	SnapshotList  = 100 // a BackupList follows the answer, as JSON
	SnapshotFetch = 101 // a backup follows the answer, as it is stored
	SnapshotRoom  = 102 // the bytes of memory that the server has for a restore follow the answer, as JSON; needs Local, and no token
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

// Backup describes a snapshot that a leader has saved automatically, on a schedule. The leader has verified the stored copy by
// reading it again.
type Backup struct {
	Name      string
	Time      time.Time
	Cluster   string // identifies the cluster that made the backup
	Index     uint64
	Size      int64
	Encrypted bool
	// Restored describes the cluster that made this backup: it had earlier been restored from a snapshot of another cluster.
	Restored bool
	Servers  []string `json:",omitempty"` // the servers that have the backup in their folder; none if it is in a bucket
}

// BackupList has the backups of a datacenter. It is the answer of /v1/snapshot/backups.
type BackupList struct {
	Place   string   // the folder or the bucket; "" if no server has a backup block
	Cluster string   // the value of Backup.Cluster in the backups that this cluster makes
	Backups []Backup // the newest first
	// Latest names the backup to restore if the operator names none. If it is "", NoLatest says why.
	Latest   string
	NoLatest string   `json:",omitempty"`
	Missing  []string `json:",omitempty"` // for each server whose folder could not be read, its name and the reason
}

// BackupTrouble reports that backups are configured, but are not being made. There are three cases:
//   - No backup has succeeded for more than twice the Interval.
//   - The backup after an eviction or a revocation has failed.
//   - The leader has suspended backups on purpose, for example during a takeover, or because a backup would lose its encryption.
//     Error has the reason.
type BackupTrouble struct {
	LastGood string `json:",omitempty"` // RFC 3339; "" if there is none
	Interval string // the configured time between two backups, such as "1h0m0s"
	Error    string `json:",omitempty"` // the error of the last attempt; only callers with operator:read get it
}

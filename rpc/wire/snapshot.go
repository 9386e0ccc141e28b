package wire

import "time"

// Snapshot operations, SnapshotRequest.Op.
const (
	SnapshotSave    = 0
	SnapshotRestore = 1
)

// SnapshotRequest starts a snapshot exchange on a connection whose first byte is 5. To
// restore, the client sends the archive after it.
type SnapshotRequest struct {
	Datacenter string
	Token      string
	AllowStale bool
	Op         int
	// RestoreACL also restores tokens, policies, roles and auth methods. Tokens that were deleted after the snapshot then work
	// again, and newer tokens are lost, perhaps including the caller's. Without RestoreACL, a cluster keeps its current access
	// control, unless the snapshot is from another cluster.
	RestoreACL bool `codec:",omitempty"`
	// Name is the backup that SnapshotFetch asks for.
	Name string `codec:",omitempty"`
	// Local asks a server only about its own backups or memory. Only servers of the same datacenter may set it.
	Local bool `codec:",omitempty"`
	// Summary, together with SnapshotList and Local, asks only whether the server makes backups, and for the index of
	// each cluster's oldest backup. The leader sends this request on its own behalf, so it needs no token.
	Summary bool `codec:",omitempty"`
	// From is the address of the program that sent the request to an agent (see WriteRequest.From).
	From string `codec:",omitempty"`
}

// SnapshotResponse answers a SnapshotRequest. If a snapshot was asked for, the archive
// follows until EOF.
type SnapshotResponse struct {
	Error string
	QueryMeta
	// Restored is nil unless a server of Lictor has restored a snapshot.
	Restored *RestoreReport `codec:",omitempty"`
}

// RestoreHeader is the header in which the answer to PUT /v1/snapshot has a RestoreReport, as JSON. The body is empty, as in Consul.
const RestoreHeader = "X-Lictor-Restore"

// RestoreReport says what a restore has done with the parts of a snapshot that are not always restored.
type RestoreReport struct {
	// ACL says what has happened to access control: see the constants below. It is "" if the cluster has kept its access control, and
	// the snapshot has the same objects.
	ACL string `json:",omitempty"`
	// LeftOut counts the objects of the snapshot that the cluster lacks, or has in another version, by kind: "token", "policy",
	// "role", "auth method", "binding rule" and "join token".
	LeftOut map[string]int `json:",omitempty"`
	// Kept counts the objects of access control that the cluster still has although the snapshot lacks them.
	Kept map[string]int `json:",omitempty"`
	// Unguarded says that the tokens of the snapshot were restored into a cluster without access control.
	Unguarded bool `json:",omitempty"`
	// Evicted names the evicted machines that may know a deleted token which the restore has brought back.
	Evicted []string `json:",omitempty"`
	// Datacenter is the datacenter of the snapshot. A server leaves it out if that is its own.
	Datacenter string `json:",omitempty"`
	// OtherCA says that the snapshot has CAs, and the cluster has none of them.
	OtherCA bool `json:",omitempty"`
	// NeedsJoinTokens says that the snapshot seems to be from another cluster, whose members cannot follow this one even if they trust its CA.
	NeedsJoinTokens bool `json:",omitempty"`
}

// Values of RestoreReport.ACL.
const (
	ACLRestored      = "restored"       // the cluster has the access control of the snapshot
	ACLLocalRestored = "local-restored" // a secondary datacenter has the snapshot's local tokens, auth methods and binding rules
	ACLKept          = "kept"           // the cluster has kept its access control; SnapshotRequest.RestoreACL would replace it
	ACLUnusable      = "unusable"       // the cluster has kept its access control, because the snapshot has no management token
)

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

package storage

import (
	"time"

	"github.com/hashicorp/go-hclog"
)

// Config configures a Storage. Log is required.
type Config struct {
	// NodeID and Address identify this server in the Raft configuration and in peers.json.
	NodeID, Address string
	// DataDir holds the log and the snapshots; "" keeps both in memory.
	DataDir string
	Log     hclog.Logger

	// CheckEntry returns an error if the state machine cannot read a log entry, and CheckSnapshot if it
	// cannot read a snapshot that begins with these bytes. Open calls them for the files on
	// disk. If they are nil, there is no check.
	CheckEntry, CheckSnapshot func([]byte) error
	// Checked is called after all checks of the files have passed, and may read the log. If it returns an error,
	// Open fails and has changed nothing. It may be nil.
	Checked func(StoredLog) error
	// SnapshotLoaded gets the index of each snapshot that the state machine has loaded, before it gets the next entry. It may be nil.
	SnapshotLoaded func(index uint64)

	// SegmentSize is the size of one file of the log in bytes; the default is 64 MiB. On a
	// small disk the files are smaller.
	SegmentSize int
	// NoLogCache turns off the cache of recent log entries, from which followers are served.
	NoLogCache bool
	// Bolt is used only if the data directory has a raft.db.
	Bolt BoltSettings
	// DiskUsage returns the free bytes and the size of the disk that has the folder dir.
	// If it is nil, the operating system is asked.
	DiskUsage func(dir string) (free, total uint64, err error)
	// Wrap is for tests that simulate the disk.
	Wrap Wrappers
	// RejoinAgeMax is server_rejoin_age_max. A server that was down for longer does not
	// start, unless it is the only voter or has a peers.json. 0 means no limit.
	RejoinAgeMax time.Duration
	// MinFreeDisk is raft_min_free_disk_mb in bytes, or AsMuchAsNeeded. 0 means no limit (see DiskPressure).
	MinFreeDisk int64
}

// setDefaults replaces each check that is nil by one that accepts everything.
func (c *Config) setDefaults() {
	if c.CheckEntry == nil {
		c.CheckEntry = func([]byte) error { return nil }
	}
	if c.Checked == nil {
		c.Checked = func(StoredLog) error { return nil }
	}
	if c.CheckSnapshot == nil {
		c.CheckSnapshot = func([]byte) error { return nil }
	}
}

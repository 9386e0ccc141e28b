package storage

import "github.com/hashicorp/raft"

// entryCache keeps the newest entries in memory, from which the leader serves its followers. It does not keep batches
// of large entries, because a cache full of them could take hundreds of megabytes. Large entries are read from the journal.
type entryCache struct {
	*raft.LogCache
	journal *journal
}

// largeEntry is the average size of entries, in bytes, above which entryCache does not keep a batch.
const largeEntry = 64 << 10

// StoreLog implements raft.LogStore.
func (c *entryCache) StoreLog(entry *raft.Log) error { return c.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (c *entryCache) StoreLogs(entries []*raft.Log) error {
	if SizeOf(entries) > int64(len(entries))*largeEntry {
		return c.journal.StoreLogs(entries)
	}
	return c.LogCache.StoreLogs(entries)
}

package consensus

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
)

// journal is the log on disk. It counts the bytes that Raft writes, so that a snapshot is
// taken after enough bytes and not only after enough entries. It refuses writes before the
// disk is full, because a server that cannot create the next file of its log cannot lead.
type journal struct {
	raft.LogStore
	disk *disk
	due  chan struct{} // has one value while a snapshot is due

	unsaved    atomic.Int64 // bytes written since the newest snapshot
	maxUnsaved atomic.Int64 // value of unsaved from which a snapshot is due
	unmeasured atomic.Int64 // bytes written since the disk was measured

	newest atomic.Pointer[raft.Log] // last entry of the newest snapshot, with its index and term only
	reset  atomic.Bool              // the state machine has been restored, and Raft is about to clear the log
}

// The library assumes that a log like this one is empty after a restore, or after a follower got a snapshot.
// Then it takes the messages that the leader repeats for wrong, gets the same snapshot again and again, and
// deletes entries that it has acknowledged. GetLog and DeleteRange prevent that.

// GetLog implements raft.LogStore. Of the entries before the log, it knows only the last one of the newest
// snapshot, and only its term. A follower compares that when the leader sends the entries after the snapshot.
// A leader never sends such an entry, because it does not find the one before, and then sends the snapshot.
func (j *journal) GetLog(index uint64, entry *raft.Log) error {
	first, err := j.FirstIndex()
	if err != nil {
		return err
	}
	if first > 0 && index >= first {
		return j.LogStore.GetLog(index, entry)
	}
	last := j.newest.Load()
	if last == nil || last.Index != index || index == 1 { // there is none before the first entry
		return raft.ErrLogNotFound // raft-wal may still find entries that were deleted
	}
	*entry = *last
	return nil
}

// DeleteRange implements raft.LogStore. When Raft clears the log, the entries after the newest snapshot stay.
// Raft still counts on them, and later removes those that the leader does not have.
func (j *journal) DeleteRange(first, last uint64) error {
	snapshot, reset := j.newest.Load(), j.reset.Swap(false)
	if snapshot != nil && (reset || first <= snapshot.Index) {
		last = min(last, snapshot.Index)
	}
	if first > last {
		return nil
	}
	return j.LogStore.DeleteRange(first, last)
}

// makeWay deletes the log if a snapshot has replaced all of it, and next is the index after that snapshot. Raft does that when it
// has restored the snapshot, but the server may have died before. The log could not take the next entry.
func (j *journal) makeWay(next uint64) error {
	snapshot := j.newest.Load()
	if snapshot == nil || next != snapshot.Index+1 {
		return nil
	}
	last, err := j.LastIndex()
	if err != nil || last == 0 || last >= snapshot.Index {
		return err
	}
	return j.clear()
}

// clear deletes the log.
func (j *journal) clear() error {
	first, err := j.FirstIndex()
	if err != nil || first == 0 {
		return err
	}
	last, err := j.LastIndex()
	if err != nil {
		return err
	}
	return j.LogStore.DeleteRange(first, last)
}

// covers records the last entry of a new snapshot.
func (j *journal) covers(index, term uint64) {
	if was := j.newest.Load(); was == nil || index >= was.Index {
		j.newest.Store(&raft.Log{Index: index, Term: term, Type: raft.LogNoop})
	}
}

// newJournal returns the journal of the log in dir. snaps has the snapshots, the newest first.
func newJournal(dir string, log raft.LogStore, d *disk, snaps []*raft.SnapshotMeta) (*journal, error) {
	j := &journal{LogStore: log, disk: d, due: make(chan struct{}, 1)}
	size, newest := int64(0), uint64(0)
	if len(snaps) > 0 {
		size, newest = snaps[0].Size, snaps[0].Index
		j.covers(newest, snaps[0].Term)
	}
	j.saved(size, 0)
	files, err := walFiles(dir)
	for _, f := range files[:max(len(files)-1, 0)] { // the last file may still be empty
		if f.first > newest {
			j.unsaved.Add(f.size)
		}
	}
	d.measure(0)
	return j, err
}

// IsMonotonic implements raft.MonotonicLogStore.
func (j *journal) IsMonotonic() bool { return true }

// StoreLog implements raft.LogStore.
func (j *journal) StoreLog(entry *raft.Log) error { return j.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (j *journal) StoreLogs(entries []*raft.Log) error {
	size := sizeOf(entries)
	if j.unmeasured.Add(size) >= measureEvery {
		if err := j.disk.measure(size); err != nil {
			// These bytes were not written. If they counted, the next small entry would be
			// refused too. Raft's own entries are small, and measure keeps room for them.
			j.unmeasured.Add(-size)
			return err
		}
		j.unmeasured.Store(0)
	}
	if err := j.makeWay(entries[0].Index); err != nil {
		return err
	}
	if err := j.LogStore.StoreLogs(entries); err != nil {
		return err
	}
	if j.unsaved.Add(size) >= j.maxUnsaved.Load() {
		j.requestSnapshot()
	}
	return nil
}

// requestSnapshot makes keepRoom take a snapshot.
func (j *journal) requestSnapshot() {
	select {
	case j.due <- struct{}{}:
	default:
	}
}

// cache keeps the newest entries in memory, from which the leader serves its followers. It
// does not keep batches of large entries, because 512 of those could take hundreds of
// megabytes. They are read from the journal.
type cache struct {
	*raft.LogCache
	journal *journal
}

// largeEntry is the average size of entries, in bytes, above which cache does not keep a
// batch.
const largeEntry = 64 << 10

// StoreLog implements raft.LogStore.
func (c *cache) StoreLog(entry *raft.Log) error { return c.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (c *cache) StoreLogs(entries []*raft.Log) error {
	if sizeOf(entries) > int64(len(entries))*largeEntry {
		return c.journal.StoreLogs(entries)
	}
	return c.LogCache.StoreLogs(entries)
}

func sizeOf(entries []*raft.Log) (size int64) {
	for _, e := range entries {
		size += int64(len(e.Data))
	}
	return size
}

// saved records a new snapshot of size bytes that replaces covered bytes of the log. The
// next snapshot is due when the log has grown by the size of this one, but at least by
// disk.share. So at most half of all written bytes are snapshots, and the log is never much
// larger than the state.
func (j *journal) saved(size, covered int64) {
	j.maxUnsaved.Store(max(size, int64(j.disk.share)))
	j.unsaved.Add(-covered)
}

// sink receives a snapshot while it is written. It returns an error before the disk is
// full, because a full disk would stop the log as well. Raft then removes the snapshot.
type sink struct {
	raft.SnapshotSink
	journal *journal
	dir     string // the folder of the snapshot, when it is complete
	covered int64  // bytes of the log that were not in a snapshot before

	index, term      uint64 // of its last entry
	size, unmeasured int64  // bytes written in all, and since the disk was measured
	closed           bool
}

// Write implements io.Writer.
func (s *sink) Write(b []byte) (int, error) {
	s.size += int64(len(b))
	if s.unmeasured += int64(len(b)); s.unmeasured >= measureEvery {
		s.unmeasured = 0
		if err := s.journal.disk.measure(0); err != nil {
			return 0, err
		}
	}
	return s.SnapshotSink.Write(b)
}

// Close implements io.Closer. It may be called more than once. After an error, Raft goes on as if there were no such snapshot, so
// Close deletes what the library leaves of it. The next start would use it.
func (s *sink) Close() error {
	if s.closed {
		return nil
	}
	s.closed = true
	if err := s.SnapshotSink.Close(); err != nil {
		return errors.Join(err, os.RemoveAll(s.dir))
	}
	s.journal.saved(s.size, s.covered)
	s.journal.covers(s.index, s.term)
	return nil
}

// logFile is a file of the log.
type logFile struct {
	first uint64 // index of its first entry
	size  int64
}

// walFiles returns the files of the log in the folder wal, the oldest first.
func walFiles(dir string) (files []logFile, err error) {
	paths, err := filepath.Glob(filepath.Join(dir, walDir, "*.wal"))
	if err != nil {
		return nil, err
	}
	slices.Sort(paths) // a name begins with the index of the first entry, in a fixed width
	for _, path := range paths {
		first, _, _ := strings.Cut(filepath.Base(path), "-")
		index, err := strconv.ParseUint(first, 10, 64)
		if err != nil {
			return nil, err
		}
		st, err := os.Stat(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue // Raft has just deleted it
		}
		if err != nil {
			return nil, err
		}
		files = append(files, logFile{index, st.Size()})
	}
	return files, nil
}

// trailing returns how many entries the log should keep after a snapshot, for followers
// that are behind. These are the entries of the newest files that together have keep bytes;
// the log can delete only whole files. At least two files stay, because the last one may be
// nearly empty.
func (st *storage) trailing(keep int64) (uint64, error) {
	files, err := walFiles(st.dir)
	if err != nil || len(files) == 0 {
		return 0, err
	}
	at, size := len(files)-1, files[len(files)-1].size
	for at > 0 && (at == len(files)-1 || size < keep) {
		at--
		size += files[at].size
	}
	last, err := st.logs.LastIndex()
	return last - min(files[at].first-1, last), err
}

// Times of keepRoom.
const (
	roomEvery  = 2 * time.Second  // between two measurements of the disk
	roomPause  = 10 * time.Second // the least time after a snapshot that failed
	roomShrink = 30 * time.Second // the least time between two snapshots while the disk is full
)

// keepRoom takes a snapshot when the journal says that one is due. While the disk has
// little room, it also takes one from time to time if something was written. After deletes
// the new snapshot is smaller, and the log gets shorter.
func (n *Node) keepRoom() {
	j := n.store.journal
	tick := time.NewTicker(roomEvery)
	defer tick.Stop()
	was, next := RoomEnough, time.Now()
	for {
		due := j.due
		if time.Now().Before(next) {
			due = nil
		}
		select {
		case <-n.life.Done():
			return
		case <-due:
			begin := time.Now()
			err := n.shortenLog()
			switch took := time.Since(begin); {
			case errors.Is(err, ErrShutdown):
			case err != nil:
				n.log.Warn("could not take a snapshot to shorten the log, trying again", "error", err)
				next = time.Now().Add(max(roomPause, 10*took))
				j.requestSnapshot()
			case n.Room() != RoomEnough:
				next = time.Now().Add(max(roomShrink, 10*took))
			}
			continue
		case <-tick.C:
		}
		j.disk.measure(0)
		room, free := n.Room(), j.disk.free.Load()
		metrics.SetGauge([]string{"raft", "disk_free"}, float32(free))
		if room != RoomEnough && j.unsaved.Load() > 0 {
			j.requestSnapshot()
		}
		switch {
		case room == was:
		case room == RoomEnough:
			n.log.Info("the disk of data_dir has room again", "free_mb", free>>20)
		default:
			n.log.Error("the disk of data_dir is nearly full: make room on it, or the servers must refuse writes", "free_mb", free>>20, "dir", j.disk.dir)
		}
		was = room
	}
}

// shortenLog takes a snapshot and deletes the part of the log that is no longer needed. It
// may keep fewer entries than raft_trailing_logs.
func (n *Node) shortenLog() error {
	trailing, err := n.store.trailing(n.store.journal.maxUnsaved.Load())
	if err != nil {
		return err
	}
	if err := n.tune(func(t *tuning) { t.trailing = trailing }); err != nil {
		return err
	}
	defer n.tune(func(t *tuning) { t.trailing = 0 })
	err = n.waitFuture(context.Background(), n.raft.Snapshot())
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		n.store.journal.unsaved.Store(0)
		return nil
	}
	return err
}

// tuning has the settings of Raft that can change while it runs.
type tuning struct {
	mu       sync.Mutex // guards the fields below
	wanted   raft.ReloadableConfig
	trailing uint64 // limit for wanted.TrailingLogs; 0 means no limit
}

// tune changes the settings, and gives them to Raft.
func (n *Node) tune(change func(*tuning)) error {
	t := &n.tuning
	t.mu.Lock()
	defer t.mu.Unlock()
	change(t)
	now := t.wanted
	if t.trailing > 0 {
		now.TrailingLogs = min(now.TrailingLogs, t.trailing)
	}
	return n.raft.ReloadConfig(now)
}

// Room returns how much room this server's disk has. It is RoomEnough for a node without a
// data directory.
func (n *Node) Room() Room {
	if n.store.journal == nil {
		return RoomEnough
	}
	return Room(n.store.journal.disk.room.Load())
}

package consensus

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"

	"lictor/internal/atomicfile"
	"lictor/internal/folder"
	"lictor/internal/sleep"
)

// This file moves the log from raft.db to the folder wal, while Raft runs.
//
// As long as raft.db exists, it is the log, and neither Lictor nor Consul reads the folder wal. So the move builds a copy in that
// folder, and takes effect in one step: it deletes raft.db. A crash before that step leaves the old log, and a crash after it leaves
// the complete copy. Writes wait only while the last entries, the term and the vote are copied.

const (
	movingFile   = "moving"      // an empty marker during a move; if raft.db exists too, wal is an unfinished copy
	unusedPrefix = "wal.unused-" // prefix of the new name for an old folder wal (see setAsideUnused)
	moveBatch    = 1 << 20       // bytes that are copied in one write

	moveEvery    = time.Second      // between two checks whether the log may move
	moveRetry    = 10 * time.Second // after the first failure; it doubles with each one
	moveRetryMax = 10 * time.Minute
)

// moveLog moves the log to the folder wal as soon as the cluster cannot roll back to Consul, which needs raft.db. The log
// stays where it is if this server has started without raft.db, or if the operator has chosen raft.db.
func (n *Node) moveLog() {
	bolt := n.cfg.Bolt
	// Until this server has caught up, its state may lack the entries that show that the cluster was taken over from
	// Consul.
	if n.store.movable == nil || n.pollUntil(n.runCtx, moveEvery, n.CaughtUp) != nil {
		return
	}
	if bolt.NoFreelistSync && !bolt.skipsFreelist() {
		n.log.Warn("no_freelist_sync has no effect until the takeover is finished: " +
			"after a crash, Consul before 1.11 could not open raft.db")
	}
	if bolt.Keep || bolt.MayRollBack == nil {
		return
	}
	if n.pollUntil(n.runCtx, moveEvery, func() bool { return !bolt.MayRollBack() }) != nil {
		return
	}
	for pause := moveRetry; ; pause = min(2*pause, moveRetryMax) {
		err := n.store.moveLog(n.runCtx)
		if err == nil || n.stopped() {
			return
		}
		n.log.Warn("could not move the log from raft.db to the folder wal: this server goes on with raft.db, and will try again",
			"dir", n.store.dir, "retry_in", pause, "error", err)
		if !sleep.For(n.runCtx, pause) {
			return
		}
	}
}

// move is one attempt to move the log.
type move struct {
	*movableLog
	journal *journal
	target  *walLog
}

// moveLog moves the log to the folder wal. After an error, raft.db is still the log, and the copy is deleted.
func (st *storage) moveLog(ctx context.Context) error {
	m := &move{movableLog: st.movable, journal: st.journal}
	begun := time.Now()
	if err := m.run(ctx); err != nil {
		if m.target != nil {
			m.target.Close()
		}
		return errors.Join(err, cleanUpMove(m.dir))
	}
	m.reportStep("switched")
	// The file system frees the space of raft.db only now, which can take seconds.
	if err := errors.Join(m.bolt.db.Close(), cleanUpMove(m.dir)); err != nil {
		m.cfg.Log.Warn("could not clean up after the move of the log", "dir", m.dir, "error", err)
	}
	m.cfg.Log.Info("moved the log from raft.db to the folder wal", "dir", m.dir, "took", time.Since(begun).Round(time.Millisecond))
	return nil
}

// run copies the log in rounds while Raft goes on writing. When a round has had little to copy, finish copies the rest.
func (m *move) run(ctx context.Context) error {
	if err := m.prepare(); err != nil {
		return err
	}
	for copiedBytes := math.MaxInt; copiedBytes >= m.batchSize(); {
		m.writing.Lock()
		firstChanged, lastIndex, err := m.takeChanges()
		m.writing.Unlock()
		if err != nil {
			return err
		}
		m.reportStep("a round begins")
		copiedBytes, err = m.copyEntries(ctx, firstChanged, lastIndex)
		if err != nil {
			return err
		}
		m.reportStep("a round has ended")
	}
	return m.finish(ctx)
}

// prepare creates an empty log in the folder wal.
func (m *move) prepare() error {
	if err := errors.Join(cleanUpMove(m.dir), m.checkRoom()); err != nil {
		return err
	}
	if err := m.setAsideUnused(); err != nil {
		return err
	}
	m.reportStep("wal is free")
	if err := atomicfile.Write(filepath.Join(m.dir, movingFile), nil, 0o600); err != nil {
		return err
	}
	m.reportStep("noted")
	wal := filepath.Join(m.dir, walDir)
	if err := os.MkdirAll(wal, 0o700); err != nil {
		return err
	}
	target, err := openWAL(m.dir, m.disk, m.cfg.Log, m.cfg.Wrap)
	if err != nil {
		return err
	}
	m.target = target
	_ = restrictModes(m.dir) // as in privateFS.Create, openStorage has warned if modes cannot be set
	return errors.Join(atomicfile.SyncDir(wal), atomicfile.SyncDir(m.dir))
}

// setAsideUnused renames a folder wal that no move has made. It may have entries that exist nowhere else, for example if
// somebody has started an old Consul on a data directory that had no raft.db.
func (m *move) setAsideUnused() error {
	if !hasUnusedWAL(m.dir) {
		return nil
	}
	wal := filepath.Join(m.dir, walDir)
	if folder.IsLink(wal) { // without the symlink, the log would move to the wrong disk
		return fmt.Errorf("%s leads to a folder with files that are not used: move them away, or delete them if the cluster has all its data", wal)
	}
	aside := filepath.Join(m.dir, unusedPrefix+time.Now().UTC().Format("20060102T150405"))
	if err := os.Rename(wal, aside); err != nil {
		return err
	}
	m.cfg.Log.Warn("renamed a folder wal that was not used: delete it if the cluster has all its data", "folder", aside)
	return atomicfile.SyncDir(m.dir)
}

// hasUnusedWAL reports whether the folder wal has files that are not from an unfinished move. Call it only if dir has a raft.db.
func hasUnusedWAL(dir string) bool {
	_, markerErr := os.Lstat(filepath.Join(dir, movingFile))
	hasMoveMarker := markerErr == nil
	return folder.HasFiles(filepath.Join(dir, walDir)) && !hasMoveMarker
}

// cleanUpMove deletes the marker file of a move, if dir has one. If raft.db still exists, the move has not taken effect,
// and the unfinished copy in the folder wal is deleted too. Otherwise that folder is the log, and stays.
func cleanUpMove(dir string) error {
	marker := filepath.Join(dir, movingFile)
	if _, err := os.Lstat(marker); err != nil {
		return ignoreMissing(err)
	}
	_, err := os.Lstat(filepath.Join(dir, boltFile))
	if hasRaftDB := err == nil; hasRaftDB {
		err = deleteWAL(dir)
	}
	if err := errors.Join(ignoreMissing(err), atomicfile.SyncDir(dir)); err != nil {
		return err
	}
	return errors.Join(os.Remove(marker), atomicfile.SyncDir(dir))
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// checkRoom returns an error if the next write to the copy could leave so little disk space that this server refuses
// writes. That write may need two new files.
func (m *move) checkRoom() error {
	free, _, err := m.disk.usage(m.dir)
	if err != nil {
		return nil // as in disk.measure, a disk that cannot be measured is assumed to have room
	}
	mustStayFree := max(m.disk.limits().reserve, m.disk.fileSize+measureEveryBytes) // for the writes of clients, and for those of Raft
	if free < mustStayFree+2*m.disk.fileSize {
		return fmt.Errorf("%w: %d MB are free, and the move needs room for a second copy of the log", errNoRoom, free>>20)
	}
	return nil
}

func (m *move) batchSize() int { return min(moveBatch, int(m.disk.fileSize)/2) }

// takeChanges returns the lowest index that Raft has written since the last call, or math.MaxUint64 if Raft has written nothing.
// The very first call returns 0. takeChanges also returns the last index of raft.db. The caller holds m.writing.
func (m *move) takeChanges() (firstChanged, lastIndex uint64, err error) {
	firstChanged = m.lowestStored
	m.lowestStored = math.MaxUint64
	lastIndex, err = m.bolt.LastIndex()
	return firstChanged, lastIndex, err
}

// copyEntries extends the copy up to lastIndex, and returns how many bytes it has copied. It first deletes the
// copied entries from firstChanged on, because Raft may have replaced them.
func (m *move) copyEntries(ctx context.Context, firstChanged, lastIndex uint64) (copiedBytes int, err error) {
	if err := m.dropFrom(min(firstChanged, lastIndex+1)); err != nil {
		return 0, err
	}
	for {
		lastCopied, err := m.target.LastIndex()
		if err != nil || lastCopied >= lastIndex {
			return copiedBytes, err
		}
		if err := errors.Join(ctx.Err(), m.checkRoom()); err != nil {
			return copiedBytes, err
		}
		generationBeforeRead := m.journal.damage.generationOf(partLog)
		batch, size, err := m.bolt.readConsecutive(lastCopied+1, lastIndex, m.batchSize())
		if errors.Is(err, ErrCorrupt) {
			m.journal.damage.report(generationBeforeRead, err) // wakes Node.heal, unless the log was healed during the read
		}
		if err != nil || len(batch) == 0 {
			return copiedBytes, err
		}
		// raft-wal allows no gaps. Consul leaves a gap after it has restored a snapshot. That snapshot replaces all entries
		// before the gap, so the copy starts again after the gap.
		if batch[0].Index != lastCopied+1 {
			if err := m.dropFrom(0); err != nil {
				return copiedBytes, err
			}
		}
		if err := m.target.StoreLogs(batch); err != nil {
			return copiedBytes, err
		}
		copiedBytes += size
	}
}

// dropFrom deletes the entries of the copy from an index on.
func (m *move) dropFrom(index uint64) error {
	first, last, err := bounds(m.target)
	if err != nil || last == 0 || index > last {
		return err
	}
	return m.target.DeleteRange(max(first, index), last)
}

func bounds(log raft.LogStore) (first, last uint64, err error) {
	first, errFirst := log.FirstIndex()
	last, errLast := log.LastIndex()
	return first, last, errors.Join(errFirst, errLast)
}

// finish completes the copy while writes wait, and makes it the log.
func (m *move) finish(ctx context.Context) error {
	m.writing.Lock()
	defer m.writing.Unlock()
	firstChanged, lastIndex, err := m.takeChanges()
	if err != nil {
		return err
	}
	if _, err := m.copyEntries(ctx, firstChanged, lastIndex); err != nil {
		return err
	}
	if err := errors.Join(m.matchBounds(), m.copyTermAndVote()); err != nil {
		return err
	}
	m.reportStep("complete")
	boltPath := filepath.Join(m.dir, boltFile)
	if err := os.Remove(boltPath); err != nil {
		if _, statErr := os.Lstat(boltPath); !errors.Is(statErr, fs.ErrNotExist) { // a failing disk may have deleted it all the same
			return err
		}
	}
	m.reportStep("raft.db is deleted")
	m.switchTo(m.target)
	return nil
}

// matchBounds deletes from the copy the entries that Raft has since deleted from the beginning of raft.db. It returns
// an error unless the copy and the newest snapshot together have all entries.
func (m *move) matchBounds() error {
	boltFirst, boltLast, err := bounds(m.bolt)
	if err != nil {
		return err
	}
	copyFirst, copyLast, err := bounds(m.target)
	if err != nil {
		return err
	}
	snapshotIndex := uint64(0) // the last index of the newest snapshot
	if snapshot := m.journal.newestSnapshot.Load(); snapshot != nil {
		snapshotIndex = snapshot.Index
	}
	switch {
	case copyLast != boltLast:
		return fmt.Errorf("the copy ends with entry %d, and raft.db with entry %d", copyLast, boltLast)
	case copyFirst > snapshotIndex+1:
		return fmt.Errorf("raft.db lacks entry %d, and the newest snapshot ends with entry %d", copyFirst-1, snapshotIndex)
	case copyFirst < boltFirst:
		return m.target.DeleteRange(copyFirst, boltFirst-1)
	}
	return nil
}

// copyTermAndVote copies the values that Raft keeps beside the log. The two stores encode numbers differently.
func (m *move) copyTermAndVote() error {
	return errors.Join(
		copyValue(currentTermKey, m.bolt.GetUint64, m.target.SetUint64),
		copyValue(voteTermKey, m.bolt.GetUint64, m.target.SetUint64),
		copyValue(voteCandidateKey, m.bolt.Get, m.target.Set),
	)
}

func copyValue[T any](key string, get func([]byte) (T, error), set func([]byte, T) error) error {
	v, err := get([]byte(key))
	switch {
	case errors.Is(err, errNotFound):
		return nil
	case err != nil:
		return err
	}
	return set([]byte(key), v)
}

// reportStep tells a test that the move has reached the step with this name.
func (m *move) reportStep(name string) {
	if m.cfg.Wrap.MoveStep != nil {
		m.cfg.Wrap.MoveStep(name)
	}
}

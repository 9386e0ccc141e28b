package consensus

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// hangsAfter is the time after which a write counts as hanging. It is long enough to tolerate a disk that stalls for two seconds,
	// and short enough that another server can lead and accept writes within five seconds.
	hangsAfter = 3 * time.Second
	// hangGrace is the last part of hangsAfter, and has its own timer. If the whole process was paused, the first timer fires as
	// soon as the process resumes. The write then still gets hangGrace before it counts as hanging.
	hangGrace = 500 * time.Millisecond
	// minDiskSpeed is the speed, in bytes per second, from which the extra time for a large write is computed.
	minDiskSpeed = 4 << 20
	// probeEvery is how often a server writes to its disk if Raft does not.
	probeEvery = 5 * time.Second
)

var errDiskHangs = errors.New("a write to its disk hangs")

// diskWatch detects a disk that hangs or fails. It watches the writes to the log, the term and the vote.
type diskWatch struct {
	onTrouble    func(error) // is called when a write hangs or fails, and must not block
	beginsToHang signal      // raised when a write has taken longer than its limit

	inFlight        atomic.Int32 // number of writes that have not ended
	hanging         atomic.Int32 // number of writes that hang
	lastDuration    atomic.Int64 // the duration of the last write
	wroteSinceProbe atomic.Bool  // a write has succeeded since the last probe

	mu            sync.Mutex // guards the fields below
	failure       error      // the error of the last write, or nil
	entriesFailed bool       // the failed write was one of log entries; see recordResult
}

// timed calls write, and waits for it. If write takes longer than limit, the disk counts as hanging until write
// returns.
func (d *diskWatch) timed(limit time.Duration, write func() error) error {
	// The timer's goroutine counts the write as hanging until writeDone is closed. It closes watcherDone when it has ended, so that
	// timed returns only after the count is correct again.
	writeDone, watcherDone := make(chan struct{}), make(chan struct{})
	timer := time.AfterFunc(limit-hangGrace, func() {
		defer close(watcherDone)
		select {
		case <-writeDone:
			return
		case <-time.After(hangGrace):
		}
		d.hanging.Add(1)
		defer d.hanging.Add(-1)
		d.beginsToHang.raise()
		d.onTrouble(errDiskHangs)
		<-writeDone
	})
	begun := time.Now()
	d.inFlight.Add(1)
	defer func() {
		d.lastDuration.Store(int64(time.Since(begun)))
		d.inFlight.Add(-1)
		close(writeDone)
		if !timer.Stop() {
			<-watcherDone
		}
	}()
	return write()
}

// writeKind says what a write to the disk has changed.
type writeKind int

const (
	entriesWrite writeKind = iota // it has added log entries
	otherWrite                    // the term, the vote, a truncation of the log, or a probe
)

// recordResult records the result of a write, and returns err. After an entriesWrite has failed, only another entriesWrite clears
// the failure, because entries can fail while the term and the vote can still be written.
func (d *diskWatch) recordResult(kind writeKind, err error) error {
	d.wroteSinceProbe.Store(err == nil)
	d.mu.Lock()
	if kind == entriesWrite || !d.entriesFailed {
		d.failure = err
		d.entriesFailed = kind == entriesWrite && err != nil
	}
	d.mu.Unlock()
	if err != nil {
		d.onTrouble(cannotWrite(err))
	}
	return err
}

func cannotWrite(err error) error { return fmt.Errorf("it cannot write to its disk: %w", err) }

func (d *diskWatch) hangs() bool { return d.hanging.Load() > 0 }

// DiskTrouble returns nil, or why this server cannot write its log: a write hangs, or the last one has failed.
func (n *Node) DiskTrouble() error {
	n.diskWatch.mu.Lock()
	defer n.diskWatch.mu.Unlock()
	switch {
	case n.diskWatch.failure != nil:
		return cannotWrite(n.diskWatch.failure)
	case n.diskWatch.hangs():
		return errDiskHangs
	}
	return nil
}

// probeKey is the key in the stable store that probeDisk writes. It is never read.
var probeKey = []byte("LastProbe")

// probeDisk writes to the disk while Raft does not, so that a fault is known before a client's write meets it. It runs until
// this server stops.
func (n *Node) probeDisk() {
	n.pollUntil(n.runCtx, probeEvery, func() bool {
		if !n.diskWatch.wroteSinceProbe.Swap(false) {
			n.diskWatch.recordResult(otherWrite, n.diskWatch.timed(n.timeLimit(hangsAfter), func() error {
				return n.store.stable.SetUint64(probeKey, uint64(time.Now().Unix()))
			}))
			n.diskWatch.wroteSinceProbe.Store(false) // the probe's own write must not suppress the next probe
		}
		return false
	})
}

// reportDisk logs when trouble with the disk begins and ends. It has its own goroutine, because the agent's log file
// may be on the disk that hangs.
func (n *Node) reportDisk() {
	reported := false
	n.pollUntil(n.runCtx, time.Second, func() bool {
		trouble := n.DiskTrouble()
		switch {
		case trouble != nil && !reported:
			n.log.Error("this server cannot store writes: repair the disk of data_dir", "dir", n.cfg.DataDir, "reason", trouble)
		case trouble == nil && reported:
			n.log.Info("the disk of data_dir works again")
		}
		reported = trouble != nil
		return false
	})
}

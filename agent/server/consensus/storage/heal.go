package storage

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"

	"lictor/internal/sleep"
)

// This file replaces data that is damaged on the disk while the server runs.
//
// Everything that is read from the disk is verified first (see walfiles.go, walmeta.go, boltcheck.go and knownsnapshot.go). The
// state in memory is still correct, so a new snapshot can replace a damaged snapshot, or a damaged part of the log that is
// already applied. That is called healing. A damaged entry that is not applied yet cannot be replaced, and halts the node.

// A part is something on the disk that is healed as a whole.
type part string

const (
	partLog      part = "log"
	partSnapshot part = "snapshot"
	partVote     part = "term and vote"
)

// damage has the parts that wait to be healed. Any goroutine may call its methods.
type damage struct {
	log   hclog.Logger
	found chan struct{} // has one value if a part has been added

	mu        sync.Mutex // guards the fields below
	isDamaged map[part]bool
	healings  map[part]int // how often each part was healed
}

func newDamage(log hclog.Logger) *damage {
	return &damage{log: log, found: make(chan struct{}, 1), isDamaged: map[part]bool{}, healings: map[part]int{}}
}

// A generation is the data of a part between two healings.
type generation struct {
	part     part
	healings int
}

// generationOf returns the generation of p that is on the disk. Call it before the read or write that may find damage.
func (d *damage) generationOf(p part) generation {
	d.mu.Lock()
	defer d.mu.Unlock()
	return generation{p, d.healings[p]}
}

// report records that a part is damaged, and wakes Storage.Heal. It logs and counts the damage only once until the part is healed.
//
// It ignores a generation that is already replaced, because a read of the old data can end after the healing. If the new data is
// damaged too, the next read finds that.
func (d *damage) report(g generation, err error) {
	d.mu.Lock()
	isNew := !d.isDamaged[g.part] && g.healings == d.healings[g.part]
	if isNew {
		d.isDamaged[g.part] = true
	}
	d.mu.Unlock()
	if !isNew {
		return
	}
	metrics.IncrCounter([]string{"raft", "damage_found"}, 1)
	d.log.Error("found damaged data in data_dir, which is not used and will be replaced: check the disk and the memory of this machine",
		"part", string(g.part), "error", err)
	sleep.Wake(d.found)
}

func (d *damage) has(p part) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.isDamaged[p]
}

func (d *damage) markHealed(p part) {
	d.mu.Lock()
	delete(d.isDamaged, p)
	d.healings[p]++
	d.mu.Unlock()
	d.log.Info("replaced the damaged data in data_dir", "part", string(p))
}

// entryError means that an entry of the log is damaged, or that the disk cannot read it.
type entryError struct {
	index uint64
	err   error
}

func (e *entryError) Error() string { return fmt.Sprintf("read log entry %d: %v", e.index, e.err) }
func (e *entryError) Unwrap() error { return e.err }

// readEntry reads an entry, and tries once more after a failure. Its error is raft.ErrLogNotFound or an entryError.
func readEntry(log raft.LogStore, index uint64, entry *raft.Log) (err error) {
	for range 2 {
		err = log.GetLog(index, entry)
		if err == nil || err == raft.ErrLogNotFound {
			return err
		}
	}
	return &entryError{index, err}
}

// verifyVoteEvery is how often Heal verifies the stored vote.
const verifyVoteEvery = 5 * time.Second

// healBackoff spaces the attempts to replace damaged data.
var healBackoff = sleep.Backoff{First: time.Second, Limit: time.Minute}

// Heal replaces what is found damaged, until ctx ends. takeSnapshot makes Raft take a snapshot, and appliedIndex returns Raft's
// applied index. Heal calls halt if an entry is lost that is not applied yet.
func (st *Storage) Heal(ctx context.Context, takeSnapshot func() error, appliedIndex func() uint64, halt func(error)) {
	dropLog := func() error { return st.dropDamagedLog(appliedIndex, halt) }
	tick := time.NewTimer(sleep.Aligned(verifyVoteEvery))
	defer tick.Stop()
	var retry <-chan time.Time // nil unless the last attempt has failed
	var pause time.Duration
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			tick.Reset(sleep.Aligned(verifyVoteEvery))
			st.verifyVote()
			continue
		case <-st.damage.found:
		case <-retry:
		}
		begin := time.Now()
		err := st.replaceDamaged(takeSnapshot, dropLog)
		if err == nil || ctx.Err() != nil {
			retry = nil
			pause = 0
			continue
		}
		st.log.Warn("could not replace the damaged data yet, trying again", "error", err)
		pause = healBackoff.After(pause)
		retry = time.After(max(pause, 2*time.Since(begin)))
	}
}

// verifyVote rewrites the term and the vote if the values on the disk differ from those in memory. Otherwise the next start
// would trust the wrong values.
func (st *Storage) verifyVote() {
	gen := st.damage.generationOf(partVote)
	damageFound, repairErr := st.files.verifyVote()
	if damageFound != nil {
		st.damage.report(gen, damageFound)
	}
	if repairErr == nil && st.damage.has(partVote) {
		st.damage.markHealed(partVote)
	}
}

// replaceDamaged takes a snapshot, and then deletes what is damaged: the old snapshot, or the log up to the new snapshot.
func (st *Storage) replaceDamaged(takeSnapshot, dropLog func() error) error {
	damage := st.damage
	if !damage.has(partLog) && !damage.has(partSnapshot) {
		return nil
	}
	err := takeSnapshot()
	if err != nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return err
	}
	dropByPart := map[part]func() error{partLog: dropLog, partSnapshot: st.snaps.dropDamaged}
	for p, drop := range dropByPart {
		if !damage.has(p) {
			continue
		}
		if err := drop(); err != nil {
			return err
		}
		damage.markHealed(p)
	}
	return nil
}

// dropDamagedLog keeps only the entries after the newest snapshot. A disk that has damaged one entry may have damaged
// more, and the next start would refuse any file with a damaged entry.
func (st *Storage) dropDamagedLog(appliedIndex func() uint64, halt func(error)) error {
	lastCoveredIndex := uint64(0)
	if snapshot := st.SnapshotEnd(); snapshot != nil {
		lastCoveredIndex = min(snapshot.Index, appliedIndex())
	}
	err := st.files.keepFrom(lastCoveredIndex + 1)
	readErr, isReadErr := errors.AsType[*entryError](err)
	lostUnappliedEntry := isReadErr && errors.Is(err, ErrCorrupt) && readErr.index > appliedIndex()
	if lostUnappliedEntry {
		halt(err)
	}
	if err != nil {
		return err
	}
	return st.Logs.DeleteRange(1, 0) // this empty range deletes nothing, but makes entryCache forget the deleted entries
}

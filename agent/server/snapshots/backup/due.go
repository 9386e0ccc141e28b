package backup

import (
	"cmp"
	"context"
	"time"

	"lictor/agent/server/state"
)

// This file decides when the next backup is due. It reads only the Raft state, so a new leader comes to the same result.

// backupKind says why a backup is made, and so which older ones it may delete.
type backupKind int

const (
	// A regular backup follows the schedule, or a change of the settings. Only this kind deletes the backups beyond Settings.Keep.
	regular backupKind = iota
	// A backup afterRestore deletes no backup from before the restores: an operator may try one after the other.
	afterRestore
	// An extra backup follows an eviction or a revocation, because a cluster that is rebuilt from an older backup lets the machine in again.
	// It is also made if no backup is left. It does not move the schedule.
	extra
)

const (
	extraPause = time.Minute // between two extra backups
	// evictionWait is how long after a revocation the backup waits for the eviction to finish. Usually one backup then has all its results.
	evictionWait = 30 * time.Second
)

// replacesNewest reports whether a backup of this kind takes the place of the newest one, so that backups outside the schedule do not push
// out the regular ones.
func (k backupKind) replacesNewest(note state.Backups) bool {
	if k == afterRestore {
		return note.NewestFollowsRestore
	}
	return isNewestExtra(note)
}

func isNewestExtra(note state.Backups) bool { return !note.LastRegular.IsZero() }

// nextBackup returns the kind of the next backup, and how long it is until that backup is due. noneFound is the result of lookForBackups.
func nextBackup(store *state.Store, s Settings, ca CAKey, noneFound bool) (_ backupKind, wait time.Duration) {
	note := store.Backups()
	// The age is negative if the clock of the last leader was ahead. A backup that is far in the future is not recent.
	age, clockTolerance := time.Since(cmp.Or(note.LastRegular, note.LastGood)), min(retryPause, s.Interval)
	isRecent := age > -clockTolerance && age < s.Interval
	switch {
	case note.Restore != store.Restores().Last:
		return afterRestore, 0
	case !s.isPlaceOf(note.Target), !isRecent:
		return regular, 0
	case note.Removal != store.LastRemoval(nil), noneFound: // before the next case, because an eviction may replace the CA
		return extra, min(untilExtra(store, note), s.Interval-age)
	case note.Target != s.target(ca), note.Error != "":
		return regular, 0
	}
	return regular, s.Interval - age
}

// untilExtra returns how long an extra backup must wait.
func untilExtra(store *state.Store, note state.Backups) (wait time.Duration) {
	if isNewestExtra(note) {
		wait = timeLeft(note.LastGood, extraPause)
	}
	for _, goal := range store.Evictions(nil) {
		if r := store.Revocation(goal.Node); r != nil {
			wait = max(wait, timeLeft(r.Time, evictionWait))
		}
	}
	return wait
}

// timeLeft returns what remains of a period. A period that begins far in the future is from a wrong clock, and counts as over.
func timeLeft(start time.Time, period time.Duration) time.Duration {
	if time.Until(start) > period {
		return 0
	}
	return max(0, time.Until(start.Add(period)))
}

// removals is the part of the state that can make an extra backup due.
type removals struct {
	last          uint64
	openEvictions int
}

func removalsIn(store *state.Store, ws state.WatchSet) removals {
	return removals{store.LastRemoval(ws), len(store.Evictions(ws))}
}

// pause waits for d, or until the removals differ from before.
func (b *Backups) pause(ctx context.Context, d time.Duration, before removals) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	state.Await(ctx, b.cfg.State, func(store *state.Store, ws state.WatchSet) bool { return removalsIn(store, ws) != before })
}

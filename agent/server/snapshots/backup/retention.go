package backup

import (
	"cmp"
	"slices"
	"time"

	"lictor/rpc/wire"
)

// lostAfter is how long a cluster must have made no backup since another one has restored its snapshot, before it counts as lost.
// Until then, the restore may be a trial beside a cluster that still runs.
const lostAfter = 30 * 24 * time.Hour

// retention decides which backups are deleted after a new one was made.
type retention struct {
	newBackup      wire.Backup
	keep           int                  // how many backups of this cluster stay, including newBackup
	followsRestore bool                 // newBackup is the first one after a restore
	sources        map[string]time.Time // see state.Restores.Sources
}

// surplus returns the backups to delete. There are none until this cluster has as many as it keeps. Then they are its oldest
// ones, and those of the lost clusters that its data comes from. The last backup of a lost cluster always stays.
func (r retention) surplus(backups []wire.Backup) []wire.Backup {
	earlier := slices.DeleteFunc(madeBy(r.newBackup.Cluster, backups), func(x wire.Backup) bool { return x.Index >= r.newBackup.Index })
	excess := len(earlier) + 1 - r.keep
	if r.followsRestore && excess > 0 {
		// The operator may have chosen the wrong snapshot, and need the other backups. Twice as many may stay, which still limits
		// a standby that is restored more often than its backups are due.
		excess -= r.keep
	}
	if excess < 0 {
		return nil
	}
	surplus := earlier[:excess]
	for cluster, restoredAt := range r.sources {
		old := madeBy(cluster, backups)
		hasRunSince := slices.ContainsFunc(old, func(x wire.Backup) bool { return x.Time.After(restoredAt) })
		isLost := cluster != r.newBackup.Cluster && !hasRunSince && r.newBackup.Time.Sub(restoredAt) > lostAfter
		if isLost && len(old) > 0 {
			surplus = append(surplus, old[:len(old)-1]...)
		}
	}
	return surplus
}

// madeBy returns the backups of a cluster, the oldest first. The Raft index gives their order, because the clocks of the servers
// may differ.
func madeBy(cluster string, backups []wire.Backup) []wire.Backup {
	made := slices.DeleteFunc(slices.Clone(backups), func(x wire.Backup) bool { return x.Cluster != cluster })
	slices.SortFunc(made, func(x, y wire.Backup) int { return cmp.Compare(x.Index, y.Index) })
	return made
}

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// maxRefusals is the number of consecutive failed deletions after which removeEach stops trying every backup.
const maxRefusals = 10

// prune deletes the oldest backups of this cluster, so that keepCount backups are left, including newBackup.
func (b *Backups) prune(ctx context.Context, dest store, newBackup wire.Backup, keepCount int) error {
	backups, _, err := b.listStore(ctx, dest)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(backups, func(x wire.Backup) bool { return x.Name == newBackup.Name && x.Size == newBackup.Size }) {
		return fmt.Errorf("the list does not include the new backup, %s", newBackup.Name)
	}
	err = b.removeEach(ctx, surplus(backups, newBackup, keepCount), func(name string) error { return dest.remove(ctx, name) })
	if versioned, ok := dest.(*bucket); ok {
		err = cmp.Or(err, b.pruneVersions(ctx, versioned, backups, newBackup, keepCount))
	}
	return err
}

// removeReplaced deletes a backup whose place a newer one has taken. It may be in the folder of an earlier leader, or under retention. It
// then stays until prune deletes it.
func removeReplaced(ctx context.Context, dest store, name string) error {
	if err := dest.remove(ctx, name); err != nil && !errors.Is(err, fs.ErrNotExist) && !isRetained(err) {
		return err
	}
	return nil
}

// pruneVersions frees the space of deleted backups in a bucket with versioning. It removes the versions only of backups that
// are too old to be kept. If somebody else has deleted a newer backup, its versions stay, because versioning exists to undo
// such deletions.
func (b *Backups) pruneVersions(ctx context.Context, dest *bucket, listed []wire.Backup, newBackup wire.Backup, keepCount int) error {
	deletedVersions, err := dest.listDeleted(ctx, b.namePrefix())
	if err != nil {
		return fmt.Errorf("list the old versions: %w", err)
	}
	// backups gets each backup once, whether it exists or is deleted, so that both kinds count toward keepCount. listed is from
	// before the deletions of prune, so it overlaps with deletedVersions.
	backups := slices.DeleteFunc(slices.Clone(listed), func(x wire.Backup) bool { return deletedVersions[x.Name] != nil })
	var unfinished []wire.Backup
	for name := range deletedVersions {
		finalName, isPartial := strings.CutSuffix(name, partial)
		x, ok := parseName(b.cfg.Datacenter, finalName)
		x.Name = name
		switch {
		case ok && isPartial:
			unfinished = append(unfinished, x)
		case ok:
			backups = append(backups, x)
		}
	}
	// For a backup that still exists, deletedVersions has no entry, and remove does nothing.
	remove := func(name string) error { return dest.removeVersions(ctx, name, deletedVersions[name]) }
	const keepOnlyNewBackup = 1
	return cmp.Or(b.removeEach(ctx, surplus(backups, newBackup, keepCount), remove),
		b.removeEach(ctx, surplus(unfinished, newBackup, keepOnlyNewBackup), remove))
}

// surplus returns the backups to delete, the oldest first: those that the same cluster made before newBackup, except the newest
// keepCount-1 of them. The Raft index gives their order, because the clocks of the servers may differ.
func surplus(backups []wire.Backup, newBackup wire.Backup, keepCount int) []wire.Backup {
	old := slices.DeleteFunc(slices.Clone(backups), func(x wire.Backup) bool { return x.Cluster != newBackup.Cluster || x.Index >= newBackup.Index })
	slices.SortFunc(old, byIndex)
	return old[:max(0, len(old)-(keepCount-1))]
}

// removeEach calls remove for each backup, continues after a failure, and returns the first error. If the bucket must retain a
// backup (Object Lock), the deletion fails, but that is not an error: a later call deletes the backup.
//
// After maxRefusals failures in a row, removeEach stops if it has an error to return. If all failures were retained backups, it
// goes on in growing steps, and skips the backups in between. Trying each backup could take thousands of refused requests.
// Stopping would be wrong too: the oldest backups may have a legal hold, or a longer retention than the newer ones.
func (b *Backups) removeEach(ctx context.Context, old []wire.Backup, remove func(name string) error) (firstErr error) {
	refusals := 0 // failures in a row, whether from retention or from real errors
	for i := 0; i < len(old) && ctx.Err() == nil; i += max(1, refusals-maxRefusals) {
		if firstErr != nil && refusals >= maxRefusals {
			break
		}
		x := old[i]
		switch err := remove(x.Name); {
		case err == nil:
			refusals = 0
		case isRetained(err):
			b.cfg.Log.Debug("the bucket retains an old backup", "name", x.Name, "reason", err)
			refusals++
		default:
			firstErr = cmp.Or(firstErr, err)
			refusals++
		}
	}
	return cmp.Or(ctx.Err(), firstErr)
}

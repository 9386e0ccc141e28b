package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// maxRefusals is the number of consecutive failed deletions after which removeEach skips backups, in growing steps. A
// bucket with a long retention period would refuse thousands. To stop there would be wrong: the oldest backups may have a legal
// hold, or a longer retention than the next ones.
const maxRefusals = 10

// prune deletes the oldest backups of this cluster, so that keep backups are left, including made.
func (b *Backups) prune(ctx context.Context, from store, made wire.Backup, keep int) error {
	all, _, err := b.files(ctx, from)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(all, func(x wire.Backup) bool { return x.Name == made.Name && x.Size == made.Size }) {
		return fmt.Errorf("the list lacks the new one, %s", made.Name)
	}
	err = b.removeEach(ctx, surplus(all, made, keep), func(name string) error { return from.remove(ctx, name) })
	if versioned, ok := from.(*bucket); ok {
		err = cmp.Or(err, b.pruneVersions(ctx, versioned, all, made, keep))
	}
	return err
}

// pruneVersions frees the space of deleted backups in a bucket with versioning. It removes the versions only of backups that
// are too old to be kept. If somebody else has deleted a newer backup, its versions stay, because versioning exists to undo
// such deletions.
func (b *Backups) pruneVersions(ctx context.Context, from *bucket, listed []wire.Backup, made wire.Backup, keep int) error {
	hidden, err := from.hidden(ctx, b.namePrefix())
	if err != nil {
		return fmt.Errorf("list the old versions: %w", err)
	}
	all := slices.DeleteFunc(slices.Clone(listed), func(x wire.Backup) bool { return hidden[x.Name] != nil })
	var unfinished []wire.Backup
	for name := range hidden {
		final, isPartial := strings.CutSuffix(name, partial)
		x, ok := parseName(b.cfg.Datacenter, final)
		x.Name = name
		switch {
		case ok && isPartial:
			unfinished = append(unfinished, x)
		case ok:
			all = append(all, x)
		}
	}
	remove := func(name string) error { return from.removeVersions(ctx, name, hidden[name]) }
	return cmp.Or(b.removeEach(ctx, surplus(all, made, keep), remove), b.removeEach(ctx, surplus(unfinished, made, 1), remove))
}

// surplus returns the backups to delete, the oldest first: those of made's cluster that are older than made, except the newest
// keep-1 of them. The Raft index gives their order, because the clocks of the servers may differ.
func surplus(all []wire.Backup, made wire.Backup, keep int) []wire.Backup {
	old := slices.DeleteFunc(slices.Clone(all), func(x wire.Backup) bool { return x.Cluster != made.Cluster || x.Index >= made.Index })
	slices.SortFunc(old, func(x, y wire.Backup) int { return cmp.Compare(x.Index, y.Index) })
	return old[:max(0, len(old)-(keep-1))]
}

// removeEach calls remove for each backup. It continues after an error, and returns the first one. It is not an error
// if the bucket must retain a backup: a later call deletes that backup.
func (b *Backups) removeEach(ctx context.Context, old []wire.Backup, remove func(name string) error) (first error) {
	refusals := 0
	for i := 0; i < len(old) && ctx.Err() == nil; i += max(1, refusals-maxRefusals) {
		if first != nil && refusals >= maxRefusals { // the caller warns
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
			first = cmp.Or(first, err)
			refusals++
		}
	}
	return cmp.Or(ctx.Err(), first)
}

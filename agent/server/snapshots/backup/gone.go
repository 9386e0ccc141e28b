package backup

import (
	"context"
	"slices"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file notices that all backups of the cluster are gone, as from a container without a volume.

const (
	lookTimeout = 5 * time.Second // for the lists of lookForBackups, because a backup may be waiting
	goneNotice  = 24 * time.Hour  // how long lictor health reports that backups are gone
)

// lookForBackups reports whether the cluster has made a backup with these settings, and no server that answers has any. It records in the
// leader's note whether the earlier backups are gone for good. A list that fails shows nothing: the next backup reports the reason.
func (b *Backups) lookForBackups(ctx context.Context, s Settings) (noneFound bool) {
	note := b.cfg.State().Backups()
	newest, hasMadeBackup := parseName(b.cfg.Datacenter, note.Newest)
	if !hasMadeBackup || !s.isPlaceOf(note.Target) {
		return false
	}
	list, err := b.listSoon(ctx, s)
	if err != nil {
		return false
	}
	own := slices.DeleteFunc(list.Backups, func(x wire.Backup) bool { return x.Cluster != note.Cluster })
	err = b.updateNote(ctx, func(note *state.Backups) {
		if len(own) == 0 {
			note.Unseen = newest.Index
		}
		switch {
		case note.Unseen == 0:
		case slices.ContainsFunc(own, func(x wire.Backup) bool { return x.Index <= note.Unseen }): // their server is back
			note.Unseen = 0
		case len(list.Missing) > 0: // a server that does not answer may have them
		case note.FoundGone.After(note.LastGood): // this loss is recorded already
			note.Unseen = 0
		default:
			b.cfg.Log.Warn("the earlier backups are gone", "from", s.destination(), "newest", note.Newest)
			note.Unseen, note.FoundGone = 0, time.Now().UTC()
		}
	})
	return err == nil && len(own) == 0
}

// listSoon is like list, but does not wait long for a server or a disk that hangs.
func (b *Backups) listSoon(ctx context.Context, s Settings) (*wire.BackupList, error) {
	detachCtx, cancel := context.WithTimeout(ctx, 2*lookTimeout)
	defer cancel()
	var list *wire.BackupList
	err := b.detach(detachCtx, func() (err error) {
		listCtx, cancel := context.WithTimeout(detachCtx, lookTimeout)
		defer cancel()
		list, err = b.list(listCtx, s, leaderListRequest)
		return err
	})
	if err != nil {
		return nil, err
	}
	return list, nil
}

// Notices returns a notice if the leader has recently found that all backups were gone.
func (b *Backups) Notices() wire.Problems {
	note := b.cfg.State().Backups()
	if note.Interval == 0 || timeLeft(note.FoundGone, goneNotice) == 0 {
		return nil
	}
	since := note.FoundGone.Format(time.RFC3339)
	return wire.Problems{{
		Kind: wire.ProblemBackupsGone, Since: since,
		Text:   "At " + since + ", the leader found none of the earlier backups. A restore cannot go back further than that.",
		Advice: "Keep backups in a bucket, or in a folder that outlives the server, such as a volume. This notice ends after a day.",
	}}
}

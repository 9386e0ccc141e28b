package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"lictor/agent/members"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// Each server has its own backup block, and any server can lead. This file makes sure that a line which is missing on one of them
// does not put the secrets of the cluster into a file in plaintext.

// Encryption returns who encrypts the backups that are made with these settings.
func (s Settings) Encryption() members.BackupEncryption {
	switch {
	case !s.on():
		return members.NoBackups
	case s.EncryptTo != "":
		return members.BackupsEncryptedByServer
	case s.ServerSideEncryption != "":
		return members.BackupsEncryptedByBucket
	}
	return members.BackupsInPlaintext
}

// errLessEncrypted means that backups are held back on purpose, until the operator has corrected or confirmed the settings.
var errLessEncrypted = errors.New("the backup would lose its encryption")

// checkOtherServers returns an error if another server would encrypt a backup better.
func (b *Backups) checkOtherServers(s Settings) error {
	if b.cfg.ServerMembers == nil {
		return nil
	}
	best, server := members.BestBackupEncryption(b.cfg.ServerMembers(), b.cfg.Node)
	if key := s.Encryption().Lacks(best); key != "" {
		return fmt.Errorf("%w: the leader, %s, lacks %s, which %s has. Give all servers the same backup block, "+
			"or force-leave that server if it is gone for good", errLessEncrypted, b.cfg.Node, key, server)
	}
	return nil
}

// checkLastBackup returns an error if the last backup is encrypted, and the key is gone without the operator's confirmation. If this
// cluster has made no backup yet, the last one is that of its predecessor in the store.
func (b *Backups) checkLastBackup(ctx context.Context, in store, s Settings, n state.Backups) error {
	b.mu.Lock()
	isConfirmed := b.confirmedAfter != nil && *b.confirmedAfter == n.Target
	b.mu.Unlock()
	if s.EncryptTo != "" || isConfirmed {
		return nil
	}
	last, isOwn := parseName(b.cfg.Datacenter, n.Newest)
	if !isOwn {
		found, _, err := b.files(ctx, in)
		if err != nil || len(found) == 0 {
			return err
		}
		last = slices.MaxFunc(found, func(x, y wire.Backup) int { return cmp.Or(x.Time.Compare(y.Time), cmp.Compare(x.Index, y.Index)) })
	}
	if last.Encrypted {
		return fmt.Errorf("%w: the last backup is encrypted, and the leader, %s, lacks backup.encrypt_to. "+
			"Put the line back. To go on without it, run there: lictor reload -allow-lower-security", errLessEncrypted, b.cfg.Node)
	}
	return nil
}

// AllowLowerSecurity records that the operator wants the present settings, even if they have no key. That lasts until they have one,
// or until the backups of the cluster get another target, such as a key on another server.
func (b *Backups) AllowLowerSecurity() {
	n := b.cfg.State().Backups()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.settings.EncryptTo != "" {
		return
	}
	isNew := b.confirmedAfter == nil || *b.confirmedAfter != n.Target
	b.confirmedAfter = &n.Target
	if isNew && b.restart != nil { // a backup may be held
		b.restart()
	}
}

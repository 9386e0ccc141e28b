package backup

import (
	"errors"
	"fmt"

	"lictor/agent/members"
	"lictor/agent/server/state"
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

// checkEncryption returns an error if another server would encrypt a backup better, or if the key of the last backup is gone
// without the operator's confirmation.
func (b *Backups) checkEncryption(s Settings, n state.Backups) error {
	if b.cfg.ServerMembers != nil {
		best, server := members.BestBackupEncryption(b.cfg.ServerMembers(), b.cfg.Node)
		if key := s.Encryption().Lacks(best); key != "" {
			return fmt.Errorf("%w: the leader, %s, lacks %s, which %s has. Give all servers the same backup block",
				errLessEncrypted, b.cfg.Node, key, server)
		}
	}
	last, _ := parseName(b.cfg.Datacenter, n.Newest)
	hasLostKey := last.Encrypted && s.EncryptTo == ""
	b.mu.Lock()
	defer b.mu.Unlock()
	if hasLostKey && !b.mayLackKey {
		return fmt.Errorf("%w: the last backup is encrypted, and the leader, %s, lacks backup.encrypt_to. "+
			"Put the line back. To go on without it, run there: lictor reload -allow-lower-security", errLessEncrypted, b.cfg.Node)
	}
	return nil
}

// AllowLowerSecurity records that the operator wants the present settings, even if they have no key. That lasts until they have one.
func (b *Backups) AllowLowerSecurity() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mayLackKey || b.settings.EncryptTo != "" {
		return
	}
	b.mayLackKey = true
	if b.restart != nil {
		b.restart()
	}
}

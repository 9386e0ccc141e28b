package members

import (
	"cmp"
	"slices"

	"github.com/hashicorp/serf/serf"
)

// BackupEncryption says who encrypts the backups that a server makes while it leads. A higher value protects more.
type BackupEncryption int

// The values of BackupEncryption. NoBackups also stands for a server that announces nothing.
const (
	NoBackups BackupEncryption = iota
	BackupsInPlaintext
	BackupsEncryptedByBucket
	BackupsEncryptedByServer
)

// backupEncryptionTags has the value of the gossip tag for each BackupEncryption.
var backupEncryptionTags = []string{"", "plain", "s3", "age"}

func parseBackupEncryption(tag string) BackupEncryption {
	return BackupEncryption(max(0, slices.Index(backupEncryptionTags, tag)))
}

// Lacks returns the configuration key that a server with e needs to protect its backups as well as a server with other. It returns ""
// if nothing is lacking, or if the server makes no backups.
func (e BackupEncryption) Lacks(other BackupEncryption) string {
	switch {
	case e == NoBackups, e >= other:
		return ""
	case other == BackupsEncryptedByBucket:
		return "backup.s3.server_side_encryption"
	}
	return "backup.encrypt_to"
}

// BestBackupEncryption returns the best encryption that a server other than except announces, and the name of that server. A
// server that is down counts, because that is just when another one leads.
func BestBackupEncryption(lan []serf.Member, except string) (best BackupEncryption, server string) {
	others := slices.DeleteFunc(Servers(lan), func(s Member) bool { return s.Status == serf.StatusLeft || s.Name == except })
	if len(others) == 0 {
		return NoBackups, ""
	}
	s := slices.MaxFunc(others, func(a, b Member) int { return cmp.Or(cmp.Compare(a.Backups, b.Backups), cmp.Compare(b.Name, a.Name)) })
	return s.Backups, s.Name
}

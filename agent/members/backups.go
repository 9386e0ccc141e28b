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

// backupEncryptionTags has the value of the gossip tag for each BackupEncryption. "age" is the name of the
// encryption format that a server uses.
var backupEncryptionTags = []string{"", "plain", "s3", "age"}

func parseBackupEncryption(tag string) BackupEncryption {
	return BackupEncryption(max(0, slices.Index(backupEncryptionTags, tag)))
}

// Lacks returns the configuration key that a server must set to raise its encryption from e to target. It returns ""
// if nothing is lacking, or if the server makes no backups.
func (e BackupEncryption) Lacks(target BackupEncryption) string {
	switch {
	case e == NoBackups, e >= target:
		return ""
	case target == BackupsEncryptedByBucket:
		return "backup.s3.server_side_encryption"
	}
	return "backup.encrypt_to"
}

// BestBackupEncryption returns the best encryption that any server but excludedServer announces, and the name of that server. In
// a tie, the name that sorts first wins. Failed servers count too: when the server with the best encryption fails, a server with
// weaker encryption may take over the backups.
func BestBackupEncryption(lan []serf.Member, excludedServer string) (best BackupEncryption, server string) {
	others := slices.DeleteFunc(Servers(lan), func(s Member) bool { return s.Status == serf.StatusLeft || s.Name == excludedServer })
	if len(others) == 0 {
		return NoBackups, ""
	}
	s := slices.MaxFunc(others, func(a, b Member) int { return cmp.Or(cmp.Compare(a.Backups, b.Backups), cmp.Compare(b.Name, a.Name)) })
	return s.Backups, s.Name
}

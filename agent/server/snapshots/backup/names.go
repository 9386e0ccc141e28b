package backup

import (
	"fmt"
	"regexp"
	"strconv"
	"time"

	"lictor/rpc/wire"
)

// The name of a backup says all that is known about it, so that a file is enough:
//
//	lictor-DATACENTER-TIME-CLUSTER-INDEX[-r].snap[.age]
//
// "-r" means that the cluster had been restored from another one. ".age" means that the file is encrypted.
var namePattern = regexp.MustCompile(`^lictor-([^/\\]+)-(\d{8}T\d{6}Z)-([0-9a-f]{12})-(\d+)(-r)?\.snap(\.age)?$`)

const (
	timeInName = "20060102T150405Z"
	partial    = ".partial" // follows the name in a folder until the backup has been read back
)

func nameOf(dc string, x wire.Backup) string {
	name := fmt.Sprintf("lictor-%s-%s-%s-%d", dc, x.Time.UTC().Format(timeInName), x.Cluster, x.Index)
	if x.Restored {
		name += "-r"
	}
	if x.Encrypted {
		return name + ".snap.age"
	}
	return name + ".snap"
}

// namePrefix begins the names of this datacenter's backups.
func (b *Backups) namePrefix() string { return "lictor-" + b.cfg.Datacenter + "-" }

// parseName returns false if name is not that of a backup of this datacenter.
func parseName(dc, name string) (wire.Backup, bool) {
	m := namePattern.FindStringSubmatch(name)
	if m == nil {
		return wire.Backup{}, false
	}
	datacenter, timeText, cluster, indexText, restoredSuffix, encryptedSuffix := m[1], m[2], m[3], m[4], m[5], m[6]
	if datacenter != dc {
		return wire.Backup{}, false
	}
	createdAt, timeErr := time.Parse(timeInName, timeText)
	index, indexErr := strconv.ParseUint(indexText, 10, 64)
	return wire.Backup{
		Name: name, Time: createdAt, Cluster: cluster, Index: index, Restored: restoredSuffix != "", Encrypted: encryptedSuffix != "",
	}, timeErr == nil && indexErr == nil
}

// IsName reports whether name is that of a backup.
func IsName(name string) bool { return namePattern.MatchString(name) }

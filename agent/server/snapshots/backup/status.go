package backup

import (
	"net/netip"
	"net/url"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// status returns the state of the backups: their schedule, the last good backup and the last error. Interval is 0 if backups are
// off. The leader keeps these facts in Raft, in a record called the note. If the note has no schedule, but this server is
// configured to make backups, status fills in the schedule from this server's settings.
func (b *Backups) status() state.Backups {
	status := b.cfg.State().Backups()
	if settings, configuredAt := b.current(); status.Interval == 0 && settings.enabled() {
		status.Interval, status.Since = settings.Interval, configuredAt
		// While some server would be unable to read the note, the leader makes no backups, and cannot record that reason in the note.
		if !b.cfg.MayWriteNote() {
			status.Error, status.Held = errCannotWriteNote.Error(), true
		}
	}
	return status
}

// timeWithoutBackup returns the time since the last good backup, or the time since backups were turned on, whichever is
// shorter. It returns 0 if backups are off.
func timeWithoutBackup(status state.Backups) time.Duration {
	if status.Interval == 0 {
		return 0
	}
	return min(time.Since(status.LastGood), time.Since(status.Since))
}

// Problem describes what is wrong with the backups, or returns nil. There is a problem in three cases:
//
//   - Backups are on, and none has succeeded for more than two intervals.
//   - The backup after an eviction or a revocation has failed.
//   - The leader has suspended backups on purpose. The possible reasons are errCannotWriteNote, errForeignBackups and
//     errLessEncrypted.
func (b *Backups) Problem() *wire.BackupTrouble {
	status := b.status()
	isOverdue := status.Interval != 0 && timeWithoutBackup(status)/2 > status.Interval
	isSuspended := status.Held
	lacksEviction := status.Error != "" && status.Newest != "" && status.Removal != b.cfg.State().LastRemoval(nil)
	if !isOverdue && !isSuspended && !lacksEviction {
		return nil
	}
	t := &wire.BackupTrouble{Interval: status.Interval.String(), Error: status.Error}
	if !status.LastGood.IsZero() {
		t.LastGood = status.LastGood.Format(time.RFC3339)
	}
	return t
}

// Inventory describes how backups are protected on their way to the bucket. It returns nil if this server has no bucket.
func (b *Backups) Inventory() *wire.BucketInventory {
	s, _ := b.current()
	if s.Bucket == "" {
		return nil
	}
	inv := &wire.BucketInventory{Age: s.EncryptTo != ""} // encrypt_to encrypts in the format of the tool "age"
	if u, err := url.Parse(s.Endpoint); err == nil && u.Host != "" {
		inv.Endpoint = true // the settings name an endpoint
		inv.PlainHTTP = u.Scheme == "http"
		ip, _ := netip.ParseAddr(u.Hostname()) // for a host name, ip is the zero value, which is not a loopback address
		inv.Local = ip.IsLoopback() || u.Hostname() == "localhost"
	}
	return inv
}

// Measure sets the gauges about backups, which are 0 while backups are off. It must be called regularly.
func (b *Backups) Measure() {
	status := b.status()
	metrics.SetGauge([]string{"backup", "age_seconds"}, float32(max(timeWithoutBackup(status), 0).Seconds()))
	metrics.SetGauge([]string{"backup", "interval_seconds"}, float32(status.Interval.Seconds()))
}

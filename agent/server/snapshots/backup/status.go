package backup

import (
	"net/netip"
	"net/url"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// status returns the leader's note (the record about backups in Raft), and the time since the last good backup. If backups were
// turned on later than that, the time counts from then. If the note has no schedule and this server's configuration has a backup
// block, the time counts from when that block took effect.
func (b *Backups) status() (note state.Backups, age time.Duration) {
	note = b.cfg.State().Backups()
	if s, since := b.current(); note.Interval == 0 && s.enabled() {
		note.Interval, note.Since = s.Interval, since
		// The leader must not write the note while the log has format 1, or while Consul servers may come back. Without the note
		// it makes no backups. Held means that backups are on, but that the leader deliberately makes none.
		if !b.cfg.MayNote() {
			note.Error, note.Held = errCannotWriteNote.Error(), true
		}
	}
	if note.Interval == 0 {
		return note, 0
	}
	return note, min(time.Since(note.LastGood), time.Since(note.Since))
}

// Trouble returns nil if backups are off, or if the last good one is not older than two intervals. But if backups are held
// (suspended on purpose), it reports that at once, whatever their age. They are held if the leader must not write its note yet
// (errCannotWriteNote), if a new cluster has found the backups of another cluster (errHeld), or if the leader lacks their
// encryption (errLessEncrypted).
func (b *Backups) Trouble() *wire.BackupTrouble {
	note, age := b.status()
	withinTwoIntervals := age/2 <= note.Interval
	if !note.Held && withinTwoIntervals {
		return nil
	}
	t := &wire.BackupTrouble{Interval: note.Interval.String(), Error: note.Error}
	if !note.LastGood.IsZero() {
		t.LastGood = note.LastGood.Format(time.RFC3339)
	}
	return t
}

// Inventory describes how backups are protected on their way to the bucket. It returns nil if this server has no bucket.
func (b *Backups) Inventory() *wire.BucketInventory {
	s, _ := b.current()
	if s.Bucket == "" {
		return nil
	}
	inv := &wire.BucketInventory{Age: s.EncryptTo != ""}
	if u, err := url.Parse(s.Endpoint); err == nil && u.Host != "" {
		ip, _ := netip.ParseAddr(u.Hostname())
		inv.Endpoint, inv.PlainHTTP, inv.Local = true, u.Scheme == "http", ip.IsLoopback() || u.Hostname() == "localhost"
	}
	return inv
}

// Measure sets the gauges about backups, which are 0 while backups are off. It must be called regularly.
func (b *Backups) Measure() {
	note, age := b.status()
	metrics.SetGauge([]string{"backup", "age_seconds"}, float32(max(age, 0).Seconds()))
	metrics.SetGauge([]string{"backup", "interval_seconds"}, float32(note.Interval.Seconds()))
}

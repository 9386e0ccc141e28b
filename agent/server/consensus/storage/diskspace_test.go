package storage

import (
	"testing"

	"github.com/hashicorp/raft"
)

func TestDiskPressure(t *testing.T) {
	const unset = AsMuchAsNeeded
	for name, row := range map[string]struct {
		free, total                     uint64 // all sizes are in MiB
		minFree, snapshot, log, partial int64
		want                            DiskPressure
		warns                           bool
	}{
		"a small state":            {free: 700, total: 8000, minFree: unset},
		"a large disk":             {free: 700, total: 800_000, minFree: unset},
		"a small disk":             {free: 20, total: 64, minFree: unset},
		"near the reserve":         {free: 300, total: 8000, minFree: unset, warns: true},
		"no room for the log":      {free: 150, total: 8000, minFree: unset, want: PressureHigh, warns: true},
		"full":                     {free: 90, total: 8000, minFree: unset, want: PressureCritical, warns: true},
		"no room for a snapshot":   {free: 700, total: 8000, minFree: unset, snapshot: 2000, want: PressureHigh, warns: true},
		"the state may have grown": {free: 700, total: 8000, minFree: unset, snapshot: 400, log: 300, warns: true},
		// Two snapshots and the longest log, on a disk of five times the state plus 400 MB.
		"the size in the manual":      {free: 1272, total: 5400, minFree: unset, snapshot: 1000, log: 1000, warns: true},
		"a snapshot uses the reserve": {free: 700, total: 8000, minFree: unset, snapshot: 2000, partial: 1900},
		"far above the setting":       {free: 2500, total: 4000, minFree: 2000},
		"near the setting":            {free: 2100, total: 4000, minFree: 2000, warns: true},
		"below the setting":           {free: 1900, total: 4000, minFree: 2000, want: PressureHigh, warns: true},
		"below half of the setting":   {free: 900, total: 4000, minFree: 2000, want: PressureCritical, warns: true},
		"a low setting":               {free: 150, total: 8000, minFree: 100, snapshot: 2000, warns: true},
		"turned off":                  {free: 1, total: 8000, snapshot: 2000},
	} {
		d := newDisk(t.TempDir(), 0, func(string) (uint64, uint64, error) { return row.free << 20, row.total << 20, nil })
		d.minFree.Store(max(row.minFree<<20, unset))
		j, err := newJournal(d.dir, raft.NewInmemStore(), d, nil, []*raft.SnapshotMeta{{Size: row.snapshot << 20}})
		if err != nil {
			t.Fatal(err)
		}
		j.bytesSinceSnapshot.Store(row.log << 20)
		j.partialSnapshot.Store(row.partial << 20)
		d.measure(0)
		if pressure, warns := DiskPressure(d.pressure.Load()), d.nearReserve.Load(); pressure != row.want || warns != row.warns {
			t.Errorf("%s: pressure %d, warning %t; want %d, %t", name, pressure, warns, row.want, row.warns)
		}
	}
}

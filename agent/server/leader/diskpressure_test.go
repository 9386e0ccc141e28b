package leader_test

import (
	"testing"

	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/leader"
)

func TestDiskPressureOfAMajority(t *testing.T) {
	const enough, low, none = storage.PressureNone, storage.PressureHigh, storage.PressureCritical
	for _, row := range []struct {
		pressures []storage.DiskPressure
		failed    int
		want      storage.DiskPressure
	}{
		{[]storage.DiskPressure{none}, 0, none},
		{[]storage.DiskPressure{enough, low}, 0, low},
		{[]storage.DiskPressure{enough, none, enough}, 0, enough},
		{[]storage.DiskPressure{low, none, enough}, 0, low},
		{[]storage.DiskPressure{none, none, enough}, 0, none},
		{[]storage.DiskPressure{enough, enough}, 1, enough},
		{[]storage.DiskPressure{enough, low}, 1, low},
		{[]storage.DiskPressure{enough}, 2, enough},
		{[]storage.DiskPressure{enough, enough, low, none}, 0, low},
		{[]storage.DiskPressure{enough, enough, enough, none, none}, 0, enough},
	} {
		if got := leader.Majority(row.pressures, row.failed); got != row.want {
			t.Errorf("%v and %d failed: %d, want %d", row.pressures, row.failed, got, row.want)
		}
	}
}

package leader_test

import (
	"testing"

	"lictor/agent/server/consensus"
	"lictor/agent/server/leader"
)

func TestDiskPressureOfAMajority(t *testing.T) {
	const enough, low, none = consensus.PressureNone, consensus.PressureHigh, consensus.PressureCritical
	for _, row := range []struct {
		pressures []consensus.DiskPressure
		failed    int
		want      consensus.DiskPressure
	}{
		{[]consensus.DiskPressure{none}, 0, none},
		{[]consensus.DiskPressure{enough, low}, 0, low},
		{[]consensus.DiskPressure{enough, none, enough}, 0, enough},
		{[]consensus.DiskPressure{low, none, enough}, 0, low},
		{[]consensus.DiskPressure{none, none, enough}, 0, none},
		{[]consensus.DiskPressure{enough, enough}, 1, enough},
		{[]consensus.DiskPressure{enough, low}, 1, low},
		{[]consensus.DiskPressure{enough}, 2, enough},
		{[]consensus.DiskPressure{enough, enough, low, none}, 0, low},
		{[]consensus.DiskPressure{enough, enough, enough, none, none}, 0, enough},
	} {
		if got := leader.Majority(row.pressures, row.failed); got != row.want {
			t.Errorf("%v and %d failed: %d, want %d", row.pressures, row.failed, got, row.want)
		}
	}
}

package agent

import (
	"slices"
	"testing"

	"lictor/agent/config"
)

func TestOnlyDifferencesThatProgramsNoticeBlockATakeover(t *testing.T) {
	t.Parallel()
	got := takeoverBlockers([]config.Difference{{Key: "a"}, {Key: "b", Effect: "It differs", Advice: "Add a line"}})
	if !slices.Equal(got, []string{"It differs. Add a line"}) {
		t.Errorf("the blockers are %q", got)
	}
}

func TestRPCPortHasRoomForTheLargestConfiguredSize(t *testing.T) {
	t.Parallel()
	const size = 100 << 20
	for _, limits := range []config.Limits{{KVMaxValueSize: size}, {TxnMaxReqLen: size}, {HTTPMaxBodySize: size}} {
		if got := reloadableServerSettings(&config.Config{Limits: limits}).Port.LargestValue; got != size {
			t.Errorf("%d bytes for %+v", got, limits)
		}
	}
}

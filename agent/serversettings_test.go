package agent

import (
	"testing"

	"lictor/agent/config"
)

func TestRPCPortHasRoomForTheLargestConfiguredSize(t *testing.T) {
	t.Parallel()
	const size = 100 << 20
	for _, limits := range []config.Limits{{KVMaxValueSize: size}, {TxnMaxReqLen: size}, {HTTPMaxBodySize: size}} {
		if got := reloadableServerSettings(&config.Config{Limits: limits}).Port.LargestValue; got != size {
			t.Errorf("%d bytes for %+v", got, limits)
		}
	}
}

package loglimit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

func TestOnlyAFailureThatStaysIsAWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Streak
		for range 2 {
			for i, want := range []hclog.Level{hclog.Info, hclog.Info, hclog.Warn, hclog.Warn} {
				if got := s.Failed(); got != want {
					t.Errorf("failure %d has the level %s, want %s", i, got, want)
				}
				time.Sleep(grace / 2)
			}
			s.End()
		}
	})
}

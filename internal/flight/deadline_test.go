package flight_test

import (
	"context"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/flight"
)

// lateContext has a deadline whose timer has not fired yet.
type lateContext struct {
	context.Context
	deadline time.Time
}

func (c lateContext) Deadline() (time.Time, bool) { return c.deadline, true }

func TestTheDeadlineOfOneCallerFailsNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g flight.Group[string, int]
		go g.Do(lateContext{t.Context(), time.Now().Add(time.Second)}, "key", func() (int, error) {
			time.Sleep(time.Second)
			return 0, os.ErrDeadlineExceeded
		})
		synctest.Wait()
		if got, err := g.Do(t.Context(), "key", func() (int, error) { return 1, nil }); got != 1 || err != nil {
			t.Errorf("got %d, %v", got, err)
		}
	})
}

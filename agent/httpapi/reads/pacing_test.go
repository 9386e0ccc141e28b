package reads

import (
	"testing"
	"testing/synctest"
	"time"
)

// The longer it takes to answer a group, the longer is its pause.
func TestSlowRoundsHaveLongPauses(t *testing.T) {
	const callers = 101
	for cost, want := range map[time.Duration]time.Duration{
		0: callers * PausePerCaller, time.Millisecond: restFactor * (callers - 1) * time.Millisecond, 5 * time.Millisecond: MaxPause,
	} {
		synctest.Test(t, func(t *testing.T) {
			var pacer Pacer
			var slots []*PacingSlot
			for range callers {
				slots = append(slots, pacer.Enter("/"))
			}
			time.Sleep(time.Minute)
			begin := time.Now()
			slots[0].Leave()
			again := pacer.Enter("/")
			for _, p := range slots[1:] {
				time.Sleep(cost)
				p.Leave()
			}
			if again.AwaitResume(t.Context()); time.Since(begin) != want {
				t.Errorf("if an answer takes %s, the pause is %s, want %s", cost, time.Since(begin), want)
			}
		})
	}
}

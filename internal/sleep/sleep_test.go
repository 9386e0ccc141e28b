package sleep

import (
	"testing"
	"time"
)

func TestAligned(t *testing.T) {
	const ms = time.Millisecond
	for period, step := range map[time.Duration]time.Duration{
		125 * ms: 125 * ms, 250 * ms: 250 * ms, 1500 * ms: 500 * ms, time.Second: time.Second, time.Hour: time.Second,
		0: 1, 5 * ms: 1, 100 * ms: 1, 1100 * ms: 1,
	} {
		for now := time.Duration(0); now < 3*time.Second; now += 7 * ms {
			if pause := aligned(now, period); (now+pause)%step != 0 || (pause-period).Abs() > step/2 {
				t.Fatalf("at %s, a period of %s becomes %s", now, period, pause)
			}
		}
		if pause := aligned(-time.Hour-ms, period); pause != period {
			t.Errorf("on a simulated clock, a period of %s becomes %s", period, pause)
		}
	}
}

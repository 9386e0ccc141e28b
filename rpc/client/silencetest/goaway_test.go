package silencetest

import (
	"fmt"
	"testing"
	"time"
)

// A write may cross the GoAway of a server on the wire. Whenever it begins, it succeeds, and runs once.
func TestWriteCrossesGoAway(t *testing.T) {
	const roundTrip = 20 * time.Millisecond
	for _, needsNewStream := range []bool{false, true} {
		for _, quietFor := range []time.Duration{roundTrip, 700 * time.Millisecond} { // after the longer time, a write pings first
			for goAwayAfter := -roundTrip; goAwayAfter <= 2*roundTrip; goAwayAfter += 7 * time.Millisecond {
				t.Run(fmt.Sprintf("%t/%s/%s", needsNewStream, quietFor, goAwayAfter), func(t *testing.T) {
					simulate(t, setup{}, func(t *testing.T, c *cluster) {
						c.setRoundTrip(roundTrip)
						c.read()
						if needsNewStream {
							go c.watch() // takes the idle one
						}
						time.AfterFunc(quietFor+goAwayAfter, func() { c.servers[0].finish(c.ctx) })
						time.Sleep(quietFor)
						err := c.write()
						var runs int64
						for _, s := range c.servers {
							runs += s.writes.Load()
						}
						if err != nil || runs != 1 {
							t.Errorf("the write has run %d times: %v", runs, err)
						}
					})
				})
			}
		}
	}
}

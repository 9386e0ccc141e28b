package loglimit

import (
	"time"

	"github.com/hashicorp/go-hclog"
)

// grace is how long agents may be unable to reach each other during a start or a restart.
const grace = 10 * time.Second

// Streak chooses the log level for a failure that is normal while agents start, but a fault if it persists. The zero Streak
// has seen no failure. It is not safe for concurrent use.
type Streak struct{ since time.Time }

// Failed records a failure. It returns Info in the first ten seconds of a streak, and then Warn.
func (s *Streak) Failed() hclog.Level {
	if s.since.IsZero() {
		s.since = time.Now()
	}
	if time.Since(s.since) < grace {
		return hclog.Info
	}
	return hclog.Warn
}

// End records a success.
func (s *Streak) End() { s.since = time.Time{} }

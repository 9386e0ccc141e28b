package verification

import (
	"testing"
	"time"

	"lictor/rpc/wire"
)

func TestSchedule(t *testing.T) {
	t.Parallel()
	complete, incomplete := round{complete: true}, round{}
	slow := round{complete: true, compared: []*participant{{}, {digests: wire.Digests{Took: 3 * time.Second}}}}
	s := schedule{interval: time.Minute}
	for _, step := range []struct {
		what    string
		round   round
		differs bool
		pause   time.Duration
	}{
		{"all agree", complete, false, time.Minute},
		{"a large state", slow, false, 150 * time.Second},
		{"a server is off", incomplete, false, time.Second},
		{"it is still off", incomplete, false, 2 * time.Second},
		{"a new difference", complete, true, time.Second},
		{"a known difference", complete, true, 10 * time.Second},
		{"a difference in a large state", slow, true, 150 * time.Second},
		{"it has ended", complete, false, time.Minute},
	} {
		if pause := s.next(step.round, step.differs); pause != step.pause {
			t.Errorf("%s: the pause is %v, want %v", step.what, pause, step.pause)
		}
	}
}

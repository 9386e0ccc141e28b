package connlimit

import (
	"testing"

	"lictor/internal/limit"
)

// One connection can use all the room of its priority, and no more.
func TestCallsByPriority(t *testing.T) {
	for priority, want := range map[Priority]int{Caller: 140, Member: 150, Server: 160} {
		conn := ConnCalls{Calls: NewCalls(160)}
		var err error
		for err == nil {
			err = conn.Begin(priority)
		}
		if conn.Calls.Open() != want || limit.Of(err) != limit.Calls {
			t.Errorf("priority %d: %d calls, want %d, and then: %v", priority, conn.Calls.Open(), want, err)
		}
	}
	conn, waiting := ConnCalls{Calls: NewCalls(160)}, 0
	for conn.Begin(Server) == nil && conn.BeginWait() == nil {
		waiting++
	}
	if waiting != 120 {
		t.Errorf("%d blocking queries wait, want 120", waiting)
	}
}

// A connection has room for a few short calls, although another one has taken all that it can.
func TestFirstCallsOfAConnection(t *testing.T) {
	for _, priority := range []Priority{Caller, Member, Server} {
		calls := NewCalls(160)
		greedy, modest := ConnCalls{Calls: calls}, ConnCalls{Calls: calls}
		for range 10 { // blocking queries are not among the few
			modest.Begin(priority)
			modest.BeginWait()
		}
		for greedy.Begin(priority) == nil {
		}
		for n := range fewCalls + 1 {
			if err := modest.Begin(priority); (err == nil) != (n < fewCalls) {
				t.Errorf("priority %d, call %d: %v", priority, n, err)
			}
		}
	}
}

package connlimit

import (
	"cmp"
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

// With memory to spare, nothing is refused. When memory gets short, new waits are refused, and short calls keep their room, however many
// calls wait by then.
func TestCallsWhenMemoryGetsShort(t *testing.T) {
	waits := map[string]func(*ConnCalls) error{
		"blocking queries":            (*ConnCalls).BeginWait,
		"calls to another datacenter": func(c *ConnCalls) error { _, err := c.BeginRemote("dc2"); return err },
	}
	for name, wait := range waits {
		for _, waiting := range []int{120, 121, 160, 1000} {
			for priority, want := range map[Priority]int{Caller: 20, Member: 30, Server: 40} {
				isShort := false
				conn := &ConnCalls{Calls: NewCallsWhile(160, func() bool { return isShort })}
				for n := range waiting {
					if err := cmp.Or(conn.Begin(Caller), wait(conn)); err != nil {
						t.Fatalf("%s: number %d is refused with memory to spare: %v", name, n, err)
					}
				}
				isShort = true
				admitted := 0
				for conn.Begin(priority) == nil {
					admitted++
					if limit.Of(wait(conn)) != limit.Calls {
						t.Fatalf("%d %s: another one may wait", waiting, name)
					}
				}
				if admitted != want {
					t.Errorf("%d %s leave room for %d calls of priority %d, want %d", waiting, name, admitted, priority, want)
				}
				isShort = false
				if err := cmp.Or(conn.Begin(priority), wait(conn)); err != nil {
					t.Errorf("%d %s, after the shortage: %v", waiting, name, err)
				}
			}
		}
	}
}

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

// Data may fill an agent for good. It still has room for some blocking queries, such as those of locks.
func TestWaitsUnderPressure(t *testing.T) {
	for pressure, want := range map[limit.Pressure]int{limit.Short: 120, limit.Exhausted: 10} {
		conn, waiting := ConnCalls{Calls: NewCallsUnder(160, func() limit.Pressure { return pressure })}, 0
		for conn.Begin(Server) == nil && conn.BeginWait() == nil {
			waiting++
		}
		if waiting != want {
			t.Errorf("under the pressure %d, %d blocking queries wait, want %d", pressure, waiting, want)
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
		for _, row := range []struct {
			pressure limit.Pressure
			waiting  int
		}{{limit.Short, 120}, {limit.Short, 160}, {limit.Short, 1000}, {limit.Exhausted, 11}, {limit.Exhausted, 100}, {limit.Exhausted, 1000}} {
			for priority, want := range map[Priority]int{Caller: 20, Member: 30, Server: 40} {
				pressure := limit.Relaxed
				conn := &ConnCalls{Calls: NewCallsUnder(160, func() limit.Pressure { return pressure })}
				for n := range row.waiting {
					if err := cmp.Or(conn.Begin(Caller), wait(conn)); err != nil {
						t.Fatalf("%s: number %d is refused with memory to spare: %v", name, n, err)
					}
				}
				pressure = row.pressure
				admitted := 0
				for conn.Begin(priority) == nil {
					admitted++
					if limit.Of(wait(conn)) != limit.Calls {
						t.Fatalf("%+v, %s: another one may wait", row, name)
					}
				}
				if admitted != want {
					t.Errorf("%+v: %s leave room for %d calls of priority %d, want %d", row, name, admitted, priority, want)
				}
				pressure = limit.Relaxed
				if err := cmp.Or(conn.Begin(priority), wait(conn)); err != nil {
					t.Errorf("%+v, %s, after the shortage: %v", row, name, err)
				}
			}
		}
	}
}

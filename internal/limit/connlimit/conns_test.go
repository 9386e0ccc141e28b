package connlimit_test

import (
	"net/netip"
	"slices"
	"testing"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
)

func host(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(n >> 8), byte(n)}) }

// Who gets the slot of whom, when all slots are taken by one kind of connection.
func TestFullConns(t *testing.T) {
	const room = 32
	for _, row := range []struct {
		holder, newcomer string
		admitted         bool
		evicted          []int
	}{
		{"idle", "caller", true, []int{0}}, {"idle", "member", true, []int{0}},
		{"busy", "caller", false, nil}, {"busy", "member", true, []int{0}},
		{"member", "caller", false, nil}, {"member", "member", true, nil},
	} {
		for _, addresses := range []int{1, room} {
			var evicted []int
			reports := 0
			conns := connlimit.NewConns(room, func(limit.Name, error) { reports++ })
			admit := func(kind string, n int) (*connlimit.Slot, error) {
				if kind == "member" {
					return conns.AdmitMember(host(n % addresses)), nil
				}
				slot, err := conns.Admit(host(n%addresses), func() { evicted = append(evicted, n) })
				if kind == "busy" {
					slot.MarkBusy()
				}
				return slot, err
			}
			var slots []*connlimit.Slot
			for n := range room {
				slot, err := admit(row.holder, n)
				if err != nil || len(evicted) > 0 {
					t.Fatalf("%+v: connection %d has found no room: %v", row, n, err)
				}
				slots = append(slots, slot)
			}
			last, err := admit(row.newcomer, room)
			if (err == nil) != row.admitted || !slices.Equal(evicted, row.evicted) || reports != len(evicted) {
				t.Errorf("%+v, %d addresses: %v; evicted %d; %d reports", row, addresses, err, evicted, reports)
			}
			if err != nil && limit.Of(err) != limit.Connections {
				t.Errorf("%+v: the error is not that of the limit: %v", row, err)
			}
			if mayServe := slots[0].MarkBusy(); mayServe != (len(evicted) == 0) {
				t.Errorf("%+v: the first connection may serve a request: %t", row, mayServe)
			}
			for _, slot := range append(slots, last) {
				slot.Release()
				slot.MarkIdle()
				slot.Release()
			}
			if conns.Open() != 0 {
				t.Errorf("%+v: %d slots are left", row, conns.Open())
			}
		}
	}
}

func TestAFloodReplacesItsOwnConnections(t *testing.T) {
	conns := connlimit.NewConns(16, nil)
	conns.Admit(host(1), func() { t.Error("the only connection of an address was closed") })
	for range 100 {
		if _, err := conns.Admit(host(2), func() {}); err != nil {
			t.Fatal(err)
		}
	}
}

// Blocking queries leave room for other requests. Idle connections take none of their room.
func TestConnsThatWait(t *testing.T) {
	conns := connlimit.NewConns(32, nil)
	for range 32 {
		conns.Admit(host(1), func() {})
	}
	for n := range 32 {
		slot, err := conns.Admit(host(1), func() {})
		if err != nil {
			t.Fatal(err)
		}
		slot.MarkBusy()
		if err := conns.AdmitWait(slot); (err == nil) != (n < 30) {
			t.Errorf("blocking query %d: %v", n, err)
		}
	}
}

// The limit on files always applies. The other limit applies while memory is short, and then leaves its room for short requests, however
// many blocking queries and members have come before.
func TestConnsWhenMemoryGetsShort(t *testing.T) {
	const files, memory = 320, 32
	for _, row := range []struct {
		pressure        limit.Pressure
		watches, agents int // admitted with memory to spare
		moreWatches     int
		requests        int
	}{
		{limit.Relaxed, 0, 0, 300, 20}, {limit.Relaxed, 100, 100, 100, 20},
		{limit.Short, 0, 0, 30, 2}, {limit.Short, 20, 5, 5, 2}, {limit.Short, 200, 0, 0, 2}, {limit.Short, 0, 200, 0, 2},
		{limit.Short, 100, 219, 0, 1},
		{limit.Exhausted, 0, 0, 2, 2}, {limit.Exhausted, 20, 0, 0, 2}, {limit.Exhausted, 100, 100, 0, 2},
	} {
		pressure := limit.Relaxed
		conns := connlimit.NewConns(files, nil).LimitUnder(memory, func() limit.Pressure { return pressure })
		var slots []*connlimit.Slot
		request := func() bool {
			slot, err := conns.Admit(host(1), func() { t.Errorf("%+v: a busy connection was closed", row) })
			slots = append(slots, slot)
			return err == nil && slot.MarkBusy()
		}
		watch := func() bool {
			if request() && conns.AdmitWait(slots[len(slots)-1]) == nil {
				return true
			}
			slots[len(slots)-1].Release()
			return false
		}
		count := func(admit func() bool, most int) (n int) {
			for n < most && admit() {
				n++
			}
			return n
		}
		watches := count(watch, row.watches)
		for n := range row.agents {
			if n%2 == 0 {
				slots = append(slots, conns.AdmitMember(host(2)))
				continue
			}
			behindNAT, _ := conns.Admit(host(3), func() { t.Errorf("%+v: an agent's connection was closed", row) })
			behindNAT.MarkLasting()
			slots = append(slots, behindNAT)
		}
		pressure = row.pressure
		more, requests := count(watch, 1000), count(request, 1000)
		if watches != row.watches || more != row.moreWatches || requests != row.requests {
			t.Errorf("%+v: %d watches, then %d more, and %d requests", row, watches, more, requests)
		}

		for _, slot := range slots {
			slot.MarkIdle()
			slot.Release()
		}
		pressure = limit.Short
		if got := count(request, 1000); got != memory {
			t.Errorf("%+v: after all have left, there is room for %d requests", row, got)
		}
	}
}

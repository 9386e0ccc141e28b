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
		if err := conns.AdmitWait(); (err == nil) != (n < 30) {
			t.Errorf("blocking query %d: %v", n, err)
		}
	}
}

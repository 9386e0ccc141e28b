package rpc_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/limit"
	"lictor/rpc"
	"lictor/rpc/wire"
)

const mib = 1 << 20

// fill reserves all the memory that a use can get without a wait, and returns how much that is.
func fill(b *rpc.Budget, use rpc.Use) (r *rpc.Reservation, n int64) {
	r = &rpc.Reservation{Budget: b, Use: use}
	for r.Cover(n+mib) == nil {
		n += mib
	}
	return r, n
}

// A flood of one use leaves room for the uses that come after it.
func TestLevelsOfTheBudget(t *testing.T) {
	for _, row := range []struct {
		flood     rpc.Use
		gets      int64
		leavesFor []rpc.Use
	}{
		{rpc.ForForm, 32 * mib, []rpc.Use{rpc.ForBody, rpc.ForWork, rpc.ForLasting, rpc.ForCall, rpc.ForReply}},
		{rpc.ForBody, 40 * mib, []rpc.Use{rpc.ForWork, rpc.ForLasting, rpc.ForCall, rpc.ForReply}},
		{rpc.ForWork, 48 * mib, []rpc.Use{rpc.ForLasting, rpc.ForCall, rpc.ForReply}},
		{rpc.ForAnswer, 32 * mib, []rpc.Use{rpc.ForBody, rpc.ForWork, rpc.ForAnswer, rpc.ForLasting, rpc.ForCall, rpc.ForReply}},
		{rpc.ForLasting, 16 * mib, []rpc.Use{rpc.ForForm, rpc.ForBody, rpc.ForWork, rpc.ForCall, rpc.ForReply}},
		{rpc.ForCall, 56 * mib, []rpc.Use{rpc.ForReply}},
		{rpc.ForReply, 56 * mib, []rpc.Use{rpc.ForReply}},
	} {
		b := rpc.NewBudget(64*mib, 64*mib)
		flood, got := fill(b, row.flood)
		if got != row.gets {
			t.Errorf("use %d gets %d MiB, want %d", row.flood, got/mib, row.gets/mib)
		}
		if err := flood.Cover(got + mib); !errors.Is(err, wire.ErrBusy) || limit.Of(err) != limit.Memory {
			t.Errorf("use %d is refused with %v", row.flood, err)
		}
		for _, use := range row.leavesFor {
			other, got := fill(b, use)
			if got == 0 {
				t.Errorf("a flood of use %d leaves nothing for use %d", row.flood, use)
			}
			other.Release()
		}
	}
}

// Each use gets only what fits into the memory, and still has its overdraft.
func TestBudgetWithinTheMemory(t *testing.T) {
	for use, want := range map[rpc.Use]int64{rpc.ForBody: 10 * mib, rpc.ForWork: 10 * mib, rpc.ForAnswer: 5 * mib, rpc.ForCall: 10 * mib} {
		b := rpc.NewBudget(64*mib, 64*mib).Within(func(n int64) bool { return n <= 10*mib })
		_, got := fill(b, use)
		if err := (&rpc.Reservation{Budget: b, Use: use}).Wait(t.Context(), 16*mib); err != nil || got != want {
			t.Errorf("use %d gets %d MiB, want %d; the next request: %v", use, got/mib, want/mib, err)
		}
	}
}

// A request that waits for the agent's memory goes on when there is some, although no other request has ended.
func TestWaiterNoticesFreedMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		freedAt := time.Now().Add(time.Second)
		b := rpc.NewBudget(64*mib, 64*mib).Within(func(int64) bool { return time.Now().After(freedAt) })
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		for range 2 { // the first one takes the overdraft
			if err := (&rpc.Reservation{Budget: b, Use: rpc.ForAnswer}).Wait(ctx, mib); err != nil {
				t.Error(err)
			}
		}
	})
}

// Slow readers of the largest HTTP responses, one of which overdraws the budget, leave room for the calls of agents.
func TestOverdraftTakesNoRoomFromOthers(t *testing.T) {
	b := rpc.NewBudget(128*mib, 128*mib)
	for range 3 {
		if err := (&rpc.Reservation{Budget: b, Use: rpc.ForAnswer}).Wait(t.Context(), int64(b.ResponseShare(1<<30))); err != nil {
			t.Fatal(err)
		}
	}
	if _, got := fill(b, rpc.ForCall); got != 48*mib {
		t.Errorf("calls get %d MiB", got/mib)
	}
}

// Requests of random sizes grow step by step, and wait while they hold memory. All of them finish, within the budget and one overdraft
// for each use.
func TestGrowingRequestsFinish(t *testing.T) {
	const total, largest = 8 * mib, 2 * mib
	uses := []rpc.Use{rpc.ForForm, rpc.ForBody, rpc.ForWork, rpc.ForAnswer, rpc.ForReply}
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			b := rpc.NewBudget(total, total)
			var mu sync.Mutex
			var held, peak int64
			count := func(n int64) {
				mu.Lock()
				defer mu.Unlock()
				held += n
				peak = max(peak, held)
			}
			var requests sync.WaitGroup
			for i := range uint64(100) {
				requests.Go(func() {
					random := rand.New(rand.NewPCG(seed, i))
					for _, use := range uses[random.IntN(len(uses)):] {
						r, size := rpc.Reservation{Budget: b, Use: use}, int64(0)
						defer func() { count(-size); r.Release() }()
						for next := int64(16 << 10); next <= largest && random.IntN(12) > 0; next *= 2 {
							if err := r.Wait(t.Context(), next); err != nil { // a deadlock would end the bubble
								t.Error(err)
							}
							count(next - size)
							size = next
							time.Sleep(time.Duration(random.IntN(1000)))
						}
					}
				})
			}
			requests.Wait()
			if peak <= total/2 || peak > total+int64(len(uses))*largest {
				t.Errorf("seed %d: the requests have held %d MiB at once", seed, peak/mib)
			}
			if _, free := fill(b, rpc.ForAnything); free != total {
				t.Errorf("seed %d: %d MiB are free in the end", seed, free/mib)
			}
		})
	}
}

// While the budget is full, requests go on one at a time, in the order in which they have come. One that gives up leaves the queue.
func TestWaitersTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := rpc.NewBudget(8*mib, 8*mib)
		fill(b, rpc.ForAnything)
		var served []int
		var requests sync.WaitGroup
		for i, patience := range []time.Duration{time.Hour, time.Hour, time.Second, time.Hour} {
			requests.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				r := rpc.Reservation{Budget: b, Use: rpc.ForWork}
				defer r.Release()
				if r.Wait(ctx, mib) == nil {
					served = append(served, i)
					time.Sleep(time.Minute)
				}
			})
			synctest.Wait()
		}
		requests.Wait()
		if want := []int{0, 1, 3}; !slices.Equal(served, want) || b.Queued() != 0 {
			t.Errorf("served %v, want %v; %d still wait", served, want, b.Queued())
		}
	})
}

// Other programs can limit an address, and a reservation without a use never overdraws the budget.
func TestBudgetWithPeerLimit(t *testing.T) {
	b := rpc.NewBudget(4*mib, 6*mib)
	one, two := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	first, second, other := rpc.Reservation{Budget: b, Peer: one}, rpc.Reservation{Budget: b, Peer: one}, rpc.Reservation{Budget: b, Peer: two}
	if err := first.Cover(3 * mib); err != nil {
		t.Fatal(err)
	}
	if second.Cover(2*mib) == nil || other.Cover(4*mib) == nil {
		t.Error("there is room above a limit")
	}
	waited := make(chan error, 1)
	go func() { waited <- other.Wait(t.Context(), 8*mib) }() // as much as one may have
	first.Release()
	if err := <-waited; err != nil {
		t.Errorf("waited for room: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if second.Wait(ctx, 3*mib) == nil {
		t.Error("there is room for more than all may have")
	}
	other.Release()
	if err := second.Cover(4 * mib); err != nil {
		t.Errorf("once all is given back: %v", err)
	}
}

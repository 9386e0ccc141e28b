package dns

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
)

// allSlots is the number of connections of an agent with 1,024 open files.
const allSlots = 896

// withSlots gives s room for allSlots connections, of which busy ones serve requests. It returns the number of refusals that the limit
// reports from now on.
func withSlots(t *testing.T, s *Server, busy int) (reports *atomic.Int64) {
	reports = countReports(s, limit.Connections)
	s.cfg.Conns = connlimit.NewConns(allSlots, s.cfg.Limits)
	for range busy {
		connect(t, s, "10.0.0.7").MarkBusy()
	}
	return reports
}

// connect takes a slot for a connection to the API, which must not be evicted.
func connect(t *testing.T, s *Server, from string) *connlimit.Slot {
	t.Helper()
	slot, err := s.cfg.Conns.Admit(netip.MustParseAddr(from), func() { t.Errorf("a connection from %s was closed", from) })
	if err != nil {
		t.Error(err)
	}
	return slot
}

// counted gives s another recursor, and returns how many of its questions begin with prefix.
func counted(s *Server, prefix string, reply func(context.Context, *dns.Msg) (*dns.Msg, error)) *atomic.Int64 {
	asked := new(atomic.Int64)
	useRecursor(s, func(ctx context.Context, m *dns.Msg) (*dns.Msg, error) {
		if strings.HasPrefix(m.Question[0].Name, prefix) {
			asked.Add(1)
		}
		return reply(ctx, m)
	})
	return asked
}

func neverAnswers(ctx context.Context, _ *dns.Msg) (*dns.Msg, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// keepAsking asks 400 questions a second, from 250 hosts, until stop is called. Their numbers replace "%d" in format.
func keepAsking(t *testing.T, s *Server, format string) (stop func()) {
	var askers sync.WaitGroup
	var stopped atomic.Bool
	askers.Go(func() {
		for i := 0; !stopped.Load(); i++ {
			m := question(strings.Replace(format, "%d", fmt.Sprint(i), 1), dns.TypeA)
			askers.Go(func() { handled(t, s, m, fmt.Sprintf("10.9.9.%d:53", 1+i%250)) })
			time.Sleep(time.Second / 400)
		}
	})
	return func() { stopped.Store(true); askers.Wait() }
}

func resolves(t *testing.T, s *Server, name string) bool {
	return len(handled(t, s, question(name, dns.TypeA), "10.9.9.1:53").Answer) == 1
}

// Questions about a dead domain take every free slot, or all the memory for waiting. Other names and other connections do not notice.
func TestDeadDomain(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name, dead   string
		busy, places int
	}{
		{"all slots are free", "hangs%d.example.", 0, 4000},
		{"blocking queries have 15 of 16 slots", "hangs%d.example.", allSlots - allSlots/16 - 4, 4000},
		{"memory ends before the slots", "hangs%d.example.", 0, 400},
		{"one name, which needs one slot", "hangs.example.", 0, 400},
	} {
		runSimulated(t, tc.name, func(t *testing.T) {
			s := newServer(t, newCatalog(true))
			s.waiting.budget = tc.places * placeBytes
			withSlots(t, s, tc.busy)
			useRecursor(s, machineAddresses)
			askedSecond := counted(s, "m", machineAddresses)
			keptAlive := []*connlimit.Slot{connect(t, s, "10.0.0.8"), connect(t, s, "10.0.0.8"), connect(t, s, "10.0.0.8")}
			stop := keepAsking(t, s, tc.dead)
			for i := range 6 { // longer than both recursors need to time out
				if !resolves(t, s, fmt.Sprintf("m%d.example.", i)) {
					t.Errorf("name %d did not resolve", i)
				}
				slot := connect(t, s, "10.0.0.9")
				time.Sleep(time.Second)
				slot.MarkBusy()
				if err := s.cfg.Conns.AdmitWait(slot); err != nil {
					t.Error(err)
				}
				slot.Release()
			}
			stop()
			if n := askedSecond.Load(); n > 0 {
				t.Errorf("the first recursor was passed over for %d names", n)
			}
			if n := s.cfg.Conns.Open() - tc.busy - len(keptAlive); n != 0 {
				t.Errorf("%d slots were not released", n)
			}
		})
	}
}

// The oldest questions yield their slots. They get SERVFAIL at once, and do not ask the next recursor.
func TestOldestQuestionYields(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"hangs.example.", "1.9.9.10." + zone4, "alias.service.consul."} {
		for _, free := range []int{0, 10} {
			runSimulated(t, fmt.Sprint(name, free), func(t *testing.T) {
				c := newCatalog(true)
				c.service("server-1", "alias", 80, withAddress("hangs.example"))
				s := newServer(t, c)
				reports := withSlots(t, s, allSlots-free)
				askedFirst, askedSecond := counted(s, "", neverAnswers), counted(s, "", neverAnswers)
				begun := time.Now()
				oldest := burst(t, s, outsider, name, 3)
				newer := burst(t, s, neighbour, "hangs%d.example.", free)
				if n := oldest(); n != 3 || time.Since(begun) > 0 {
					t.Errorf("%d of 3 questions got SERVFAIL, after %s", n, time.Since(begun))
				}
				synctest.Wait()
				if free == 0 && askedFirst.Load() > 0 || askedSecond.Load() > 0 {
					t.Errorf("the recursors were asked %d and %d times", askedFirst.Load(), askedSecond.Load())
				}
				if reports.Load() == 0 {
					t.Error("no refusal was reported")
				}
				newer()
			})
		}
	}
}

// A slot passes to the next question only after its socket is closed, so the limit on open files holds at any rate of questions.
func TestSocketsNeverExceedSlots(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const free = 10
		s := newServer(t, newCatalog(true))
		withSlots(t, s, allSlots-free)
		var open atomic.Int64
		useRecursor(s, func(ctx context.Context, m *dns.Msg) (*dns.Msg, error) {
			defer open.Add(-1)
			if n := open.Add(1); n > free {
				t.Errorf("%d sockets are open", n)
			}
			defer time.Sleep(time.Millisecond) // closing takes a moment
			return neverAnswers(ctx, m)
		})
		burst(t, s, outsider, "hangs%d.example.", 10*free)()
	})
}

// A recursor that is down is demoted even if every question yields before its timeout.
func TestSilentRecursorWithFewSlots(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t, newCatalog(true))
		withSlots(t, s, allSlots-allSlots/16)
		useRecursor(s, neverAnswers)
		useRecursor(s, machineAddresses)
		defer keepAsking(t, s, "m%d.busy.example.")()
		time.Sleep(defaults().RecursorTimeout + time.Second)
		if !resolves(t, s, "m1.example.") {
			t.Error("the second recursor is not asked")
		}
	})
}

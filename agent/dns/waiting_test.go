package dns

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// slowSource is a Source whose calls take a hundredth of a second. It has every datacenter and every prepared query. Calls hang if the name
// of their datacenter or query begins with "hangs", and all calls do if allHang is set.
type slowSource struct {
	*catalog
	allHang bool
}

func (s slowSource) RPC(ctx context.Context, method string, args, reply any) error {
	name := args.(wire.ReadRequest).RequestDatacenter()
	query, isQuery := args.(*wire.PreparedQueryExecuteRequest)
	if s.allHang || strings.HasPrefix(name, "hangs") || isQuery && strings.HasPrefix(query.QueryIDOrName, "hangs") {
		<-ctx.Done()
		return ctx.Err()
	}
	time.Sleep(10 * time.Millisecond)
	return s.catalog.RPC(ctx, method, args, reply)
}

// newSlowServer returns a client agent's server with a slowSource, and with machineAddresses as its recursor.
func newSlowServer(t *testing.T, c *catalog) *Server {
	s := newServer(t, c)
	s.cfg.Source = slowSource{catalog: c}
	useRecursor(s, machineAddresses)
	return s
}

// burst asks n questions at once. Their numbers replace "%d" in format. The result waits for all answers, and returns how many
// were SERVFAIL.
func burst(t *testing.T, s *Server, from, format string, n int) (failures func() int) {
	var askers sync.WaitGroup
	rcodes := make([]int, n)
	for i := range n {
		name := strings.Replace(format, "%d", fmt.Sprint(i), 1)
		if strings.HasSuffix(name, zone4) {
			name = fmt.Sprintf("%d.%d.9.10.%s", i%256, i/256, zone4)
		}
		askers.Go(func() { rcodes[i] = handled(t, s, question(name, dns.TypeA), from).Rcode })
		if i%32 == 31 {
			synctest.Wait() // the order of the questions is about that of their numbers
		}
	}
	synctest.Wait()
	return func() (count int) {
		askers.Wait()
		for _, rcode := range rcodes {
			if rcode == dns.RcodeServerFailure {
				count++
			}
		}
		return count
	}
}

// These lists have a name for each destination that answers. A reverse lookup asks the servers, and then the recursors.
var (
	namesOfServers   = []string{"s%d.service.consul.", "s%d.service.dc2.consul.", "q%d.query.consul."}
	namesOfRecursors = []string{"m%d.example."}
	healthyNames     = slices.Concat(namesOfServers, namesOfRecursors, []string{"%d." + zone4})
)

func TestEveryCallerMaySendABurst(t *testing.T) {
	t.Parallel()
	forEachCaller(t, func() *catalog { return newCatalog(false) }, func(t *testing.T, s *Server, from string, _ bool) {
		s.cfg.Source = slowSource{catalog: s.cfg.Source.(*catalog)}
		useRecursor(s, machineAddresses)
		for _, format := range healthyNames {
			if n := burst(t, s, from, format, 400)(); n > 0 {
				t.Errorf("%s: %d of 400 questions failed", format, n)
			}
		}
	})
}

// places returns how many places are taken.
func (w *waitingRoom) places() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.byAge.Len()
}

// countReports returns the number of refusals that s reports for a limit from now on.
func countReports(s *Server, want limit.Name) *atomic.Int64 {
	count := new(atomic.Int64)
	s.cfg.Limits = func(name limit.Name, _ error) {
		if name == want {
			count.Add(1)
		}
	}
	return count
}

// A flood of questions that hang takes all turns of their destination, and with the small budget all memory, too. The questions of other
// destinations are answered as fast as ever.
func TestWhatHangsHoldsUpOnlyItself(t *testing.T) {
	t.Parallel()
	const flood, smallBudget, largeBudget = 1100, 400 * placeBytes, 4000 * placeBytes
	for _, tc := range []struct {
		name, hanging string
		allHang       bool // the servers of the agent's own datacenter hang
		healthy       []string
	}{
		{"a datacenter", "s%d.service.hangs.consul.", false, healthyNames},
		{"one name in a datacenter", "web.service.hangs.consul.", false, healthyNames},
		{"invented datacenters", "web.service.hangs%d.consul.", false, healthyNames},
		{"a prepared query", "hangs.query.consul.", false, healthyNames},
		{"many prepared queries", "hangs%d.query.consul.", false, healthyNames},
		{"the recursors", "hangs%d.example.", false, namesOfServers},
		{"the host name of a service", "alias.service.consul.", false, namesOfServers},
		{"the servers", "s%d.service.consul.", true, namesOfRecursors},
		{"the servers, with invented datacenters", "web.service.dc%d.consul.", true, namesOfRecursors},
	} {
		for _, budget := range []int{smallBudget, largeBudget} {
			runSimulated(t, fmt.Sprint(tc.name, "/", budget/placeBytes), func(t *testing.T) {
				c := newCatalog(false)
				c.service("server-1", "alias", 80, withAddress("hangs.example"))
				s := newSlowServer(t, c)
				s.cfg.Source, s.waiting.budget = slowSource{c, tc.allHang}, budget
				reports := countReports(s, limit.DNSPending)
				hanging := burst(t, s, outsider, tc.hanging, flood)
				time.Sleep(100 * time.Millisecond) // all questions have reached what hangs
				if n := s.waiting.places(); n > budget/placeBytes || budget == largeBudget && n != flood {
					t.Errorf("%d questions wait", n)
				}
				if isShort := budget == smallBudget; isShort != (reports.Load() > 0) {
					t.Errorf("%d refusals were reported", reports.Load())
				}
				for _, format := range tc.healthy {
					begun := time.Now()
					if n := burst(t, s, outsider, format, 50)(); n > 0 || time.Since(begun) > 200*time.Millisecond {
						t.Errorf("%s: %d of 50 questions failed, after %s", format, n, time.Since(begun))
					}
				}
				hanging()
				if w := &s.waiting; w.used != 0 || w.ending != 0 || len(w.queues) != 0 || w.places() != 0 {
					t.Errorf("at the end, %d bytes are used, %d are ending, and %d queues are left", w.used, w.ending, len(w.queues))
				}
			})
		}
	}
}

// A flood for one destination that goes on does not push out a question whose answer takes long.
func TestFloodDoesNotEvictSlowAnswers(t *testing.T) {
	t.Parallel()
	for flood, other := range map[string]string{"s%d.service.hangs.consul.": "m%d.example.", "hangs%d.example.": "s%d.service.dc2.consul."} {
		runSimulated(t, flood, func(t *testing.T) {
			s := newSlowServer(t, newCatalog(false))
			s.waiting.budget = 100 * placeBytes
			slow := burst(t, s, outsider, other, 10)
			hanging := burst(t, s, outsider, flood, 1000)
			if n := slow(); n > 0 {
				t.Errorf("%d of 10 questions failed", n)
			}
			hanging()
		})
	}
}

// Evicted questions hold memory until their goroutines have run, so a reader must not evict faster than that.
func TestEvictionsAreBounded(t *testing.T) {
	t.Parallel()
	w := &newServer(t, newCatalog(false)).waiting
	w.budget = 100 * placeBytes
	admitted := 0
	for i := range 1000 {
		if w.enter(destination{dc: fmt.Sprint(i)}, placeBytes, func() {}) != nil {
			admitted++
		}
	}
	if admitted != 125 || len(w.queues) != admitted {
		t.Errorf("%d questions were admitted, in %d queues", admitted, len(w.queues))
	}
}

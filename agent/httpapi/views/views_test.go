package views_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/httpapi/views"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

const patience = 20 * time.Second

// servers is the other end of all streams. A subscription waits until the test accepts it
// with next.
type servers struct {
	t         *testing.T
	set       *views.Set
	requested chan *stream
}

// stream is one subscription. The test sends its events.
type stream struct {
	t       *testing.T
	ctx     context.Context
	request subscribe.Request
	attempt int
	events  chan any // a subscribe.Event, or the error that ends the stream
}

func newServers(t *testing.T, lostAfter time.Duration) *servers {
	t.Helper()
	s := &servers{t: t, requested: make(chan *stream)}
	s.set = views.New(views.Config{Datacenter: "dc1", LostAfter: lostAfter, Log: hclog.NewNullLogger(), Subscribe: s.subscribe})
	t.Cleanup(s.set.Close)
	return s
}

func (s *servers) subscribe(ctx context.Context, attempt int, r *subscribe.Request) (views.Stream, error) {
	st := &stream{s.t, ctx, *r, attempt, make(chan any)}
	select {
	case s.requested <- st:
		return st, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s *stream) Close() {}

func (s *stream) Next() ([]byte, error) {
	select {
	case e := <-s.events:
		if err, ok := e.(error); ok {
			return nil, err
		}
		event := e.(subscribe.Event)
		return subscribe.ReadMessage(strings.NewReader(string(subscribe.AppendEvent(nil, &event))), subscribe.MaxMessage)
	case <-s.ctx.Done():
		return nil, s.ctx.Err()
	}
}

// next waits for the next subscription.
func (s *servers) next() *stream {
	s.t.Helper()
	select {
	case st := <-s.requested:
		return st
	case <-time.After(patience):
		s.t.Fatal("no subscription")
		return nil
	}
}

func (s *stream) send(events ...any) {
	s.t.Helper()
	for _, e := range events {
		select {
		case s.events <- e:
		case <-s.ctx.Done():
			s.t.Fatalf("the stream has ended before %+v", e)
		case <-time.After(patience):
			s.t.Fatalf("%+v was not received", e)
		}
	}
}

func change(index uint64, node string, gone bool) subscribe.Event {
	return subscribe.Event{Index: index, Health: &subscribe.InstanceChange{Gone: gone, Instance: wire.CheckServiceNode{
		Node: &wire.Node{Node: node}, Service: &wire.NodeService{ID: "web", Service: "web"},
	}}}
}

func end(index uint64) subscribe.Event { return subscribe.Event{Index: index, EndOfSnapshot: true} }

type result struct {
	index uint64
	nodes string
	err   error
}

// ask calls Get in a new goroutine.
func (s *servers) ask(after uint64, wait time.Duration) <-chan result {
	out := make(chan result, 1)
	go func() {
		r, err := s.set.Get(s.t.Context(), views.Service{Name: "web"}, after, wait)
		if err != nil {
			out <- result{err: err}
			return
		}
		nodes := ""
		for _, n := range r.Nodes {
			nodes += n.Node.Node
		}
		out <- result{index: r.Index, nodes: nodes}
	}()
	return out
}

func (s *servers) want(from <-chan result, want result) {
	s.t.Helper()
	select {
	case got := <-from:
		if got.index != want.index || got.nodes != want.nodes || !errors.Is(got.err, want.err) {
			s.t.Fatalf("%+v, want %+v", got, want)
		}
	case <-time.After(patience):
		s.t.Fatalf("no answer, want %+v", want)
	}
}

// startView returns the stream of a view that has the instance "a" at index 7.
func startView(t *testing.T) (*servers, *stream) {
	t.Helper()
	s := newServers(t, time.Minute)
	first := s.ask(0, 0)
	st := s.next()
	st.send(change(7, "a", false), end(7))
	s.want(first, result{index: 7, nodes: "a"})
	return s, st
}

func TestOneStreamForAll(t *testing.T) {
	t.Parallel()
	s := newServers(t, time.Minute)
	first, second := s.ask(0, 0), s.ask(1, time.Minute)
	st := s.next()
	if st.request.Key != "web" || st.request.Index != 0 {
		t.Errorf("request %+v", st.request)
	}
	st.send(change(7, "b", false), change(7, "a", false), end(7))
	s.want(first, result{index: 7, nodes: "ab"})
	s.want(second, result{index: 7, nodes: "ab"})

	waits := s.ask(7, time.Minute)
	st.send(change(8, "c", false))
	s.want(waits, result{index: 8, nodes: "abc"})
	waits = s.ask(8, time.Minute)
	st.send(subscribe.Event{Index: 9, Batch: []subscribe.Event{change(9, "a", true), change(9, "d", false)}})
	s.want(waits, result{index: 9, nodes: "bcd"})
	s.want(s.ask(9, time.Millisecond), result{index: 9, nodes: "bcd"})
	s.want(s.ask(10, time.Millisecond), result{err: views.ErrBehind})
}

// A caller knows the index 9, and comes only after a restore has taken that change back. It does not wait.
func TestCallerComesAfterARestore(t *testing.T) {
	restored := subscribe.Event{Index: 5, EndOfSnapshot: true, RestoredAt: 9}
	for name, row := range map[string]struct {
		ended error // of the first stream
		end   subscribe.Event
	}{
		"the view has missed the change":  {subscribe.Status(subscribe.Aborted, "restored"), restored},
		"the view has missed the restore": {io.EOF, restored},
		"the server is Consul":            {subscribe.Status(subscribe.Aborted, "restored"), end(5)},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, st := startView(t)
				if row.end.RestoredAt == 0 {
					st.send(change(9, "b", false))
				}
				st.send(row.ended)
				s.next().send(change(5, "old", false), row.end)
				synctest.Wait()
				s.want(s.ask(9, time.Hour), result{index: 5, nodes: "old"})
				if ticket := s.set.Queue(views.Service{Name: "web"}, 9, new(uint64)); ticket != nil {
					ticket.Leave()
					t.Error("a parked request would wait")
				}
				s.want(s.ask(10, time.Second), result{err: views.ErrBehind})
			})
		})
	}
}

// A view does not go back to the older state of another server.
func TestServerBehind(t *testing.T) {
	t.Parallel()
	s, st := startView(t)
	waits := s.ask(7, time.Minute)
	st.send(io.ErrUnexpectedEOF)

	behind := s.next()
	behind.send(end(5))
	ahead := s.next()
	if ahead.attempt == behind.attempt {
		t.Error("the server that is behind is asked again")
	}
	s.want(s.ask(0, 0), result{index: 7, nodes: "a"})
	ahead.send(change(7, "a", false), end(7), change(8, "b", false))
	s.want(waits, result{index: 8, nodes: "ab"})
}

// Servers that have restarted may give an unchanged service different indexes. A view does not look for the
// server with the highest one, and wakes nobody before there is a change. Only after a restore does the
// change have a lower index.
func TestServersWithDifferentIndexes(t *testing.T) {
	t.Parallel()
	for _, row := range []struct{ unchanged, changed uint64 }{{5, 8}, {9, 10}, {5, 6}} {
		t.Run(fmt.Sprint(row), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, st := startView(t)
				waits := s.ask(7, time.Minute)
				synctest.Wait()
				st.send(io.ErrUnexpectedEOF)
				st = s.next()
				st.send(change(row.unchanged, "a", false), end(row.unchanged))
				synctest.Wait()
				s.want(s.ask(0, 0), result{index: max(7, row.unchanged), nodes: "a"})
				st.send(change(row.changed, "b", false))
				s.want(waits, result{index: row.changed, nodes: "ab"})
			})
		})
	}
}

// If the state of the servers was replaced, callers get it at once, even if its index is
// lower.
func TestStateReplaced(t *testing.T) {
	t.Parallel()
	s, st := startView(t)
	waits := s.ask(7, time.Minute)
	s.want(s.ask(7, time.Millisecond), result{index: 7, nodes: "a"}) // by now the other caller waits, or it will get the same result later
	st.send(subscribe.Status(subscribe.Aborted, "restored"))
	st = s.next()
	st.send(change(3, "b", false), end(3), change(8, "c", false))
	select {
	case r := <-waits:
		if r.err != nil || r.nodes != "b" && r.nodes != "bc" {
			t.Errorf("%+v", r)
		}
	case <-time.After(patience):
		t.Error("the caller still waits")
	}
}

// Without a server, callers get ErrNoView. If a server does not support streams, it is
// not asked again for each service.
func TestNoServer(t *testing.T) {
	t.Parallel()
	s := newServers(t, 10*time.Millisecond)
	s.want(s.ask(1, time.Minute), result{err: views.ErrNoView})
	st := s.next()
	st.send(change(7, "a", false), end(7), subscribe.Event{}) // an empty event, which is accepted only after the others were applied
	s.want(s.ask(0, 0), result{index: 7, nodes: "a"})
	waits := s.ask(7, time.Minute)
	st.send(io.ErrUnexpectedEOF)
	s.want(waits, result{err: views.ErrNoView})
	s.want(s.ask(0, 0), result{index: 7, nodes: "a"}) // old instances, marked with Revision.Lost

	s.next().send(subscribe.Status(subscribe.Unimplemented, "no"))
	s.next() // this view keeps trying, but no view is created for another service
	if _, err := s.set.Get(t.Context(), views.Service{Name: "other"}, 1, time.Minute); !errors.Is(err, views.ErrNoView) {
		t.Errorf("another service: %v", err)
	}
}

// If the first stream of a view fails, as for a datacenter that is down, its callers do not wait for
// the next one. The view answers as soon as a stream works.
func TestFirstStreamFails(t *testing.T) {
	t.Parallel()
	for _, failure := range []error{subscribe.Status(subscribe.Unknown, "%s", wire.ErrNoPath), io.ErrUnexpectedEOF} {
		s := newServers(t, time.Hour)
		first, waits := s.ask(0, 0), s.ask(3, time.Hour)
		s.next().send(failure)
		s.want(first, result{err: views.ErrNoView})
		s.want(waits, result{err: views.ErrNoView})
		s.next().send(change(7, "a", false), end(7), subscribe.Event{})
		s.want(s.ask(3, time.Hour), result{index: 7, nodes: "a"})
	}
}

// If the servers do not permit any more to read the service, the view does not tell what it had.
func TestLostRights(t *testing.T) {
	t.Parallel()
	for _, refusal := range []error{
		subscribe.Status(subscribe.PermissionDenied, "no"), subscribe.Status(subscribe.Unknown, "%s", wire.ErrACLNotFound),
	} {
		s, st := startView(t)
		s.want(s.ask(0, 0), result{index: 7, nodes: "a"})
		waits := s.ask(7, time.Minute)
		st.send(refusal)
		s.want(waits, result{err: views.ErrNoView})
		s.want(s.ask(0, 0), result{err: views.ErrNoView})
	}
}

// The rights of a token may change while the view has no stream. The index does not show that, and may even go down.
func TestOtherRightsInTheNextStream(t *testing.T) {
	t.Parallel()
	s := newServers(t, time.Hour)
	first := s.ask(0, 0)
	st := s.next()
	st.send(change(7, "a", false), subscribe.Event{Index: 7, EndOfSnapshot: true, Rights: 1})
	s.want(first, result{index: 7, nodes: "a"})
	ticket, woken := s.set.Queue(views.Service{Name: "web"}, 7, new(uint64)), make(chan result, 1)
	ticket.Notify(func() { woken <- result{} })
	st.send(errors.New("the connection is lost"))
	s.next().send(subscribe.Event{Index: 1, EndOfSnapshot: true, Rights: 2})
	s.want(woken, result{})
	if !ticket.Leave() {
		t.Error("a parked request would go on waiting")
	}
	s.want(s.ask(0, 0), result{index: 1})
	if _, err := s.set.GetWithRights(t.Context(), views.Service{Name: "web"}, 7, new(uint64(1)), patience); !errors.Is(err, views.ErrBehind) {
		t.Errorf("a caller with the instances from before: %v", err)
	}
}

func TestCloseWakesCallers(t *testing.T) {
	t.Parallel()
	s, _ := startView(t)
	waits := s.ask(7, time.Minute)
	s.set.Close()
	s.want(waits, result{err: views.ErrNoView})
}

// A server cannot fill memory with endless changes: the view starts a new stream.
func TestEndlessChanges(t *testing.T) {
	t.Parallel()
	s := newServers(t, time.Minute)
	first := s.ask(0, 0)
	st := s.next()
	st.send(end(7))
	s.want(first, result{index: 7})
	output := strings.Repeat("x", 4<<20)
	for i := range 32 {
		grown := change(uint64(8+i), fmt.Sprint(i), false)
		grown.Health.Instance.Checks = []*wire.HealthCheck{{Output: output}}
		select {
		case st.events <- grown:
		case <-st.ctx.Done():
			s.next().send(change(99, "a", false), end(99))
			s.want(s.ask(98, time.Minute), result{index: 99, nodes: "a"})
			return
		case <-time.After(patience):
			t.Fatal("the next change was not received")
		}
	}
	t.Error("the view took 128 MiB from one stream")
}

// Any client can ask for services that do not exist. Only some of those views keep their streams without a caller, and not for long.
func TestWhichViewsKeepTheirStreams(t *testing.T) {
	for _, row := range []struct {
		snapshot      []any
		atFirst, idle int
	}{{[]any{end(7)}, 16, 0}, {[]any{change(7, "a", false), end(7)}, 100, 100}} {
		synctest.Test(t, func(t *testing.T) {
			s := &servers{t: t, requested: make(chan *stream)}
			s.set = views.New(views.Config{Bytes: 1 << 20, Log: hclog.NewNullLogger(), Subscribe: s.subscribe})
			defer s.set.Close()
			var streams []*stream
			for i := range 100 {
				go s.set.Get(t.Context(), views.Service{Name: fmt.Sprint(i)}, 0, 0)
				streams = append(streams, s.next())
				streams[i].send(row.snapshot...)
			}
			countOpen := func() int {
				synctest.Wait()
				return len(slices.DeleteFunc(slices.Clone(streams), func(st *stream) bool { return st.ctx.Err() != nil }))
			}
			atFirst := countOpen()
			time.Sleep(9 * time.Minute)
			if idle := countOpen(); atFirst != row.atFirst || idle != row.idle {
				t.Errorf("%d streams are open, and later %d; want %d and %d", atFirst, idle, row.atFirst, row.idle)
			}
		})
	}
}

// A server that refuses a stream is no outage. The caller has to ask it, and does not get the instances of an earlier stream.
func TestOldInstancesAreOnlyForOutages(t *testing.T) {
	for failure, want := range map[error]error{
		io.ErrUnexpectedEOF:                                 nil,
		subscribe.Status(subscribe.Unimplemented, "no"):     views.ErrNoView,
		subscribe.Status(subscribe.ResourceExhausted, "no"): views.ErrNoView,
		subscribe.Status(subscribe.PermissionDenied, "no"):  views.ErrNoView,
	} {
		for _, idle := range []time.Duration{0, time.Hour} {
			synctest.Test(t, func(t *testing.T) {
				s, st := startView(t)
				st.send(io.ErrUnexpectedEOF)
				time.Sleep(idle)
				s.next().send(failure)
				synctest.Wait()
				if _, err := s.set.GetCached(t.Context(), views.Service{Name: "web"}, 0, new(uint64), 0); !errors.Is(err, want) {
					t.Errorf("after %s and %v: %v, want %v", idle, failure, err, want)
				}
			})
		}
	}
}

// DNS names the agent's own datacenter and HTTP leaves it out. Both use the same view.
func TestOwnDatacenterNamedOrNot(t *testing.T) {
	t.Parallel()
	s := newServers(t, 100*time.Millisecond)
	go func() {
		st := <-s.requested
		st.events <- subscribe.Event{Index: 5, EndOfSnapshot: true}
	}()
	for _, dc := range []string{"", "dc1"} {
		r, err := s.set.Get(t.Context(), views.Service{Datacenter: dc, Name: "web"}, 0, 0)
		if err != nil || r.Index != 5 {
			t.Fatalf("datacenter %q: %+v, %v", dc, r, err)
		}
	}
}

// When a server stops, the agents of a large cluster do not all come to the next one at the same moment.
func TestALargeClusterSpreadsItsNextStreams(t *testing.T) {
	for nodes, within := range map[int]time.Duration{3: 50 * time.Millisecond, 5000: time.Second, 50000: time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := &servers{t: t, requested: make(chan *stream)}
			s.set = views.New(views.Config{Nodes: func() int { return nodes }, Log: hclog.NewNullLogger(), Subscribe: s.subscribe})
			defer s.set.Close()
			s.ask(0, 0)
			st, longest := s.next(), time.Duration(0)
			for range 50 {
				st.send(end(5), io.EOF)
				ended := time.Now()
				st = s.next()
				longest = max(longest, time.Since(ended))
			}
			if longest < within/2 || longest > within {
				t.Errorf("with %d nodes, the longest pause is %s", nodes, longest)
			}
		})
	}
}

// A caller has seen a change at the index 8 on the leader, and the change is undone before the view hears of it. The instances
// of the view stay the same, but they are news to that caller.
func TestCallerIsAheadOfTheView(t *testing.T) {
	for name, row := range map[string]struct {
		newStream bool
		events    []any
		index     uint64
	}{
		"the server joins both changes": {false, []any{change(9, "a", false)}, 9},
		"the view has lost its server":  {true, []any{change(9, "a", false), end(9)}, 9},
		"the view has missed a restore": {true, []any{change(7, "a", false), subscribe.Event{Index: 7, EndOfSnapshot: true, RestoredAt: 8}}, 7},
	} {
		for _, parked := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", parked: ", parked), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s, st := startView(t)
					var answer <-chan result
					if parked {
						ticket := s.set.Queue(views.Service{Name: "web"}, 8, new(uint64))
						defer ticket.Leave()
						ticket.Notify(func() { answer = s.ask(8, time.Hour) })
					} else {
						answer = s.ask(8, time.Hour)
					}
					synctest.Wait()
					if row.newStream {
						st.send(io.EOF)
						st = s.next()
					}
					st.send(row.events...)
					synctest.Wait()
					s.want(answer, result{index: row.index, nodes: "a"})
				})
			})
		}
	}
}

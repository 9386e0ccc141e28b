package refresh_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/refresh"
	"lictor/rpc/wire"
)

type (
	cache = refresh.Cache[string, int]
	entry = refresh.Entry[string, int]
)

// A cache of testBytes has room for two tasks of empty entries, and for three entries of the size large.
const (
	testBytes    = 128 << 10
	entriesBytes = testBytes * 3 / 4
)

var (
	small = refresh.Size{Bytes: 1}
	large = refresh.Size{Bytes: 30 << 10}
	empty = refresh.Size{Bytes: 1, Empty: true}
)

// newCache returns a cache that is in use, and the number of times that it has been full.
func newCache(t *testing.T) (_ *cache, timesFull *int) {
	timesFull = new(int)
	c := refresh.New[string, int](refresh.Config{Bytes: testBytes, IdleAfter: 10 * time.Minute, OnFull: func() { *timesFull++ }})
	t.Cleanup(c.Use())
	return c, timesFull
}

func waitForever(ctx context.Context) { <-ctx.Done() }

func TestWhichEntryIsEvicted(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		needRoom func(c *cache, a, b, third *entry)
		evicted  string
	}{
		"the least recently used": {func(c *cache, _, _, _ *entry) { c.Get("a", time.Now()); c.Add("d", 0, large) }, "b"},
		"not the one that grows":  {func(c *cache, a, _, _ *entry) { c.Resize(a, refresh.Size{Bytes: 40 << 10}) }, "b"},
		"not one that is held":    {func(c *cache, a, _, _ *entry) { c.Hold(a); c.Add("d", 0, large) }, "b"},
		"one that has become empty": {func(c *cache, _, _, third *entry) {
			c.Resize(third, refresh.Size{Bytes: 20 << 10, Empty: true})
			c.Add("d", 0, large)
		}, "c"},
		"the one that grows, if the others are held": {func(c *cache, a, b, third *entry) {
			c.Hold(a)
			c.Hold(b)
			c.Resize(third, refresh.Size{Bytes: 40 << 10})
		}, "c"},
		"only the one that can never fit": {func(c *cache, _, b, _ *entry) { c.Resize(b, refresh.Size{Bytes: testBytes}) }, "b"},
		"none for empty ones": {func(c *cache, _, _, _ *entry) {
			for i := range 1000 {
				c.Add(fmt.Sprint(i), 0, refresh.Size{Bytes: 10 * i, Empty: true})
			}
		}, ""},
	} {
		c, timesFull := newCache(t)
		entries := []*entry{c.Add("a", 0, large), c.Add("b", 0, large), c.Add("c", 0, large)}
		row.needRoom(c, entries[0], entries[1], entries[2])
		evicted := ""
		for _, e := range entries {
			if e.Err() != nil {
				evicted += e.Key
			}
		}
		isLoss := evicted != "" && name != "one that has become empty"
		if evicted != row.evicted || isLoss != (*timesFull == 1) {
			t.Errorf("%s: evicted %q, want %q; full %d times", name, evicted, row.evicted, *timesFull)
		}
	}
}

// Whatever its owner does, the cache stays within its limits, and counts nothing once it is empty.
func TestRandomUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newCache(t)
		random := rand.New(rand.NewPCG(1, 2))
		all, held := []*entry{c.Add("0", 0, small)}, []*entry{}
		isEmpty := map[*entry]bool{}
		for range 20_000 {
			e, key := all[len(all)-1-random.IntN(min(len(all), 30))], fmt.Sprint(random.IntN(30))
			size := refresh.Size{Bytes: random.IntN(20 << 10)}
			if random.IntN(3) == 0 {
				size = empty
			}
			switch random.IntN(8) {
			case 0, 1:
				e = c.Add(key, 0, size)
				all, isEmpty[e] = append(all, e), size.Empty
			case 2:
				c.Resize(e, size)
				isEmpty[e] = size.Empty
			case 3:
				if c.Refresh(e, waitForever); !e.IsRefreshed() && !isEmpty[e] && e.Err() == nil {
					t.Fatal("an entry that is not empty gets no task")
				}
			case 4:
				c.Hold(e)
				held = append(held, e)
			case 5:
				for _, e := range held {
					c.Release(e)
				}
				held = nil
			case 6:
				c.Drop(e, io.EOF)
			case 7:
				c.Get(key, time.Now())
				time.Sleep(5 * time.Second)
			}
			tasks := 0
			for _, e := range all[max(len(all)-100, 0):] {
				if e.IsRefreshed() && isEmpty[e] {
					tasks++
				}
			}
			const emptyBytes = 513 // an empty entry that is new or held may exceed the limit
			if _, bytes := c.Size(); bytes > entriesBytes+emptyBytes*(1+len(held)) || tasks > 2+len(held) {
				t.Fatalf("%d bytes and %d tasks of empty entries, with %d held entries", bytes, tasks, len(held))
			}
		}
		c.Clear()
		if n, bytes := c.Size(); n != 0 || bytes != 0 {
			t.Errorf("%d entries and %d bytes are left", n, bytes)
		}
	})
}

func TestIdlenessEndsOnlyTheTasksOfEmptyEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, timesFull := newCache(t)
		wantsTask := map[*entry]bool{}
		add := func(key string, first, then refresh.Size, keepsTask bool) *entry {
			e := c.Add(key, 0, first)
			c.Refresh(e, waitForever)
			c.Resize(e, then)
			wantsTask[e] = keepsTask
			return e
		}
		held := add("held", empty, empty, true)
		c.Hold(held)
		add("filled later", empty, small, true)
		add("empty", empty, empty, false)
		add("emptied later", small, empty, false)
		for i := range 50 {
			add(fmt.Sprint("filled ", i), small, small, true)
		}
		time.Sleep(refresh.KeepFor - time.Minute)
		for e, want := range wantsTask {
			if e.IsRefreshed() != want || e.Err() != nil {
				t.Errorf("%s: refreshed %t, error %v", e.Key, e.IsRefreshed(), e.Err())
			}
		}
		time.Sleep(3 * time.Minute)
		if n, _ := c.Size(); n != 1 || held.Err() != nil || *timesFull > 0 {
			t.Errorf("after 72 hours: %d entries, held %v, full %d times", n, held.Err(), *timesFull)
		}
	})
}

func TestWhichEntryGetsATask(t *testing.T) {
	for name, row := range map[string]struct {
		oldest, next refresh.Size
		unusedFor    time.Duration
		want, stops  bool
	}{
		"the other empty ones are in use": {empty, empty, 0, false, false},
		"one was not used lately":         {empty, empty, time.Minute, true, true},
		"a filled one displaces none":     {empty, small, time.Minute, true, false},
		"filled ones do not count":        {small, empty, time.Minute, true, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, _ := newCache(t)
			oldest := c.Add("oldest", 0, row.oldest)
			c.Refresh(oldest, waitForever)
			c.Refresh(c.Add("other", 0, row.oldest), waitForever)
			time.Sleep(row.unusedFor)
			if got := c.Refresh(c.Add("next", 0, row.next), waitForever); got != row.want || oldest.IsRefreshed() == row.stops || oldest.Err() != nil {
				t.Errorf("%s: started %t; the oldest: refreshed %t, error %v", name, got, oldest.IsRefreshed(), oldest.Err())
			}
		})
	}
}

// While memory is short, the number of entries with data stays as it is.
func TestShortageStopsTheGrowth(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		before int
		change func(*cache)
		evicts bool
	}{
		"a new entry":               {10, func(c *cache) { c.Add("new", 0, small) }, true},
		"an entry that gets filled": {10, func(c *cache) { c.Resize(c.Add("new", 0, empty), small) }, true},
		"an empty entry":            {10, func(c *cache) { c.Add("new", 0, empty) }, false},
		"an entry that is replaced": {10, func(c *cache) { c.Add("5", 0, small) }, false},
		"an entry that grows":       {10, func(c *cache) { c.Resize(c.Get("5", time.Now()), large) }, false},
		"one of the first few":      {1, func(c *cache) { c.Add("new", 0, small) }, false},
	} {
		isShort, timesFull := false, 0
		c := refresh.New[string, int](refresh.Config{
			Bytes: testBytes, IdleAfter: time.Minute, IsMemoryShort: func() bool { return isShort }, OnFull: func() { timesFull++ },
		})
		oldest := c.Add("0", 0, small)
		for i := 1; i < row.before; i++ {
			c.Add(fmt.Sprint(i), 0, small)
		}
		isShort = true
		row.change(c)
		if n, _ := c.Size(); (oldest.Err() != nil) != row.evicts || (timesFull == 1) != row.evicts || n < row.before {
			t.Errorf("%s: the oldest: %v; %d entries, full %d times", name, oldest.Err(), n, timesFull)
		}
	}
}

// Idle entries free their tasks for other work, the least recently used one first, for as long as memory is short.
func TestIdleEntriesGiveWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var room atomic.Int64 // for this many tasks
		var tasks, timesFull atomic.Int64
		c := refresh.New[string, int](refresh.Config{
			Bytes: testBytes, IdleAfter: time.Minute,
			IsMemoryShort: func() bool { return tasks.Load() > room.Load() }, OnFull: func() { timesFull.Add(1) },
		})
		defer c.Use()()
		room.Store(1000)
		kept, held := c.Add("kept", 0, small), c.Add("held", 0, small)
		c.Hold(held)
		followed := []*entry{held}
		for i := range 100 {
			followed = append(followed, c.Add(fmt.Sprint(i), 0, small))
		}
		for _, e := range followed {
			tasks.Add(1)
			c.Refresh(e, func(ctx context.Context) { <-ctx.Done(); tasks.Add(-1) })
		}
		for _, step := range []struct{ room, least, most int64 }{{1000, 101, 101}, {60, 45, 60}, {0, 2, 2}} {
			room.Store(step.room)
			time.Sleep(time.Minute)
			if n := tasks.Load(); n < step.least || n > step.most || (timesFull.Load() > 0) != (n < 101) {
				t.Errorf("room for %d tasks: %d run; full %d times", step.room, n, timesFull.Load())
			}
		}
		if err := errors.Join(kept.Err(), held.Err(), followed[100].Err()); err != nil {
			t.Errorf("an entry without a task, a held one or the newest one is gone: %v", err)
		}
	})
}

// The task of an entry may end after a new entry has taken its key.
func TestADroppedEntryDoesNotAffectItsSuccessor(t *testing.T) {
	t.Parallel()
	c, _ := newCache(t)
	old, successor := c.Add("key", 1, large), c.Add("key", 2, small)
	c.Resize(old, large)
	c.Drop(old, io.EOF)
	if n, size := c.Size(); n != 1 || size >= large.Bytes || c.Get("key", time.Now()) != successor {
		t.Errorf("%d entries of the size %d", n, size)
	}
	c.Drop(successor, io.EOF)
	if n, size := c.Size(); n != 0 || size != 0 || !errors.Is(successor.Err(), io.EOF) {
		t.Errorf("%d entries of the size %d, and the reason %v", n, size, successor.Err())
	}
}

func TestTasksRunOnlyWhileTheCacheIsInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // fails if a goroutine is left
		c := refresh.New[string, int](refresh.Config{Bytes: testBytes, IdleAfter: time.Minute})
		startsWork := func() bool { return c.Refresh(c.Add("key", 0, small), waitForever) }
		before := startsWork()
		done := c.Use()
		during := startsWork()
		done()
		if after := startsWork(); before || !during || after {
			t.Errorf("work starts before Use: %t, during it: %t, after it: %t", before, during, after)
		}
	})
}

func TestPausesBetweenQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const s = time.Second
		steps := []struct {
			hasChanged        bool
			err               error
			shortest, longest time.Duration // of the pause that follows
		}{
			{true, nil, 0, 0}, {false, nil, s, s},
			{false, io.EOF, s / 2, s}, {false, io.EOF, s, 2 * s}, {false, io.EOF, 3 * s / 2, 3 * s}, {false, io.EOF, 3 * s / 2, 3 * s},
			{true, nil, 0, 0}, {false, io.EOF, s / 2, s},
			// A full server answers the read that follows an error, and refuses the next blocking query.
			{true, nil, 0, 0}, {false, wire.ErrBusy, s / 2, s}, {true, nil, 0, 0}, {false, wire.ErrBusy, s, 2 * s},
			{true, nil, 0, 0}, {true, nil, 0, 0}, {false, wire.ErrBusy, s / 2, s},
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var begun []time.Time
		refresh.Repeat(ctx, 3*s, func() (bool, error) {
			i := len(begun)
			begun = append(begun, time.Now())
			if i == len(steps) {
				cancel()
				return true, nil
			}
			return steps[i].hasChanged, steps[i].err
		})
		for i, step := range steps {
			if pause := begun[i+1].Sub(begun[i]); pause < step.shortest || pause > step.longest {
				t.Errorf("the pause after query %d is %s, want %s to %s", i, pause, step.shortest, step.longest)
			}
		}
	})
}

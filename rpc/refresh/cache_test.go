package refresh_test

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"lictor/rpc/refresh"
)

type entry = refresh.Entry[string, int]

func waitForever(ctx context.Context, _ *entry) (bool, error) {
	<-ctx.Done()
	return false, ctx.Err()
}

func TestTheLeastRecentlyUsedEntryIsDropped(t *testing.T) {
	t.Parallel()
	for name, needRoom := range map[string]func(c *refresh.Cache[string, int], first *entry){
		"too many":  func(c *refresh.Cache[string, int], _ *entry) { c.Add("third", 0, 1, time.Now(), nil) },
		"one grows": func(c *refresh.Cache[string, int], first *entry) { c.SetSize(first, 10) },
	} {
		c := refresh.New[string, int](refresh.Config{MaxEntries: 2, MaxSize: 10})
		first, second := c.Add("first", 0, 1, time.Now(), nil), c.Add("second", 0, 1, time.Now(), nil)
		c.Get("first", time.Now())
		needRoom(c, first)
		if first.Err() != nil || !errors.Is(second.Err(), refresh.ErrDropped) || c.Get("second", time.Now()) != nil {
			t.Errorf("%s: the first entry has the error %v, and the second %v", name, first.Err(), second.Err())
		}
	}
}

// The query of an entry may end after a new entry has taken its key.
func TestADroppedEntryDoesNotAffectItsSuccessor(t *testing.T) {
	t.Parallel()
	c := refresh.New[string, int](refresh.Config{MaxEntries: 2, MaxSize: 10})
	old, successor := c.Add("key", 1, 1, time.Now(), nil), c.Add("key", 2, 2, time.Now(), nil)
	c.SetSize(old, 100)
	c.Drop(old, io.EOF)
	if n, size := c.Size(); n != 1 || size != 2 || c.Get("key", time.Now()) != successor {
		t.Errorf("%d entries of the size %d", n, size)
	}
	c.Drop(successor, io.EOF)
	if n, size := c.Size(); n != 0 || size != 0 || successor.Err() != io.EOF {
		t.Errorf("%d entries of the size %d, and the reason %v", n, size, successor.Err())
	}
}

func TestQueriesRunOnlyWhileTheCacheIsInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // fails if a goroutine is left
		c := refresh.New[string, int](refresh.Config{MaxEntries: 1, MaxSize: 10})
		startsWork := func() bool {
			hasAdded := c.Add("key", 0, 1, time.Now(), waitForever) != nil
			return c.Go(func(ctx context.Context) { <-ctx.Done() }) || hasAdded
		}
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
		}
		c := refresh.New[string, int](refresh.Config{MaxEntries: 1, MaxSize: 10, MaxPause: 3 * s})
		done := c.Use()
		var begun []time.Time
		e := c.Add("key", 0, 1, time.Now(), func(_ context.Context, e *entry) (bool, error) {
			i := len(begun)
			begun = append(begun, time.Now())
			if i == len(steps) {
				c.Drop(e, io.EOF)
				return true, nil
			}
			return steps[i].hasChanged, steps[i].err
		})
		<-e.Dropped()
		done()
		for i, step := range steps {
			if pause := begun[i+1].Sub(begun[i]); pause < step.shortest || pause > step.longest {
				t.Errorf("the pause after query %d is %s, want %s to %s", i, pause, step.shortest, step.longest)
			}
		}
	})
}

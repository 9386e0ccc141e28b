package flight_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/flight"
)

// calls counts calls that take a second. Each returns its number.
type calls struct {
	flight.Group[string, int]
	n int
}

// method returns DoFresh or Do.
func (c *calls) method(fresh bool) func(context.Context, string, func() (int, error)) (int, error) {
	if fresh {
		return c.DoFresh
	}
	return c.Do
}

func (c *calls) do(ctx context.Context, key string, fresh bool) (int, error) {
	return c.method(fresh)(ctx, key, func() (int, error) {
		c.n++
		n := c.n
		select {
		case <-time.After(time.Second):
			return n, nil
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	})
}

func TestCallersShareACall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var c calls
		var tasks sync.WaitGroup
		defer tasks.Wait()
		ask := func(key string, fresh bool, want int) {
			tasks.Go(func() {
				if n, err := c.do(t.Context(), key, fresh); n != want || err != nil {
					t.Errorf("fresh=%v: got the result of call %d, %v, want that of call %d", fresh, n, err, want)
				}
			})
			synctest.Wait()
		}
		ask("a", true, 1)
		ask("a", false, 1)
		ask("b", false, 2)
		ask("a", true, 3) // call 1 has begun before
		ask("a", true, 3)
		ask("a", false, 3)
		time.Sleep(1500 * time.Millisecond)
		ask("a", false, 3)
		ask("a", true, 4)
		ask("a", true, 4)
		time.Sleep(5 * time.Second)
		ask("a", false, 5)
	})
}

// Callers do not depend on the context of the one that makes the call.
func TestTheCallerGivesUp(t *testing.T) {
	t.Parallel()
	for _, fresh := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var c calls
			var tasks sync.WaitGroup
			defer tasks.Wait()
			ask := func(patience time.Duration, want error) {
				tasks.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), patience)
					defer cancel()
					begin := time.Now()
					if _, err := c.do(ctx, "a", fresh); !errors.Is(err, want) || want != nil && time.Since(begin) != patience {
						t.Errorf("fresh=%v, patience %s: %v after %s, want %v", fresh, patience, err, time.Since(begin), want)
					}
				})
				synctest.Wait()
			}
			ask(500*time.Millisecond, context.DeadlineExceeded)
			ask(200*time.Millisecond, context.DeadlineExceeded)
			ask(5*time.Second, nil)
			ask(5*time.Second, nil)
		})
	}
}

func TestErrorsAreShared(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var g flight.Group[int, int]
		var tasks sync.WaitGroup
		failed := errors.New("failed")
		for range 3 {
			tasks.Go(func() {
				_, err := g.Do(t.Context(), 1, func() (int, error) { time.Sleep(time.Second); return 0, failed })
				if err != failed || time.Now().Nanosecond() != 0 {
					t.Errorf("%v at %s", err, time.Now())
				}
			})
		}
		tasks.Wait()
	})
}

// Handlers recover from panics, so the callers that wait and those that come later must get a call of their own.
func TestAPanicHoldsUpNobodyElse(t *testing.T) {
	t.Parallel()
	for _, fresh := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var c calls
			var tasks sync.WaitGroup
			tasks.Go(func() {
				defer func() {
					if p := recover(); p != "bug" {
						t.Errorf("the caller got the panic %v", p)
					}
				}()
				c.method(fresh)(t.Context(), "a", func() (int, error) {
					time.Sleep(time.Second)
					panic("bug")
				})
			})
			synctest.Wait()
			for want := 1; want <= 2; want++ {
				if n, err := c.do(t.Context(), "a", fresh); n != want || err != nil {
					t.Errorf("fresh=%v: got the result of call %d, %v, want that of call %d", fresh, n, err, want)
				}
			}
			tasks.Wait()
		})
	}
}

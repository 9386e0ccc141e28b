package checks

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

type ignoreResults struct{}

func (ignoreResults) UpdateCheck(_, _, _ string) {}

func TestWaitingChecksHaveNoGoroutines(t *testing.T) {
	const n = 500
	ctx, stop := context.WithCancel(t.Context())
	var tasks sync.WaitGroup
	before := runtime.NumGoroutine()
	for range n {
		for _, d := range []*Definition{{TTL: time.Hour}, {TCP: "127.0.0.1:1", Interval: 10_000 * time.Hour}} {
			c, err := New(d, Options{Notify: ignoreResults{}})
			if err != nil {
				t.Fatal(err)
			}
			c.Start(ctx, &tasks)
		}
	}
	if added := runtime.NumGoroutine() - before; added >= n {
		t.Errorf("%d goroutines", added)
	}
	stop()
	tasks.Wait()
}

func TestStoppedAlarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		var a alarm
		var tasks sync.WaitGroup
		finished := 0
		a.set(time.Millisecond) // before the start
		a.start(ctx, &tasks, time.Second, func() {
			stop()
			time.Sleep(time.Minute)
			finished++
			a.set(time.Second)
		})
		tasks.Wait()
		if finished != 1 {
			t.Errorf("Wait has returned after %d calls", finished)
		}
		if time.Sleep(time.Hour); finished != 1 {
			t.Errorf("%d calls", finished)
		}
	})
}

func TestBatchStep(t *testing.T) {
	for interval, want := range map[time.Duration]time.Duration{
		time.Second: time.Second / 16, 5 * time.Second: time.Second / 4, 10 * time.Second: time.Second / 2, time.Hour: time.Second,
	} {
		if got := batchStep(interval); got != want {
			t.Errorf("interval %s: %s, want %s", interval, got, want)
		}
	}
}

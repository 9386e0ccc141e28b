package agent

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// A leave continues after the client that asked for it has disconnected. Otherwise the
// others would see this agent as failed.
func TestLeaveOutlivesItsCaller(t *testing.T) {
	begun, finish := make(chan struct{}), make(chan struct{})
	var ended error
	leave := runOnce(func(ctx context.Context) error {
		close(begun)
		select {
		case <-finish:
		case <-ctx.Done():
		}
		ended = ctx.Err()
		return ended
	})
	ctx, hangUp := context.WithCancel(context.Background())
	first := make(chan error, 1)
	go func() { first <- leave(ctx) }()
	<-begun
	hangUp()
	if err := <-first; !errors.Is(err, context.Canceled) {
		t.Errorf("the caller that hung up: %v", err)
	}
	close(finish)
	if err := leave(context.Background()); err != nil || ended != nil {
		t.Errorf("the second caller: %v; the leave itself: %v", err, ended)
	}
}

// A repeated function does not run again after the agent has stopped, even if it has taken
// longer than its interval.
func TestEveryEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 20 {
			ctx, cancel := context.WithCancel(t.Context())
			calls := 0
			life := lifecycle{ctx: ctx}
			life.Every(time.Second, nil, func() {
				calls++
				time.Sleep(3 * time.Second)
				cancel()
			})
			life.tasks.Wait()
			if calls != 1 {
				t.Fatalf("%d calls", calls)
			}
		}
	})
}

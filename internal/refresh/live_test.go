package refresh_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/refresh"
	"lictor/rpc/wire"
)

func takes(d time.Duration, err error) func(context.Context) error {
	return func(ctx context.Context) error {
		select {
		case <-time.After(d):
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func TestWhatCountsAsNoServer(t *testing.T) {
	for _, row := range []struct {
		took      time.Duration
		err, want error
	}{
		{refresh.HeadStart + time.Millisecond, nil, nil},
		{time.Hour, nil, refresh.ErrNoServer},
		{0, io.EOF, refresh.ErrNoServer},
		{0, wire.ErrNoLeader, refresh.ErrNoServer},
		{0, wire.ErrNoPath, refresh.ErrNoServer},
		{0, wire.ErrACLNotFound, wire.ErrACLNotFound},
		{0, wire.ErrPermissionDenied, wire.ErrPermissionDenied},
		{0, wire.ErrResponseTooLarge, wire.ErrResponseTooLarge},
		{0, wire.ErrRateLimited, wire.ErrRateLimited},
		{0, wire.ErrBusy, wire.ErrBusy},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, _ := newCache(t)
			if err := c.TryLive(t.Context(), "dc1", takes(row.took, row.err)); !errors.Is(err, row.want) {
				t.Errorf("%v after %s: %v, want %v", row.err, row.took, err, row.want)
			}
		})
	}
}

func TestCallersDoNotWaitForASilentDestination(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newCache(t)
		want := func(dc string, read func(context.Context) error, wantErr error, wantWait time.Duration) {
			t.Helper()
			begun := time.Now()
			if err := c.TryLive(t.Context(), dc, read); !errors.Is(err, wantErr) || time.Since(begun) != wantWait {
				t.Errorf("%v after %s, want %v after %s", err, time.Since(begun), wantErr, wantWait)
			}
		}
		hangs, slow := takes(time.Hour, io.EOF), takes(time.Second/2, nil)
		want("dc2", hangs, refresh.ErrNoServer, refresh.Patience)
		want("dc2", hangs, refresh.ErrNoServer, 100*time.Millisecond)
		want("dc2", hangs, refresh.ErrNoServer, 0)
		want("dc1", slow, nil, time.Second/2)
		time.Sleep(refresh.Pause)
		want("dc2", takes(0, wire.ErrRateLimited), refresh.ErrNoServer, 0) // retries may have used up the rate
		time.Sleep(refresh.Pause)
		want("dc2", slow, refresh.ErrNoServer, 100*time.Millisecond)
		time.Sleep(time.Second) // that read has gone on, and a server has answered it
		want("dc2", slow, nil, time.Second/2)

		want("dc2", takes(0, io.EOF), refresh.ErrNoServer, 0)
		time.Sleep(time.Minute) // an old failure says nothing
		want("dc2", slow, nil, time.Second/2)
	})
}

func TestReadsWithoutCallersAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newCache(t)
		var running atomic.Int64
		for i := range 200 {
			c.TryLive(t.Context(), fmt.Sprint(i), func(ctx context.Context) error {
				running.Add(1)
				defer running.Add(-1)
				return takes(time.Hour, nil)(ctx)
			})
		}
		synctest.Wait()
		if n := running.Load(); n != 64 {
			t.Errorf("%d reads are running", n)
		}
	})
}

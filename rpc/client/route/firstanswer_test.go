package route

import (
	"context"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/sleep"
	rpcclient "lictor/rpc/client"
)

func TestRace(t *testing.T) {
	const stagger, deadline, hangs = 10, 25, 1000
	for name, row := range map[string]struct {
		times  []time.Duration // how long each server takes; negative if it then fails
		winner string
		took   time.Duration
		asked  int64
	}{
		"no servers":             {nil, "", 0, 0},
		"the first is fast":      {[]time.Duration{1, 1}, "a", 1, 1},
		"the first is overtaken": {[]time.Duration{hangs, 1, 1}, "b", 11, 2},
		"the first still wins":   {[]time.Duration{12, 12}, "a", 12, 2},
		"the first fails":        {[]time.Duration{-1, 1}, "b", 2, 2},
		"all fail":               {[]time.Duration{-1, -1}, "", 2, 2},
		"the time is over":       {[]time.Duration{hangs, hangs, hangs, 1}, "", deadline, 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			servers := []rpcclient.Target{{Name: "a"}, {Name: "b"}, {Name: "c"}, {Name: "d"}}[:len(row.times)]
			ctx, cancel := context.WithTimeout(t.Context(), deadline)
			defer cancel()
			var returned atomic.Int64
			begun := time.Now()
			winner, answer, err := race(ctx, servers, stagger, func(ctx context.Context, server rpcclient.Target) (string, error) {
				defer returned.Add(1)
				d := row.times[slices.Index(servers, server)]
				if !sleep.For(ctx, d.Abs()) || d < 0 {
					return "", io.EOF
				}
				return server.Name, nil
			})
			isRight := winner.Name == row.winner && answer == row.winner && (err != nil) == (row.winner == "")
			if !isRight || time.Since(begun) != row.took || returned.Load() != row.asked {
				t.Errorf("%s: %q, %v after %s and %d calls", name, winner.Name, err, time.Since(begun), returned.Load())
			}
		})
	}
}

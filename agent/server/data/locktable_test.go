package data

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// Each caller holds the lock for a second. The third one hangs up while it waits.
func TestClaimsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table lockTable
		begun := time.Now()
		claims := []claim{"a", "a", "gone", "b", "a", exclusive, exclusive, "b", "a"}
		turns := make([]int, len(claims))
		for i, c := range claims {
			ctx, hangUp := context.WithCancel(t.Context())
			defer hangUp()
			go func() {
				if release, err := table.acquire(ctx, map[lockName]claim{{id: "1"}: "all", {id: "2"}: c}); err == nil {
					time.Sleep(time.Second)
					turns[i] = int(time.Since(begun).Seconds())
					release()
				}
			}()
			synctest.Wait()
			if c == "gone" {
				hangUp()
			}
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if want := []int{1, 1, 0, 2, 3, 4, 5, 2, 3}; !slices.Equal(turns, want) || len(table.queues) > 0 {
			t.Errorf("turns %v, want %v; locks left: %v", turns, want, table.queues)
		}
	})
}

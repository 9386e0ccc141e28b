package sleep_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/sleep"
)

func TestFor(t *testing.T) {
	for _, c := range []struct {
		sleep, waited time.Duration
		completed     bool
	}{
		{sleep: time.Second, waited: time.Second, completed: true},
		{sleep: time.Hour, waited: time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			begun := time.Now()
			if completed := sleep.For(ctx, c.sleep); completed != c.completed || time.Since(begun) != c.waited {
				t.Errorf("For(%s) = %t after %s, want %t after %s", c.sleep, completed, time.Since(begun), c.completed, c.waited)
			}
		})
	}
}

package loglimit_test

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/limit/loglimit"
)

func TestOneLineForEachReasonAndPeer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var l loglimit.Limiter
		check := func(reason, peer string, want bool) {
			t.Helper()
			if got := l.Allow(reason, peer); got != want {
				t.Errorf("Allow(%q, %q) = %v, want %v", reason, peer, got, want)
			}
		}
		check("key", "10.0.0.1:7301", true)
		check("key", "10.0.0.1:7302", false)
		check("plaintext", "10.0.0.1:7301", true)
		check("key", "10.0.0.2:7301", true)
		check("key", "[2001:db8::1]:7301", true)
		check("key", "[2001:db8::2]:7301", false)
		check("key", "[2001:db8:0:1::1]:7301", true)
		check("key", "2001:db8::1", true) // a member, which counts by itself
		check("key", "2001:db8::2", true)
		check("key", "web-1", true)
		check("key", "web-1", false)
		check("key", "", true)
		check("key", "", false)
		time.Sleep(10 * time.Second)
		check("key", "10.0.0.1:7302", true)
		check("key", "web-1", true)
	})
}

func TestManyPeersCauseFewLines(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var l loglimit.Limiter
		flood := func() (lines int) {
			for i := range 5000 {
				if l.Allow("key", fmt.Sprintf("10.0.%d.%d:7301", i/256, i%256)) {
					lines++
				}
			}
			return lines
		}
		if n := flood(); n != 1025 {
			t.Errorf("5000 peers caused %d lines, want 1025", n)
		}
		if !l.Allow("plaintext", "10.1.0.1:7301") {
			t.Error("a flood for one reason silenced another reason")
		}
		time.Sleep(10 * time.Second)
		if n := flood(); n != 1025 {
			t.Errorf("5000 peers caused %d lines after ten seconds, want 1025", n)
		}
	})
}

// Whoever comes first may log, and nobody else.
func TestManyCallersCauseOneLine(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var l loglimit.Limiter
		var lines atomic.Int32
		var callers sync.WaitGroup
		for range 8 {
			callers.Go(func() {
				for i := range 1000 {
					if l.Allow("key", fmt.Sprint(i)) {
						lines.Add(1)
					}
				}
			})
		}
		callers.Wait()
		if n := lines.Load(); n != 1000 {
			t.Errorf("8 callers that say the same about 1000 peers caused %d lines, want 1000", n)
		}
	})
}

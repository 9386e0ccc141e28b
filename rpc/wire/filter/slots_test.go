package filter

import (
	"testing"
	"testing/synctest"

	"lictor/test/harness/expect"
)

// Tests of other packages parse filters side by side, some of them on a simulated clock.
func TestASlotEntersABubble(t *testing.T) {
	t.Parallel()
	s := newSlots()
	for range s.size {
		s.acquire(0)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		synctest.Test(t, func(*testing.T) { s.acquire(0) })
	}()
	expect.Eventually(t, "the bubble waits for a slot", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.supported.waiting > 0
	})
	s.release()
	<-done
}

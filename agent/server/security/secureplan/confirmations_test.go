package secureplan

import (
	"fmt"
	"testing"

	"lictor/rpc/wire"
)

// The leader has found some agents missing. It wakes at the answer of the last one, and not before.
func TestLeaderWakesAfterTheLastConfirmation(t *testing.T) {
	isClosed := func(c <-chan struct{}) bool {
		select {
		case <-c:
			return true
		default:
			return false
		}
	}
	var c Confirmations
	for _, missing := range []int{1, 3, 5000} {
		c.Reset()
		before := c.Count()
		wake := c.Reaches(before + missing)
		for i := range missing {
			if isClosed(wake) {
				t.Fatalf("the leader wakes after %d of %d answers", i, missing)
			}
			c.Record(&wire.SecureConfirmation{Node: fmt.Sprint("client-", i)})
		}
		if !isClosed(wake) || !isClosed(c.Reaches(before+missing)) {
			t.Fatalf("the leader sleeps after all %d answers", missing)
		}
	}
}

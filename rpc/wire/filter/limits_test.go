package filter

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// The manual and errTooComplex say how many levels of parentheses the parser's steps are enough for. The library has no exported
// error for too many steps, so this test also fails if its text changes.
func TestLevelsOfParentheses(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		level  string
		levels int
		want   error
	}{
		{`(Address != "x" or %s)`, 6, nil},
		{`not (%s)`, 5, nil},
		{`Address == "x" or (Address != "x" and %s)`, 5, nil},
		{`(Address != "x" or %s)`, 7, wire.ErrOverLimit},
	} {
		expr := `"192.0.2.1" not in Address`
		for range tt.levels {
			expr = fmt.Sprintf(tt.level, expr)
		}
		if err := Validate[wire.Node](expr); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", expr, err, tt.want)
		}
	}
}

// A list of names takes the parser milliseconds, and a filter that backtracks takes it a hundred times as long.
func TestALongFilterDoesNotWaitForAFlood(t *testing.T) {
	expect.KnownFault(t, "filters-wait-for-a-flood")
	flood := 20 * cap(costlySlots)
	ended := make(chan error, flood)
	var callers sync.WaitGroup
	defer callers.Wait()
	for range flood {
		callers.Go(func() { ended <- Validate[wire.Node](strings.Repeat("(", 30) + "a") })
	}
	for range 3 * cap(costlySlots) { // the others have had their cheap attempt by then
		<-ended
	}
	if err := Validate[wire.Node](strings.Repeat(`Node == "a" or `, 100) + `Node == "a"`); err != nil {
		t.Fatalf("the long filter gives %v, want no error", err)
	}
	if waitedFor := len(ended); waitedFor > flood/2 {
		t.Errorf("the long filter has waited for %d of %d filters that backtrack, want at most half", waitedFor, flood)
	}
}

func TestTimeoutIsALimit(t *testing.T) {
	t.Parallel()
	expired := &evaluator{}
	if _, err := expired.matches(wire.Node{}); !errors.Is(err, wire.ErrOverLimit) {
		t.Errorf("%v, want %v", err, wire.ErrOverLimit)
	}
}

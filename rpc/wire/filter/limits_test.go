package filter

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"lictor/rpc/wire"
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

// While the parser is busy, filters within the limits overtake those with too many parentheses, which are refused in the end.
func TestFiltersDoNotWaitForAFlood(t *testing.T) {
	nested := func(levels int) string {
		return strings.Repeat("(", levels) + `Node == "a"` + strings.Repeat(")", levels)
	}
	for name, expr := range map[string]string{
		"a long filter": strings.Repeat(`Node == "a" or `, 100) + `Node == "a"`,
		"five levels":   nested(5),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				defer func(shared *slots) { costlySlots = shared }(costlySlots)
				costlySlots = newSlots() // waiting for it lets the simulated time pass
				for range costlySlots.size {
					costlySlots.acquire(0)
				}
				const flood = 2
				refused := make(chan error, flood)
				for range flood {
					go func() { refused <- Validate[wire.Node](strings.Repeat("(", 30) + "a") }()
					synctest.Wait()
				}
				accepted := make(chan func())
				go func() {
					_, release, err := parseThrottled(expr)
					if err != nil {
						t.Errorf("the filter gives %v, want no error", err)
					}
					accepted <- release
				}()
				synctest.Wait()
				costlySlots.release()
				release := <-accepted
				if len(refused) > 0 {
					t.Errorf("the filter has waited for %d filters of the flood, want none", len(refused))
				}
				for range flood {
					if err := <-refused; !errors.Is(err, errTooComplex) {
						t.Errorf("a filter of the flood gives %v, want %v", err, errTooComplex)
					}
				}
				release()
				for range costlySlots.size - 1 {
					costlySlots.release()
				}
			})
		})
	}
}

func TestTimeoutIsALimit(t *testing.T) {
	t.Parallel()
	expired := &evaluator{}
	if _, err := expired.matches(wire.Node{}); !errors.Is(err, wire.ErrOverLimit) {
		t.Errorf("%v, want %v", err, wire.ErrOverLimit)
	}
}

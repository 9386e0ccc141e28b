package filter

import (
	"errors"
	"fmt"
	"testing"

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

func TestTimeoutIsALimit(t *testing.T) {
	t.Parallel()
	expired := &evaluator{}
	if _, err := expired.matches(wire.Node{}); !errors.Is(err, wire.ErrOverLimit) {
		t.Errorf("%v, want %v", err, wire.ErrOverLimit)
	}
}

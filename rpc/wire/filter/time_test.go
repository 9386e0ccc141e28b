package filter

import (
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"
)

// A single request with a filter cannot keep a server busy for minutes. All elements of an answer
// share one deadline.
func TestAFilterHasABoundForItsTime(t *testing.T) {
	type check struct{ Name, Output string }
	f, err := newEvaluator(strings.Repeat(`Output matches "(a|aa)*b" or `, 250)+`Name == "x"`, reflect.TypeFor[check]())
	if err != nil {
		t.Fatal(err)
	}
	if wait := time.Until(f.deadline); wait > maxFilterTime {
		t.Errorf("it may take %s", wait)
	}
	f.deadline = time.Now().Add(20 * time.Millisecond)
	for range 100_000 {
		if _, err = f.matches(check{Output: strings.Repeat("a", 4096)}); err != nil {
			break
		}
	}
	if !errors.Is(err, errFilterTime) {
		t.Errorf("got %v", err)
	}
}

// The length of an expression does not tell its cost. Usual expressions never wait for costly ones.
func TestCostlyExpressionsTakeTurns(t *testing.T) {
	for text, slots := range map[string]int{
		`A == a and (B == b or (C == c and (D matches "^web-[0-9]{2}$")))`: 0,
		strings.Repeat("A == a or ", 100) + "A == a":                       0,
		strings.Repeat("A == a or ", 200) + "A == a":                       1,
		strings.Repeat("(", 30) + "a":                                      1,
		"A matches `(?i)[B-\\x{1e942}]`":                                   1,
	} {
		_, done, _ := parseThrottled(text)
		if costlySlots.taken != slots {
			t.Errorf("%.70s takes %d slots, want %d", text, costlySlots.taken, slots)
		}
		done()
	}
}

// The deadline also holds inside one element, whose lists can be long.
func TestListsEndAtTheDeadline(t *testing.T) {
	type instance struct{ Checks []struct{ Name string } }
	for _, expr := range []string{`Checks.Name == a`, `all Checks as c { c.Name != a }`} {
		f, err := newEvaluator(expr, reflect.TypeFor[instance]())
		if err != nil {
			t.Fatal(err)
		}
		test := f.test
		f.test = func(f *evaluator) bool {
			f.deadline = time.Time{}
			return test(f)
		}
		if _, err := f.matches(instance{make([]struct{ Name string }, 2)}); !errors.Is(err, errFilterTime) {
			t.Errorf("%s: got %v", expr, err)
		}
	}
}

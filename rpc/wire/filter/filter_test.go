package filter_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"

	"lictor/rpc/wire/filter"
)

type service struct {
	ID   string
	Tags []string
	Meta map[string]string
}

func TestFieldsOfAnExpression(t *testing.T) {
	t.Parallel()
	for expr, want := range map[string][]string{
		`a in Tags`:                            {"Tags"},
		`not (ID == a or Meta.b == c)`:         {"ID", "Meta"},
		`any Tags as Meta { Meta == a }`:       {"Tags"},
		`any Tags as t { t == a and ID == b }`: {"ID", "Tags"},
	} {
		if _, got, err := filter.MatcherWithFields[service](expr); err != nil || !slices.Equal(slices.Sorted(slices.Values(got)), want) {
			t.Errorf("%s: %v, %v, want %v", expr, got, err, want)
		}
	}
}

// A string that begins with a slash, such as a path in the metadata of a service, is an
// ordinary string.
func TestStringsThatBeginWithASlash(t *testing.T) {
	services := []service{
		{ID: "path", Tags: []string{"/v1/users"}, Meta: map[string]string{"metrics_path": "/metrics"}},
		{ID: "word", Tags: []string{"v1/users"}, Meta: map[string]string{"metrics_path": "metrics"}},
	}
	for expr, want := range map[string][]string{
		`Meta.metrics_path == "/metrics"`:                        {"path"},
		`Meta.metrics_path != "/metrics"`:                        {"word"},
		`Meta["metrics_path"] == "/metrics"`:                     {"path"},
		"Meta.metrics_path == `/metrics`":                        {"path"},
		`Meta.metrics_path == "metrics"`:                         {"word"},
		`Meta.metrics_path == metrics`:                           {"word"},
		`"/v1/users" in Tags`:                                    {"path"},
		`Tags contains "/v1/users" or "v1/users" in Tags`:        {"path", "word"},
		"Meta.metrics_path != `\"/metrics\"` and ID == \"path\"": {"path"},
		`Meta.metrics_path matches "/met"`:                       {"path"},
	} {
		got, err := filter.List(expr, services)
		if err != nil {
			t.Errorf("%s: %v", expr, err)
			continue
		}
		var ids []string
		for _, s := range got {
			ids = append(ids, s.ID)
		}
		if !slices.Equal(ids, want) {
			t.Errorf("%s: got %q, want %q", expr, ids, want)
		}
	}
}

// To parse an expression makes about a thousand allocations. Blocking queries apply theirs after each change.
func TestExpressionsAreParsedOnce(t *testing.T) {
	services := []service{{ID: "a", Tags: []string{"v1"}}}
	const expr = `"v1" in Tags and Meta.version is empty and ID == "a"`
	if n := testing.AllocsPerRun(100, func() {
		if got, err := filter.List(expr, services); err != nil || len(got) != 1 {
			t.Fatal(got, err)
		}
	}); n > 200 {
		t.Errorf("a filter that was used before makes %.0f allocations", n)
	}
}

// The same expression is for elements of different types, by many callers at the same time.
func TestSameExpressionForManyCallers(t *testing.T) {
	type place struct {
		At map[string]struct{ Port string }
	}
	var callers sync.WaitGroup
	for i := range 20 {
		callers.Go(func() {
			if got, err := filter.List(`At.wan.Port != "1"`, []place{{}, {At: map[string]struct{ Port string }{"wan": {"1"}}}}); err != nil || len(got) != 1 {
				t.Errorf("%v %v", got, err)
			}
			if got, err := filter.List(`At.wan.Port != "1"`, []service{}); err == nil {
				t.Errorf("services have no such field, and there is no error: %v", got)
			}
			for j := range 50 { // more than are kept
				name := fmt.Sprintf("%d-%d", i, j)
				if got, err := filter.List(fmt.Sprintf("ID == %q or ID matches `^%s$`", name, name), []service{{ID: name}, {ID: "x"}}); err != nil || len(got) != 1 {
					t.Errorf("%v %v", got, err)
				}
				if got, err := filter.List(fmt.Sprintf("ID == %q", name), []service{{ID: name}, {ID: "x"}}); err != nil || len(got) != 1 {
					t.Errorf("%v %v", got, err)
				}
			}
		})
	}
	callers.Wait()
}

package filters_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/test/harness"
)

// unselectable matches a route with a selector that its answer shows, and that a filter cannot name. For the services of an agent,
// Consul's client module says which these are.
var unselectable = regexp.MustCompile(`(Create|Modify)Index$|\.Config\b|^agent/services (Ports|Locality|Datacenter)`)

// durationsAsText matches the selectors that compare nanoseconds, while the answer has a text.
var durationsAsText = regexp.MustCompile(`Definition\.(Interval|Timeout|TTL)$`)

// Each documented selector works with the operators of its type, and so does each further field that an answer shows. A filter keeps
// the elements whose JSON fits. With -short, a selector gets only one of its operators, in turn.
func TestFiltersSelectWhatAnswersShow(t *testing.T) {
	c := harness.NewChecked(t)
	c.Token(management)
	server := configure(c.AddServer(agentPrefix+"s1"), "")
	harness.Must(t, server.Start())
	awaitServer(t, server)
	fill(t, server, true)

	manager, compared := caller{agent: server, token: management}, 0
	for _, r := range routes {
		if r.guard != "" {
			continue
		}
		for _, who := range []caller{manager, {agent: server}} {
			if got := outcome(who.list(r, invalidEverywhere[0])); got != `500 Selector "Nothing" is not valid` {
				t.Errorf("%s, token=%t: an invalid filter gives %s", r.path, who.token != "", got)
			}
		}
		all, err := manager.list(r.source(), "")
		harness.Must(t, err)
		for _, filter := range validComparisons(r, samplesOf(r, all)) {
			want := maps.Clone(all)
			maps.DeleteFunc(want, func(_ string, element any) bool {
				return !slices.ContainsFunc(valuesAt(element, filter.selector), filter.holdsFor)
			})
			if r.summarizes != "" && len(want) > 0 {
				want = object{"web": nil}
			}
			if got, want := outcome(manager.list(r, filter.String())), outcome(want, nil); got != want {
				t.Errorf("%s: %s\n\tgot  %s\n\twant %s", r.path, filter, got, want)
			}
			compared++
		}
	}
	t.Logf("%d comparisons", compared)
}

// validComparisons returns the comparisons that a route must accept.
func validComparisons(r route, found samples) []comparison {
	var all []comparison
	for i, selector := range found.selectors() {
		if unselectable.MatchString(r.path+" "+selector) || durationsAsText.MatchString(selector) {
			continue
		}
		valid := operatorsFor(selector, found[selector])
		for n, operator := range valid {
			if !testing.Short() || n == i%len(valid) {
				all = append(all, comparison{selector, operator, operandIn(found[selector])})
			}
		}
	}
	return all
}

// operatorsFor returns the operators that the documentation lists for the type of a value.
func operatorsFor(selector string, sample any) []string {
	switch sample.(type) {
	case string:
		return []string{"==", "!=", "in", "not in", "matches", "not matches"}
	case bool, json.Number:
		return []string{"==", "!="}
	}
	switch _, isListOfTexts := sample.([]any); {
	case isList.MatchString(selector):
		return []string{"is empty", "is not empty"}
	case isListOfTexts, isMap.MatchString(selector):
		return []string{"in", "not in", "is empty", "is not empty"}
	case sample == nil && !strings.HasSuffix(selector, "Locality"): // a documented selector on a route without elements
		return []string{"==", "!="}
	}
	return nil // a block
}

// holdsFor reports whether the comparison is true for one of the values that valuesAt returns.
func (c comparison) holdsFor(value any) bool {
	if value == (missingKey{}) {
		return !slices.Contains([]string{"==", "in", "is not empty"}, c.operator)
	}
	text, _ := value.(string)
	switch c.operator {
	case "==":
		return fmt.Sprint(value) == c.operand || value == nil && isEmpty(c.operand)
	case "is empty":
		return isEmpty(value)
	case "matches":
		return regexp.MustCompile(c.operand).MatchString(text)
	case "in":
		switch value := value.(type) {
		case []any:
			return slices.Contains(value, any(c.operand))
		case object:
			return value[c.operand] != nil
		}
		return strings.Contains(text, c.operand)
	}
	c.operator = strings.NewReplacer("not ", "", "!", "=").Replace(c.operator)
	return !c.holdsFor(value)
}

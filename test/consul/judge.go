package consul

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
)

// Absent stands in a Difference for a field or an element that one of the answers does not have.
const Absent = "absent"

// Difference is a place in which two answers to the same request differ.
type Difference struct {
	Request        string
	Where          string // such as "status" or "body[].Node.Meta"
	Consul, Lictor string // the values as JSON, or Absent
}

func (d Difference) String() string {
	return fmt.Sprintf("%s: %s\n\tConsul: %.400s\n\tLictor: %.400s", d.Request, d.Where, d.Consul, d.Lictor)
}

// Reason says why differences stay. Its first four fields are regular expressions for those of a Difference. Each must
// match the whole text, unless it is empty.
type Reason struct {
	Request, Where, Consul, Lictor string

	Before string // the reason holds only for releases of Consul before this one; "" for all
	Why    string
}

// Judge makes a test fail for each difference without a reason. Its methods may be called from several goroutines.
type Judge struct {
	t       testing.TB
	reasons []reason

	mu      sync.Mutex          // guards the fields below
	used    map[string]int      // number of differences, by Reason.Why
	byPlace map[string][]reason // the reasons that match a Difference.Where: the same places recur in most answers
}

type reason struct {
	patterns [4]*regexp.Regexp
	why      string
}

// NewJudge returns a judge with the reasons that hold for a release. At the end of the test, it logs how often each of them
// was needed.
func NewJudge(t testing.TB, release Release, reasons []Reason) *Judge {
	j := &Judge{t: t, used: map[string]int{}, byPlace: map[string][]reason{}}
	for _, r := range reasons {
		if r.Before != "" && !release.Before(r.Before) {
			continue
		}
		compiled := reason{why: r.Why}
		for i, pattern := range []string{r.Request, r.Where, r.Consul, r.Lictor} {
			if pattern == "" {
				pattern = ".*"
			}
			compiled.patterns[i] = regexp.MustCompile(`(?s)^(?:` + pattern + `)$`)
		}
		j.reasons, j.used[r.Why] = append(j.reasons, compiled), 0
	}
	t.Cleanup(func() {
		for _, why := range slices.Sorted(maps.Keys(j.used)) {
			t.Logf("%5d times: %s", j.used[why], why)
		}
	})
	return j
}

// Check makes the test fail unless two answers are alike, and reports whether they are.
func (j *Judge) Check(request string, consul, lictor any) bool {
	j.t.Helper()
	faults := j.Faults(request, consul, lictor)
	for _, d := range faults {
		j.t.Error(d)
	}
	return len(faults) == 0
}

// Faults returns the differences between two answers that have no reason. The answers are compared as JSON.
func (j *Judge) Faults(request string, consul, lictor any) []Difference {
	j.t.Helper()
	var faults []Difference
	walk("", j.plain(consul), j.plain(lictor), func(where, consul, lictor string) {
		d := Difference{request, strings.TrimPrefix(where, "."), consul, lictor}
		if !slices.Contains(faults, d) && !j.excuses(d) {
			faults = append(faults, d)
		}
	})
	return faults
}

func (j *Judge) excuses(d Difference) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.byPlace[d.Where] == nil {
		j.byPlace[d.Where] = slices.DeleteFunc(slices.Clone(j.reasons), func(r reason) bool { return !r.patterns[1].MatchString(d.Where) })
	}
	for _, r := range j.byPlace[d.Where] {
		if p := r.patterns; p[2].MatchString(d.Consul) && p[3].MatchString(d.Lictor) && p[0].MatchString(d.Request) {
			j.used[r.why]++
			return true
		}
	}
	return false
}

// plain returns v as maps, lists and single values.
func (j *Judge) plain(v any) (out any) {
	j.t.Helper()
	d := json.NewDecoder(strings.NewReader(text(v)))
	d.UseNumber()
	if err := d.Decode(&out); err != nil {
		j.t.Errorf("an answer cannot be compared: %v: %#v", err, v)
	}
	return out
}

// walk calls differs for each place in which two values differ.
func walk(where string, a, b any, differs func(where, a, b string)) {
	switch a := a.(type) {
	case map[string]any:
		if b, ok := b.(map[string]any); ok {
			both := maps.Clone(a)
			maps.Copy(both, b)
			for _, name := range slices.Sorted(maps.Keys(both)) {
				fieldA, inA := a[name]
				fieldB, inB := b[name]
				switch {
				case !inA:
					differs(where+"."+name, Absent, text(fieldB))
				case !inB:
					differs(where+"."+name, text(fieldA), Absent)
				default:
					walk(where+"."+name, fieldA, fieldB, differs)
				}
			}
			return
		}
	case []any:
		if b, ok := b.([]any); ok {
			for i := range max(len(a), len(b)) {
				switch {
				case i >= len(a):
					differs(where+"[]", Absent, text(b[i]))
				case i >= len(b):
					differs(where+"[]", text(a[i]), Absent)
				default:
					walk(where+"[]", a[i], b[i], differs)
				}
			}
			return
		}
	}
	if !reflect.DeepEqual(a, b) {
		differs(where, text(a), text(b))
	}
}

// text returns v as JSON, or "" if it has no such form.
func text(v any) string {
	var b strings.Builder
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	e.Encode(v)
	return strings.TrimSuffix(b.String(), "\n")
}

package random_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// labels has names for what each server chooses itself. "index@7" is the Raft index that was first seen after request 7 of the
// round, and "id@7" the ID that this request made. So two servers have the same labels if the same requests changed the same
// objects.
type labels struct {
	request int // the number of the current request

	byValue, byLabel map[string]string
	highest          int64 // of the indexes that have a label
}

func newLabels() labels { return labels{byValue: map[string]string{}, byLabel: map[string]string{}} }

var (
	label    = regexp.MustCompile(`"index@\d+"|(index|id)@\d+`)
	randomID = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)
)

// fixedID returns an ID that the test chooses. It gets no label.
func fixedID(n int) string { return fmt.Sprintf("%s%012d", fixedPrefix, n) }

const fixedPrefix = "11111111-2222-3333-4444-"

// resolve replaces the labels in a path or a body by this server's values.
func (l *labels) resolve(text string) string {
	return label.ReplaceAllStringFunc(text, func(found string) string { return l.byLabel[strings.Trim(found, `"`)] })
}

func (l *labels) of(kind, value string) string {
	if l.byValue[value] == "" {
		name := fmt.Sprintf("%s@%d", kind, l.request)
		l.byValue[value], l.byLabel[name] = name, value
	}
	return l.byValue[value]
}

func (l *labels) ofIndex(index json.Number) string {
	n, _ := index.Int64()
	if l.byValue[index.String()] == "" && n < l.highest {
		return "an index that is lower than an older one"
	}
	l.highest = max(l.highest, n)
	return l.of("index", index.String())
}

// ownFields are about the moment or the server, and not about what is stored. Only Lictor has Since.
var ownFields = []string{"Since", "Index", "LastContact", "KnownLeader", "ConsistencyLevel", "Backend", "ResultsFilteredByACLs"}

// apply returns a decoded answer with labels. It leaves out fields that are empty, because each release has more of them: other
// tests compare the form of answers. Lists in the order of random IDs are sorted by label.
func (l *labels) apply(v any) any {
	switch v := v.(type) {
	case string:
		return randomID.ReplaceAllStringFunc(v, func(id string) string {
			if strings.HasPrefix(id, fixedPrefix) {
				return id
			}
			return l.of("id", id)
		})
	case []any:
		list := make([]any, len(v))
		for i := range v {
			list[i] = l.apply(v[i])
		}
		if len(list) > 0 && label.MatchString(field(list[0], "ID")) {
			slices.SortFunc(list, func(a, b any) int { return cmp.Compare(field(a, "ID"), field(b, "ID")) })
		}
		return list
	case object:
		fields := object{}
		for name, value := range v {
			if index, ok := value.(json.Number); ok && index != "0" && (name == "CreateIndex" || name == "ModifyIndex") {
				fields[name] = l.ofIndex(index)
			} else if value = l.apply(value); !empty(value) && !slices.Contains(ownFields, name) {
				fields[name] = value
			}
		}
		return fields
	}
	return v
}

func empty(v any) bool {
	switch v := v.(type) {
	case []any:
		return len(v) == 0
	case object:
		return len(v) == 0
	}
	return v == nil || v == "" || v == false || v == json.Number("0") || v == "0s"
}

// field returns a field of a decoded object as text, or "" if there is none.
func field(v any, name string) string {
	if o, _ := v.(object); o[name] != nil {
		return fmt.Sprint(o[name])
	}
	return ""
}

// elements returns the elements of a decoded list, or none if v is something else.
func elements(v any) []any {
	list, _ := v.([]any)
	return list
}

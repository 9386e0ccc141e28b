package consul

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// This file takes out of answers what differs between any two clusters, also of the same program.

var (
	randomID = regexp.MustCompile(`\b[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}\b`)
	network  = regexp.MustCompile(`\b127\.\d+\.\d+\.`)
	moment   = regexp.MustCompile(`^2\d\d\d-\d\d-\d\d[T ]\d\d:\d\d:\d\d`)

	// measured has the fields and headers of which only the type is compared.
	measured = regexp.MustCompile(`^(LastContact|X-Consul-Lastcontact|Age|Vec|Error|Adjustment|Height|LTime|ContentHash|X-Consul-Contenthash|Hash|LastError|LastErrorMessage|LastSuccess|Replicated\w*Index)$`)
	// counted has those of which it is also compared whether they are zero.
	counted = regexp.MustCompile(`Index$|^LastTerm$`)
)

// phrases are what programs look for in the text of an error. The rest of the text is for people.
var phrases = []string{
	"Permission denied", "ACL not found", "ACL support disabled", "No path to datacenter", "No cluster leader", "Query not found", "Intention not found",
	"Config entry not found", "no service mesh", "invalid session", "unknown field", "can't find", "codec", "msgpack",
}

// gist returns the phrases in the text of an error.
func gist(text string) string {
	return "error: " + strings.Join(slices.DeleteFunc(slices.Clone(phrases), func(p string) bool { return !strings.Contains(text, p) }), ", ")
}

// comparable returns an answer without the values that chance decides.
func (c *caller) comparable(s Step, a Answer) Answer {
	for name, v := range a.Header {
		a.Header[name] = fmt.Sprint(c.plain(name, v))
	}
	if text, ok := a.Body.(string); ok && a.Status >= 400 {
		a.Body = gist(text)
	} else if ok && a.Status < 400 && strings.HasPrefix(text, "\x1f\x8b") {
		a.Body = "compressed"
	}
	a.Body = c.plain("", a.Body)
	if lists, ok := a.Body.(map[string]any); ok && s.sorted {
		for _, v := range lists {
			list, _ := v.([]any)
			slices.SortFunc(list, func(a, b any) int { return strings.Compare(text(a), text(b)) })
		}
	}
	if s.onlyTypes {
		a.Body = typesOf(a.Body)
	}
	if s.unordered != nil {
		a.Body = byKey(a.Body, s.unordered)
	}
	return a
}

// typesOf replaces each single value by its type, and shortens each list to one element.
func typesOf(v any) any {
	switch v := v.(type) {
	case map[string]any:
		for name := range v {
			v[name] = typesOf(v[name])
		}
		return v
	case []any:
		if len(v) == 0 {
			return v
		}
		return []any{typesOf(v[0])}
	case nil:
		return nil
	}
	return fmt.Sprintf("%T", v)
}

// byKey replaces each list of objects that have some of the fields by a map. Its keys are the values of these fields.
func byKey(v any, fields []string) any {
	switch v := v.(type) {
	case map[string]any:
		for name := range v {
			v[name] = byKey(v[name], fields)
		}
	case []any:
		out := map[string]any{}
		for i := range v {
			var key []string
			o, _ := byKey(v[i], fields).(map[string]any)
			for _, field := range fields {
				if o[field] != nil {
					key = append(key, fmt.Sprint(o[field]))
				}
			}
			if key != nil {
				out["("+strings.Join(key, " ")+")"] = o
			}
		}
		if len(v) > 0 && len(out) == len(v) {
			return out
		}
	}
	return v
}

func (c *caller) plain(field string, v any) any {
	switch v := v.(type) {
	case map[string]any:
		out := map[string]any{}
		for name, value := range v {
			out[c.plain("", name).(string)] = c.plain(name, value)
		}
		return out
	case []any:
		for i := range v {
			v[i] = c.plain(field, v[i])
		}
	case json.Number:
		if measured.MatchString(field) || counted.MatchString(field) && field != "LockIndex" && field != "OpIndex" && v != "0" {
			return "number"
		}
	case string:
		switch {
		case measured.MatchString(field) || counted.MatchString(field) && v != "0":
			return "text"
		case field == "What": // of a transaction
			return gist(v)
		case moment.MatchString(v):
			return "time"
		}
		return randomID.ReplaceAllStringFunc(network.ReplaceAllString(v, "127.0.0."), c.nameOf)
	}
	return v
}

// nameOf returns the name under which a script keeps an ID. IDs that begin with zeros are not random.
func (c *caller) nameOf(id string) string {
	if strings.HasPrefix(id, "00000000-") {
		return id
	}
	for name, v := range c.values {
		if v == id {
			return "<" + name + ">"
		}
	}
	return "id"
}

package issuer

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/mitchellh/pointerstructure"
)

// Attributes returns claims in the form that filter expressions read: strings in the map "value", and lists of strings in the map
// "list". valueNames and listNames map the name or JSON pointer of a claim to its key in these two maps. Claims that are missing
// or null are left out. A single string counts as a list of one.
//
// A claim of another form is an *InvalidError. If it were left out, the holder of the token would get the rights that are meant
// for holders without that claim.
func Attributes(claims map[string]any, valueNames, listNames map[string]string) (map[string]any, error) {
	values, lists := map[string]string{}, map[string][]string{}
	for claim, name := range valueNames {
		found := find(claims, claim)
		if text, ok := scalar(found); ok {
			values[name] = text
		} else if found != nil {
			return nil, &InvalidError{
				Malformed, fmt.Sprintf("its claim %.64q is a list or an object, and is mapped as a single value", claim),
			}
		}
	}
	for claim, name := range listNames {
		found := find(claims, claim)
		if found == nil {
			continue
		}
		items, ok := found.([]any)
		if !ok {
			items = []any{found}
		}
		lists[name] = []string{}
		for _, item := range items {
			text, ok := scalar(item)
			if !ok {
				return nil, &InvalidError{Malformed, fmt.Sprintf("its claim %.64q is not a list of single values", claim)}
			}
			if text != "" {
				lists[name] = append(lists[name], text)
			}
		}
	}
	return map[string]any{"value": values, "list": lists}, nil
}

// find returns a claim, or nil. name is its name or a JSON pointer.
func find(claims map[string]any, name string) any {
	if !strings.HasPrefix(name, "/") {
		return claims[name]
	}
	found, err := pointerstructure.Get(claims, name)
	if err != nil {
		return nil
	}
	return found
}

func scalar(v any) (string, bool) {
	switch v := v.(type) {
	case string:
		return v, true
	case bool:
		return strconv.FormatBool(v), true
	case float64:
		return strconv.FormatFloat(v, 'f', -1, 64), true
	}
	return "", false
}

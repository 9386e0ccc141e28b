package filters_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// samples has selectors, each with a value that an element has there. The value is empty only if no element has another one.
type samples map[string]any

// samplesOf returns the documented selectors of a route, and all that its elements have.
func samplesOf(r route, answers ...object) samples {
	s := samples{}
	for _, selector := range r.documented {
		s[selector] = nil
	}
	for _, elements := range answers {
		for _, id := range slices.Sorted(maps.Keys(elements)) {
			s.addFields("", elements[id])
		}
	}
	return s
}

var identifier = regexp.MustCompile(`^[a-zA-Z]\w*$`)

func (s samples) addFields(prefix string, value any) {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			s.addFields(prefix, element)
		}
	case object:
		for name, field := range value {
			if !identifier.MatchString(name) {
				continue
			}
			if known := s[prefix+name]; known == nil || isEmpty(known) && field != nil {
				s[prefix+name] = field
			}
			s.addFields(prefix+name+".", field)
		}
	}
}

func (s samples) selectors() []string { return slices.Sorted(maps.Keys(s)) }

func isEmpty(value any) bool {
	return slices.Contains([]string{"<nil>", "", "0", "false", "[]", "map[]"}, fmt.Sprint(value))
}

// missingKey is what a selector finds if a map lacks its key.
type missingKey struct{}

// isMap matches the selectors of maps. In JSON, these look like blocks with fixed fields.
var isMap = regexp.MustCompile(`(Meta|TaggedAddresses|Header|^Tags)$`)

// isList matches the selectors of lists of blocks, which JSON can leave out.
var isList = regexp.MustCompile(`(Checks|Services|Upstreams|Paths|Ports|EnvoyExtensions)$`)

// valuesAt returns the values that a selector reaches in an element. A field that JSON leaves out is nil.
func valuesAt(element any, selector string) []any {
	values, parent := []any{element}, ""
	for name := range strings.SplitSeq(selector, ".") {
		var next []any
		for _, value := range values {
			blocks := []any{value}
			if isList.MatchString(parent) {
				blocks, _ = value.([]any)
			}
			for _, block := range blocks {
				fields, _ := block.(object)
				field, found := fields[name]
				if block == (missingKey{}) || !found && isMap.MatchString(parent) {
					field = missingKey{}
				}
				next = append(next, field)
			}
		}
		values, parent = next, name
	}
	return values
}

// comparison is a filter with one operator.
type comparison struct{ selector, operator, operand string }

func (c comparison) String() string {
	switch c.operator {
	case "in", "not in":
		return fmt.Sprintf("%q %s %s", c.operand, c.operator, c.selector)
	case "is empty", "is not empty":
		return c.selector + " " + c.operator
	}
	return fmt.Sprintf("%s %s %q", c.selector, c.operator, c.operand)
}

var operators = []string{"==", "!=", "in", "not in", "contains", "not contains", "matches", "not matches", "is empty", "is not empty"}

// operandIn returns an operand that is found in a value.
func operandIn(value any) string {
	switch value := value.(type) {
	case string, bool, json.Number:
		return fmt.Sprint(value)
	case []any:
		if len(value) > 0 {
			return operandIn(value[0])
		}
	case object:
		if len(value) > 0 {
			return slices.Max(slices.Collect(maps.Keys(value)))
		}
	}
	return "1"
}

// comparisons returns each operator with an operand that the sample has. It adds operands that are empty, only a part, or of the
// wrong type.
func comparisons(selector string, sample any) []comparison {
	operand := operandIn(sample)
	var all []comparison
	for _, operator := range operators {
		all = append(all, comparison{selector, operator, operand})
	}
	return append(all, comparison{selector, "==", ""}, comparison{selector, "!=", ""}, comparison{selector, "==", "0"},
		comparison{selector, "in", operand[:len(operand)/2]}, comparison{selector, "matches", "^$"})
}

// invalidEverywhere are filters that no route accepts, with or without elements.
var invalidEverywhere = []string{`Nothing == 1`, `Nothing.Deeper is empty`, `(`}

// syntax has the forms of the language, for the instances of a service.
var syntax = []string{
	`Service.Meta["with-dash"] == yes`, "Service[`Meta`][ `v` ] == `1`", `Service.Meta.v == 1`, `Service.Meta.v == 1.0`, `Service.Meta[""] != a`,
	`Service.Meta.path == "/metrics"`, `Service.Meta.path == "\x2fmetrics"`, `"/" in Service.Meta.path`, `Service.Meta.host == a.example`,
	`Service.Meta.v.deeper == 1`, `Service.Tags.eu == eu`, `EU in Service.Tags`, `service.port == 80`,
	`Service.Port==80`, " \tService.Port\n== 80 ", `Service.Port == "0x50"`, `Service.Port == -80`, `Service.Port == 80.0`,
	`Service.Port == 99999999999999999999`, `Service.EnableTagOverride == T`, `Service.EnableTagOverride == yes`,
	`Node.Node matches "["`, `Node.Node matches "(?i)^RICH$"`, "Node.Address matches `\\.1$`", `Node.Node == any`, `all in Service.Tags`,
	`not Checks.Status == warning`, `not not Checks.Status != passing`, `not (Service.Proxy.Upstreams.LocalBindPort != 1)`,
	`Checks.CheckID == disk and Checks.Status == warning`, `Node.Node == plain or Service.Port == 80 and not eu in Service.Tags`,
	`(Node.Node == plain or Service.Port == 80) and eu in Service.Tags`, `Service.Connect.Native == true or Service.ID == bare`,
	`Service.TaggedAddresses.wan.Port != 1 and Service.Meta.none != ""`, `Service.Port != 1 or Nothing == 1`,
	` `, `Service.Port`, `Service.Port = 80`, `Service.Port > 1`, `Node.Node == 'rich'`, `Node.Node == rich AND Service.Port == 80`,
}

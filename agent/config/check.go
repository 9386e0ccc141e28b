package config

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file checks the keys and value types of one source against the schema, before the sources are merged. The
// builder checks ranges and combinations of settings later. mistakes.go says what follows from each mistake.

// noEffect says how check treats keys that have no effect.
type noEffect int

const (
	warnOfNoEffect noEffect = iota
	acceptNoEffect
)

// check validates n, the value of the key f, and reports whether the caller should keep n. It returns false for null, which
// counts as not set, and for an invalid value, for which it adds an error or a fault.
//
// check also changes n: it converts a value that only has another form, such as "8500" for 8500, and removes everything
// below n that is null or invalid.
func (p *problems) check(f *field, n *treeNode, path string, unused noEffect) bool {
	if f.kind == kindObjectMap {
		n.joinBlocks()
	}
	isFreeFormObject := f.name() == "header" || f.isCAConfig() // objects that the schema lists as kindAny
	wantsObject := f.kind == kindObject || f.kind == kindMap || f.kind == kindObjectMap || isFreeFormObject
	if wantsObject {
		n.unwrap()
	}
	// An empty security setting is an error only if the key is Lictor's own, because files of Consul must still load.
	if f.lictorOnly && f.protects && !f.isBlock() && n.isEmpty() {
		p.report(lostProtection, f, "%s: key %q is empty; give it a value, or remove it", n.place, path)
		return false
	}
	emptyServiceDuration := n.kind == stringNode && n.str == "" && f.kind == kindDuration && f.inService()
	if n.kind == nullNode || emptyServiceDuration {
		return false
	}
	if f.later { // the key is not implemented
		if unused == warnOfNoEffect && n.turnsSomethingOn() {
			p.reportOnce(f.path, ignoredKey, f, "%s: key %q has no effect", n.place, f.path)
		}
		p.collectUnknownKeys(f, n, path)
		return true // other mistakes below this key have no effect either
	}
	if f.quiet {
		unused = acceptNoEffect
	}
	// HCL and YAML read an unquoted 0660 as the number 432, and the mode "432" is world-writable. An unquoted 660 is
	// safe to read as "660": the highest octal mode, 0777, is 511, so a number from 600 on was written without a leading zero.
	if f.isFileMode() && n.kind == intNode && n.number() < 600 {
		p.report(malformed, f, "%s: key %q must be permissions in quotes, such as \"0600\"", n.place, path)
		return false
	}
	writtenKind := n.kind
	if converted := n.convert(f.kind); converted {
		p.report(convertible, f, "%s: key %q must be %s, not %s", n.place, path, kinds[f.kind].wants, writtenKind)
	}
	switch {
	case f.kind == kindAny:
		return true
	case f.kind == kindObject:
		return p.checkObject(f, n, path, unused)
	case f.kind == kindObjects && n.kind == objectNode: // a single object stands for a list with one element
		*n = *newList(n.place, new(*n))
		p.checkItems(f, n, func(int) string { return path }, unused)
		return true
	}
	return p.checkType(f, n, path) && p.checkContent(f, n, path, unused)
}

// checkType reports whether n has the type that the key f wants. If not, it adds an error or a fault.
func (p *problems) checkType(f *field, n *treeNode, path string) bool {
	want := kinds[f.kind]
	switch {
	case f.kind == kindMap && n.repeatedBlocks:
		p.report(malformed, f, "%s: key %q is written more than once in one file", n.place, path)
		return false
	case f.kind == kindInt && n.kind == intNode, f.kind == kindInt && n.kind == floatNode && n.fromJSON:
		if n.number() > math.MaxInt32 || n.number() < math.MinInt32 {
			p.report(outOfRange, f, "%s: key %q is out of range", n.place, path)
			return false
		}
		*n = *newInt(int64(n.number()), n.place) // like Consul, which reads 8500.5 as 8500
	case n.kind == want.node, n.kind == intNode && f.kind == kindFloat: // the type is right
	case f.kind == kindOneOrList && n.kind == stringNode: // the type is right
	default:
		p.report(wrongType, f, "%s: key %q must be %s, not %s", n.place, path, want.wants, n.kind)
		return false
	}
	return true
}

// checkContent checks the text of a duration, and the items of a list or a map. It returns false only for an invalid duration.
func (p *problems) checkContent(f *field, n *treeNode, path string, unused noEffect) bool {
	switch f.kind {
	case kindDuration:
		return p.checkDuration(f, n, path)
	case kindList, kindOneOrList:
		p.checkStrings(f, n, path)
	case kindMap:
		p.checkMap(f, n, path)
	case kindObjects:
		p.checkItems(f, n, func(i int) string { return fmt.Sprintf("%s[%d]", path, i) }, unused)
	case kindObjectMap:
		for _, key := range n.keys() {
			n.at(key).unwrap()
			p.checkObject(f, n.at(key), subPath(path, key), unused)
		}
	}
	return true
}

func (p *problems) checkDuration(f *field, n *treeNode, path string) bool {
	switch d, err := time.ParseDuration(n.str); {
	case err != nil:
		p.report(wrongType, f, "%s: key %q must be %s", n.place, path, kinds[kindDuration].wants)
	case d < 0 && !f.inService():
		p.report(outOfRange, f, "%s: key %q must not be negative", n.place, path)
	default:
		return true
	}
	return false
}

// checkItems checks a list of objects. It carries out the fallbacks for definitions: an invalid check is kept as
// critical, and an invalid service or watch is removed. path returns the name of an item for messages.
func (p *problems) checkItems(f *field, n *treeNode, path func(int) string, unused noEffect) {
	var valid []*treeNode
	for i, item := range n.list() {
		item.index = int32(i)
		before := len(p.found)
		p.checkObject(f, item, path(i), unused)
		inItem := p.found[before:]
		if cause := inItem.causeOf(keepsCritical); cause != nil && f.isCheck() {
			item.edit().fault = withoutPlace(cause.Error())
		}
		if f.isDefinition() && inItem.causeOf(dropsDefinition) != nil {
			continue
		}
		valid = append(valid, item)
	}
	n.edit().list = valid
}

// definitions are the keys of services, checks and watches.
var definitions = []string{"service", "services", "check", "checks", "watches"}

// isDefinition reports whether f is a service, a check or a watch, or a list of them.
func (f *field) isDefinition() bool { return slices.Contains(definitions, f.path) }

// unwrap replaces a list of one object with that object, and an empty list with null. Tools that convert HCL to JSON
// write blocks as such lists, and Consul accepts them.
func (n *treeNode) unwrap() {
	switch {
	case n.kind != listNode:
	case len(n.list()) == 0:
		n.kind = nullNode
	case len(n.list()) == 1 && n.list()[0].kind == objectNode:
		*n = *n.list()[0]
	}
}

// joinBlocks turns a list of objects into one object, if no key appears twice. Blocks with labels, such as sink "a" {}
// sink "b" {}, are parsed as such a list.
func (n *treeNode) joinBlocks() {
	if n.kind != listNode || len(n.list()) < 2 {
		return
	}
	joined := newObject(n.place)
	for _, block := range n.list() {
		if block.kind != objectNode || slices.ContainsFunc(block.keys(), func(key string) bool { return joined.at(key) != nil }) {
			return
		}
		for _, key := range block.keys() {
			joined.set(key, block.at(key))
		}
	}
	*n = *joined
}

// convert converts n to the kind k if n has a suitable value in another form: "8500" for 8500, or "a" for ["a"]. It
// reports whether it converted n. It does not convert secrets.
func (n *treeNode) convert(k valueKind) bool {
	switch {
	case n.kind == stringNode && k == kindBool:
		n.boolean = strings.EqualFold(n.str, "true")
		if !n.boolean && !strings.EqualFold(n.str, "false") {
			return false
		}
		n.kind = boolNode
	case n.kind == stringNode && k == kindInt, n.kind == stringNode && k == kindFloat:
		number, err := strconv.ParseFloat(n.str, 64)
		fitsInt := number == math.Trunc(number) && math.Abs(number) <= math.MaxInt32
		wrongInt := k == kindInt && !fitsInt
		if err != nil || math.IsNaN(number) || wrongInt {
			return false
		}
		n.kind, n.integer = floatNode, int64(math.Float64bits(number))
		if k == kindInt {
			n.kind, n.integer = intNode, int64(number)
		}
	case n.kind == stringNode && k == kindList:
		*n = *newList(n.place, newString(n.str, n.place))
	case n.kind == intNode && k == kindString, n.kind == intNode && k == kindDuration && n.integer == 0:
		n.kind, n.str = stringNode, strconv.FormatInt(n.integer, 10)
	case n.kind == boolNode && k == kindString:
		n.kind, n.str = stringNode, strconv.FormatBool(n.boolean)
	default:
		return false
	}
	return true
}

// maxWrongItems is how many wrong items of one list or map get a message of their own.
const maxWrongItems = 100

// checkStrings checks a list of strings, and removes the items that are not strings.
func (p *problems) checkStrings(f *field, n *treeNode, path string) {
	wrong := 0
	for i, item := range n.list() {
		item.index = int32(i)
		skipped := item.kind == nullNode && !f.protects // in a security setting, a skipped item could lift a restriction
		if item.kind == stringNode || skipped {
			continue
		}
		if wrong++; wrong <= maxWrongItems {
			p.report(wrongItem, f, "%s: key \"%s[%d]\" must be a string, not %s", item.place, path, i, item.kind)
		}
	}
	p.reportFurtherItems(f, n, path, wrong)
	n.edit().list = slices.DeleteFunc(n.list(), func(item *treeNode) bool { return item.kind != stringNode })
}

// checkMap checks an object whose keys the user chooses. It converts integers and booleans to strings, and removes all other values
// that are not strings.
func (p *problems) checkMap(f *field, n *treeNode, path string) {
	wrong := 0
	n.removeIf(func(key string) bool {
		item := n.at(key)
		if item.kind == stringNode || item.convert(kindString) {
			return false
		}
		if item.kind == nullNode {
			return true
		}
		if wrong++; wrong <= maxWrongItems {
			p.report(wrongItem, f, "%s: key %.128q must be a string, not %s", item.place, path+"."+key, item.kind)
		}
		return true
	})
	p.reportFurtherItems(f, n, path, wrong)
}

// reportFurtherItems adds one message for the wrong items of n that got none of their own.
func (p *problems) reportFurtherItems(f *field, n *treeNode, path string, wrong int) {
	if wrong > maxWrongItems {
		p.report(wrongItem, f, "%s: key %q has more values that are not strings: %d", n.place, path, wrong-maxWrongItems)
	}
}

// checkObject checks an object with known keys. It rebuilds n with only the keys that the schema has and whose values are
// valid, and puts these keys in lower case. It returns false if n is not an object.
func (p *problems) checkObject(f *field, n *treeNode, path string, unused noEffect) bool {
	if n.kind == listNode && n.repeatedBlocks {
		p.report(malformed, f, "%s: key %q is written more than once in one file", n.place, path)
		return false
	}
	if n.kind != objectNode {
		p.report(malformed, f, "%s: key %q must be an object, not %s", n.place, path, n.kind)
		return false
	}
	prefix := path
	if prefix != "" {
		prefix += "."
	}
	keys, values := n.keys(), n.parts().obj
	if n.extra != nil {
		n.extra.keys, n.extra.obj = nil, nil
	}
	for _, key := range keys {
		value, name := values[key], strings.ToLower(key)
		child := f.children[name]
		if child == nil && n.parts().hasLabel {
			p.report(forbiddenKey, f.unknownChild(),
				"%s: unknown key %.128q: the block %q must not have a label; write its name inside, as in name = \"web\"",
				value.place, prefix+key, path)
			continue
		}
		if child == nil {
			// unknownKey may recognize another spelling of a known key. That value is used, unless the key is set already.
			name = p.unknownKey(f, value, prefix, key)
			if child = f.children[name]; child == nil || n.at(name) != nil {
				continue
			}
		}
		if p.check(child, value, prefix+name, unused) {
			n.set(name, value)
		}
	}
	return true
}

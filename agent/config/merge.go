package config

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// problems collects errors, faults and warnings. They must not contain the value of a secret.
type problems struct {
	errs     []error
	faults   []string // see faults.go
	strict   bool     // the validate command reads the files: faults are errors
	exact    bool     // a command reads definitions to register them: unknown keys are errors
	warnings []string
	reported map[string]bool  // keys for warnOnce and errorOnce
	unread   bool             // a source could not be read, so other keys may seem to be missing
	outdated []string         // see Config.Outdated
	empty    []string         // the sources that contain nothing
	guesses  map[string]guess // for unknownKey, by the object and the key
	limits   [][2]string      // messages and hints about unknown keys that may be limits; see judgeLimits
	audit    []error          // mistakes that matter only if the audit log is on; see judgeAudit
}

// cannotRead adds an error about a source that could not be read.
func (p *problems) cannotRead(format string, args ...any) {
	p.unread = true
	p.errorf(format, args...)
}

func (p *problems) errorf(format string, args ...any) {
	p.errs = append(p.errs, fmt.Errorf(format, args...))
}

func (p *problems) warnf(format string, args ...any) {
	p.warnings = append(p.warnings, fmt.Sprintf(format, args...))
}

// warnOnce adds a warning, but only one for each key.
func (p *problems) warnOnce(key, format string, args ...any) {
	if p.first("warning " + key) {
		p.warnf(format, args...)
	}
}

// errorOnce adds an error, but only one for each key.
func (p *problems) errorOnce(key, format string, args ...any) {
	if p.first("error " + key) {
		p.errorf(format, args...)
	}
}

// first reports whether it is called for the first time with this key.
func (p *problems) first(key string) bool {
	if p.reported == nil {
		p.reported = map[string]bool{}
	}
	seen := p.reported[key]
	p.reported[key] = true
	return !seen
}

// check reports whether n is a valid value for the key f, and adds an error if it is not. It
// also checks everything below n, and removes what is null or invalid. silent turns off
// warnings about keys that have no effect.
func (p *problems) check(f *field, n *treeNode, path string, silent bool) bool {
	if f.kind == kindObjectMap {
		n.joinBlocks()
	}
	if f.kind == kindObject || f.kind == kindMap || f.kind == kindObjectMap || f.name() == "header" {
		n.unwrap()
	}
	if n.kind == nullNode || n.kind == stringNode && n.str == "" && f.kind == kindDuration && f.inService() {
		return false
	}
	if f.later {
		if !silent && n.requests() {
			p.warnOnce(f.path, "%s: key %q has no effect yet", n.place, f.path)
		}
		return true // what is wrong in it has no effect either
	}
	silent = silent || f.quiet
	wrong := func() bool {
		if f.isDefinition() {
			p.faultf("%s: key %q wants %s, not %s; the agent runs without it", n.place, path, f.kind.wants(), n.kind)
			return false
		}
		p.wrongf(f, "%s: key %q wants %s, not %s", n.place, path, f.kind.wants(), n.kind)
		return false
	}
	if was := n.kind; n.convert(f.kind) {
		p.faultf("%s: key %q wants %s, not %s; the agent reads it as one", n.place, path, f.kind.wants(), was)
	}
	switch f.kind {
	case kindString, kindSecret:
		if n.kind != stringNode {
			return wrong()
		}
	case kindBool:
		if n.kind != boolNode {
			return wrong()
		}
	case kindInt:
		if n.kind == floatNode && n.json {
			if math.IsNaN(n.number) || math.Abs(n.number) > math.MaxInt32 {
				p.wrongf(f, "%s: key %q is out of range", n.place, path)
				return false
			}
			n.kind, n.integer = intNode, int64(n.number) // like Consul, which reads 8500.5 as 8500
		}
		if n.kind != intNode {
			return wrong()
		}
		if n.integer > math.MaxInt32 || n.integer < math.MinInt32 {
			p.wrongf(f, "%s: key %q is out of range", n.place, path)
			return false
		}
	case kindFloat:
		if n.kind != intNode && n.kind != floatNode {
			return wrong()
		}
	case kindDuration:
		if n.kind != stringNode {
			return wrong()
		}
		d, err := time.ParseDuration(n.str)
		if err != nil {
			p.wrongf(f, "%s: key %q wants %s", n.place, path, f.kind.wants())
			return false
		}
		if d < 0 && !f.inService() {
			p.wrongf(f, "%s: key %q must not be negative", n.place, path)
			return false
		}
	case kindList:
		if n.kind != listNode {
			return wrong()
		}
		return p.checkStrings(f, n, path)
	case kindMap:
		return p.checkMap(f, n, path)
	case kindObjectMap:
		if n.kind != objectNode {
			return wrong()
		}
		for _, key := range n.keys {
			n.obj[key].unwrap()
			p.checkObject(f, n.obj[key], path+"."+key, silent)
		}
	case kindObject:
		return p.checkObject(f, n, path, silent)
	case kindObjects:
		item := func(i int) string { return fmt.Sprintf("%s[%d]", path, i) }
		if n.kind == objectNode { // a list with one element
			item = func(int) string { return path }
			*n = treeNode{kind: listNode, place: n.place, list: []*treeNode{{kind: objectNode, place: n.place, keys: n.keys, obj: n.obj, label: n.label}}}
		}
		if n.kind != listNode {
			return wrong()
		}
		kept := n.list[:0:0]
		for i, n := range n.list {
			n.index = i
			first := len(p.errs)
			p.checkObject(f, n, item(i), silent)
			if f.isCheck() && n.kind == objectNode {
				p.disable(n, first)
			}
			if !f.isDefinition() || !p.leaveOut(first) {
				kept = append(kept, n)
			}
		}
		n.list = kept
	}
	return true
}

// definitions are the keys of services, checks and watches.
var definitions = []string{"service", "services", "check", "checks", "watches"}

// isDefinition reports whether f is a service, a check or a watch, or a list of them.
func (f *field) isDefinition() bool { return slices.Contains(definitions, f.path) }

// unwrap replaces a list of one object by that object, and an empty list by null. Tools write that for a block when
// they convert HCL to JSON, and Consul reads it.
func (n *treeNode) unwrap() {
	switch {
	case n.kind != listNode:
	case len(n.list) == 0:
		n.kind = nullNode
	case len(n.list) == 1 && n.list[0].kind == objectNode:
		*n = *n.list[0]
	}
}

// joinBlocks turns a list of objects into one object, if no key stands twice. Blocks with labels, such as
// sink "a" {} sink "b" {}, are such a list.
func (n *treeNode) joinBlocks() {
	if n.kind != listNode || len(n.list) < 2 {
		return
	}
	joined := newObject(n.place)
	for _, block := range n.list {
		if block.kind != objectNode || slices.ContainsFunc(block.keys, func(key string) bool { return joined.obj[key] != nil }) {
			return
		}
		for _, key := range block.keys {
			joined.set(key, block.obj[key])
		}
	}
	*n = *joined
}

// convert changes the kind of n if n has the value that a key of the kind k wants, but in another
// form: "8500" for 8500, or "a" for ["a"]. It reports whether it did. It does not convert secrets.
func (n *treeNode) convert(k valueKind) bool {
	switch {
	case n.kind == stringNode && k == kindBool:
		n.boolean = strings.EqualFold(n.str, "true")
		if !n.boolean && !strings.EqualFold(n.str, "false") {
			return false
		}
		n.kind = boolNode
	case n.kind == stringNode && (k == kindInt || k == kindFloat):
		number, err := strconv.ParseFloat(n.str, 64)
		if err != nil || math.IsNaN(number) || k == kindInt && (number != math.Trunc(number) || math.Abs(number) > math.MaxInt32) {
			return false
		}
		n.kind, n.number, n.integer = floatNode, number, int64(number)
		if k == kindInt {
			n.kind = intNode
		}
	case n.kind == stringNode && k == kindList:
		*n = treeNode{kind: listNode, place: n.place, list: []*treeNode{{kind: stringNode, str: n.str, place: n.place}}}
	case n.kind == intNode && (k == kindString || k == kindDuration && n.integer == 0):
		n.kind, n.str = stringNode, strconv.FormatInt(n.integer, 10)
	case n.kind == boolNode && k == kindString:
		n.kind, n.str = stringNode, strconv.FormatBool(n.boolean)
	default:
		return false
	}
	return true
}

// checkStrings checks a list of strings, and removes from it what is no string.
func (p *problems) checkStrings(f *field, n *treeNode, path string) bool {
	kept := n.list[:0:0]
	for i, item := range n.list {
		item.index = i
		switch item.kind {
		case stringNode:
			kept = append(kept, item)
		case nullNode:
		default:
			p.wrongItem(f, "%s: key \"%s[%d]\" wants a string, not %s", item.place, path, i, item.kind)
		}
	}
	n.list = kept
	return true
}

// checkMap checks an object with any keys whose values are strings.
func (p *problems) checkMap(f *field, n *treeNode, path string) bool {
	if n.kind == listNode && n.blocks {
		p.errorf("%s: key %q is written more than once in one file", n.place, path)
		return false
	}
	if n.kind != objectNode {
		p.wrongf(f, "%s: key %q wants %s, not %s", n.place, path, f.kind.wants(), n.kind)
		return false
	}
	for _, key := range append([]string(nil), n.keys...) {
		item := n.obj[key]
		if item.kind == stringNode || item.convert(kindString) {
			continue
		}
		if item.kind != nullNode {
			p.wrongItem(f, "%s: key %.128q wants a string, not %s", item.place, path+"."+key, item.kind)
		}
		n.remove(key)
	}
	return true
}

// checkObject checks an object with known keys, and writes its keys in lower case.
func (p *problems) checkObject(f *field, n *treeNode, path string, silent bool) bool {
	if n.kind == listNode && n.blocks {
		p.errorf("%s: key %q is written more than once in one file", n.place, path)
		return false
	}
	if n.kind != objectNode {
		p.errorf("%s: key %q wants an object, not %s", n.place, path, n.kind)
		return false
	}
	prefix := path
	if prefix != "" {
		prefix += "."
	}
	keys, values := n.keys, n.obj
	n.keys, n.obj = nil, map[string]*treeNode{}
	for _, key := range keys {
		value, name := values[key], strings.ToLower(key)
		child := f.children[name]
		if child == nil && n.label {
			p.errorf("%s: unknown key %.128q: the block %q must not have a label; write its name inside, as in name = \"web\"", value.place, prefix+key, path)
			continue
		}
		if child == nil {
			name = p.unknownKey(f, value, prefix, key)
			if child = f.children[name]; child == nil || n.obj[name] != nil { // the right spelling wins
				continue
			}
		}
		first := len(p.errs)
		if p.check(child, value, prefix+name, silent) {
			n.set(name, value)
		}
		if child.path == "audit.sink" {
			p.audit, p.errs = append(p.audit, p.errs[first:]...), p.errs[:first]
		}
	}
	return true
}

// merge adds src to dst. Scalars in src replace those in dst, and lists are appended. Maps and
// objects are merged key by key.
func merge(f *field, dst, src *treeNode) {
	for _, key := range src.keys {
		value := src.obj[key]
		child := f.children[key]
		old := dst.obj[key]
		if old == nil || child == nil {
			dst.set(key, clone(value))
			continue
		}
		switch child.kind {
		case kindList, kindObjects:
			old.list = append(old.list, value.list...)
			old.place = value.place
		case kindMap, kindObjectMap:
			for _, k := range value.keys {
				old.set(k, value.obj[k])
			}
			old.place = value.place
		case kindObject:
			merge(child, old, value)
		default:
			dst.set(key, value)
		}
	}
}

// clone copies the parts of n that merge may change.
func clone(n *treeNode) *treeNode {
	c := *n
	c.list = append([]*treeNode(nil), n.list...)
	if n.obj != nil {
		c.obj = make(map[string]*treeNode, len(n.obj))
		for k, v := range n.obj {
			c.obj[k] = clone(v)
		}
		c.keys = append([]string(nil), n.keys...)
	}
	return &c
}

// renameKeys moves the values of service, check and start_join to the lists services,
// checks and retry_join.
func (p *problems) renameKeys(n *treeNode) {
	for single, list := range map[string]string{"service": "services", "check": "checks"} {
		if v := n.obj[single]; v != nil {
			p.appendTo(n, list, v.place, v.list)
			n.remove(single)
		}
	}
	for _, old := range []string{"start_join", "start_join_wan"} {
		if v := n.obj[old]; v != nil {
			now := strings.Replace(old, "start", "retry", 1)
			p.warnOnce(old, "%s: key %q is deprecated; its addresses are added to %q", v.place, old, now)
			p.appendTo(n, now, v.place, v.list)
			n.remove(old)
		}
	}
}

func (p *problems) appendTo(n *treeNode, key string, at place, items []*treeNode) {
	list := n.obj[key]
	if list == nil {
		list = &treeNode{kind: listNode, place: at}
		n.set(key, list)
	}
	list.list = append(list.list, items...)
}

// fillLegacyTLS moves the old top-level TLS keys to the tls stanza, unless the new key is
// set too. If verify_incoming is true, it counts for both RPC and HTTPS:
// verify_incoming_rpc = false does not turn it off again.
func (p *problems) fillLegacyTLS(n *treeNode) {
	all := n.get("verify_incoming")
	for _, l := range legacyTLS {
		v := n.obj[l.old]
		if v == nil {
			continue
		}
		n.remove(l.old)
		narrow := l.old == "verify_incoming_rpc" || l.old == "verify_incoming_https"
		if narrow && !v.boolean && all != nil && all.boolean {
			p.warnf("%s: key %q is ignored, because \"verify_incoming\" is true; to turn verification off, set %q to false", v.place, l.old, l.now)
			continue
		}
		if now := n.get(l.now); now != nil {
			if now.kind == boolNode && now.boolean != v.boolean {
				p.warnf("%s: key %q is ignored, because %q is set at %s", v.place, l.old, l.now, now.place)
			}
			continue
		}
		if l.old == "tls_min_version" {
			if name, ok := map[string]string{"tls10": "TLSv1_0", "tls11": "TLSv1_1", "tls12": "TLSv1_2", "tls13": "TLSv1_3"}[v.str]; ok {
				v = &treeNode{kind: stringNode, place: v.place, str: name}
			}
		}
		v = clone(v)
		v.oldKey = l.old
		n.put(l.now, v)
	}
	n.remove("tls_prefer_server_cipher_suites")
}

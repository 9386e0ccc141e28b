package server_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	gotypes "go/types"
	"io/fs"
	"maps"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/agent/server"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// A server that decodes a field and does not read it answers another question than the caller has asked. So each field of each
// request must have an effect, or be listed as ignored with the reason. A field that is listed so must have none.
//
// The test changes one field at a time in the examples of a method, and compares the outcomes. TestFieldsOfConsulAreDecoded in
// package wire is about the fields that the request types do not have.
func TestEveryFieldOfARequestCounts(t *testing.T) {
	t.Parallel()
	source := readSource(t)
	synctest.Test(t, func(t *testing.T) {
		p := &fieldTester{t: t}
		p.reset()
		methods := methodTable()
		maps.Copy(methods, otherExchanges())
		lists := slices.Concat(commonlyIgnored, commonlyUnseen)
		needed, count := map[*fieldList]bool{}, 0
		for _, name := range slices.Sorted(maps.Keys(methods)) {
			m := methods[name].examples
			if len(m.requests) == 0 {
				continue
			}
			ignored, unseen := methods[name].fieldLists()
			lists = slices.Concat(lists, methods[name].ignores, methods[name].readsUnseen)
			typ := reflect.TypeOf(m.requests[0]).Elem()
			p.before = map[string]string{}
			for _, f := range leafFields(typ, nil) {
				count++
				if row := findRow(unseen, name, f); row != nil {
					needed[row] = true
					continue
				}
				var effect bool
				if m.canTry(f) {
					effect = p.hasEffect(name, m, f)
				} else {
					effect = source.reads(typ, f)
				}
				row := findRow(ignored, name, f)
				needed[row] = true
				switch {
				case !effect && row == nil:
					t.Errorf("%s ignores %s. Read the field, or add to the method's row in methods_test.go: "+
						"ignores: []*fieldList{because(%[2]q, REASON)}. fields_ignored_test.go has reasons that methods share", name, f.name())
				case effect && slices.Contains(commonlyIgnored, row):
					t.Errorf("%s reads %s. Add to its row in methods_test.go: uses: []string{%q}", name, f.name(), row.fields)
				case effect && row != nil:
					t.Errorf("%s reads %s, and its row in methods_test.go says: %s", name, f.name(), row.reason)
				}
			}
		}
		for _, row := range lists {
			if !needed[row] {
				t.Errorf("no method needs the reason %v", *row)
			}
		}
		t.Logf("%d fields of %d methods, %d calls", count, len(methods), p.calls)
	})
}

// fieldLists returns the fields that the method ignores, and those that it reads in a way that the test cannot see.
func (m method) fieldLists() (ignored, unseen []*fieldList) {
	common := slices.DeleteFunc(slices.Clone(commonlyIgnored), func(l *fieldList) bool { return slices.Contains(m.uses, l.fields) })
	return slices.Concat(m.ignores, common), slices.Concat(m.readsUnseen, commonlyUnseen)
}

// fieldList names fields of methods. Both are lists of patterns. A pattern that begins with "-" is an exception, and one for a
// field also matches the fields in it.
type fieldList struct{ methods, fields, reason string }

func findRow(rows []*fieldList, method string, f leafField) *fieldList {
	field := f.name()
	for _, row := range rows {
		if matches(row.methods, method) && matches(row.fields, field) {
			return row
		}
	}
	return nil
}

func matches(patterns, name string) (found bool) {
	for pattern := range strings.FieldsSeq(patterns) {
		pattern, exception := strings.CutPrefix(pattern, "-")
		if ok, _ := path.Match(pattern, name); ok || strings.HasPrefix(name, pattern+".") {
			found = !exception
		}
	}
	return found
}

// leafField is the way from a request to one of its values. It leads through pointers, and through the first element of a list.
type leafField []reflect.StructField

// name leaves out embedded structs, as the wire does.
func (f leafField) name() string {
	var names []string
	for _, step := range f {
		if !step.Anonymous {
			names = append(names, step.Name)
		}
	}
	return strings.Join(names, ".")
}

func (f leafField) isOption() bool {
	return slices.ContainsFunc(f, func(step reflect.StructField) bool { return step.Name == "QueryOptions" })
}

// isCommon reports whether package call reads the field, before the handler of the method runs.
func (f leafField) isCommon() bool {
	return f.isOption() || f[0].Name == "WriteRequest" || f.name() == "Datacenter"
}

// leafFields returns all fields that are sent.
func leafFields(typ reflect.Type, parent leafField) (all []leafField) {
	for typ.Kind() == reflect.Pointer || typ.Kind() == reflect.Slice {
		typ = typ.Elem()
	}
	if typ.Kind() != reflect.Struct || typ == reflect.TypeFor[time.Time]() {
		return []leafField{parent}
	}
	for field := range typ.Fields() {
		if field.IsExported() && field.Tag.Get("codec") != "-" {
			all = append(all, leafFields(field.Type, append(slices.Clone(parent), field))...)
		}
	}
	return all
}

// reach returns a copy of a request, and the field in it. Changes of that value do not change the original. It makes the objects on the way
// that the request lacks, and returns their number.
func (f leafField) reach(request any) (copied any, value reflect.Value, made int) {
	root := reflect.New(reflect.TypeOf(request)).Elem()
	root.Set(reflect.ValueOf(request))
	value = root
	for _, step := range f {
		for value.Kind() != reflect.Struct {
			if value.Kind() == reflect.Slice {
				made += 1 - min(value.Len(), 1)
				list := reflect.MakeSlice(value.Type(), max(value.Len(), 1), max(value.Len(), 1))
				reflect.Copy(list, value)
				value.Set(list)
				value = list.Index(0)
				continue
			}
			object := reflect.New(value.Type().Elem())
			if value.IsNil() {
				made++
			} else {
				object.Elem().Set(value.Elem())
			}
			value.Set(object)
			value = object.Elem()
		}
		value = value.FieldByIndex(step.Index)
	}
	return root.Interface(), value, made
}

// otherValue returns a value of a type that is not zero, and that no example has.
func otherValue(typ reflect.Type) reflect.Value {
	v := reflect.New(typ).Elem()
	switch typ.Kind() {
	case reflect.Bool:
		v.SetBool(true)
	case reflect.String, reflect.Interface:
		v.Set(reflect.ValueOf("x").Convert(typ))
	case reflect.Slice:
		v.Set(reflect.Append(v, otherValue(typ.Elem())))
	case reflect.Map:
		v.Set(reflect.MakeMap(typ))
		v.SetMapIndex(otherValue(typ.Key()), otherValue(typ.Elem()))
	case reflect.Pointer:
		v.Set(reflect.New(typ.Elem()))
		v.Elem().Set(otherValue(typ.Elem()))
	case reflect.Struct:
		if typ == reflect.TypeFor[time.Time]() {
			v.Set(reflect.ValueOf(time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)))
		}
	default:
		v.Set(reflect.ValueOf(2).Convert(typ))
	}
	return v
}

// situation is a state of the server, with the options of a read that matter only in that state.
type situation int

const (
	asLeader situation = iota
	blockingQuery
	withoutLeader // a stale read
)

// fieldTester calls the methods of a server that has the objects of fillForFields. It runs in fake time.
type fieldTester struct {
	t      *testing.T
	server *server.Methods
	raft   *servertest.FakeRaft
	before map[string]string // outcomes of the unchanged examples of the present method
	calls  int
}

func (p *fieldTester) reset() { p.server, p.raft = fillForFields(p.t) }

// hasEffect reports whether another value of a field changes the outcome of one of the examples.
func (p *fieldTester) hasEffect(method string, m examples, f leafField) bool {
	byDistance := map[int][]any{}
	for _, request := range m.requests {
		_, _, made := f.reach(request)
		byDistance[made] = append(byDistance[made], request)
	}
	requests := byDistance[slices.Min(slices.Collect(maps.Keys(byDistance)))] // those that have most of the way to the field
	situations := []situation{asLeader}
	if f.isOption() {
		requests, situations = requests[:1], append(situations, blockingQuery, withoutLeader)
	}
	for _, s := range situations {
		for _, request := range requests {
			if p.changes(method, m, request, f, s) {
				return true
			}
		}
	}
	return false
}

func (p *fieldTester) changes(method string, m examples, example any, f leafField, s situation) bool {
	request, value, _ := f.reach(example)
	if r, ok := request.(wire.WithToken); ok {
		r.SetToken(cmp.Or(r.RequestToken(), servertest.RootSecret))
	}
	if s != asLeader {
		o := request.(interface{ Options() *wire.QueryOptions }).Options()
		o.AllowStale = s == withoutLeader
		if s == blockingQuery {
			o.MinQueryIndex = 1 << 40
		}
	}
	key := fmt.Sprint(s, encode(p.t, request))
	if _, known := p.before[key]; !known {
		p.before[key] = p.outcomes(method, m, request, s)
		if again := p.outcomes(method, m, request, s); again != p.before[key] {
			p.t.Errorf("%s: equal requests have different outcomes, so a difference proves nothing:\n%q\n%q", method, p.before[key], again)
		}
	}
	values := []reflect.Value{otherValue(value.Type())}
	if f.name() == "Filter" { // some methods ignore an invalid one
		values = append(values, reflect.ValueOf(`Node == ""`))
	}
	if !value.IsZero() {
		values = append(values, reflect.Zero(value.Type()))
	}
	return slices.ContainsFunc(values, func(other reflect.Value) bool {
		value.Set(other)
		return p.outcomes(method, m, request, s) != p.before[key]
	})
}

// outcomes returns all outcomes that a request can have.
func (p *fieldTester) outcomes(method string, m examples, request any, s situation) string {
	calls := 1
	if m.shuffles {
		calls = 32 // there are two orders
	}
	all := map[string]bool{}
	for range calls {
		all[p.outcome(method, m, request, s)] = true
	}
	return fmt.Sprint(all)
}

var uuids = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// withoutRandomIDs replaces the IDs that the server has made.
func withoutRandomIDs(text string) string {
	return uuids.ReplaceAllStringFunc(text, func(id string) string {
		if strings.HasPrefix(id, "aaaaaaaa-0000-") {
			return id
		}
		return "random"
	})
}

// outcome calls a method, and describes all that a caller can notice: the answer, whether the server has waited or asked its
// followers, and the state after a write. It undoes the write.
func (p *fieldTester) outcome(method string, m examples, request any, s situation) string {
	p.calls++
	r := p.raft
	if s == withoutLeader {
		r.Contact = time.Minute
		r.Cluster.Lead(nil)
		defer r.Cluster.Lead(r)
	}
	r.Verified, r.Applies = 0, 0
	reply, start := m.reply(), time.Now()
	err := p.server.Call(p.t.Context(), method, request, reply)
	answer, jsonErr := json.Marshal(reply)
	if jsonErr != nil {
		p.t.Fatal(jsonErr)
	}
	parts := []string{withoutRandomIDs(fmt.Sprint(err, time.Since(start) > time.Minute, r.Verified, string(answer)))}
	if r.Applies > 0 {
		snapshot := r.FSM.State().Snapshot()
		for object := range snapshot.All() {
			parts = append(parts, withoutRandomIDs(encode(p.t, object)))
		}
		snapshot.Close()
		p.reset()
	}
	slices.Sort(parts)
	return strings.Join(parts, "\n")
}

var canonical = func() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{}
	h.Canonical = true
	return h
}()

func encode(t *testing.T, v any) string {
	var b []byte
	if err := codec.NewEncoderBytes(&b, canonical).Encode(v); err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// selectors has the fields that the code of the server selects in values of each type, such as "Change.Key" for "KeyPhaseRequest".
type selectors map[string][]string

// reads reports whether the code selects a field, or an object that contains it.
func (s selectors) reads(typ reflect.Type, f leafField) bool {
	return slices.ContainsFunc(s[typ.Name()], func(selected string) bool {
		return strings.HasPrefix(f.name()+".", selected+".") || strings.HasPrefix(selected, f.name()+".")
	})
}

// readSource finds the selectors on parameters and variables that are declared with a type of another package.
func readSource(t *testing.T) selectors {
	found := selectors{}
	err := filepath.WalkDir(".", func(name string, _ fs.DirEntry, err error) error {
		forTests := strings.HasSuffix(name, "_test.go") || strings.HasPrefix(name, "servertest")
		if err != nil || forTests || !strings.HasSuffix(name, ".go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for _, declaration := range file.Decls {
			found.add(declaration)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

func (s selectors) add(declaration ast.Decl) {
	types, assigned := map[string]string{}, map[ast.Expr]bool{}
	declare := func(names []*ast.Ident, typ ast.Expr) {
		if pointer, ok := typ.(*ast.StarExpr); ok {
			typ = pointer.X
		}
		if imported, ok := typ.(*ast.SelectorExpr); ok {
			for _, name := range names {
				types[name.Name] = imported.Sel.Name
			}
		}
	}
	ast.Inspect(declaration, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.Field:
			declare(n.Names, n.Type)
		case *ast.ValueSpec:
			declare(n.Names, n.Type)
		case *ast.AssignStmt:
			for _, target := range n.Lhs {
				assigned[target] = true
			}
		case *ast.CallExpr:
			if strings.HasSuffix(selectorChain(n.Fun), ".Asker") { // it reads the token of its last argument
				variable := strings.TrimPrefix(gotypes.ExprString(n.Args[len(n.Args)-1]), "&")
				s[types[variable]] = append(s[types[variable]], "Token")
			}
		case *ast.SelectorExpr:
			variable, field, ok := strings.Cut(selectorChain(n), ".")
			if ok && !assigned[n] {
				s[types[variable]] = append(s[types[variable]], field)
			}
			return !ok
		}
		return true
	})
}

// selectorChain returns "a.b.c" for such an expression, and "" for all others.
func selectorChain(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		if chain := selectorChain(e.X); chain != "" {
			return chain + "." + e.Sel.Name
		}
	}
	return ""
}

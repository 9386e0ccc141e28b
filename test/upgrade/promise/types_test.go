package promise

import (
	"cmp"
	"go/ast"
	"go/types"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

// compareJSONTypes finds the fields that the tour does not show: those of requests, of rare answers, and those that are left out
// when they are empty. A type is compared with today's type of the same name. If there is none, any type with all its fields will do.
func compareJSONTypes(t *testing.T, old, today *release) {
	now := allTypes(today)
	var gone []string
	compared := 0
	for name, fields := range jsonTypes(old) {
		compared += len(fields)
		missing := fields.without(now[name])
		if now[name] == nil {
			for _, other := range slices.Sorted(maps.Keys(now)) {
				if fewer := fields.without(now[other]); len(fewer) < len(missing) {
					missing = fewer
				}
			}
		}
		for _, field := range missing {
			gone = append(gone, "field "+field+" of "+name)
		}
	}
	slices.Sort(gone)
	judge(t, old, compared, gone)
}

// structs has the JSON names of the fields of each struct, by the name of its type.
type structs map[string]facts

// jsonFolders have the code that encodes and decodes the JSON of the HTTP API and of the commands.
var jsonFolders = []string{"lictor/agent/httpapi", "lictor/agent/encryption", "lictor/command", "lictor/internal/apijson", "lictor/rpc/wire"}

// allTypes returns all structs that the code in jsonFolders uses. Today's code may reach an encoder in another way than the older one.
func allTypes(r *release) structs {
	found := structs{}
	for _, p := range r.below(jsonFolders...) {
		for _, v := range p.TypesInfo.Types {
			found.add(v.Type)
		}
	}
	return found
}

// jsonTypes returns the structs that the HTTP API and the commands may encode or decode. Encoders take values of the type any, so
// these are the structs that their code passes or returns as any, and the structs inside those.
func jsonTypes(r *release) structs {
	found := structs{}
	for _, p := range r.below(jsonFolders...) {
		for _, file := range p.Syntax {
			ast.PreorderStack(file, nil, func(n ast.Node, stack []ast.Node) bool {
				for _, value := range convertedToAny(p, n, stack) {
					found.add(p.TypesInfo.TypeOf(value))
				}
				return true
			})
		}
	}
	return found
}

// convertedToAny returns the arguments of a call, or the results of a return statement, whose declared type is any. It leaves out
// variadic arguments, which go to messages and logs.
func convertedToAny(p *packages.Package, n ast.Node, stack []ast.Node) (values []ast.Expr) {
	var given []ast.Expr
	var declared *types.Tuple
	switch n := n.(type) {
	case *ast.CallExpr:
		if callee, ok := p.TypesInfo.TypeOf(n.Fun).(*types.Signature); ok && types.ExprString(n.Fun) != "errors.As" {
			given, declared = n.Args, callee.Params()
		}
	case *ast.ReturnStmt:
		given, declared = n.Results, enclosingFunc(p, stack).Results()
	}
	for i := range min(len(given), declared.Len()) {
		if face, ok := types.Unalias(declared.At(i).Type()).(*types.Interface); ok && face.Empty() {
			values = append(values, given[i])
		}
	}
	return values
}

func enclosingFunc(p *packages.Package, stack []ast.Node) *types.Signature {
	for _, n := range slices.Backward(stack) {
		switch n := n.(type) {
		case *ast.FuncLit:
			return p.TypesInfo.TypeOf(n).(*types.Signature)
		case *ast.FuncDecl:
			return p.TypesInfo.TypeOf(n.Name).(*types.Signature)
		}
	}
	panic("a return statement outside of a function")
}

// add adds the structs in a type.
func (s structs) add(typ types.Type) {
	switch shape := typ.Underlying().(type) {
	case interface{ Elem() types.Type }: // a pointer, a list or a map
		s.add(shape.Elem())
	case *types.Struct:
		fields := jsonFields(shape)
		names := facts{}
		for name := range fields {
			names[name] = true
		}
		name := "struct{" + strings.Join(slices.Sorted(maps.Keys(names)), " ") + "}"
		// Types that are declared inside functions may share a name.
		if named, ok := types.Unalias(typ).(*types.Named); ok && named.Obj().Parent() == named.Obj().Pkg().Scope() {
			name = named.Obj().Pkg().Name() + "." + named.Obj().Name()
		}
		if s[name] != nil {
			return
		}
		s[name] = names
		for _, field := range fields {
			s.add(field)
		}
	}
}

// jsonFields returns the types of the fields of a struct, by the names that encoding/json gives them.
func jsonFields(shape *types.Struct) map[string]types.Type {
	fields := map[string]types.Type{}
	for i := range shape.NumFields() {
		field := shape.Field(i)
		tag, _, _ := strings.Cut(reflect.StructTag(shape.Tag(i)).Get("json"), ",")
		inner := field.Type().Underlying()
		if pointer, ok := inner.(*types.Pointer); ok {
			inner = pointer.Elem().Underlying()
		}
		embedded, isStruct := inner.(*types.Struct)
		switch {
		case field.Embedded() && isStruct && tag == "":
			outer := fields
			fields = jsonFields(embedded)
			maps.Copy(fields, outer)
		case field.Exported() && tag != "-":
			fields[cmp.Or(tag, field.Name())] = field.Type()
		}
	}
	return fields
}

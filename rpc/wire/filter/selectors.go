package filter

import (
	"fmt"
	"reflect"
	"strconv"

	"github.com/hashicorp/go-bexpr/grammar"

	"lictor/rpc/wire"
)

// valueTest reports whether a value fits. The value must have the type for which the test is compiled.
type valueTest func(*evaluator, reflect.Value) bool

// selection is a selector, with the test for the values that it reaches.
type selection struct {
	selector     grammar.Selector
	ifKeyMissing bool // the result if a map on the way lacks the key
	compileEnd   func(reflect.Type) (valueTest, error)
}

// follow returns the test for a value of the type t, from which path, the rest of the selector, leads on.
func (s selection) follow(t reflect.Type, path []string) (valueTest, error) {
	if len(path) == 0 {
		return s.compileEnd(t)
	}
	switch t.Kind() {
	case reflect.Pointer:
		if namesMainPort(t, path[0]) {
			return s.followMainPort(path)
		}
		next, err := s.follow(deref(t), path)
		return func(f *evaluator, v reflect.Value) bool { return next(f, indirect(v)) }, err
	case reflect.Struct:
		if field, ok := t.FieldByName(path[0]); ok && isSelectable(t, field) {
			next, err := s.follow(field.Type, path[1:])
			return func(f *evaluator, v reflect.Value) bool { return next(f, v.FieldByIndex(field.Index)) }, err
		}
	case reflect.Map:
		if hasTextKeys(t) {
			return s.followKey(t, path)
		}
	case reflect.Slice:
		return s.followList(t, path)
	}
	upToFault := s.selector
	upToFault.Path = upToFault.Path[:len(upToFault.Path)-len(path)+1]
	return nil, fmt.Errorf("Selector %q is not valid", upToFault)
}

// instance is a service that may have several ports. Answers show the default one as its port, so filters compare that.
type instance interface{ MainPort() int }

func namesMainPort(t reflect.Type, field string) bool {
	return t == reflect.TypeFor[*wire.NodeService]() && field == "Port" || t == reflect.TypeFor[*wire.ServiceNode]() && field == "ServicePort"
}

func (s selection) followMainPort(path []string) (valueTest, error) {
	next, err := s.follow(reflect.TypeFor[int](), path[1:])
	return func(f *evaluator, v reflect.Value) bool {
		port := 0
		if !v.IsNil() {
			port = v.Interface().(instance).MainPort()
		}
		return next(f, reflect.ValueOf(port))
	}, err
}

func (s selection) followKey(t reflect.Type, path []string) (valueTest, error) {
	key, ifMissing := reflect.ValueOf(path[0]), s.ifKeyMissing
	next, err := s.follow(t.Elem(), path[1:])
	return func(f *evaluator, v reflect.Value) bool {
		if entry := v.MapIndex(key); entry.IsValid() {
			return next(f, entry)
		}
		return ifMissing
	}, err
}

// followList tests the element whose index the path names. Without an index, any element may fit, whatever the operator is:
// "Checks.Status != passing" asks for a check that does not pass.
func (s selection) followList(t reflect.Type, path []string) (valueTest, error) {
	if i, err := strconv.Atoi(path[0]); err == nil {
		next, err := s.follow(t.Elem(), path[1:])
		return func(f *evaluator, v reflect.Value) bool { return 0 <= i && i < v.Len() && next(f, v.Index(i)) }, err
	}
	next, err := s.follow(t.Elem(), path)
	return func(f *evaluator, v reflect.Value) bool {
		for i := 0; i < v.Len() && f.hasTime(); i++ {
			if next(f, v.Index(i)) {
				return true
			}
		}
		return false
	}, err
}

// isSelectable reports whether a selector may name a field of the struct t. The fields of embedded structs count, as in JSON. But
// Consul refuses CreateIndex and ModifyIndex.
func isSelectable(t reflect.Type, field reflect.StructField) bool {
	isRaftIndex := len(field.Index) > 1 && t.Field(field.Index[0]).Type == reflect.TypeFor[wire.RaftIndex]()
	return field.IsExported() && field.Tag.Get("bexpr") != "-" && !isRaftIndex
}

func hasTextKeys(t reflect.Type) bool {
	return t.Kind() == reflect.Map && t.Key() == reflect.TypeFor[string]()
}

func deref(t reflect.Type) reflect.Type {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t
}

// indirect follows pointers. A nil pointer gives the zero value: a service without a proxy has nil where Consul has an empty block.
func indirect(v reflect.Value) reflect.Value {
	for v.Kind() == reflect.Pointer {
		if v.IsNil() {
			return reflect.Zero(deref(v.Type()))
		}
		v = v.Elem()
	}
	return v
}

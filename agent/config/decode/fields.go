package decode

import (
	"cmp"
	"reflect"
	"strings"
	"sync"
)

// field is the field of a struct that a key stands for.
type field struct {
	// index is for reflect.Value.FieldByIndex. It is nil for the keys that name a namespace or a partition, which every object
	// accepts and no field stores.
	index    []int
	anyKeys  bool // see the tag "keys"
	isString bool
	ignored  bool // see Ignored
}

// fields has the fields of a struct by their keys, in the spelling of Go and as fold returns them.
type fields map[string]*field

// fieldCache caches the fields of each struct type.
var fieldCache sync.Map

func fieldsOf(t reflect.Type) fields {
	if all, ok := fieldCache.Load(t); ok {
		return all.(fields)
	}
	all := fields{}
	for _, f := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if f.Anonymous || !f.IsExported() || name == "-" {
			continue
		}
		for _, key := range append(strings.Fields(f.Tag.Get("also")), cmp.Or(name, f.Name)) {
			all.add(key, &field{
				index: f.Index, anyKeys: f.Tag.Get("keys") == "any",
				isString: f.Type.Kind() == reflect.String, ignored: f.Type == reflect.TypeFor[Ignored](),
			})
		}
	}
	for _, key := range []string{"Namespace", "Partition", "AuthMethodNamespace"} {
		all.add(key, &field{})
	}
	fieldCache.Store(t, all)
	return all
}

func (all fields) add(key string, f *field) { all[key], all[fold(key)] = f, f }

// find returns the field that a key stands for, or nil.
func (all fields) find(key string) *field {
	if f := all[key]; f != nil {
		return f
	}
	return all[fold(key)]
}

// fold returns a key in lower case and without underscores.
func fold(key string) string { return strings.ToLower(strings.ReplaceAll(key, "_", "")) }

package memory

import (
	"math/rand/v2"
	"reflect"
	"time"
)

// SizeOf estimates the memory that a decoded message refers to. A value that is reached twice counts twice, so v must have no cycles.
func SizeOf(v any) int { return referenced(reflect.ValueOf(v)) }

// SizeOfList is like SizeOf, and takes the same short time for any number of elements: it measures a random sample of a long list.
func SizeOfList[T any](list []T) int {
	const sample = 32
	if len(list) <= sample {
		return SizeOf(list)
	}
	size := 0
	for range sample {
		size += referenced(reflect.ValueOf(&list[rand.IntN(len(list))]).Elem())
	}
	return allocated(cap(list)*int(reflect.TypeFor[T]().Size())) + size/sample*len(list)
}

// referenced returns the size of what v refers to, without v itself.
func referenced(v reflect.Value) (size int) {
	switch v.Kind() {
	case reflect.String:
		return allocated(v.Len())
	case reflect.Pointer, reflect.Interface:
		if v.IsNil() || v.Type() == locationType { // times share their location
			return 0
		}
		return allocated(int(v.Elem().Type().Size())) + referenced(v.Elem())
	case reflect.Struct:
		for i := range v.NumField() {
			size += referenced(v.Field(i))
		}
	case reflect.Slice:
		element := v.Type().Elem()
		size = allocated(v.Cap() * int(element.Size()))
		if element.Kind() != reflect.Uint8 {
			for i := range v.Len() {
				size += referenced(v.Index(i))
			}
		}
	case reflect.Map:
		size = mapTable(v)
		for entry := v.MapRange(); entry.Next(); {
			size += referenced(entry.Key()) + referenced(entry.Value())
		}
	}
	return size
}

var locationType = reflect.TypeFor[*time.Location]()

// mapTable returns the size of a map without what its keys and values refer to. A map has at least 8 slots, and grows by doubling.
func mapTable(m reflect.Value) int {
	const header, minSlots = 48, 8
	switch {
	case m.IsNil():
		return 0
	case m.Len() == 0:
		return header
	}
	slots := minSlots
	if m.Len() > minSlots {
		slots = 2 * m.Len()
	}
	return header + allocated(slots*int(1+m.Type().Key().Size()+m.Type().Elem().Size()))
}

// allocated rounds up a size, about as the allocator does.
func allocated(size int) int { return (size + size/16 + 7) &^ 7 }

package state

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"time"
)

// canonical encodes objects for a digest. Unlike msgpack, it gives equivalent values the same bytes: nil equals empty
// and zero, times lose their zone, integers lose their type, and bytes equal strings. Different values get different
// bytes, because each value begins with its kind, and has a length or an end mark. A zero value is encoded as no bytes.
type canonical struct{ buf []byte }

// encode returns the bytes of obj. They are valid until the next call.
func (c *canonical) encode(obj any) []byte {
	c.buf = c.buf[:0]
	c.value(reflect.ValueOf(obj))
	return c.buf
}

func (c *canonical) value(v reflect.Value) {
	switch kind := v.Kind(); {
	case !v.IsValid(): // nil
	case kind == reflect.Pointer, kind == reflect.Interface:
		c.value(v.Elem())
	case kind == reflect.String:
		c.number('s', uint64(v.Len()))
		c.buf = append(c.buf, v.String()...)
	case kind == reflect.Bool:
		if v.Bool() {
			c.number('b', 1)
		}
	case v.CanUint():
		c.number('+', v.Uint())
	case v.CanInt():
		c.integer(v.Int())
	case v.CanFloat():
		c.number('f', math.Float64bits(v.Float()))
	case kind == reflect.Slice:
		c.slice(v)
	case kind == reflect.Map:
		c.entries(v)
	case v.Type() == reflect.TypeFor[time.Time]():
		c.time(v.Interface().(time.Time))
	case kind == reflect.Struct:
		c.fields(v)
	default:
		panic(fmt.Sprintf("state: a %s has no digest", v.Type())) // the log and snapshots cannot hold such a type
	}
}

// number writes kind and then n. If n is 0, it writes neither.
func (c *canonical) number(kind byte, n uint64) {
	if n != 0 {
		c.buf = binary.AppendUvarint(append(c.buf, kind), n)
	}
}

func (c *canonical) integer(n int64) {
	if n < 0 {
		c.number('-', uint64(-n))
	} else {
		c.number('+', uint64(n))
	}
}

func (c *canonical) time(t time.Time) {
	if !t.IsZero() {
		c.number('t', uint64(t.Unix()))
		c.number('n', uint64(t.Nanosecond())+1) // plus 1, because number writes nothing for 0
	}
}

func (c *canonical) slice(v reflect.Value) {
	if v.Type().Elem().Kind() == reflect.Uint8 {
		c.number('s', uint64(v.Len()))
		c.buf = append(c.buf, v.Bytes()...)
		return
	}
	c.number('l', uint64(v.Len()))
	for i := range v.Len() {
		c.value(v.Index(i))
		c.buf = append(c.buf, ',')
	}
}

// entries writes a map in the order of its encoded keys.
func (c *canonical) entries(v reflect.Value) {
	if v.Len() == 0 {
		return
	}
	values := make(map[string]reflect.Value, v.Len())
	var keys canonical
	for key, value := range v.Seq2() {
		values[string(keys.encode(key.Interface()))] = value
	}
	c.number('m', uint64(v.Len()))
	for _, key := range slices.Sorted(maps.Keys(values)) {
		c.buf = append(append(c.buf, key...), ':')
		c.value(values[key])
		c.buf = append(c.buf, ',')
	}
}

// fields writes each field that is not zero, followed by its position in the struct.
func (c *canonical) fields(v reflect.Value) {
	start := len(c.buf)
	c.buf = append(c.buf, '{')
	for i := range v.NumField() {
		before := len(c.buf)
		if field := v.Field(i); field.CanInterface() { // snapshots have only exported fields
			c.value(field)
		}
		if len(c.buf) > before {
			c.number('#', uint64(i)+1)
		}
	}
	if len(c.buf) == start+1 { // all fields are zero, so take the opening brace back
		c.buf = c.buf[:start]
		return
	}
	c.buf = append(c.buf, '}')
}

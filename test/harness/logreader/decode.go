package logreader

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"
)

// decoder reads msgpack into the types of format.go. It accepts each value only in the form that Consul writes.
type decoder struct {
	b      []byte // what is still to be read
	sparse bool   // fields may be left out if they may be zero
	old    bool   // a release before 1.11 may have written it
	path   []string

	found []error // what is wrong and did not keep it from reading on
}

// nested calls read for what is in the next value, a string. What is wrong in there does not keep d from reading on.
func (d *decoder) nested(read func(*decoder) error) (any, error) {
	var b []byte
	if err := d.read(&b); err != nil {
		return nil, err
	}
	in := &decoder{b: b, sparse: d.sparse, old: d.old, path: slices.Clone(d.path)}
	d.found = append(d.found, in.end(read(in)))
	return nil, nil
}

// wrong notes a finding after which the next value can still be read.
func (d *decoder) wrong(format string, args ...any) {
	d.found = append(d.found, d.errorf(format, args...))
}

// errorf returns an error that names the present value.
func (d *decoder) errorf(format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	if len(d.path) == 0 {
		return err
	}
	return fmt.Errorf("%s: %w", strings.TrimPrefix(strings.Join(d.path, ""), "."), err)
}

// in calls read for a part of the present value.
func (d *decoder) in(part string, read func() error) error {
	d.path = append(d.path, part)
	err := read()
	d.path = d.path[:len(d.path)-1]
	return err
}

// read reads the next value into what v points to.
func (d *decoder) read(v any) error { return d.value(reflect.ValueOf(v).Elem()) }

// end returns all findings, err, and an error if something is left.
func (d *decoder) end(err error) error {
	if err == nil && len(d.b) > 0 {
		err = d.errorf("%d bytes after the end", len(d.b))
	}
	return errors.Join(append(d.found, err)...)
}

type kind string

const (
	null     kind = "nil"
	boolean  kind = "a boolean"
	unsigned kind = "an unsigned integer"
	negative kind = "a negative integer"
	float    kind = "a float"
	text     kind = "a string"
	list     kind = "a list"
	dict     kind = "a map"
)

// item is a scalar, or the head of a list or a map.
type item struct {
	kind
	n    uint64 // the value, or the number of elements
	text []byte
}

func (d *decoder) take(n uint64) ([]byte, error) {
	if n > uint64(len(d.b)) {
		return nil, d.errorf("ends too early")
	}
	b := d.b[:n:n]
	d.b = d.b[n:]
	return b, nil
}

// number reads a big-endian integer that does not fit into fewer bytes: it is at least least.
func (d *decoder) number(size, least uint64) (uint64, error) {
	b, err := d.take(size)
	if err != nil {
		return 0, err
	}
	var whole [8]byte
	copy(whole[8-size:], b)
	n := binary.BigEndian.Uint64(whole[:])
	if n < least {
		d.wrong("%d is written in %d bytes, which is not the shortest form", n, size)
	}
	return n, nil
}

func (d *decoder) next() (item, error) {
	first, err := d.take(1)
	if err != nil {
		return item{}, err
	}
	c := first[0]
	it := item{n: uint64(c)}
	switch {
	case c < 0x80:
		it.kind = unsigned
	case c < 0x90:
		it.kind, it.n = dict, uint64(c&15)
	case c < 0xa0:
		it.kind, it.n = list, uint64(c&15)
	case c < 0xc0:
		it.kind, it.n = text, uint64(c&31)
	case c == 0xc0:
		it.kind = null
	case c == 0xc2, c == 0xc3:
		it.kind, it.n = boolean, uint64(c&1)
	case c == 0xcb:
		it.kind = float
		it.n, err = d.number(8, 0)
	case c >= 0xcc && c <= 0xcf:
		it.kind = unsigned
		it.n, err = d.number(1<<(c-0xcc), []uint64{1 << 7, 1 << 8, 1 << 16, 1 << 32}[c-0xcc])
	case c >= 0xd0 && c <= 0xd3:
		it.kind = negative
		size := uint64(1) << (c - 0xd0)
		if it.n, err = d.number(size, 1<<(8*size-1)); err != nil {
			return it, err
		}
		it.n |= math.MaxUint64 << (8*size - 1) // the sign
	case c == 0xda:
		it.kind = text
		it.n, err = d.number(2, 32)
	case c == 0xdb:
		it.kind = text
		it.n, err = d.number(4, 1<<16)
	case c == 0xdc, c == 0xdd, c == 0xde, c == 0xdf:
		it.kind = list
		if c >= 0xde {
			it.kind = dict
		}
		it.n, err = d.number(2<<(c&1), []uint64{16, 1 << 16}[c&1])
	case c >= 0xe0:
		it.kind, it.n = negative, uint64(int64(int8(c)))
	default:
		err = d.errorf("byte %#x begins a value, and Consul writes none with it", c)
	}
	if err == nil && it.kind == text {
		it.text, err = d.take(it.n)
	}
	hasElements := it.kind == list || it.kind == dict
	if err == nil && hasElements && it.n > uint64(len(d.b)) {
		err = d.errorf("ends too early")
	}
	return it, err
}

var (
	bytesType = reflect.TypeFor[[]byte]()
	timeType  = reflect.TypeFor[time.Time]()
	freeType  = reflect.TypeFor[free]()
)

// value reads the next value into v, which says what it has to be.
func (d *decoder) value(v reflect.Value) error {
	it, err := d.next()
	if err != nil {
		return err
	}
	return d.fill(v, it)
}

// kinds are those that a value of a type can have, by the type's kind. The first is the usual one.
var kinds = map[reflect.Kind][]kind{
	reflect.Bool:    {boolean},
	reflect.Uint64:  {unsigned},
	reflect.Uint32:  {unsigned},
	reflect.Uint8:   {unsigned},
	reflect.Int:     {unsigned, negative},
	reflect.Int64:   {unsigned, negative},
	reflect.Float64: {float},
	reflect.String:  {text},
	reflect.Slice:   {list, null},
	reflect.Array:   {list},
	reflect.Map:     {dict, null},
	reflect.Struct:  {dict},
}

func (d *decoder) fill(v reflect.Value, it item) error {
	if v.Kind() == reflect.Interface {
		return d.any(v, it)
	}
	if v.Kind() == reflect.Pointer {
		if it.kind == null {
			return nil
		}
		v.Set(reflect.New(v.Type().Elem()))
		return d.fill(v.Elem(), it)
	}
	want := kinds[v.Kind()]
	switch v.Type() {
	case bytesType:
		want = []kind{text, null}
	case timeType:
		want = []kind{text}
	}
	if !slices.Contains(want, it.kind) {
		d.wrong("%s, where %s is expected", it.kind, want[0])
		return d.skip(it)
	}
	if it.kind == null {
		return nil
	}
	switch v.Type() {
	case bytesType:
		v.SetBytes(it.text)
		return nil
	case timeType:
		d.time(v, it.text)
		return nil
	}
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(it.n == 1)
	case reflect.Uint64, reflect.Uint32, reflect.Uint8:
		if v.OverflowUint(it.n) {
			d.wrong("%d is too large", it.n)
		}
		v.SetUint(it.n)
	case reflect.Int, reflect.Int64:
		v.SetInt(int64(it.n))
	case reflect.Float64:
		v.SetFloat(math.Float64frombits(it.n))
	case reflect.String:
		v.SetString(string(it.text))
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), int(it.n), int(it.n)))
		return d.elements(v)
	case reflect.Array:
		if it.n != uint64(v.Len()) {
			d.wrong("%d elements, where %d are expected", it.n, v.Len())
			return d.skip(it)
		}
		return d.elements(v)
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		return d.entries(v, it.n)
	case reflect.Struct:
		return d.fields(v, it.n)
	}
	return nil
}

// skip reads what is left of a value.
func (d *decoder) skip(it item) error { return d.any(reflect.ValueOf(new(free)).Elem(), it) }

func (d *decoder) time(v reflect.Value, b []byte) {
	if len(b) != 15 || b[0] != 1 {
		d.wrong("%d bytes, where a time of 15 is expected", len(b))
		return
	}
	nanoseconds, zone := binary.BigEndian.Uint32(b[9:]), int16(binary.BigEndian.Uint16(b[13:]))
	if nanoseconds >= 1e9 || zone < -24*60 || zone > 24*60 {
		d.wrong("no time: %d nanoseconds, and a zone of %d minutes", nanoseconds, zone)
	}
	if err := v.Addr().Interface().(*time.Time).UnmarshalBinary(b); err != nil {
		d.wrong("%w", err)
	}
}

// any reads a value of any form. Only a free one may be nil.
func (d *decoder) any(v reflect.Value, it item) error {
	var into reflect.Value
	switch it.kind {
	case null:
		if v.Type() != freeType {
			d.wrong("nil among settings")
		}
		return nil
	case boolean:
		into = reflect.New(reflect.TypeFor[bool]())
	case unsigned:
		into = reflect.New(reflect.TypeFor[uint64]())
	case negative:
		into = reflect.New(reflect.TypeFor[int64]())
	case float:
		into = reflect.New(reflect.TypeFor[float64]())
	case text:
		into = reflect.New(reflect.TypeFor[string]())
	case list:
		into = reflect.New(reflect.SliceOf(v.Type()))
	case dict:
		into = reflect.New(reflect.MapOf(reflect.TypeFor[string](), v.Type()))
	}
	err := d.fill(into.Elem(), it)
	v.Set(into.Elem())
	return err
}

func (d *decoder) elements(v reflect.Value) error {
	for i := range v.Len() {
		if err := d.in(fmt.Sprintf("[%d]", i), func() error { return d.value(v.Index(i)) }); err != nil {
			return err
		}
	}
	return nil
}

// entries reads n keys and values of a free map. Their order is that of chance.
func (d *decoder) entries(v reflect.Value, n uint64) error {
	for range n {
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		if err := d.value(key); err != nil {
			return err
		}
		err := d.in(fmt.Sprintf("[%v]", key), func() error {
			if v.MapIndex(key).IsValid() {
				d.wrong("is there twice")
			}
			return d.value(value)
		})
		if err != nil {
			return err
		}
		v.SetMapIndex(key, value)
	}
	return nil
}

// fields reads the n fields of a struct: all of them, sorted by name.
func (d *decoder) fields(v reflect.Value, n uint64) error {
	fields, last := fieldsOf(v.Type()), ""
	there := make([]bool, len(fields))
	for range n {
		var name string
		if err := d.read(&name); err != nil {
			return err
		}
		err := d.in("."+name, func() error {
			if name <= last {
				d.wrong("comes after %s: fields are sorted", last)
			}
			last = name
			i, known := slices.BinarySearchFunc(fields, name, func(f field, name string) int { return strings.Compare(f.name, name) })
			obsolete := known && fields[i].log == "old" && !d.old
			if !known || obsolete {
				d.wrong("unknown field")
				return d.read(new(free))
			}
			there[i] = true
			part := v.FieldByIndex(fields[i].index)
			err := d.value(part)
			d.allowed(part, fields[i])
			return err
		})
		if err != nil {
			return err
		}
	}
	for i, f := range fields {
		onlyInSomeReleases := slices.Contains([]string{"old", "new", "fork", "ours"}, f.log)
		mayBeOmitted := d.sparse && f.log != "some" && len(f.one) == 0
		if !there[i] && !onlyInSomeReleases && !mayBeOmitted {
			d.in("."+f.name, func() error { d.wrong("is missing"); return nil })
		}
	}
	return nil
}

// allowed checks a value against the tags of its field.
func (d *decoder) allowed(v reflect.Value, f field) {
	isEmptySlice := v.Kind() == reflect.Slice && v.Len() == 0
	isEmpty := v.IsZero() || isEmptySlice
	if f.log == "some" && isEmpty {
		d.wrong("is empty")
	}
	if len(f.one) > 0 && !slices.Contains(f.one, v.String()) {
		d.wrong("%q is none of %q", v, f.one)
	}
}

// field is a field of a struct, or of one that is embedded in it.
type field struct {
	name  string
	index []int
	log   string
	one   []string
}

var fieldsByType sync.Map // by reflect.Type

func fieldsOf(t reflect.Type) []field {
	if known, ok := fieldsByType.Load(t); ok {
		return known.([]field)
	}
	var fields []field
	for _, f := range reflect.VisibleFields(t) {
		if !f.Anonymous {
			fields = append(fields, field{f.Name, f.Index, f.Tag.Get("log"), strings.Fields(f.Tag.Get("one"))})
		}
	}
	slices.SortFunc(fields, func(a, b field) int { return strings.Compare(a.name, b.name) })
	fieldsByType.Store(t, fields)
	return fields
}

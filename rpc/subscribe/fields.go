package subscribe

import (
	"errors"
	"maps"
	"reflect"
	"slices"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
)

// fields encodes or decodes the fields of one protobuf message.
//
// Each message type has one function in messages.go, which makes one call for each field, with the field's number. The same
// function serves both directions. To encode, it runs once and appends the fields that are set. To decode, it runs once for
// each field that arrives, and sets only that field. Encoding does not change the message, which may be shared.
type fields struct {
	out []byte // while encoding: the bytes so far

	// While decoding, these fields describe the field that has arrived. Its value is in varint or in bytes, depending on kind. While
	// encoding, number is 0.
	number protowire.Number
	kind   protowire.Type
	varint uint64
	bytes  []byte
	budget *int // how many more bytes of memory the decoded message may take; shared with embedded messages
	err    error
}

var (
	errMalformed  = errors.New("malformed message")
	errOverBudget = errors.New("message with too many empty elements")
)

// A decoded message may take baseMemory bytes, and memoryPerByte for each byte of its
// length. Without this limit, a short message of empty elements could fill the memory.
const (
	memoryPerByte = 32
	baseMemory    = 4 << 10
)

// decode decodes b into v. visit is the function for v's type in messages.go.
func decode[T any](b []byte, v *T, visit func(*fields, *T)) error {
	budget := memoryPerByte*len(b) + baseMemory
	return decodeInto(b, v, visit, &budget)
}

func decodeInto[T any](b []byte, v *T, visit func(*fields, *T), budget *int) error {
	f := fields{budget: budget}
	for len(b) > 0 {
		var n int
		f.number, f.kind, n = protowire.ConsumeTag(b)
		if n < 0 {
			return errMalformed
		}
		b = b[n:]
		switch f.kind {
		case protowire.VarintType:
			f.varint, n = protowire.ConsumeVarint(b)
		case protowire.BytesType:
			f.bytes, n = protowire.ConsumeBytes(b)
		default:
			n = protowire.ConsumeFieldValue(f.number, f.kind, b)
		}
		if n < 0 {
			return errMalformed
		}
		b = b[n:]
		visit(&f, v)
		if f.err != nil {
			return f.err
		}
	}
	return nil
}

// arrived reports whether field n has arrived. It sets f.err if the field has the wrong type.
func (f *fields) arrived(n protowire.Number, kind protowire.Type) bool {
	if f.number != n {
		return false
	}
	if f.kind != kind {
		f.err = errMalformed
	}
	return f.err == nil
}

// elementArrived is like fields.arrived, for a field that may be repeated. It also charges the memory for another T.
func elementArrived[T any](f *fields, n protowire.Number) bool {
	return f.arrived(n, protowire.BytesType) && f.charge(int(reflect.TypeFor[T]().Size()))
}

// charge subtracts n bytes from the memory budget. It sets f.err and returns false if the budget is exceeded.
func (f *fields) charge(n int) bool {
	*f.budget -= n
	if *f.budget < 0 {
		f.err = errOverBudget
	}
	return f.err == nil
}

func (f *fields) encoding() bool { return f.number == 0 }

// text encodes or decodes a string.
func (f *fields) text(n protowire.Number, v *string) {
	switch {
	case f.encoding():
		if *v != "" {
			f.appendText(n, *v)
		}
	case f.arrived(n, protowire.BytesType):
		*v = string(f.bytes)
	}
}

// appendText appends a string. It replaces invalid UTF-8 as encoding/json does, because other protobuf decoders refuse a whole
// message for one invalid byte, for example in the output of a check.
func (f *fields) appendText(n protowire.Number, s string) {
	if !utf8.ValidString(s) {
		s = string([]rune(s))
	}
	f.out = protowire.AppendString(protowire.AppendTag(f.out, n, protowire.BytesType), s)
}

// texts encodes or decodes a list of strings.
func (f *fields) texts(n protowire.Number, v *[]string) {
	switch {
	case f.encoding():
		for _, s := range *v {
			f.appendText(n, s)
		}
	case elementArrived[string](f, n):
		*v = append(*v, string(f.bytes))
	}
}

// flag encodes or decodes a bool.
func (f *fields) flag(n protowire.Number, v *bool) {
	switch {
	case f.encoding():
		if *v {
			f.out = protowire.AppendVarint(protowire.AppendTag(f.out, n, protowire.VarintType), 1)
		}
	case f.arrived(n, protowire.VarintType):
		*v = f.varint != 0
	}
}

// integer encodes or decodes a varint of any width. A negative number takes ten bytes.
func integer[T int | int64 | uint64](f *fields, n protowire.Number, v *T) {
	switch {
	case f.encoding():
		if *v != 0 {
			f.out = protowire.AppendVarint(protowire.AppendTag(f.out, n, protowire.VarintType), uint64(*v))
		}
	case f.arrived(n, protowire.VarintType):
		*v = T(f.varint)
	}
}

// duration encodes or decodes a google.protobuf.Duration.
func (f *fields) duration(n protowire.Number, v *time.Duration) {
	type parts struct{ seconds, nanos int64 }
	p := parts{int64(*v / time.Second), int64(*v % time.Second)}
	if f.encoding() && *v == 0 {
		return
	}
	message(f, n, &p, func(f *fields, p *parts) {
		integer(f, 1, &p.seconds)
		integer(f, 2, &p.nanos)
	})
	if wasDecoded := f.number == n; wasDecoded {
		*v = time.Duration(p.seconds)*time.Second + time.Duration(p.nanos)
	}
}

// message encodes or decodes an embedded message that is always sent.
func message[T any](f *fields, n protowire.Number, v *T, visit func(*fields, *T)) {
	switch {
	case f.encoding():
		f.out = protowire.AppendTag(f.out, n, protowire.BytesType)
		start := len(f.out)
		visit(f, v)
		// The length comes before the message, but is known only after the message is encoded.
		var length [10]byte
		f.out = slices.Insert(f.out, start, protowire.AppendVarint(length[:0], uint64(len(f.out)-start))...)
	case f.arrived(n, protowire.BytesType):
		f.err = decodeInto(f.bytes, v, visit, f.budget)
	}
}

// optional encodes or decodes an embedded message that may be absent.
func optional[T any](f *fields, n protowire.Number, v **T, visit func(*fields, *T)) {
	switch {
	case f.encoding():
		if *v != nil {
			message(f, n, *v, visit)
		}
	case elementArrived[T](f, n):
		if *v == nil {
			*v = new(T)
		}
		f.err = decodeInto(f.bytes, *v, visit, f.budget)
	}
}

// messages encodes or decodes a list of embedded messages.
func messages[T any](f *fields, n protowire.Number, v *[]T, visit func(*fields, *T)) {
	switch {
	case f.encoding():
		for i := range *v {
			message(f, n, &(*v)[i], visit)
		}
	case elementArrived[T](f, n):
		var next T
		f.err = decodeInto(f.bytes, &next, visit, f.budget)
		*v = append(*v, next)
	}
}

// pointers encodes or decodes a list of pointers to embedded messages. None of them is nil.
func pointers[T any](f *fields, n protowire.Number, v *[]*T, visit func(*fields, *T)) {
	switch {
	case f.encoding():
		for _, next := range *v {
			message(f, n, next, visit)
		}
	case elementArrived[T](f, n):
		next := new(T)
		f.err = decodeInto(f.bytes, next, visit, f.budget)
		*v = append(*v, next)
	}
}

// dictionary encodes or decodes a map with string keys. It is encoded in the order of its keys.
func dictionary[T any](f *fields, n protowire.Number, v *map[string]T, value func(*fields, protowire.Number, *T)) {
	type entry struct {
		key   string
		value T
	}
	visit := func(f *fields, e *entry) {
		f.text(1, &e.key)
		value(f, 2, &e.value)
	}
	switch {
	case f.encoding():
		if len(*v) == 0 {
			return
		}
		for _, key := range slices.Sorted(maps.Keys(*v)) {
			message(f, n, &entry{key, (*v)[key]}, visit)
		}
	case elementArrived[[2]entry](f, n): // a map takes about twice the size of its entries
		var e entry
		f.err = decodeInto(f.bytes, &e, visit, f.budget)
		if *v == nil {
			*v = map[string]T{}
		}
		(*v)[e.key] = e.value
	}
}

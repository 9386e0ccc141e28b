package reads

import (
	"io"
	"math"
	"reflect"
	"runtime"
	"slices"

	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// Weight returns how many objects a reply has, or how many KiB if that is more. It tells large answers from small ones
// before they are encoded.
func Weight(reply any) (n int) {
	if kv, ok := reply.(*wire.IndexedDirEntries); ok {
		for _, e := range kv.Entries {
			n += 1 + len(e.Value)>>10
		}
		return n
	}
	v := reflect.ValueOf(reply).Elem()
	for i := range v.NumField() {
		f := v.Field(i)
		if f.Kind() == reflect.Pointer && f.Type().Elem().Kind() == reflect.Struct && !f.IsNil() {
			n += Weight(f.Interface())
		}
		if f.Kind() == reflect.Slice || f.Kind() == reflect.Map {
			n += f.Len()
		}
	}
	return n
}

// SmallWeight is the largest weight of an answer that is encoded at once. See Weight.
const SmallWeight = 64

// Encoders encodes answers, and limits how many large ones are encoded at the same time. Small answers do not wait.
type Encoders chan struct{}

// NewEncoders returns Encoders that permit two large encodings for each processor.
func NewEncoders() Encoders { return make(Encoders, 2*runtime.GOMAXPROCS(0)) }

// run calls fill, which encodes an answer of this weight, as soon as the limit permits it.
func (e Encoders) run(weight int, fill func()) {
	if weight <= SmallWeight {
		fill()
		return
	}
	e <- struct{}{}
	defer func() { <-e }()
	fill()
}

// Encode returns an answer with the JSON that encode appends. weight is roughly the number of objects to encode: see Weight.
func (e Encoders) Encode(weight int, encode func([]byte) []byte) *Answer {
	answer, _ := e.EncodeLimited(weight, func(b []byte) ([]byte, error) { return encode(b), nil })
	return answer
}

// EncodeLimited is like Encode, for a function that fails if the JSON is too large.
func (e Encoders) EncodeLimited(weight int, encode func([]byte) ([]byte, error)) (_ *Answer, err error) {
	const usualObject = 512 // bytes
	answer := &Answer{}
	capacity := usualObject * min(max(weight, 1), SmallWeight)
	e.run(weight, func() { answer.Body, err = encode(make([]byte, 0, capacity)) })
	return answer, err
}

// longList is the weight from which the size of a list is estimated before it is encoded.
const longList = 1024

// List returns the answer with a list from reply. The list may have any size: a large one is encoded while it is sent. Routes with
// ?cached cannot use List.
func (e Encoders) List[T any](reply any, list []T, appendItem func([]byte, T) []byte) *Answer {
	weight := Weight(reply)
	answer, err := e.EncodeLimited(weight, func(b []byte) ([]byte, error) {
		if weight >= longList { // a buffer that grows step by step leaves four times its size as garbage
			size := apijson.EstimateListSize(list, appendItem)
			if size > apijson.LargeList {
				return nil, wire.ErrResponseTooLarge
			}
			b = slices.Grow(b, size+size/16)
		}
		return apijson.AppendUpTo(b, list, appendItem, apijson.LargeList)
	})
	if err != nil {
		answer.Write = func(w io.Writer) error { return apijson.WriteList(w, list, appendItem) }
		answer.WriteSize = apijson.ListSize(list, appendItem, math.MaxInt)
	}
	return answer
}

package reads

import (
	"reflect"
	"runtime"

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

// Encoders limits how many large answers are encoded at the same time. Small answers do not wait.
type Encoders chan struct{}

// NewEncoders returns Encoders that permit two large encodings for each processor.
func NewEncoders() Encoders { return make(Encoders, 2*runtime.GOMAXPROCS(0)) }

// Run calls fill, which encodes an answer of this weight, as soon as the limit permits it.
func (e Encoders) Run(weight int, fill func()) {
	if weight <= SmallWeight {
		fill()
		return
	}
	e <- struct{}{}
	defer func() { <-e }()
	fill()
}

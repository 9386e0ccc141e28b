package fsm

import (
	"fmt"
	"reflect"
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// maxDepth limits the nesting of a body.
const maxDepth = 32

// maxInit is how much the decoder allocates at once for a length that the data declares.
// Longer values grow in steps of this size, as their data is read.
const maxInit = 1 << 20

// msgpack is the encoding of one format. Any goroutine may use it. Encoders and decoders that have failed do not go back to
// their pools.
type msgpack struct {
	handle             *codec.MsgpackHandle
	encoders, decoders sync.Pool
}

// consulMsgpack is Consul's encoding of log entries and snapshots: the old msgpack types only, times in their binary form, and
// the names of fields as keys.
var consulMsgpack = newMsgpack(func(h *codec.MsgpackHandle) { h.TimeNotBuiltin, h.PositiveIntUnsigned = true, true })

func newMsgpack(adjust func(*codec.MsgpackHandle)) *msgpack {
	h := &codec.MsgpackHandle{}
	h.RawToString = true
	h.MaxDepth = maxDepth
	h.MapType = reflect.TypeFor[map[string]any]()
	h.MaxInitLen = maxInit
	h.Canonical = true // sorts the keys of maps, so that equal values have equal bytes
	h.ExplicitRelease = true
	adjust(h)
	m := &msgpack{handle: h}
	m.encoders.New = func() any {
		e := &encoder{}
		e.enc = codec.NewEncoder(&e.out, h)
		return e
	}
	m.decoders.New = func() any { return codec.NewDecoderBytes(nil, h) }
	return m
}

// buffer is the output of an encoder. It has the methods that let the encoder write without
// a buffer of its own.
type buffer struct{ b []byte }

func (o *buffer) Write(p []byte) (int, error)       { o.b = append(o.b, p...); return len(p), nil }
func (o *buffer) WriteByte(c byte) error            { o.b = append(o.b, c); return nil }
func (o *buffer) WriteString(s string) (int, error) { o.b = append(o.b, s...); return len(s), nil }

type encoder struct {
	out buffer
	enc *codec.Encoder
}

// encode appends v to b.
func (m *msgpack) encode(b []byte, v any) (_ []byte, err error) {
	defer catch(&err)
	e := m.encoders.Get().(*encoder)
	e.out.b = b
	e.enc.Reset(&e.out)
	if err := e.enc.Encode(v); err != nil {
		return nil, err
	}
	b, e.out.b = e.out.b, nil
	m.encoders.Put(e)
	return b, nil
}

// decode decodes the value at the beginning of b into v, and returns its length. v does not refer to the memory of b.
func (m *msgpack) decode(b []byte, v any) (n int, err error) {
	dec := m.decoders.Get().(*codec.Decoder)
	dec.ResetBytes(b)
	if err := decodeNext(dec, v); err != nil {
		return 0, err
	}
	n = dec.NumBytesRead()
	dec.ResetBytes(nil)
	m.decoders.Put(dec)
	return n, nil
}

// decodeConsul decodes the value at the beginning of b into v. Like Consul, it ignores what follows.
func decodeConsul(b []byte, v any) error {
	_, err := consulMsgpack.decode(b, v)
	return err
}

func decodeNext(dec *codec.Decoder, v any) (err error) {
	defer catch(&err)
	return dec.Decode(v)
}

// catch is deferred. It turns a panic of the library into an error.
func catch(err *error) {
	if p := recover(); p != nil {
		*err = fmt.Errorf("%v", p)
	}
}

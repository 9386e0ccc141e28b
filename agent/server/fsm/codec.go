package fsm

import (
	"fmt"
	"reflect"
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/plural"
)

// maxDepth limits the nesting of a body.
const maxDepth = 32

// maxInit is how much the decoder allocates at once for a length that the data declares.
// Longer values grow in steps of this size, as their data is read.
const maxInit = 1 << 20

func newHandle() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{}
	h.RawToString = true
	h.WriteExt = true
	h.MaxDepth = maxDepth
	h.MapType = reflect.TypeFor[map[string]any]()
	h.MaxInitLen = maxInit
	h.Canonical = true // sorts the keys of maps, so that equal values have equal bytes
	h.ExplicitRelease = true
	return h
}

var handle = newHandle()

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

func newEncoder(h *codec.MsgpackHandle) *encoder {
	e := &encoder{}
	e.enc = codec.NewEncoder(&e.out, h)
	return e
}

var (
	encoders = sync.Pool{New: func() any { return newEncoder(handle) }}
	decoders = sync.Pool{New: func() any { return codec.NewDecoderBytes(nil, handle) }}
)

// encode appends v to b, encoded for format 1.
func encode(b []byte, v any) ([]byte, error) { return encodeWith(&encoders, b, v) }

// encodeWith appends v to b with an encoder from a pool. An encoder that has failed does not go back there.
func encodeWith(pool *sync.Pool, b []byte, v any) (_ []byte, err error) {
	e := pool.Get().(*encoder)
	e.out.b = b
	defer func() {
		e.out.b = nil
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
		if err == nil {
			pool.Put(e)
		}
	}()
	e.enc.Reset(&e.out)
	if err := e.enc.Encode(v); err != nil {
		return nil, err
	}
	return e.out.b, nil
}

// decodeWhole decodes b, which is of format 1, into v. It returns an error if bytes are left over. The
// decoded value does not refer to the memory of b.
func decodeWhole(b []byte, v any) error {
	n, err := decodeWith(&decoders, b, v)
	if err == nil && n != len(b) {
		return fmt.Errorf("%s too many", plural.Count(len(b)-n, "byte"))
	}
	return err
}

// decodeWith decodes the value at the beginning of b into v with a decoder from a pool. It returns the length
// of the value.
func decodeWith(pool *sync.Pool, b []byte, v any) (n int, err error) {
	dec := pool.Get().(*codec.Decoder)
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
		if err == nil {
			dec.ResetBytes(nil)
			pool.Put(dec)
		}
	}()
	dec.ResetBytes(b)
	err = dec.Decode(v)
	return dec.NumBytesRead(), err
}

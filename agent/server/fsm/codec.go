package fsm

import (
	"bytes"
	"reflect"
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc/wire"
)

// maxInit is how much the decoder allocates at once for a length that the data declares.
// Longer values grow in steps of this size, as their data is read.
const maxInit = 1 << 20

// msgpack encodes and decodes values. It is safe for concurrent use. An encoder or decoder that has failed is not
// returned to its pool.
type msgpack struct {
	handle             *codec.MsgpackHandle
	encoders, decoders sync.Pool
}

// consulMsgpack is Consul's encoding of log entries and snapshots: the old msgpack types only, times in their binary form, and
// the names of fields as keys.
var consulMsgpack = newMsgpack()

func newMsgpack() *msgpack {
	h := &codec.MsgpackHandle{}
	h.RawToString, h.TimeNotBuiltin, h.PositiveIntUnsigned = true, true, true
	h.MaxDepth = wire.MaxStoredDepth
	h.MapType = reflect.TypeFor[map[string]any]()
	h.MaxInitLen = maxInit
	h.Canonical = true // sorts the keys of maps, so that equal values have equal bytes
	h.ExplicitRelease = true
	m := &msgpack{handle: h}
	m.encoders.New = func() any {
		e := &encoder{}
		e.enc = codec.NewEncoder(&e.out, h)
		return e
	}
	m.decoders.New = func() any { return codec.NewDecoderBytes(nil, h) }
	return m
}

type encoder struct {
	out bytes.Buffer
	enc *codec.Encoder
}

// encode appends v to b.
func (m *msgpack) encode(b []byte, v any) ([]byte, error) {
	e := m.encoders.Get().(*encoder)
	e.out = *bytes.NewBuffer(b)
	e.enc.Reset(&e.out)
	if err := e.enc.Encode(v); err != nil {
		return nil, err
	}
	b = e.out.Bytes()
	e.out = bytes.Buffer{} // the pooled encoder must not keep the caller's memory
	m.encoders.Put(e)
	return b, nil
}

// decode decodes the value at the beginning of b into v, and returns its length. v does not refer to the memory of b.
func (m *msgpack) decode(b []byte, v any) (n int, err error) {
	dec := m.decoders.Get().(*codec.Decoder)
	dec.ResetBytes(b)
	if err := dec.Decode(v); err != nil {
		return 0, err
	}
	n = dec.NumBytesRead()
	dec.ResetBytes(nil)
	m.decoders.Put(dec)
	return n, nil
}

// encodeConsul appends v to b, in Consul's encoding. KV entries take the fast path of keycodec.go.
func encodeConsul(b []byte, v any) ([]byte, error) {
	if fitsKeyCodec(v) {
		return appendKeys(b, v), nil
	}
	return consulMsgpack.encode(b, v)
}

// decodeConsul decodes the value at the beginning of b into v. Like Consul, it ignores what follows.
func decodeConsul(b []byte, v any) error {
	_, err := cutConsul(b, v)
	return err
}

// cutConsul is like decodeConsul, and returns what follows the value.
func cutConsul(b []byte, v any) (rest []byte, err error) {
	if rest, decodedByFastPath := readKeys(b, v); decodedByFastPath {
		return rest, nil
	}
	n, err := consulMsgpack.decode(b, v)
	return b[n:], err
}

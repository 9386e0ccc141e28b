// Package codec encodes and decodes the msgpack messages of a conversation. It checks the size, depth and number of elements of a message
// before the decoder sees it (scan.go), and allocates memory only for bytes that have arrived.
//
// A server has thousands of idle conversations, so a Codec and its buffers come from pools, and large buffers are given back after each message.
package codec

import (
	"bufio"
	"io"
	"reflect"
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc/internal/buffer"
	"lictor/rpc/wire"
)

// maxInit is how much memory the decoder allocates at once for a value, in bytes. Longer
// values are copied each time they grow by this amount. The declared lengths can be
// trusted, because the scanner has read the whole message before it is decoded.
const maxInit = 1 << 20

// newHandle returns the msgpack settings of the wire format: only the old msgpack types, times in their binary form, and
// strings for raw values that have no Go type.
func newHandle() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{}
	h.RawToString = true
	h.WriteExt = false
	h.TimeNotBuiltin = true
	h.MaxDepth = wire.MaxStoredDepth // for replies; the scanner has a lower limit for requests
	h.MaxInitLen = maxInit
	h.MapType = reflect.TypeFor[map[string]any]()
	h.ExplicitRelease = true
	return h
}

var handle = newHandle()

// RequestHeader comes before the body of a request.
type RequestHeader struct {
	ServiceMethod string
	Seq           uint64
	WriteID       []byte `codec:",omitempty"` // see rpc.WriteID
}

// ResponseHeader comes before the body of a response.
type ResponseHeader struct {
	ServiceMethod string
	Seq           uint64
	Error         string
	WriteStatus   []byte `codec:",omitempty"` // only if the request has a WriteID
	// Size is the size of a large body, so that the caller can refuse the body before it arrives. Otherwise it is 0.
	Size uint64 `codec:",omitempty"`
}

// Codec holds the buffers with which a conversation reads and writes
// messages. Conversations share them through a pool. Only one goroutine may use it at a
// time.
type Codec struct {
	br   *bufio.Reader
	scan scanner
	head []byte // the last header that was read, not decoded
	body []byte // the last body that was read, not decoded
	out  outBuf // the message to send
}

// readBuffer holds most requests. It is small, because each blocking query keeps one on both agents.
const readBuffer = 1 << 10

// A Codec takes an encoder or a decoder only for one object. After an error, neither goes back to its pool.
var (
	codecs   = sync.Pool{New: func() any { return &Codec{br: bufio.NewReaderSize(nil, readBuffer)} }}
	encoders = sync.Pool{New: func() any { return codec.NewEncoder(&outBuf{}, handle) }}
	decoders = sync.Pool{New: func() any { return codec.NewDecoderBytes(nil, handle) }}
)

// Get returns a Codec from the pool that reads from r. The caller must release it.
func Get(r io.Reader) *Codec {
	w := codecs.Get().(*Codec)
	w.br.Reset(r)
	return w
}

// Release gives the Codec back to the pool. The caller must not use it again.
func (w *Codec) Release() {
	w.br.Reset(nil)
	w.Trim()
	w.out.reserve = nil
	codecs.Put(w)
}

// Trim gives back large buffers.
func (w *Codec) Trim() {
	w.head, w.body, w.out.b = buffer.Shrink(w.head), buffer.Shrink(w.body), buffer.Shrink(w.out.b)
}

package rpc

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"reflect"
	"slices"
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc/wire"
)

// This file encodes and decodes the msgpack messages of a conversation. A server has thousands of idle conversations, so their
// buffers come from pools, and large buffers are given back after each message.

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

// requestHeader and responseHeader come before each body.
type requestHeader struct {
	ServiceMethod string
	Seq           uint64
	WriteID       []byte `codec:",omitempty"` // see writeid.go
}

type responseHeader struct {
	ServiceMethod string
	Seq           uint64
	Error         string
	WriteStatus   []byte `codec:",omitempty"` // only if the request has a WriteID
	// Size is the size of a large body, so that the caller can refuse the body before it arrives. Otherwise it is 0.
	Size uint64 `codec:",omitempty"`
}

// emptyMap is an empty msgpack map. It is the body of errors, and of handlers without a
// reply.
const emptyMap = 0x80

// outBuf is the buffer in which messages are built. It has all the methods that the encoder
// needs to write into it directly.
type outBuf struct {
	b []byte
	// reserve, if not nil, is called before b grows beyond sharedBufferSize.
	reserve func(n int) error
	err     error // the error of reserve; the encoder would keep only its text
}

func (o *outBuf) Write(p []byte) (int, error) {
	if err := o.grow(len(p)); err != nil {
		return 0, err
	}
	o.b = append(o.b, p...)
	return len(p), nil
}

func (o *outBuf) WriteByte(c byte) error {
	if err := o.grow(1); err != nil {
		return err
	}
	o.b = append(o.b, c)
	return nil
}

func (o *outBuf) WriteString(s string) (int, error) {
	if err := o.grow(len(s)); err != nil {
		return 0, err
	}
	o.b = append(o.b, s...)
	return len(s), nil
}

// grow makes room for n more bytes.
func (o *outBuf) grow(n int) error {
	if len(o.b)+n <= cap(o.b) {
		return nil
	}
	return o.enlarge(n)
}

// enlarge replaces the buffer with one that has room for n more bytes. It returns an error if reserve refuses the memory.
func (o *outBuf) enlarge(n int) error {
	size := max(len(o.b)+n, cap(o.b)+cap(o.b)/2, 512)
	if size > sharedBufferSize && o.reserve != nil {
		if o.err == nil { // the encoder may go on after an error
			o.err = o.reserve(size)
		}
		if o.err != nil {
			return o.err
		}
	}
	o.b = withCapacity(o.b, size-len(o.b))
	return nil
}

// wireState holds the buffers and codecs with which a conversation reads and writes
// messages. Conversations share them through a pool. Only one goroutine may use it at a
// time.
type wireState struct {
	br   *bufio.Reader
	scan scanner
	head []byte // the last header that was read, not decoded
	body []byte // the last body that was read, not decoded
	out  outBuf // the message to send
	enc  *codec.Encoder
	dec  *codec.Decoder
}

const (
	readBuffer = 4 << 10
	// maxIdleBuffer is the largest buffer that a conversation keeps while it waits.
	maxIdleBuffer = 4 << 10
	// sharedBufferSize is the size of the buffers in sharedBuffers. Larger buffers are not kept.
	sharedBufferSize = 64 << 10
)

// sharedBuffers is a pool of buffers of sharedBufferSize bytes.
var sharedBuffers = sync.Pool{New: func() any { return new([sharedBufferSize]byte) }}

// withCapacity returns b with room for n more bytes.
func withCapacity(b []byte, n int) []byte {
	need := len(b) + n
	if need <= cap(b) {
		return b
	}
	if need > maxIdleBuffer && need <= sharedBufferSize {
		return append(sharedBuffers.Get().(*[sharedBufferSize]byte)[:0], b...)
	}
	larger := slices.Grow(b, n)
	shrinkBuffer(b) // only to give the old buffer back, if it is from sharedBuffers
	return larger
}

// shrinkBuffer returns b with length zero if b is small. For a larger buffer it returns nil, after it has put the buffer back
// into sharedBuffers if its capacity is sharedBufferSize.
func shrinkBuffer(b []byte) []byte {
	if cap(b) <= maxIdleBuffer {
		return b[:0]
	}
	if cap(b) == sharedBufferSize {
		sharedBuffers.Put((*[sharedBufferSize]byte)(b[:sharedBufferSize]))
	}
	return nil
}

var wirePool = sync.Pool{New: func() any {
	w := &wireState{br: bufio.NewReaderSize(nil, readBuffer)}
	w.enc = codec.NewEncoder(&w.out, handle)
	w.dec = codec.NewDecoderBytes(nil, handle)
	return w
}}

// getWire returns a wireState from the pool that reads from r. The caller must release it.
func getWire(r io.Reader) *wireState {
	w := wirePool.Get().(*wireState)
	w.br.Reset(r)
	return w
}

// release gives the state back to the pool. The caller must not use it again.
func (w *wireState) release() {
	w.br.Reset(nil)
	w.trim()
	w.out.reserve = nil
	wirePool.Put(w)
}

// trim gives back large buffers.
func (w *wireState) trim() {
	if cap(w.body) > maxIdleBuffer {
		w.dec.ResetBytes([]byte{}) // the decoder refers to its last input, and ignores nil
	}
	w.head, w.body, w.out.b = shrinkBuffer(w.head), shrinkBuffer(w.body), shrinkBuffer(w.out.b)
}

// compose begins a new message in w.out, with these objects.
func (w *wireState) compose(objects ...any) error {
	w.out.b = w.out.b[:0]
	for _, v := range objects {
		if err := w.encode(v); err != nil {
			return err
		}
	}
	return nil
}

// encode appends v to the message in w.out. After an error the message is as it was before.
func (w *wireState) encode(v any) (err error) {
	before := len(w.out.b)
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
		if err != nil {
			w.out.b = w.out.b[:before]
			err = cmp.Or(w.out.err, fmt.Errorf("rpc: encode %T: %w", v, err))
			w.out.err = nil
			w.enc = codec.NewEncoder(&w.out, handle)
		}
	}()
	if v == nil {
		w.out.b = append(w.out.b, emptyMap)
		return nil
	}
	w.enc.Reset(&w.out)
	return w.enc.Encode(v)
}

// encodedSize returns how many bytes an object has. It stops counting once the result exceeds limit.
func encodedSize(v any, limit int) (int, error) {
	w := countingWriter{limit: limit}
	if err := codec.NewEncoder(&w, handle).Encode(v); err != nil && w.n <= limit {
		return 0, fmt.Errorf("rpc: encode %T: %w", v, err)
	}
	return w.n, nil
}

// countingWriter has all the methods that the encoder needs to write into it directly.
type countingWriter struct{ n, limit int }

func (w *countingWriter) Write(p []byte) (int, error)       { return len(p), w.add(len(p)) }
func (w *countingWriter) WriteString(s string) (int, error) { return len(s), w.add(len(s)) }
func (w *countingWriter) WriteByte(byte) error              { return w.add(1) }

func (w *countingWriter) add(n int) error {
	w.n += n
	if w.n > w.limit {
		return errTooLarge
	}
	return nil
}

// readHeader reads a header of at most limit bytes into v. It calls beforeBlock, which may be nil, before the first read
// that may block.
func (w *wireState) readHeader(limit int, beforeBlock func(), v any) (err error) {
	w.scan.reset(limit, maxElements)
	w.head, err = readObject(w.br, w.head[:0], &w.scan, beforeBlock, nil)
	if err != nil {
		return err
	}
	if !isMap(w.head[0]) {
		return fmt.Errorf("%w: the header is not a map", errMalformed)
	}
	if err := w.decode(w.head, v); err != nil {
		return fmt.Errorf("%w: %w", errMalformed, err)
	}
	return nil
}

// decode decodes one object into v. A scanner must have accepted the object.
func (w *wireState) decode(b []byte, v any) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
		if err != nil {
			// The decoder's own text may quote what the peer sent.
			err = fmt.Errorf("rpc: decode %T: %q", v, clip(err.Error(), 128))
			w.dec = codec.NewDecoderBytes(nil, handle)
		}
	}()
	w.dec.ResetBytes(b)
	return w.dec.Decode(v)
}

// AppendObject appends v to b as one msgpack object. It is for the protocols of the port
// that are not conversations.
func AppendObject(b []byte, v any) ([]byte, error) {
	w := getWire(nil)
	defer w.release()
	if err := w.encode(v); err != nil {
		return b, err
	}
	return append(b, w.out.b...), nil
}

// ReadObject reads one msgpack object of at most limit bytes and decodes it into v. It
// leaves the bytes after it in r. It allocates memory only for bytes that have arrived.
func ReadObject(r *bufio.Reader, limit int, v any) error {
	w := getWire(nil)
	defer w.release()
	w.scan.reset(limit, maxElements)
	var err error
	w.body, err = readObject(r, w.body[:0], &w.scan, nil, nil)
	if err != nil {
		return unexpected(err)
	}
	return w.decode(w.body, v)
}

package codec

import (
	"bufio"
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc/internal/buffer"
)

// This file composes the messages that a Codec sends.

const (
	// MaxComposed is the size of the largest buffer for a reply. A larger reply is encoded while it is sent: see EncodeTo.
	MaxComposed = 16 << 20
	// AnnouncedSize is the size from which a server announces the size of a reply.
	AnnouncedSize = buffer.SharedSize
)

// Compose begins a new message, with these objects.
func (w *Codec) Compose(objects ...any) error {
	w.out.b = w.out.b[:0]
	for _, v := range objects {
		if err := w.encode(v); err != nil {
			return err
		}
	}
	return nil
}

// Message returns the composed message. It is valid until the next message is composed or dropped, or the buffers are given back.
func (w *Codec) Message() []byte { return w.out.b }

// DropMessage forgets the composed message, and gives back its buffer if that is large.
func (w *Codec) DropMessage() { w.out.b = buffer.Shrink(w.out.b) }

// ReserveWith makes Compose call reserve before the buffer of a message grows to n bytes, if n is large. Compose returns the error of reserve.
func (w *Codec) ReserveWith(reserve func(n int) error) { w.out.reserve = reserve }

// AnnounceSize replaces the header of the composed reply with one that has the size of its body.
func (w *Codec) AnnounceSize(head *ResponseHeader) error {
	before, err := EncodedSize(head, math.MaxInt)
	if err != nil {
		return err
	}
	head.Size = uint64(len(w.out.b) - before)
	announcing := Get(nil)
	defer announcing.Release()
	err = announcing.Compose(head)
	w.out.b = slices.Replace(w.out.b, 0, before, announcing.Message()...)
	return err
}

// EncodeTo encodes a reply into out, without composing it first, and flushes out.
func EncodeTo(out *bufio.Writer, head *ResponseHeader, body any) error {
	enc := codec.NewEncoder(out, handle)
	return cmp.Or(enc.Encode(head), enc.Encode(body), out.Flush())
}

// encode appends v to the message in w.out. After an error the message is as it was before.
func (w *Codec) encode(v any) (err error) {
	before := len(w.out.b)
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
		if err != nil {
			w.out.b = w.out.b[:before]
			err = cmp.Or(w.out.err, fmt.Errorf("rpc: encode %T: %w", v, err))
			w.out.err = nil
		}
	}()
	if v == nil {
		w.out.b = append(w.out.b, emptyMap)
		return nil
	}
	enc := encoders.Get().(*codec.Encoder)
	enc.Reset(&w.out)
	if err := enc.Encode(v); err != nil {
		return err
	}
	encoders.Put(enc)
	return nil
}

// emptyMap is an empty msgpack map. It is the body of errors, and of handlers without a
// reply.
const emptyMap = 0x80

// outBuf is the buffer in which messages are built. It has all the methods that the encoder
// needs to write into it directly.
type outBuf struct {
	b []byte
	// reserve, if not nil, is called before b grows beyond buffer.SharedSize.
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
	size := buffer.SizeFor(max(len(o.b)+n, cap(o.b)+cap(o.b)/2, 512))
	if size > buffer.SharedSize && o.reserve != nil {
		if o.err == nil { // the encoder may go on after an error
			o.err = o.reserve(size)
		}
		if o.err != nil {
			return o.err
		}
	}
	o.b = buffer.Grow(o.b, size-len(o.b))
	return nil
}

// EncodedSize returns how many bytes an object has. It stops counting once the result exceeds limit.
func EncodedSize(v any, limit int) (int, error) {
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
		return ErrTooLarge
	}
	return nil
}

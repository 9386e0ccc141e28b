package codec

import (
	"bufio"
	"fmt"
	"io"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/internal/text/clip"
	"lictor/rpc/internal/buffer"
)

// This file reads the messages that a Codec receives. A body is read as bytes first, and is decoded when its type is known.

// MaxResponseHeader bounds the header of a response, error text included.
const MaxResponseHeader = 64 << 10

// HasInput reports whether bytes have arrived that belong to no message that was read.
func (w *Codec) HasInput() bool { return w.br.Buffered() > 0 }

// AwaitInput returns when HasInput is true, or the read has failed.
func (w *Codec) AwaitInput() error {
	_, err := w.br.Peek(1)
	return err
}

// ReadHeader reads a header of at most limit bytes into v. It calls beforeBlock, which may be nil, before the first read
// that may block.
func (w *Codec) ReadHeader(limit int, beforeBlock func(), v any) (err error) {
	w.scan.reset(limit, maxElements)
	w.head, err = readObject(w.br, w.head[:0], &w.scan, beforeBlock, nil)
	if err != nil {
		return err
	}
	if !isMap(w.head[0]) {
		return fmt.Errorf("%w: the header is not a map", ErrMalformed)
	}
	if err := decode(w.head, v); err != nil {
		return fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return nil
}

// RequestElements returns how many elements a request body of at most limit bytes may have. The number grows with limit, so that a higher
// limit for the size also permits longer lists.
func RequestElements(limit int) int {
	const bytesPerElement = 8 // as with the default limit
	return max(maxElements, limit/bytesPerElement)
}

// ReadRequestBody reads a body of at most limit bytes. beforeBlock is as in ReadHeader. It calls shouldKeep after each part of the body.
// Once shouldKeep returns false, it reads the body to its end and discards it.
func (w *Codec) ReadRequestBody(limit int, beforeBlock func(), shouldKeep func() bool) (err error) {
	w.scan.reset(limit, RequestElements(limit))
	w.body, err = readObject(w.br, w.body[:0], &w.scan, beforeBlock, shouldKeep)
	return err
}

// ReadReplyBody reads a body of at most limit bytes. announced is ResponseHeader.Size.
func (w *Codec) ReadReplyBody(limit, announced int) (err error) {
	w.scan.reset(limit, max(limit/bytesPerElement, minReplyElements))
	w.scan.expected = announced
	w.scan.anyDepth = true // the decoder applies the depth limit for stored data
	w.body, err = readObject(w.br, w.body[:0], &w.scan, nil, nil)
	return UnexpectedEOF(err)
}

// ReadBodyFrom reads a body of at most limit bytes from r, in place of the Codec's own reader.
func (w *Codec) ReadBodyFrom(r *bufio.Reader, limit int) (err error) {
	w.scan.reset(limit, maxElements)
	w.body, err = readObject(r, w.body[:0], &w.scan, nil, nil)
	return UnexpectedEOF(err)
}

// BodyLength returns a lower bound for the size of the current body in bytes, from the part that has arrived.
func (w *Codec) BodyLength() int { return w.scan.length() }

// BodyMemory estimates the memory for the current body, raw and decoded together, from the part that has arrived.
func (w *Codec) BodyMemory() int64 { return w.scan.memory() }

// DropBody forgets the current body, and gives back its buffer if that is large.
func (w *Codec) DropBody() { w.body = buffer.Shrink(w.body) }

// SkipBody reads a body of almost any size, and keeps nothing of it.
func (w *Codec) SkipBody() error {
	w.scan.reset(maxSkipped, maxSkipped)
	return w.SkipRest(nil)
}

// SkipRest discards the rest of a body that has exceeded a limit, so that the next message can be read. beforeBlock is as in ReadHeader.
func (w *Codec) SkipRest(beforeBlock func()) error {
	sc := &w.scan
	sc.limit, sc.elements, sc.anyDepth = maxSkipped, maxSkipped, true
	switch {
	case sc.length() > maxSkipped:
		return ErrTooLarge
	case sc.complete():
		return nil
	}
	_, err := readObject(w.br, nil, sc, beforeBlock, func() bool { return false })
	return err
}

// DecodeBody decodes the body that was read last into v. It may be called more than once.
func (w *Codec) DecodeBody(v any) error { return decode(w.body, v) }

// decode decodes one object into v. A scanner must have accepted the object.
func decode(b []byte, v any) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
		if err != nil {
			// The decoder's own text may quote what the peer sent.
			err = fmt.Errorf("rpc: decode %T: %q", v, clip.To(err.Error(), 128))
		}
	}()
	dec := decoders.Get().(*codec.Decoder)
	dec.ResetBytes(b)
	if err := dec.Decode(v); err != nil {
		return err
	}
	dec.ResetBytes([]byte{}) // the decoder refers to its last input, and ignores nil
	decoders.Put(dec)
	return nil
}

// UnexpectedEOF turns io.EOF into io.ErrUnexpectedEOF.
func UnexpectedEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

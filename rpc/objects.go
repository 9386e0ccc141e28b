package rpc

import (
	"bufio"
	"errors"
	"fmt"

	"lictor/rpc/internal/codec"
)

// This file is for the protocols of the port that are not conversations, and send single msgpack objects.

// AppendObject appends v to b as one msgpack object.
func AppendObject(b []byte, v any) ([]byte, error) {
	w := codec.Get(nil)
	defer w.Release()
	if err := w.Compose(v); err != nil {
		return b, err
	}
	return append(b, w.Message()...), nil
}

// ReadObject reads one msgpack object of at most limit bytes and decodes it into v. It
// leaves the bytes after it in r. It allocates memory only for bytes that have arrived.
func ReadObject(r *bufio.Reader, limit int, v any) error {
	w := codec.Get(nil)
	defer w.Release()
	if err := w.ReadBodyFrom(r, limit); err != nil {
		return err
	}
	return w.DecodeBody(v)
}

// ErrBadObject is wrapped by the error of ScanObject for bytes that it refuses.
var ErrBadObject = errors.New("refused")

// ScanObject is like ReadObject, but returns the bytes of the object, for a caller with a decoder of its own.
// It returns io.EOF only if nothing was read.
func ScanObject(r *bufio.Reader, limit int) ([]byte, error) {
	b, err := codec.Scan(r, limit)
	switch {
	case codec.Malformed(err):
		err = fmt.Errorf("%w: %w", ErrBadObject, err)
	case len(b) > 0:
		err = codec.UnexpectedEOF(err)
	}
	return b, err
}

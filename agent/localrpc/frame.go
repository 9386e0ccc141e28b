package localrpc

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"reflect"
	"syscall"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc"
)

// maxDepth is the maximum nesting of maps and arrays. Requests need 3 levels.
const maxDepth = 8

var errFields = errors.New("message is not a map with the fields and types that belong there")

// handle has the msgpack settings of Serf, in which strings and byte slices are different
// types.
var handle = func() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{}
	h.WriteExt = true
	h.RawToString = true
	h.TimeNotBuiltin = true
	h.MaxDepth = maxDepth + 1 // the codec refuses this depth and greater ones
	h.MaxInitLen = 1 << 10
	h.MapType = reflect.TypeFor[map[string]any]()
	return h
}()

// encodeFrame encodes a header and, if it is not nil, a body.
func encodeFrame(head, body any) ([]byte, error) {
	var b bytes.Buffer
	enc := codec.NewEncoder(&b, handle)
	err := enc.Encode(head)
	if err == nil && body != nil {
		err = enc.Encode(body)
	}
	return b.Bytes(), err
}

// readInto reads one object of at most limit bytes into v, and returns its size. Memory grows only with the bytes
// that arrive, not with the lengths that the object declares.
func readInto(br *bufio.Reader, v any, limit int) (int, error) {
	b, err := rpc.ScanObject(br, limit)
	if err == nil && codec.NewDecoderBytes(b, handle).Decode(v) != nil {
		err = errFields // the text of the decoder's error could contain a key
	}
	return len(b), err
}

// isReset returns whether err means that the peer has gone away without closing properly.
func isReset(err error) bool {
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) ||
		errors.Is(err, net.ErrClosed) || errors.Is(err, io.ErrUnexpectedEOF)
}

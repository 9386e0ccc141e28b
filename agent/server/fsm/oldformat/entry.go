package oldformat

import (
	"fmt"
	"reflect"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// A log entry of format 1 is a type byte, the byte 1, and a body in msgpack.

// IsEntry reports whether a log entry has format 1. In format 2, the second byte begins a msgpack or protobuf value, and is never 1.
func IsEntry(entry []byte) bool { return len(entry) >= 2 && entry[1] == 1 }

// DecodeEntry decodes the body of an entry of format 1. body points to an empty request of the entry's type.
func DecodeEntry(entry []byte, body any) error { return decodeBody(entry[2:], body) }

// These bodies of entries and records differ from those of format 2. KV bodies are arrays, without field names.
type (
	kvRequest struct {
		_struct     bool `codec:",toarray"` //lint:ignore U1000 the codec reads it
		Op          wire.KVOp
		Key         string
		Value       []byte
		Flags       uint64
		Session     string
		ModifyIndex uint64
	}
	coordinateBatch struct{ Updates []*wire.Coordinate }
	kvRecord        struct {
		_struct                bool `codec:",toarray"` //lint:ignore U1000 the codec reads it
		Key                    string
		Value                  []byte
		Flags, LockIndex       uint64
		Session                string
		CreateIndex, ModifyIdx uint64
	}
)

// decodeBody decodes the body of an entry or a record.
func decodeBody(b []byte, body any) (err error) {
	switch m := body.(type) {
	case *wire.KVSRequest:
		var old kvRequest
		err = unmarshal(b, &old)
		m.Op, m.DirEnt = old.Op, wire.DirEntry{Key: old.Key, Value: old.Value, Flags: old.Flags, Session: old.Session}
		m.DirEnt.ModifyIndex = old.ModifyIndex
	case *[]*wire.Coordinate:
		var old coordinateBatch
		err = unmarshal(b, &old)
		*m = old.Updates
	case *wire.DirEntry:
		var old kvRecord
		err = unmarshal(b, &old)
		*m = wire.DirEntry{Key: old.Key, Value: old.Value, Flags: old.Flags, LockIndex: old.LockIndex, Session: old.Session}
		m.CreateIndex, m.ModifyIndex = old.CreateIndex, old.ModifyIdx
	default:
		err = unmarshal(b, body)
	}
	return err
}

const (
	maxDepth = 32      // limits the nesting of a body
	maxInit  = 1 << 20 // how much the decoder allocates at once for a length that the data declares
)

var handle = func() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{WriteExt: true}
	h.RawToString, h.MapType = true, reflect.TypeFor[map[string]any]()
	h.MaxDepth, h.MaxInitLen = maxDepth, maxInit
	return h
}()

// unmarshal decodes b into v, which then does not refer to the memory of b. It returns an error if bytes are left over.
func unmarshal(b []byte, v any) error {
	dec := codec.NewDecoderBytes(b, handle)
	if err := dec.Decode(v); err != nil {
		return err
	}
	if rest := len(b) - dec.NumBytesRead(); rest != 0 {
		return fmt.Errorf("%s too many", plural.Count(rest, "byte"))
	}
	return nil
}

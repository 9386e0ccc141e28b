package wire

import (
	"bytes"
	"slices"
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// JSON is the body of a response of the HTTP API, which a server sends in place of the objects of a reply: see QueryOptions.WantJSON.
//
// On the wire it is a list of parts. So a server can encode the JSON while it encodes the message, and needs no memory for it
// beyond that of any other reply.
type JSON struct {
	Body  []byte    // may be shared, so nobody may change it
	Parts JSONParts // replaces Body in a reply that is about to be sent
}

// JSONParts is a JSON text that is encoded part by part.
type JSONParts interface {
	NumParts() int
	AppendPart(b []byte, i int) []byte
}

// maxJSONPart is the size of the parts into which a Body is cut. The decoder copies a larger value several times.
const maxJSONPart = 1 << 20

func (j *JSON) CodecEncodeSelf(e *codec.Encoder) {
	if j.Parts == nil {
		e.MustEncode(slices.Collect(slices.Chunk(j.Body, maxJSONPart)))
		return
	}
	parts := make([]jsonPart, j.Parts.NumParts())
	for i := range parts {
		parts[i] = jsonPart{j.Parts, i}
	}
	e.MustEncode(parts)
}

func (j *JSON) CodecDecodeSelf(d *codec.Decoder) {
	var parts [][]byte
	d.MustDecode(&parts)
	if len(parts) == 1 {
		j.Body = parts[0]
	} else {
		j.Body = bytes.Join(parts, nil)
	}
}

// jsonPart encodes one part of a text as bytes.
type jsonPart struct {
	text  JSONParts
	index int
}

var partBuffers = sync.Pool{New: func() any { return new([]byte) }}

func (p *jsonPart) CodecEncodeSelf(e *codec.Encoder) {
	buffer := partBuffers.Get().(*[]byte)
	*buffer = p.text.AppendPart((*buffer)[:0], p.index)
	e.MustEncode(buffer)
	if cap(*buffer) <= maxJSONPart {
		partBuffers.Put(buffer)
	}
}

// CodecDecodeSelf only completes the interface codec.Selfer: JSON decodes its parts as bytes.
func (p *jsonPart) CodecDecodeSelf(*codec.Decoder) {}

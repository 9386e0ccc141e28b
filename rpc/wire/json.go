package wire

import (
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// JSON is the body of a response of the HTTP API, which a server sends in place of the objects of a reply: see QueryOptions.WantJSON.
//
// On the wire it is a part, and a part is a string or a list of parts. So a server can encode the JSON while it encodes the message, and
// needs little memory for it beyond that of any other reply.
type JSON struct {
	Body []byte   // may be shared, so nobody may change it
	Text JSONText // replaces Body in a reply that is about to be sent
}

// JSONText is JSON that is encoded in steps, such as one for each item of a list.
type JSONText interface {
	Steps() int
	AppendStep(b []byte, i int) []byte
}

func (j *JSON) CodecEncodeSelf(e *codec.Encoder) {
	if j.Text == nil {
		e.MustEncode(&j.Body)
		return
	}
	whole := jsonPart{j.Text, 0, j.Text.Steps()}
	whole.CodecEncodeSelf(e)
}

func (j *JSON) CodecDecodeSelf(d *codec.Decoder) {
	var whole any
	d.MustDecode(&whole)
	size := 0
	eachString(whole, func(s string) { size += len(s) })
	j.Body = make([]byte, 0, size)
	eachString(whole, func(s string) { j.Body = append(j.Body, s...) })
}

// eachString calls do for the strings of a decoded part, in their order.
func eachString(part any, do func(string)) {
	switch part := part.(type) {
	case string:
		do(part)
	case []byte:
		do(string(part))
	case []any:
		for _, p := range part {
			eachString(p, do)
		}
	}
}

// A string has at most stepsPerString steps. It exceeds maxString bytes only by its last step.
const (
	stepsPerString = 32
	maxString      = 1 << 20
)

// jsonPart is the steps of a text from begin up to, but not including, end.
type jsonPart struct {
	text       JSONText
	begin, end int
}

var stringBuffers = sync.Pool{New: func() any { return new([]byte) }}

func (p *jsonPart) CodecEncodeSelf(e *codec.Encoder) {
	switch {
	case p.end-p.begin > stepsPerString:
		p.encodeList(e, stepsPerString)
	case !p.encodeString(e):
		p.encodeList(e, 1)
	}
}

// encodeString encodes p as one string. It encodes nothing and returns false if that string would be too large.
func (p *jsonPart) encodeString(e *codec.Encoder) bool {
	buffer := stringBuffers.Get().(*[]byte)
	*buffer = (*buffer)[:0]
	for i := p.begin; i < p.end; i++ {
		if len(*buffer) > maxString {
			return false
		}
		*buffer = p.text.AppendStep(*buffer, i)
	}
	e.MustEncode(buffer)
	if cap(*buffer) <= maxString {
		stringBuffers.Put(buffer)
	}
	return true
}

// encodeList encodes p as a list of parts with so many steps each.
func (p *jsonPart) encodeList(e *codec.Encoder, steps int) {
	var parts []jsonPart
	for i := p.begin; i < p.end; i += steps {
		parts = append(parts, jsonPart{p.text, i, min(i+steps, p.end)})
	}
	e.MustEncode(parts)
}

// CodecDecodeSelf only completes the interface codec.Selfer: JSON decodes the parts.
func (p *jsonPart) CodecDecodeSelf(*codec.Decoder) {}

package gossip

import (
	"bytes"
	"compress/lzw"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// This file encodes and decodes the messages of memberlist and Serf, which do not export their
// own code for that. A message is one byte for its type, and a body in msgpack.

// Types of memberlist's messages that matter here.
const (
	msgPing         = 0
	msgIndirectPing = 1
	msgAck          = 2
	msgSuspect      = 3
	msgAlive        = 4
	msgDead         = 5
	msgPushPull     = 6
	msgCompound     = 7
	msgUser         = 8
	msgCompressed   = 9
	msgEncrypted    = 10
	msgCRC          = 12
	msgError        = 13
	msgLabel        = 244
)

var msgpack codec.MsgpackHandle

// message encodes a message.
func message(kind byte, body any) []byte {
	b := bytes.NewBuffer([]byte{kind})
	if err := codec.NewEncoder(b, &msgpack).Encode(body); err != nil {
		panic("gossip: cannot encode a message: " + err.Error())
	}
	return b.Bytes()
}

// decode decodes the body of a message into v.
//
// memberlist and Serf also accept a body that is an array of values, without field names. So a type that is used to
// check their messages must have the same fields in the same order, up to the last field that is checked.
func decode(body []byte, v any) error { return codec.NewDecoderBytes(body, &msgpack).Decode(v) }

// maxPacket is the maximum size of a decompressed packet. maxNesting limits the depth of messages within messages.
// memberlist nests three levels: a checksum around a compressed message around a compound message.
const (
	maxPacket  = 64 << 10
	maxNesting = 4
)

// everyMessage reports whether the predicate returns true for every message in a packet. It returns false if the packet is
// nested too deeply, or cannot be decompressed. It skips damaged parts, which memberlist drops too.
func everyMessage(packet []byte, predicate func(kind byte, body []byte) bool) bool {
	return everyNestedMessage(packet, 0, predicate)
}

// everyNestedMessage is everyMessage for a part of a packet. depth is the number of messages that enclose b.
func everyNestedMessage(b []byte, depth int, predicate func(kind byte, body []byte) bool) bool {
	if len(b) == 0 {
		return true
	}
	if depth == maxNesting {
		return false
	}
	kind, body := b[0], b[1:]
	switch kind {
	case msgCRC:
		isDamaged := len(body) < 4 || crc32.ChecksumIEEE(body[4:]) != binary.BigEndian.Uint32(body)
		return isDamaged || everyNestedMessage(body[4:], depth+1, predicate)
	case msgCompressed:
		inner, err := inflate(codec.NewDecoderBytes(body, &msgpack), maxPacket)
		return err == nil && everyNestedMessage(inner, depth+1, predicate)
	case msgCompound:
		// The body has the number of parts (1 byte), the size of each part (2 bytes each), and then the parts.
		if len(body) == 0 || len(body) < 1+2*int(body[0]) {
			return true
		}
		sizes, rest := body[1:1+2*int(body[0])], body[1+2*int(body[0]):]
		for ; len(sizes) > 0; sizes = sizes[2:] {
			n := int(binary.BigEndian.Uint16(sizes))
			if n > len(rest) {
				return true
			}
			if !everyNestedMessage(rest[:n], depth+1, predicate) {
				return false
			}
			rest = rest[n:]
		}
		return true
	}
	return predicate(kind, body)
}

// inflate reads the body of a compressed message and decompresses it.
func inflate(dec *codec.Decoder, limit int64) ([]byte, error) {
	var c struct {
		Algo uint8
		Buf  []byte
	}
	if err := dec.Decode(&c); err != nil {
		return nil, err
	}
	r := lzw.NewReader(bytes.NewReader(c.Buf), lzw.LSB, 8)
	defer r.Close()
	out, err := io.ReadAll(io.LimitReader(r, limit+1))
	if err == nil && int64(len(out)) > limit {
		err = errors.New("a compressed message is too large")
	}
	return out, err
}

// encodeTags returns tags in Serf's format: a magic byte and a map.
func encodeTags(tags map[string]string) []byte { return message(255, tags) }

// decodeTags is the reverse of encodeTags. It returns nil for tags that cannot be read.
func decodeTags(meta []byte) (tags map[string]string) {
	if len(meta) == 0 || decode(meta[1:], &tags) != nil {
		return nil
	}
	return tags
}

package gossip

import (
	"bytes"
	"compress/lzw"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"slices"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// This file encodes and recognizes the pings of a Probe, and reads the answers.

// pingMsg is memberlist's ping. It has no source address, so the answer comes back to the
// socket that sent the ping, even through NAT.
type pingMsg struct {
	SeqNo      uint32
	Node       string
	SourceNode string `codec:",omitempty"`
	// Probe marks the ping of a Probe. memberlist ignores unknown fields.
	Probe bool
}

func encodePing(seq uint32, node, from string) ([]byte, error) {
	return (&pingMsg{seq, node, from, true}).encode()
}

func (p *pingMsg) encode() ([]byte, error) {
	buf := bytes.NewBuffer([]byte{msgPing})
	err := codec.NewEncoder(buf, &codec.MsgpackHandle{}).Encode(p)
	return buf.Bytes(), err
}

// isProbe reports whether a decrypted or plaintext message is the ping of a Probe, without
// anything else in it. Such pings must not count as gossip in plaintext or under another
// key. Anybody can use the mark, but can hide nothing except a ping with it.
func isProbe(msg []byte) bool {
	if len(msg) < 2 || msg[0] != msgPing || !bytes.Contains(msg, []byte("Probe")) {
		return false
	}
	var p pingMsg
	if err := codec.NewDecoderBytes(msg[1:], &codec.MsgpackHandle{}).Decode(&p); err != nil || !p.Probe {
		return false
	}
	same, err := p.encode()
	return err == nil && bytes.Equal(same, msg)
}

// probeReply is the content of an answer.
type probeReply struct {
	acked   bool
	seq     uint32 // of an ack
	refusal bool   // an error message
}

var errProbeReply = errors.New("gossip: not an answer")

// parseReply reads a decrypted answer. It allocates at most probeBytes for each of
// probeDepth levels, whatever size the answer announces.
func parseReply(b []byte, depth int) (r probeReply, err error) {
	if len(b) < 2 || depth > probeDepth {
		return r, errProbeReply
	}
	body := b[1:]
	switch b[0] {
	case msgAck:
		var ack struct{ SeqNo uint32 }
		err = codec.NewDecoderBytes(body, &codec.MsgpackHandle{}).Decode(&ack)
		return probeReply{acked: err == nil, seq: ack.SeqNo}, err
	case msgError:
		return probeReply{refusal: true}, nil
	case msgCRC:
		if len(body) < 4 || crc32.ChecksumIEEE(body[4:]) != binary.BigEndian.Uint32(body) {
			return r, errProbeReply
		}
		return parseReply(body[4:], depth+1)
	case msgCompound: // the answer comes first, broadcasts after it
		parts := int(body[0])
		if parts == 0 || len(body) < 1+2*parts {
			return r, errProbeReply
		}
		size, rest := int(binary.BigEndian.Uint16(body[1:])), body[1+2*parts:]
		if size > len(rest) {
			return r, errProbeReply
		}
		return parseReply(rest[:size], depth+1)
	case msgCompressed:
		var c struct {
			Algo uint8
			Buf  []byte
		}
		if err := codec.NewDecoderBytes(body, &codec.MsgpackHandle{}).Decode(&c); err != nil || c.Algo != 0 {
			return r, errProbeReply
		}
		lz := lzw.NewReader(bytes.NewReader(c.Buf), lzw.LSB, 8)
		defer lz.Close()
		plain, err := io.ReadAll(io.LimitReader(lz, probeBytes))
		if err != nil {
			return r, errProbeReply
		}
		return parseReply(plain, depth+1)
	}
	return r, errProbeReply
}

// neverMsgpack is the only byte that msgpack does not use. The nonce of a Probe's
// encrypted ping begins with it. A member that accepts plaintext and lacks the key may
// take the packet for an indirect ping with the nonce as its body. Because of this byte
// it cannot decode that, and does nothing. 88 random bits remain in the nonce.
const neverMsgpack = 0xc1

// sealProbe is like seal, with a nonce that begins with neverMsgpack. The cipher chooses the
// nonce, so this takes 256 tries on average. The other results never leave the process.
func (k *keys) sealProbe(dst, msg, aad []byte) []byte {
	dst = slices.Grow(dst, sealOverhead+len(msg))
	for {
		if sealed := k.seal(dst, msg, aad); sealed[len(dst)+1] == neverMsgpack {
			return sealed
		}
	}
}

// otherKey is a key that no member has. A Probe encrypts the ping with it that should be
// refused. The key is public, so that a member can recognize the ping.
var otherKey = newKeys([]byte("no member has this gossip key..."))

// isRefusedProbe reports whether a packet that the pool's keys cannot decrypt is a Probe's
// ping under otherKey.
func isRefusedProbe(box, aad []byte) bool {
	if len(box) < sealOverhead || box[0] != sealVersion || box[1] != neverMsgpack {
		return false
	}
	ping, _, err := otherKey.open(box, aad)
	return err == nil && isProbe(ping)
}

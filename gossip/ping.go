package gossip

import (
	"bytes"
	"slices"
)

// This file encodes and recognizes the pings of a Probe, and reads the answers. A Probe (Pool.Probe) is Lictor's test of which
// encryption a member accepts. It is not memberlist's probe for failed members.

// pingMsg is memberlist's ping. It has no source address, so the answer comes back to the
// socket that sent the ping, even through NAT.
type pingMsg struct {
	SeqNo      uint32
	Node       string
	SourceNode string `codec:",omitempty"`
	// Probe marks the ping of a Probe. memberlist ignores unknown fields.
	Probe bool
}

// morePingsFollow is the SourceNode of a ping after which the prober has another one for the same stream. memberlist does not use that
// field in a stream.
const morePingsFollow = "(more pings follow)"

func encodePing(seq uint32, targetName, sourceName string) []byte {
	return message(msgPing, pingMsg{SeqNo: seq, Node: targetName, SourceNode: sourceName, Probe: true})
}

// isProbe reports whether a decrypted or plaintext message is the ping of a Probe, and contains nothing else. Such
// pings must not be counted as plaintext gossip or as gossip under a wrong key. Any peer can set the Probe field, but
// that keeps only this ping out of the counters, and no other message.
func isProbe(msg []byte) bool {
	if len(msg) < 2 || msg[0] != msgPing || !bytes.Contains(msg, []byte("Probe")) {
		return false
	}
	var p pingMsg
	return decode(msg[1:], &p) == nil && p.Probe && bytes.Equal(message(msgPing, p), msg)
}

// probeReply is the parsed answer to a ping. It is zero if the message is neither an ack nor an error.
type probeReply struct {
	acked   bool
	seq     uint32 // of an ack
	refusal bool   // an error message
}

// parseReply reads a decrypted answer.
func parseReply(b []byte) (r probeReply) {
	everyMessage(b, func(kind byte, body []byte) bool {
		var ack struct{ SeqNo uint32 }
		if kind == msgAck && decode(body, &ack) == nil {
			r.acked, r.seq = true, ack.SeqNo
		}
		r.refusal = kind == msgError && len(body) > 0
		return false // the answer comes first, broadcasts after it
	})
	return r
}

// neverMsgpack is the only byte that msgpack does not use. The nonce of a Probe's encrypted ping begins with this byte, which
// leaves 88 random bits.
//
// The reason is that an encrypted packet begins with the version 1, and 1 is also the message type of an indirect ping. A member
// that accepts plaintext and lacks the key may therefore parse the nonce as the body of such a ping. neverMsgpack makes that
// fail, so the member does nothing.
const neverMsgpack = 0xc1

// sealProbe is like seal, with a nonce that begins with neverMsgpack. The cipher chooses the nonce, so this takes 256 tries
// on average. The discarded ciphertexts are never sent.
func (k *keys) sealProbe(dst, msg, aad []byte) []byte {
	dst = slices.Grow(dst, sealOverhead+len(msg))
	for {
		if sealed := k.seal(dst, msg, aad); sealed[len(dst)+1] == neverMsgpack {
			return sealed
		}
	}
}

// wrongKey is a key that no member has. A Probe uses it for the ping that the member should refuse. The key is public,
// so that a member can recognize that ping.
var wrongKey = newKeys([]byte("no member has this gossip key..."))

// isWrongKeyProbe reports whether a packet that the pool's keys cannot decrypt is a Probe's
// ping under wrongKey.
func isWrongKeyProbe(ciphertext, aad []byte) bool {
	if len(ciphertext) < sealOverhead || ciphertext[0] != sealVersion || ciphertext[1] != neverMsgpack {
		return false
	}
	ping, _, err := wrongKey.open(ciphertext, aad)
	return err == nil && isProbe(ping)
}

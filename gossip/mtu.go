package gossip

import "encoding/binary"

// This file keeps packets small enough for tunnels, which often drop larger packets silently.

// maxSent is the maximum payload of a packet: the minimum MTU of IPv6, minus the headers of IPv6 and UDP.
const maxSent = 1280 - 40 - 8

// Sizes in a compound message.
const (
	compoundHeader = 2 // the type, and the number of parts
	partHeader     = 2 // the length of a part
)

// packetBudget is memberlist's UDPBufferSize. It is the smallest value with which memberlist still sends the largest
// event, including one byte for the message type. With a checksum and encryption, a full packet is a few bytes larger
// than maxSent, so repack has to split it.
const packetBudget = compoundHeader + partHeader + 1 + maxEventBytes

// repack splits a packet into packets of at most limit bytes. A single message that is larger gets a packet of its own.
// The new packets have no checksum: it is optional, and an encrypted packet does not need one.
func repack(packet []byte, limit int) (packets [][]byte) {
	if len(packet) <= limit {
		return [][]byte{packet}
	}
	var parts [][]byte
	size := compoundHeader
	everyMessage(packet, func(kind byte, body []byte) bool {
		part := append([]byte{kind}, body...)
		if len(parts) > 0 && size+partHeader+len(part) > limit {
			packets = append(packets, compound(parts))
			parts, size = nil, compoundHeader
		}
		parts, size = append(parts, part), size+partHeader+len(part)
		return true
	})
	return append(packets, compound(parts))
}

// compound returns one message that has all parts.
func compound(parts [][]byte) []byte {
	if len(parts) == 1 {
		return parts[0]
	}
	b := []byte{msgCompound, byte(len(parts))}
	for _, part := range parts {
		b = binary.BigEndian.AppendUint16(b, uint16(len(part)))
	}
	for _, part := range parts {
		b = append(b, part...)
	}
	return b
}

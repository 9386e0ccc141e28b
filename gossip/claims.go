package gossip

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// This file drops messages that make an impossible claim about a member, before memberlist sees them. Such messages
// would do lasting harm:
//
//   - If two messages about a member differ, the one with the higher incarnation wins. A member refutes a false message
//     with the next incarnation. The highest incarnation has no successor, so a forged message with it, for example
//     about the member's port or role, would last as long as the pool.
//   - Members exchange their state only if the protocol versions of all members are compatible. One forged member with
//     incompatible versions would keep every new member from joining.
//
// memberlist passes no incarnation to its delegates. So this file decodes the messages, and memberlist decodes them
// again.

// pushHeader and pushState are memberlist's messages in an exchange of the whole state
// (push/pull): a header, and an entry for each member.
type pushHeader struct {
	Nodes        int
	UserStateLen int
	Join         bool
}

type pushState struct {
	Name        string
	Addr        []byte
	Port        uint16
	Meta        []byte
	Incarnation uint32
	State       int
	Vsn         []uint8
}

// aliveMsg is memberlist's message that announces a member.
type aliveMsg struct {
	Incarnation uint32
	Node        string
	Addr        []byte
	Port        uint16
	Meta        []byte
	Vsn         []uint8
}

// claim is the part of a message about a member that this file checks.
type claim struct {
	Incarnation uint32
	Vsn         []uint8 // minimum, maximum and current version of memberlist, and of Serf
}

// possible reports whether a claim can be true. The limit for incarnations is the number of seconds since 1970. It
// grows faster than the incarnations of real members, so a member can refute a forged incarnation just below the limit
// one second later.
func (c claim) possible() bool {
	if int64(c.Incarnation) > max(time.Now().Unix(), minClockMillis/1000) { // the minimum is for a machine whose clock is not set yet
		return false
	}
	if len(c.Vsn) < 6 {
		return true // the message has no versions, or memberlist refuses it
	}
	memberlistIsCompatible := versionsCompatible(c.Vsn[:3],
		memberlist.ProtocolVersion2Compatible, memberlist.ProtocolVersionMin, memberlist.ProtocolVersionMax)
	serfIsCompatible := versionsCompatible(c.Vsn[3:6], serfVersion, serf.ProtocolVersionMin, serf.ProtocolVersionMax)
	return memberlistIsCompatible && serfIsCompatible
}

// serfVersion is the version of Serf's protocol that Lictor and Consul use.
const serfVersion = 4

// versionsCompatible reports whether a member supports our version, and whether we support the version that the member
// uses.
func versionsCompatible(memberVersions []uint8, ourCurrent, ourMin, ourMax uint8) bool {
	memberMin, memberMax, memberCurrent := memberVersions[0], memberVersions[1], memberVersions[2]
	return memberMin <= ourCurrent && ourCurrent <= memberMax && ourMin <= memberCurrent && memberCurrent <= ourMax
}

// claimsPossible reports whether all claims in a packet are possible. It accepts messages that it cannot read, because
// memberlist refuses them and logs that. It refuses a packet that is nested too deeply or cannot be decompressed.
func claimsPossible(b []byte) bool {
	return everyMessage(b, func(kind byte, body []byte) bool {
		switch kind {
		case msgSuspect, msgDead:
			var m struct{ Incarnation uint32 }
			return decode(body, &m) != nil || claim{Incarnation: m.Incarnation}.possible()
		case msgAlive:
			var m aliveMsg
			return decode(body, &m) != nil || claim{m.Incarnation, m.Vsn}.possible()
		}
		return true
	})
}

// filterStream returns a reader for the message of a stream. If the message is a push/pull, the entries with impossible claims
// are removed. filterStream calls onDropped for each removed entry, and onKept for each other entry. It returns an error for a
// message that is compressed twice, and for a message to Serf.
func filterStream(r io.Reader, onKept func(pushState), onDropped func()) (io.Reader, error) {
	reader := bufio.NewReader(r)
	kind, err := reader.ReadByte()
	if err != nil {
		return nil, err
	}
	if kind == msgCompressed {
		b, err := inflate(codec.NewDecoder(reader, &msgpack), 2*maxFrame)
		if err != nil || len(b) == 0 {
			return nil, errors.Join(errors.New("a compressed message cannot be read"), err)
		}
		kind = b[0]
		reader.Reset(bytes.NewReader(b[1:]))
	}
	if kind == msgCompressed {
		// The decompressed message is compressed again. memberlist would decompress it, and accept its content unchecked.
		return nil, errors.New("a message is compressed twice")
	}
	if kind == msgUser {
		return nil, errors.New("a message to Serf came over a stream: agents send these in packets")
	}
	if kind != msgPushPull {
		return io.MultiReader(bytes.NewReader([]byte{kind}), reader), nil
	}
	dec := codec.NewDecoder(reader, &msgpack)
	var head pushHeader
	if err := dec.Decode(&head); err != nil {
		return nil, err
	}
	var states bytes.Buffer
	enc, numKept := codec.NewEncoder(&states, &msgpack), 0
	for range head.Nodes {
		var s pushState
		if err := dec.Decode(&s); err != nil {
			return nil, err
		}
		if !(claim{s.Incarnation, s.Vsn}).possible() {
			onDropped()
			continue
		}
		onKept(s)
		numKept++
		if err := enc.Encode(s); err != nil {
			return nil, err
		}
		if states.Len() > 2*maxFrame { // an empty entry takes one byte on the wire, and many when it is encoded again
			return nil, errors.New("a list of members is too large")
		}
	}
	head.Nodes = numKept
	return io.MultiReader(bytes.NewReader(message(msgPushPull, head)), &states, reader), nil
}

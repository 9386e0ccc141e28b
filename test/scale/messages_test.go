//go:build linux && scale

package scale

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"strconv"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"

	"lictor/test/harness"
)

// This file has the messages of memberlist and Serf that the simulation reads and writes. The libraries do not export them.

// Types of memberlist's messages.
const (
	msgPing     = 0
	msgAck      = 2
	msgSuspect  = 3
	msgAlive    = 4
	msgDead     = 5
	msgPushPull = 6
	msgCompound = 7
	msgSerf     = 8
	msgCRC      = 12
)

// Types of the messages that Serf gossips.
const (
	serfLeave = 0
	serfJoin  = 1
	serfEvent = 3
	serfQuery = 4
)

type pingMsg struct {
	SeqNo uint32
	Node  string
}

// claim says that a member is alive, suspect or dead.
type claim struct {
	Incarnation uint32
	Node        string
	From        string  `codec:",omitempty"` // who suspects it, or has declared it dead
	Addr        []byte  `codec:",omitempty"`
	Port        uint16  `codec:",omitempty"`
	Meta        []byte  `codec:",omitempty"` // the tags
	Vsn         []uint8 `codec:",omitempty"`
}

type listHeader struct{ Nodes, UserStateLen int }

// entry is a member in the list that a push/pull exchanges.
type entry struct {
	Name        string
	Addr        []byte
	Port        uint16
	Meta        []byte
	Incarnation uint32
	State       memberlist.NodeStateType
	Vsn         []uint8
}

func (e entry) isServer() bool { return strconv.Itoa(int(e.Port)) == harness.LANPort }
func (e entry) isUp() bool {
	return e.State == memberlist.StateAlive || e.State == memberlist.StateSuspect
}

func (e entry) address() string {
	return net.JoinHostPort(net.IP(e.Addr).String(), strconv.Itoa(int(e.Port)))
}

// supersedes reports whether e is news for a member that has old.
func (e entry) supersedes(old entry) bool {
	if e.Incarnation != old.Incarnation {
		return e.Incarnation > old.Incarnation
	}
	return old.isUp() && !e.isUp()
}

// message returns the message that announces e.
func (e entry) message() []byte {
	c := claim{Incarnation: e.Incarnation, Node: e.Name}
	switch {
	case e.isUp():
		c.Addr, c.Port, c.Meta, c.Vsn = e.Addr, e.Port, e.Meta, e.Vsn
		return encode(msgAlive, c)
	case e.State == memberlist.StateLeft:
		c.From = e.Name
	default:
		c.From = "simulation"
	}
	return encode(msgDead, c)
}

var msgpack codec.MsgpackHandle

func encode(kind byte, body any) []byte {
	b := bytes.NewBuffer([]byte{kind})
	codec.NewEncoder(b, &msgpack).MustEncode(body)
	return b.Bytes()
}

func decode(body []byte, v any) error { return codec.NewDecoderBytes(body, &msgpack).Decode(v) }

// split returns the messages of a packet.
func split(b []byte) (messages [][]byte) {
	switch b[0] {
	case msgCRC:
		return split(b[5:])
	case msgCompound:
		n := int(b[1])
		sizes, rest := b[2:], b[2+2*n:]
		for i := range n {
			size := binary.BigEndian.Uint16(sizes[2*i:])
			messages, rest = append(messages, split(rest[:size])...), rest[size:]
		}
		return messages
	}
	return [][]byte{b}
}

// isNews reports whether members pass a message on. Other messages, such as pings and answers, are for one member.
func isNews(msg []byte) bool {
	switch msg[0] {
	case msgAlive, msgSuspect, msgDead:
		return true
	case msgSerf:
		return msg[1] == serfLeave || msg[1] == serfJoin || msg[1] == serfEvent || msg[1] == serfQuery
	}
	return false
}

// readList reads one side of a push/pull. It drops the state of Serf.
func readList(r *bufio.Reader) ([]entry, error) {
	if _, err := r.ReadByte(); err != nil {
		return nil, err
	}
	dec := codec.NewDecoder(r, &msgpack)
	var header listHeader
	if err := dec.Decode(&header); err != nil {
		return nil, err
	}
	list := make([]entry, header.Nodes)
	for i := range list {
		if err := dec.Decode(&list[i]); err != nil {
			return nil, err
		}
	}
	_, err := r.Discard(header.UserStateLen)
	return list, err
}

// writeList writes one side of a push/pull.
func writeList(w io.Writer, list []entry) error {
	b := bytes.NewBuffer(encode(msgPushPull, listHeader{Nodes: len(list)}))
	enc := codec.NewEncoder(b, &msgpack)
	for i := range list {
		enc.MustEncode(&list[i])
	}
	_, err := w.Write(b.Bytes())
	return err
}

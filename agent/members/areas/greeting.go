package areas

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// greeting is the first message on a connection for an area. It has the version, the kind of the connection, the name
// of the sender's datacenter, and the name of the area's other datacenter. Each name has a one-byte length prefix. The
// answer is the reason for a refusal, with a two-byte length prefix. An empty reason means that the connection is
// accepted.
//
// After the greeting, a packet connection carries the sender's packets, each with a two-byte length prefix. A stream
// connection carries the gossip stream unchanged.
type greeting struct {
	kind              byte
	senderDC, otherDC string // the sender's datacenter, and the area's other datacenter
}

const (
	greetingVersion byte = 1
	kindStream      byte = 's'
	kindPackets     byte = 'p'
	kindTest        byte = 't' // only tests the connection; closed after the answer
)

const (
	greetingTimeout = 5 * time.Second // for a greeting or its answer, as a whole
	maxReason       = 1024
)

// ErrRefused means that the other server has refused a connection, with a reason.
var ErrRefused = errors.New("the other server refuses this area")

// greet sends a greeting and waits for the answer.
func greet(c net.Conn, g greeting) error {
	c.SetDeadline(time.Now().Add(greetingTimeout))
	defer c.SetDeadline(time.Time{})
	b := []byte{greetingVersion, g.kind}
	for _, name := range []string{g.senderDC, g.otherDC} {
		b = append(append(b, byte(len(name))), name...)
	}
	if _, err := c.Write(b); err != nil {
		return err
	}
	var size [2]byte
	if _, err := io.ReadFull(c, size[:]); err != nil {
		return err
	}
	n := binary.BigEndian.Uint16(size[:])
	if n == 0 {
		return nil
	}
	reason := make([]byte, min(n, maxReason))
	if _, err := io.ReadFull(c, reason); err != nil {
		return err
	}
	return fmt.Errorf("%w: %s", ErrRefused, printable(string(reason)))
}

// readGreeting reads a greeting. The caller must then call answerGreeting.
func readGreeting(c net.Conn) (g greeting, err error) {
	c.SetDeadline(time.Now().Add(greetingTimeout))
	var head [2]byte
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return g, err
	}
	knownKind := head[1] == kindStream || head[1] == kindPackets || head[1] == kindTest
	if head[0] != greetingVersion || !knownKind {
		return g, errors.New("the greeting is not that of a network area, or of another version")
	}
	g.kind = head[1]
	for _, name := range []*string{&g.senderDC, &g.otherDC} {
		var size [1]byte
		if _, err := io.ReadFull(c, size[:]); err != nil {
			return g, err
		}
		b := make([]byte, size[0])
		if _, err := io.ReadFull(c, b); err != nil {
			return g, err
		}
		*name = wire.Fold(string(b))
		if !tlsutil.IsDatacenterName(*name) {
			return g, errors.New("the greeting has a name that no datacenter can have")
		}
	}
	return g, nil
}

// answerGreeting accepts a connection, or refuses it if there is a reason.
func answerGreeting(c net.Conn, reason error) error {
	text := ""
	if reason != nil {
		text = reason.Error()
		text = text[:min(len(text), maxReason)]
	}
	_, err := c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(text))), text...))
	c.SetDeadline(time.Time{})
	return err
}

// printable returns a text from another server without characters that could confuse a terminal.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(text, "?"))
}

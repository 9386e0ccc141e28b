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

// A connection for an area begins with a greeting: the version, the kind of the connection, and the
// names of the sender's datacenter and of the area's other one. Each name has its length in front, in
// one byte. The answer is the reason for a refusal, with its length in front, in two bytes. An empty
// reason means that the connection is accepted.
//
// A connection for packets then has the packets of its sender, each with its length in front, in two
// bytes. A connection for a stream is the stream.
type greeting struct {
	kind       byte
	from, peer string // the datacenter of the sender, and the other one of the area
}

const (
	greetingVersion byte = 1
	kindStream      byte = 's'
	kindPackets     byte = 'p'
	kindTest        byte = 't' // is closed after the answer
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
	for _, name := range []string{g.from, g.peer} {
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

// readGreeting reads a greeting. The caller answers it with answer.
func readGreeting(c net.Conn) (g greeting, err error) {
	c.SetDeadline(time.Now().Add(greetingTimeout))
	var head [2]byte
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return g, err
	}
	if head[0] != greetingVersion || head[1] != kindStream && head[1] != kindPackets && head[1] != kindTest {
		return g, errors.New("the greeting is not that of a network area, or of another version")
	}
	g.kind = head[1]
	for _, name := range []*string{&g.from, &g.peer} {
		var size [1]byte
		if _, err := io.ReadFull(c, size[:]); err != nil {
			return g, err
		}
		b := make([]byte, size[0])
		if _, err := io.ReadFull(c, b); err != nil {
			return g, err
		}
		if *name = wire.Fold(string(b)); !tlsutil.IsDatacenterName(*name) {
			return g, errors.New("the greeting has a name that no datacenter can have")
		}
	}
	return g, nil
}

// answer accepts a connection, or refuses it if there is a reason.
func answer(c net.Conn, reason error) error {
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

package checks

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"

	"golang.org/x/net/http2"

	"lictor/rpc/wire"
)

// h2MaxFrame is the maximum size of a frame that the target may send.
const h2MaxFrame = 16 << 10

// runH2Ping passes if the target answers an HTTP/2 ping.
func (c *periodic) runH2Ping(ctx context.Context) (status, output string) {
	action := "HTTP2 ping " + c.def.H2Ping
	conn, err := c.dial(ctx, "tcp", c.def.H2Ping, c.def.H2PingUseTLS, "h2")
	if err != nil {
		return c.failure(ctx, action, err)
	}
	defer conn.Close()
	if err := h2Ping(conn); err != nil {
		return c.failure(ctx, action, err)
	}
	return wire.HealthPassing, action + ": Success"
}

// h2Ping opens an HTTP/2 connection, sends a ping and waits for the answer. The deadline
// of conn limits how long it takes.
func h2Ping(conn io.ReadWriter) error {
	var data [8]byte
	_, _ = rand.Read(data[:])
	out := bufio.NewWriter(conn) // its Flush returns the errors of all writes
	frames := http2.NewFramer(out, conn)
	frames.SetMaxReadFrameSize(h2MaxFrame)
	_, _ = out.WriteString(http2.ClientPreface)
	_ = frames.WriteSettings()
	const isAck = false
	_ = frames.WritePing(isAck, data)
	for {
		if err := out.Flush(); err != nil {
			return err
		}
		frame, err := frames.ReadFrame()
		// A frame begins with its length in three bytes. If the target answers with text, such as "HTTP/1.1 400", the first three
		// characters are read as a length far above h2MaxFrame.
		if errors.Is(err, http2.ErrFrameTooLarge) {
			return errors.New("the target does not speak HTTP/2")
		}
		if err != nil {
			return fmt.Errorf("no HTTP/2 answer: %w", err)
		}
		switch f := frame.(type) {
		case *http2.SettingsFrame:
			if !f.IsAck() {
				_ = frames.WriteSettingsAck()
			}
		case *http2.PingFrame:
			if f.IsAck() && f.Data == data {
				return nil
			}
		case *http2.GoAwayFrame:
			return fmt.Errorf("the target closed the connection with HTTP/2 error code %d", f.ErrCode)
		}
	}
}

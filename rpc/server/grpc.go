package server

import (
	"bytes"
	"errors"
	"io"
	"net"
	"sync"

	"lictor/rpc/internal/traffic"
	"lictor/rpc/wire"
)

// http2Preface is the text with which every HTTP/2 connection begins.
const http2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

var errNoPreface = errors.New("no HTTP/2 preface after first byte 8 (gRPC)")

// serveGRPC passes a connection to Config.GRPC, and returns when the gRPC server has closed it.
//
// serveGRPC reads the HTTP/2 preface itself, because the preface counts as the first request: until then, the handshake deadline
// and the limit of pending connections apply. Server keeps control of the connection afterwards. It closes the connection when
// it stops, and when new TLS settings refuse the peer (see Server.Recheck).
func (s *Server) serveGRPC(sc *serverConn, conn net.Conn) error {
	if s.cfg.GRPC == nil {
		s.logRefusal("protocol", sc.raw.RemoteAddr(), "connection refused", "reason", "gRPC is not served on this port")
		return nil
	}
	preface := make([]byte, len(http2Preface))
	if _, err := io.ReadFull(conn, preface); err != nil {
		return err // the connection ended before its first request
	}
	if string(preface) != http2Preface {
		return errNoPreface
	}
	sc.markRequested()
	sc.countAccepted(traffic.AllFaults) // also marks the peer's last recorded failure (Trouble) as over, whatever its kind

	closed := make(chan struct{})
	grpcConn := &prefacedConn{
		handedConn: handedConn{Conn: conn, done: sync.OnceFunc(func() { close(closed) })},
		reader:     io.MultiReader(bytes.NewReader(preface), conn),
		sc:         sc,
	}
	// The gRPC server calls checkAccess for each call. The peer is looked up each time, because its role can change.
	checkAccess := func(method string, allowedCallers wire.Access) error {
		return s.allow(sc.peer(), method, allowedCallers)
	}
	s.cfg.GRPC(grpcConn, checkAccess)
	<-closed
	return nil
}

// prefacedConn replays the HTTP/2 preface that serveGRPC has read, and then reads from the connection.
type prefacedConn struct {
	handedConn
	reader io.Reader // the preface, followed by the connection
	sc     *serverConn
}

// IsFromServer reports whether the peer of conn is a server of any datacenter. conn must have been passed to Config.GRPC.
func IsFromServer(conn net.Conn) bool {
	c, ok := conn.(*prefacedConn)
	return ok && c.sc.peer().isServer()
}

func (c *prefacedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

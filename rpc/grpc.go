package rpc

import (
	"bytes"
	"errors"
	"io"
	"net"
	"sync"

	"lictor/rpc/wire"
)

// http2Preface is the text with which every HTTP/2 connection begins.
const http2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

var errNoPreface = errors.New("no HTTP/2 preface after first byte 8 (gRPC)")

// serveGRPC passes a connection to ServerConfig.GRPC, and returns when that has closed
// it. The peer is pending until it has sent the preface. Recheck applies to the
// connection, and it is closed when the server stops.
func (s *Server) serveGRPC(sc *serverConn, conn net.Conn) error {
	if s.cfg.GRPC == nil {
		s.refused("protocol", sc.raw.RemoteAddr(), "connection refused", "reason", "gRPC is not served on this port")
		return nil
	}
	preface := make([]byte, len(http2Preface))
	if _, err := io.ReadFull(conn, preface); err != nil {
		return err // the connection ended before its first request
	}
	if string(preface) != http2Preface {
		return errNoPreface
	}
	sc.known()
	sc.countIn(true)
	closed := make(chan struct{})
	s.cfg.GRPC(&prefacedConn{
		handedConn: handedConn{Conn: conn, done: sync.OnceFunc(func() { close(closed) })},
		all:        io.MultiReader(bytes.NewReader(preface), conn),
	}, func(method string, classes wire.Access) error { return s.allow(sc.peer(), method, classes) })
	<-closed
	return nil
}

// prefacedConn is a connection whose reader first gets the preface again.
type prefacedConn struct {
	handedConn
	all io.Reader
}

func (c *prefacedConn) Read(p []byte) (int, error) { return c.all.Read(p) }

package server

import (
	"net"

	"lictor/rpc"
	"lictor/rpc/internal/codec"
)

// CallOn makes one call on a connection whose first byte is sent, and leaves it open.
func CallOn(conn net.Conn, method string) error {
	w := codec.Get(conn)
	defer w.Release()
	if err := w.Compose(&codec.RequestHeader{ServiceMethod: method, Seq: 1}, nil); err != nil {
		return err
	}
	if _, err := conn.Write(w.Message()); err != nil {
		return err
	}
	var response codec.ResponseHeader
	if err := w.ReadHeader(codec.MaxResponseHeader, nil, &response); err != nil {
		return err
	}
	if err := w.SkipBody(); err != nil || response.Error == "" {
		return err
	}
	return rpc.RemoteError(response.Error)
}

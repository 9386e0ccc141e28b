package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/rpc"
	"lictor/rpc/internal/traffic"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file finds out which protocol a new connection speaks, does its TLS handshake, and passes the connections of Raft,
// snapshots and gossip to their handlers.

// Errors of negotiate. The log shows their texts.
var (
	errNotTLS = tlsutil.Diagnosis{
		Kind: tlsutil.KindPlaintext, Reason: "Non-TLS connection attempted with VerifyIncoming set",
		Fix: "set verify_outgoing = true on the peer, with ca_file, cert_file and key_file",
	}.Err()
	errNoFirstByte = errors.New("the connection ended before its first byte")
	errHandshake   = errors.New("TLS handshake")
	errNested      = errors.New("TLS inside TLS")
	errNoRequest   = errors.New("the connection ended before its first complete request")
)

// negotiate reads the first byte, and does the TLS handshake if that byte asks for one. It returns the connection to use,
// which is the TLS connection if there is one, and the byte that selects its protocol.
func (s *Server) negotiate(ctx context.Context, sc *serverConn, deadline time.Time) (net.Conn, byte, error) {
	protocol, err := firstByte(sc.raw)
	if err != nil {
		if errors.Is(err, os.ErrDeadlineExceeded) && !s.isUnusedByMember(sc, err) {
			return nil, 0, err // a peer that is no member has held the connection open, which causes a warning
		}
		// This is harmless, and logged only at the level Trace. The peer may only have checked that the port is open.
		return nil, 0, errNoFirstByte
	}
	plaintext := protocol != rpc.ByteTLS && protocol != rpc.ByteJoining
	switch {
	case plaintext && s.verifiesIncoming() && checkProtocol(protocol) == nil: // TLS would not help another protocol, such as gossip
		return nil, 0, errNotTLS
	case plaintext:
		return sc.raw, protocol, checkProtocol(protocol)
	case s.cfg.TLS == nil:
		return nil, 0, tlsutil.ErrNoCertificate
	case protocol == rpc.ByteJoining:
		return s.negotiateJoining(ctx, sc, deadline)
	}
	conf, err := s.cfg.TLS.IncomingRPC()
	if err != nil {
		return nil, 0, err
	}
	conn, err := s.throttledHandshake(ctx, sc, conf, deadline)
	if err != nil {
		return nil, 0, fmt.Errorf("%w: %w", errHandshake, err)
	}
	protocol, err = firstByte(conn)
	if errors.Is(err, io.EOF) || s.isUnusedByMember(sc, err) {
		err = errNoFirstByte
	}
	if err != nil {
		return nil, 0, err
	}
	if protocol == rpc.ByteTLS {
		return nil, 0, errNested
	}
	return conn, protocol, checkProtocol(protocol)
}

// verifiesIncoming reports whether verify_incoming is on for the RPC port.
func (s *Server) verifiesIncoming() bool { return s.cfg.TLS != nil && s.cfg.TLS.RPC().VerifyIncoming }

// isUnusedByMember reports whether err is the timeout of a connection that a gossip member has opened but not used. That is normal:
// a member opens a session and a stream for a call, and the caller may give up before the request is sent.
func (s *Server) isUnusedByMember(sc *serverConn, err error) bool {
	return errors.Is(err, os.ErrDeadlineExceeded) && s.cfg.NameOf(sc.ip) != ""
}

// negotiateJoining does the TLS handshake with a joining agent. The agent needs no certificate.
func (s *Server) negotiateJoining(ctx context.Context, sc *serverConn, deadline time.Time) (net.Conn, byte, error) {
	conf, err := s.cfg.TLS.IncomingJoining()
	if err != nil {
		return nil, 0, err
	}
	conn, err := s.throttledHandshake(ctx, sc, conf, deadline)
	if err != nil {
		return nil, 0, fmt.Errorf("%w of an agent that joins: %w", errHandshake, err)
	}
	sc.joining = true
	return conn, rpc.ByteJoining, nil
}

func firstByte(c net.Conn) (byte, error) {
	var b [1]byte
	_, err := io.ReadFull(c, b[:])
	return b[0], err
}

func checkProtocol(protocol byte) error {
	switch protocol {
	case rpc.ByteRPC, rpc.ByteRaft, rpc.ByteMux, rpc.ByteSnapshot, rpc.ByteGossip, rpc.ByteGRPC:
		return nil
	}
	return fmt.Errorf("first byte %d selects no protocol of this port", protocol)
}

const raftIsForServers = "Raft is for servers of this datacenter"

func (p Peer) maySpeakRaft() bool { return p.Classes()&wire.AllowServer != 0 }

// handOver passes a connection to Config.Raft, Snapshot or Gossip, and returns when that handler has closed it. It calls
// cancelCloseOnStop, so that the connection is not closed when the context of Serve ends.
func (s *Server) handOver(sc *serverConn, conn net.Conn, protocol byte, cancelCloseOnStop func() bool) {
	sc.isRaft.Store(protocol == rpc.ByteRaft) // before the peer is read, so that Recheck sees the flag or this function sees the new role
	peer := sc.peer()
	serve, name := s.cfg.Raft, "Raft"
	switch protocol {
	case rpc.ByteSnapshot:
		serve, name = s.cfg.Snapshot, "snapshot"
	case rpc.ByteGossip:
		serve, name = s.cfg.Gossip, "the gossip of network areas"
	}
	isRaftFromNonServer := protocol == rpc.ByteRaft && !peer.maySpeakRaft()
	switch {
	case serve == nil:
		s.logRefusal("protocol", peer.Addr, "connection refused", "reason", name+" is not served on this port")
	case isRaftFromNonServer:
		d := s.diagnoseRole(raftIsForServers, peer)
		s.logTLSRefusal("access", peer.Addr, "connection refused", d, "peer", peer.String())
	default:
		if protocol == rpc.ByteRaft {
			metrics.IncrCounter([]string{"rpc", "raft_handoff"}, 1)
		}
		sc.handedOver.Store(true)
		sc.markRequested()
		sc.countAccepted(traffic.AllFaults)
		cancelCloseOnStop()
		closed := make(chan struct{})
		serve(&handedConn{Conn: conn, done: sync.OnceFunc(func() { close(closed) })}, peer)
		<-closed
	}
}

// handedConn calls done when it is closed.
type handedConn struct {
	net.Conn
	done func()
}

// CloseWrite tells the peer that no more data follows.
func (c *handedConn) CloseWrite() error { return rpc.CloseWrite(c.Conn) }

// Close closes the connection in the background. TLS first sends a close_notify alert, which blocks for 5 s if the peer does
// not read. Raft and net/http call Close while they hold locks that their other connections need.
func (c *handedConn) Close() error {
	go func() {
		defer c.done()
		c.Conn.Close()
	}()
	return nil
}

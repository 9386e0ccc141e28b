package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"lictor/rpc"
)

// This file detects a silent server (see slowserver.go) on a dedicated connection, which carries gRPC streams, a snapshot, or
// the single call of Pool.CallVerified. The pool cannot ping on these connections: snapshots and single calls have no pings, and
// Consul's servers permit only one gRPC ping in 15 s.
//
// So while such a connection is open, a goroutine, its watchdog, calls Status.Ping on the same server over the pooled session. If
// that ping shows that the server is silent, the watchdog closes the dedicated connection.

// watchdogPause returns the pause between two pings of a watchdog.
//
// The router may replace a session that is silent for silentAfter. If the pause is longer than that, the watchdog may never ping on
// the silent session: its next ping succeeds on the new session, and the dedicated connection stays open although it may be dead.
// Snapshots and single calls therefore have a short pause.
//
// gRPC streams stay open for hours, so their pause grows with the size of the cluster, to spare the servers. The factor 9/10 keeps
// it just below silentAfter in a small cluster. In a large cluster, the pings of HTTP/2 find the dead connections that the watchdog
// misses.
func (p *Pool) watchdogPause(isStream bool) time.Duration {
	if isStream {
		return p.blockingPingInterval() * 9 / 10
	}
	return 250 * time.Millisecond
}

// needsWatchdog reports whether connections of a protocol get a watchdog. Raft and gossip have timeouts of their own.
func needsWatchdog(protocol byte) bool {
	return protocol == rpc.ByteGRPC || protocol == rpc.ByteSnapshot || protocol == rpc.ByteRPC
}

// dialWithWatchdog is dialWith for a protocol that needs a watchdog.
func (p *Pool) dialWithWatchdog(ctx context.Context, use dedication, conf *tls.Config) (net.Conn, error) {
	t, protocol := use.target, use.protocol
	// Ping once before the dial. No request has been sent yet, so the caller of a snapshot or a stream can still choose another
	// server. The call of CallVerified, which has the protocol ByteRPC, is meant for this server only.
	canUseOtherServer := protocol != rpc.ByteRPC
	if err := p.watchdogPing(ctx, t, canUseOtherServer); err != nil {
		return nil, err
	}
	watchdogCtx, stop := context.WithCancel(p.base)
	dialCtx, cancelDial := context.WithCancelCause(ctx)
	defer cancelDial(nil)
	opened := make(chan *dialledConn, 1)
	go p.runWatchdog(watchdogCtx, t, protocol, opened, cancelDial)
	conn, err := p.dialWithoutWatchdog(dialCtx, use, conf)
	if err != nil {
		stop()
		return nil, err
	}
	conn.stopWatchdog = stop
	opened <- conn
	return conn, nil
}

// runWatchdog pings t until ctx ends. openedConn delivers the connection when the dial has succeeded. If t goes silent,
// runWatchdog closes that connection, or cancels the dial with cancelDial.
func (p *Pool) runWatchdog(ctx context.Context, t Target, protocol byte, openedConn <-chan *dialledConn, cancelDial context.CancelCauseFunc) {
	isStream := protocol == rpc.ByteGRPC
	canUseOtherServer := isStream // a stream can restart on another server, but a snapshot or a call that has begun cannot
	var conn *dialledConn         // nil until the dial has succeeded
	for {
		select {
		case <-ctx.Done():
			return
		case conn = <-openedConn:
			continue
		case <-time.After(p.watchdogPause(isStream)):
		}
		var transferredBeforePing int64
		if conn != nil {
			transferredBeforePing = conn.transferred.Load()
		}
		switch err := p.watchdogPing(ctx, t, canUseOtherServer); {
		case err == nil, ctx.Err() != nil: // the server is not silent, or the watchdog has been stopped
		case conn == nil:
			cancelDial(ErrSilentServer) // if the dial has just ended, the next round closes its connection
		case !isStream && conn.transferred.Load() != transferredBeforePing:
			// The connection stays open, because it still transfers data. On a slow link, a snapshot's own traffic can delay the pings.
		default:
			conn.abandon(silentError(t))
			return
		}
	}
}

// watchdogPing calls Status.Ping on t, and returns an error if t is silent. It ignores other failures. A stopping server, for
// example, refuses calls while it finishes its snapshots.
//
// canUseOtherServer says whether the user of the dedicated connection could go on with another server. If so, the ping of a silent
// server fails as soon as the router has found a connection that works. Otherwise the ping waits as long as a write request
// would that has already been sent (see route.Router.Call).
func (p *Pool) watchdogPing(ctx context.Context, t Target, canUseOtherServer bool) error {
	begun := time.Now()
	err := p.Do(ctx, t, newPing(canUseOtherServer))
	timedOut := err != nil && !rpc.IsRemote(err) && time.Since(begun) >= silentAfter
	if timedOut || errors.Is(err, ErrSilentServer) || errors.Is(err, errNoBetterServer) {
		return err
	}
	return nil
}

// silentError returns the error for an abandoned call or connection to t.
func silentError(t Target) error {
	return fmt.Errorf("rpc: %s (%s): %w", t.Name, t.Addr, ErrSilentServer)
}

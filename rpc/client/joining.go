package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"lictor/rpc"
	"lictor/rpc/internal/socket"
	"lictor/tlsutil"
)

// joiningTimeout limits a call of a joining agent, including the dial.
const joiningTimeout = 30 * time.Second

// joiningDialTimeout limits how long an unreachable server keeps the agent from trying the next server.
const joiningDialTimeout = 10 * time.Second

// CallJoining makes one call to the server at addr, over a connection for joining agents. Such an agent has no valid
// certificate yet; conf says which servers it trusts. source is the local address; the zero address means any.
//
// An rpc.RemoteError comes from the handler. After any other error the call may have run.
func CallJoining(ctx context.Context, source netip.Addr, addr string, conf *tls.Config, method string, args, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, joiningTimeout)
	defer cancel()
	dialStart := time.Now()
	dialCtx, stop := context.WithTimeout(ctx, joiningDialTimeout)
	raw, err := socket.DialTCP(dialCtx, addr, source)
	stop()
	if err != nil {
		return err
	}
	defer raw.Close()
	conn := tls.Client(socket.WithPrefix(raw, rpc.ByteJoining), conf)
	if err := socket.ClientHandshake(ctx, conn, dialStart); err != nil {
		return fmt.Errorf("TLS handshake with %s: %w", addr, err)
	}
	err = callOnce(ctx, conn, method, args, reply)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("rpc: %s on %s: %w", method, addr, context.Cause(ctx))
	}
	return err
}

var errNoVerifiedSession = errors.New("rpc: there is no TLS session to a server that may get this call")

// CallOnSession is like CallJoining, over the pool's session to the server at addr. It never dials. It sends nothing (see rpc.NotSent) unless that
// session is not silent, uses TLS, and the server's certificate matches target.
func (p *Pool) CallOnSession(ctx context.Context, addr string, target tlsutil.JoinTarget, method string, args, reply any) error {
	e := p.entry(Target{Addr: addr, Datacenter: target.Datacenter})
	if !e.isOpen() || !e.serves(Traits{}) || e.s.tls == nil || !p.cfg.TLS.MatchesTarget(target, e.s.tlsState().PeerCertificates) {
		return rpc.MarkNotSent(errNoVerifiedSession)
	}
	return e.s.callOnce(ctx, method, args, reply)
}

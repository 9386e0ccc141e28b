package listener

import (
	"cmp"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"os"
	"time"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/tlsutil"
)

// This file does the TLS handshakes of HTTPS connections, and closes connections that new TLS settings refuse.

// secureConn is the state of an HTTPS connection that Recheck needs.
type secureConn struct {
	idle    bool
	refused bool // the current TLS settings refuse the connection
}

// plainAnswer is the answer to a client that speaks plain HTTP on the HTTPS port.
const plainAnswer = "HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nX-Content-Type-Options: nosniff\r\n\r\n" +
	"Client sent an HTTP request to an HTTPS server.\n"

// startTLS does the TLS handshake within its deadline. It adds the connection to g.secure,
// where Recheck finds it until it closes.
func (g *Group) startTLS(c net.Conn) (net.Conn, error) {
	conf, err := g.cfg.TLS.IncomingHTTPS()
	if err != nil {
		return nil, err
	}
	t := tls.Server(c, conf)
	c.SetDeadline(time.Now().Add(cmp.Or(g.cfg.HandshakeTimeout, DefaultHandshakeTimeout)))
	if err := t.Handshake(); err != nil {
		if header, ok := errors.AsType[tls.RecordHeaderError](err); ok && header.Conn != nil && looksLikeHTTP(header.RecordHeader) {
			c.Write([]byte(plainAnswer))
			err = errPlainHTTP
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			g.report(limit.HTTPSHandshakeTimeout, c)
		}
		g.logRefusal(c.RemoteAddr(), err)
		return nil, err
	}
	c.SetDeadline(time.Time{})
	g.mu.Lock()
	g.secure[t] = &secureConn{}
	g.mu.Unlock()
	// The settings may have changed during the handshake. Recheck sees the connection
	// only from now on, so check it once here.
	cs := t.ConnectionState()
	if err := g.cfg.TLS.RecheckHTTPS(&cs); err != nil {
		g.mu.Lock()
		delete(g.secure, t)
		g.mu.Unlock()
		g.logRefusal(c.RemoteAddr(), err)
		return nil, err
	}
	belowTLS(c).headers.setProtocol(cs.NegotiatedProtocol)
	g.cfg.TLS.RecordPeer(connlimit.AddrPort(c.RemoteAddr()).Addr(), &cs)
	return t, nil
}

var errPlainHTTP = tlsutil.Diagnosis{
	Kind: tlsutil.KindPlaintext, Reason: "the client speaks plain HTTP, and this port is for HTTPS", Fix: "ask for https:// there",
}.Err()

// logRefusal logs why an HTTPS handshake failed, with a limited rate for each reason and
// client. It is not a warning, because the cluster works without that client, and "lictor
// encryption verify" causes such failures on purpose. Port scans and other protocols are
// logged for debugging only.
func (g *Group) logRefusal(peer net.Addr, err error) {
	d := g.cfg.TLS.DiagnoseHTTPS(err)
	switch {
	case !d.Kind.Encryption(), d.Kind == tlsutil.KindClosed, d.Kind == tlsutil.KindNoTLS:
		g.cfg.Log.Debug("HTTPS handshake failed", "from", peer, "reason", d.Reason)
	case g.logLimit.Allow(string(d.Kind), peer.String()):
		g.cfg.Log.Info("HTTPS connection refused", "from", peer, "reason", d.Reason, "fix", d.Fix)
	}
}

func looksLikeHTTP(b [5]byte) bool {
	switch string(b[:]) {
	case "GET /", "HEAD ", "POST ", "PUT /", "OPTIO", "DELET", "PATCH":
		return true
	}
	return false
}

// connState tracks whether an HTTPS connection is idle, and closes an idle connection that Recheck has refused.
func (g *Group) connState(c net.Conn, s http.ConnState) {
	t, ok := c.(*tls.Conn)
	if !ok {
		return
	}
	g.mu.Lock()
	sc := g.secure[t]
	if sc == nil {
		g.mu.Unlock()
		return
	}
	sc.idle = s == http.StateIdle || s == http.StateNew
	refused := sc.refused && sc.idle
	if s == http.StateClosed || s == http.StateHijacked {
		delete(g.secure, t)
	}
	g.mu.Unlock()
	if refused {
		t.Close()
	}
}

// Recheck closes the HTTPS connections that the current TLS settings would refuse. It closes idle connections at once. Busy
// connections may finish their answer, but are closed after DrainTimeout, because streams have no end, and an HTTP/2 client could
// always have a request running.
func (g *Group) Recheck() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for t, sc := range g.secure {
		cs := t.ConnectionState()
		if err := g.cfg.TLS.RecheckHTTPS(&cs); err != nil {
			newlyRefused := !sc.refused
			sc.refused = true
			switch {
			case !sc.idle && newlyRefused:
				time.AfterFunc(g.cfg.DrainTimeout, func() { t.Close() })
			case sc.idle:
				go t.Close() // may wait for a peer that does not read; crypto/tls limits that
			}
		}
	}
}

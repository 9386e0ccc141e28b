package probe

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"lictor/rpc"
	"lictor/rpc/internal/codec"
	"lictor/rpc/internal/socket"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file makes the individual connections of a probe, and recognizes the protocol that answers.

// outcome is the result of one connection.
type outcome struct {
	answered bool   // the expected answer has arrived
	first    []byte // the first bytes of any other answer
	err      error  // why the connection ended without the expected answer
}

// silent reports whether the connection timed out before any byte had arrived.
func (o outcome) silent() bool {
	return !o.answered && len(o.first) == 0 && socket.IsTimeout(o.err)
}

// Descriptions of a port that is not of the expected kind, for Result.Err.
const (
	webServerText  = "it is a web server"
	httpsText      = "it expects TLS from the first byte, as an HTTPS API does"
	silentPortText = "it accepts the connection but does not answer"
)

// otherProtocol recognizes another protocol by its first bytes, and describes it. It
// returns "" if no bytes have arrived.
func (o outcome) otherProtocol() (Behind, string) {
	switch {
	case len(o.first) == 0:
		return "", ""
	case bytes.HasPrefix(o.first, []byte("HTTP/")):
		return BehindHTTP, webServerText
	case bytes.HasPrefix(o.first, []byte("SSH-")):
		return BehindSSH, "it is an SSH server"
	case isTLSRecord(o.first):
		return BehindTLS, httpsText
	}
	return BehindOther, fmt.Sprintf("it speaks another protocol, which begins with %.32q", o.first)
}

// isTLSRecord reports whether b begins with the header of a TLS alert or handshake record.
func isTLSRecord(b []byte) bool {
	if len(b) <= 2 {
		return false
	}
	const typeAlert, typeHandshake, majorVersion = 0x15, 0x16, 3
	hasType := b[0] == typeAlert || b[0] == typeHandshake
	return hasType && b[1] == majorVersion
}

// overTCP opens a TCP connection and calls ask with it.
func (p *prober) overTCP(ctx context.Context, ask func(net.Conn) outcome) outcome {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.Timeout)
	defer cancel()
	c, err := socket.DialTCP(ctx, p.cfg.Addr, p.cfg.LocalAddr)
	if err != nil {
		return outcome{err: err}
	}
	defer c.Close()
	p.r.Reachable = true
	deadline, _ := ctx.Deadline()
	c.SetDeadline(deadline)
	defer context.AfterFunc(ctx, func() { c.SetDeadline(socket.PastDeadline) })()
	o := ask(c)
	if socket.IsAlert(o.err) {
		// The server has refused the connection. The probe's last connection will make the server move this refusal from
		// Counts.Refused to Counts.Probes. That works only if the refusal is already counted. The server counts it before it
		// closes its end, so wait for that.
		socket.Linger(c)
	}
	return o
}

// overTLS opens a connection, sends prefix, does a TLS handshake, and calls ask with the TLS connection. hasCert says whether
// the server has sent a certificate, and asksCert whether it has asked for ours. overTLS records the negotiated TLS parameters in
// p.r, and the server's certificates in p.chain.
func (p *prober) overTLS(
	ctx context.Context, opts tlsutil.ProbeOptions, prefix []byte, ask func(net.Conn) outcome,
) (o outcome, hasCert, asksCert bool) {
	opts.HTTPS = p.cfg.HTTPS
	opts.OnCertRequest = func() { asksCert = true }
	opts.OnServerCert = func(cs tls.ConnectionState) {
		hasCert = true
		p.r.Version, p.r.CipherSuite = tls.VersionName(cs.Version), tls.CipherSuiteName(cs.CipherSuite)
		p.chain = cs.PeerCertificates
	}
	o = p.overTCP(ctx, func(raw net.Conn) outcome {
		recorder := &firstBytes{Conn: raw}
		transport := net.Conn(recorder)
		if len(prefix) > 0 {
			transport = socket.WithPrefix(recorder, prefix...)
		}
		conn := tls.Client(transport, p.cfg.TLS.ProbeConfig(opts))
		if err := socket.ClientHandshake(context.Background(), conn, time.Now()); err != nil {
			return outcome{first: recorder.first, err: err}
		}
		p.r.Curve = conn.ConnectionState().CurveID.String()
		return ask(conn)
	})
	return o, hasCert, asksCert
}

// firstBytes is a connection that keeps a copy of the first 32 bytes that were read.
type firstBytes struct {
	net.Conn
	first []byte
}

func (c *firstBytes) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if missing := 32 - len(c.first); missing > 0 {
		c.first = append(c.first, b[:min(n, missing)]...)
	}
	return n, err
}

// askPing calls Status.Ping over c.
func askPing(c net.Conn) outcome {
	recorder := &firstBytes{Conn: c}
	w := codec.Get(recorder)
	defer w.Release()
	err := w.Compose(&codec.RequestHeader{ServiceMethod: wire.MethodStatusPing, Seq: 1}, nil)
	if err == nil {
		err = sendRequest(c, append([]byte{rpc.ByteRPC}, w.Message()...))
	}
	if err != nil {
		return outcome{err: err}
	}
	var response codec.ResponseHeader
	err = w.ReadHeader(codec.MaxResponseHeader, nil, &response)
	switch {
	case err == nil && response.Seq == 1:
		return outcome{answered: true}
	case err == nil || errors.Is(err, codec.ErrMalformed):
		err = errors.New("the answer does not belong to the request")
	}
	return outcome{first: recorder.first, err: err}
}

// sendRequest writes a request. If the write fails, it returns the error of a read, which may be a TLS alert with the reason.
func sendRequest(c net.Conn, request []byte) error {
	_, err := c.Write(request)
	if err != nil {
		_, readErr := io.ReadFull(c, make([]byte, 1))
		err = cmp.Or(readErr, err)
	}
	return err
}

// askHead sends a HEAD request. A web server that expects TLS may say so in a plaintext response. That response does not count
// as an answer.
func askHead(c net.Conn) outcome {
	const request = "HEAD /v1/status/leader HTTP/1.1\r\nHost: lictor\r\nConnection: close\r\n\r\n"
	if err := sendRequest(c, []byte(request)); err != nil {
		return outcome{err: err}
	}
	b := make([]byte, len("HTTP/"))
	n, err := io.ReadFull(c, b)
	b = b[:n]
	if string(b) == "HTTP/" {
		var rest []byte
		rest, err = io.ReadAll(io.LimitReader(c, 4<<10)) // the server closes the connection after its answer
		b = append(b, rest...)
	}
	if bytes.HasPrefix(b, []byte("HTTP/")) && !bytes.Contains(b, []byte("HTTPS server")) {
		return outcome{answered: true}
	}
	return outcome{first: b, err: cmp.Or(err, io.EOF)}
}

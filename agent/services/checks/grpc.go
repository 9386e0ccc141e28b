package checks

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"lictor/rpc/wire"
)

// The gRPC health checking protocol is one unary call over HTTP/2. Its request has one
// string, its answer one number, so net/http is enough and no gRPC library is needed.
// https://github.com/grpc/grpc/blob/master/doc/health-checking.md
const (
	grpcMethod    = "/grpc.health.v1.Health/Check"
	grpcHeader    = 5       // bytes before a message: a compression flag and the length
	grpcMaxAnswer = 4 << 20 // the default limit of gRPC clients
	grpcServing   = 1
)

var grpcStates = map[uint64]string{0: "UNKNOWN", 1: "SERVING", 2: "NOT_SERVING", 3: "SERVICE_UNKNOWN"}

// runGRPC passes if the target answers SERVING.
func (c *periodic) runGRPC(ctx context.Context) (status, output string) {
	action := "gRPC check " + c.def.GRPC
	addr, service := splitGRPC(c.def.GRPC)
	network := "tcp"
	if name, ok := strings.CutPrefix(addr, "unix:"); ok {
		network, addr = "unix", name
	}
	conn, err := c.dial(ctx, network, addr, c.def.GRPCUseTLS, "h2")
	if err != nil {
		return c.failure(ctx, action, err)
	}
	defer conn.Close()
	target := url.URL{Scheme: "http", Host: grpcAuthority(addr, conn.RemoteAddr()), Path: grpcMethod}
	if c.def.GRPCUseTLS {
		target.Scheme = "https"
	}
	state, err := grpcHealth(ctx, http2Over(conn), target.String(), service)
	switch {
	case err != nil:
		return c.failure(ctx, action, unwrapURL(err))
	case state != grpcServing:
		return wire.HealthCritical, action + ": the service is " + cmp.Or(grpcStates[state], fmt.Sprint(state))
	}
	return wire.HealthPassing, action + ": success"
}

// grpcAuthority returns the host and port for the URL of a call. The port comes from peer, because addr may have the name of a port.
func grpcAuthority(addr string, peer net.Addr) string {
	tcp, ok := peer.(*net.TCPAddr)
	if !ok {
		return "localhost"
	}
	host, _, _ := net.SplitHostPort(addr)
	return net.JoinHostPort(cmp.Or(host, "localhost"), strconv.Itoa(tcp.Port))
}

// http2Over returns a transport that speaks HTTP/2 on conn. It hides from net/http whether conn has TLS. Otherwise net/http would
// speak HTTP/1 to a target without ALPN, such as a gRPC server behind a TLS tunnel.
func http2Over(conn net.Conn) http.RoundTripper {
	dial := func(context.Context, string, string) (net.Conn, error) { return struct{ net.Conn }{conn}, nil }
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	return &http.Transport{Protocols: protocols, DialContext: dial, DialTLSContext: dial, MaxResponseHeaderBytes: maxHeader}
}

// grpcHealth makes the call and returns the serving status in the answer. An error can be long: the caller shortens it.
func grpcHealth(ctx context.Context, tr http.RoundTripper, target, service string) (uint64, error) {
	var msg []byte
	if service != "" {
		msg = protowire.AppendTag(msg, 1, protowire.BytesType)
		msg = protowire.AppendString(msg, service)
	}
	frame := binary.BigEndian.AppendUint32([]byte{0}, uint32(len(msg)))
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, target, bytes.NewReader(append(frame, msg...)))
	if err != nil {
		return 0, errors.New("cannot create the request")
	}
	req.Header.Set("Content-Type", "application/grpc")
	req.Header.Set("Te", "trailers")
	req.Header.Set("User-Agent", userAgent)
	resp, err := tr.RoundTrip(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("the target answered %s", resp.Status)
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, grpcHeader+grpcMaxAnswer+1))
	if err != nil {
		return 0, err
	}
	if len(body) > grpcHeader+grpcMaxAnswer {
		return 0, fmt.Errorf("the answer is larger than %d MiB", grpcMaxAnswer>>20)
	}
	code, text := resp.Trailer.Get("Grpc-Status"), resp.Trailer.Get("Grpc-Message")
	if code == "" { // a response without a message has the status in its header
		code, text = resp.Header.Get("Grpc-Status"), resp.Header.Get("Grpc-Message")
	}
	switch {
	case code == "":
		return 0, errors.New("the target does not speak gRPC")
	case code != "0":
		if plain, err := url.PathUnescape(text); err == nil {
			text = plain
		}
		return 0, fmt.Errorf("gRPC status %s: %s", code, text)
	}
	return grpcState(body)
}

// grpcState returns the serving status, which is protobuf field 1 of the answer, or 0 (UNKNOWN) if it is missing.
func grpcState(body []byte) (uint64, error) {
	errMalformed := errors.New("the answer is not a valid gRPC health message")
	// The body must be exactly one message that is not compressed.
	if len(body) < grpcHeader || body[0] != 0 || uint64(binary.BigEndian.Uint32(body[1:])) != uint64(len(body)-grpcHeader) {
		return 0, errMalformed
	}
	state := uint64(0)
	for msg := body[grpcHeader:]; len(msg) > 0; {
		num, typ, n := protowire.ConsumeTag(msg)
		if n < 0 {
			return 0, errMalformed
		}
		msg = msg[n:]
		n = protowire.ConsumeFieldValue(num, typ, msg)
		if n < 0 {
			return 0, errMalformed
		}
		if num == 1 && typ == protowire.VarintType {
			state, _ = protowire.ConsumeVarint(msg)
		}
		msg = msg[n:]
	}
	return state, nil
}

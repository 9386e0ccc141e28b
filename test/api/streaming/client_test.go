package streaming

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"

	"lictor/test/harness"
)

// rawCodec passes messages as they are: the tests look at them by field numbers, without
// the code that they test.
type rawCodec struct{}

func (rawCodec) Name() string                    { return "proto" }
func (rawCodec) Marshal(v any) ([]byte, error)   { return v.([]byte), nil }
func (rawCodec) Unmarshal(b []byte, v any) error { *v.(*[]byte) = bytes.Clone(b); return nil }

// message is an encoded message.
type message []byte

// all returns the values of a field, each a number or bytes.
func (m message) all(number protowire.Number) (values []any) {
	for b := []byte(m); len(b) > 0; {
		n, kind, length := protowire.ConsumeTag(b)
		if length < 0 {
			panic(fmt.Sprintf("not a message: %x", []byte(m)))
		}
		b = b[length:]
		var value any
		switch kind {
		case protowire.VarintType:
			value, length = protowire.ConsumeVarint(b)
		case protowire.BytesType:
			value, length = protowire.ConsumeBytes(b)
		default:
			length = -1
		}
		if length < 0 {
			panic(fmt.Sprintf("not a message: %x", []byte(m)))
		}
		b = b[length:]
		if n == number {
			values = append(values, value)
		}
	}
	return values
}

// in returns the message in a field, the last one of a path; nil if there is none.
func (m message) in(path ...protowire.Number) message {
	for _, number := range path {
		values := m.all(number)
		if len(values) == 0 {
			return nil
		}
		m = values[len(values)-1].([]byte)
	}
	return m
}

func (m message) text(path ...protowire.Number) string { return string(m.in(path...)) }

func (m message) number(number protowire.Number) uint64 {
	values := m.all(number)
	if len(values) == 0 {
		return 0
	}
	return values[0].(uint64)
}

// describe puts an event into words: its index apart, and of each instance node, id and
// the states of the checks, or that it is gone.
func describe(m message) (index uint64, text string) {
	index = m.number(1)
	switch {
	case m.number(2) != 0:
		return index, "end of snapshot"
	case m.number(3) != 0:
		return index, "new snapshot"
	case m.in(4) != nil:
		text = "batch:"
		for _, inner := range m.in(4).all(1) {
			i, t := describe(inner.([]byte))
			if i != index {
				t += fmt.Sprintf(" with index %d in %d", i, index)
			}
			text += " " + t
		}
		return index, text
	}
	health := m.in(10)
	text = health.text(2, 1, 2) + "/" + health.text(2, 2, 2)
	if health.number(1) == 1 {
		return index, text + " gone"
	}
	for _, check := range health.in(2).all(3) {
		text += "," + message(check.([]byte)).text(4)
	}
	return index, text
}

// connect dials a server as agents of other makes do: from an address, first byte 8,
// inside TLS if there is a configuration.
func connect(t *testing.T, from string, server *harness.Agent, conf *tls.Config) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+server.Addr(harness.RPCPort),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{})),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
			c, err := d.DialContext(ctx, "tcp", addr)
			if err == nil && conf != nil {
				c.Write([]byte{3})
				c = tls.Client(c, conf)
			}
			if err == nil {
				_, err = c.Write([]byte{8})
			}
			return c, err
		}))
	harness.Must(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn
}

type subscription struct {
	t *testing.T
	grpc.ClientStream
}

// request is what an agent of another make sends for a service.
func request(topic, index uint64, service string) []byte {
	b := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), topic)
	if index > 0 {
		b = protowire.AppendVarint(protowire.AppendTag(b, 4, protowire.VarintType), index)
	}
	b = protowire.AppendString(protowire.AppendTag(b, 5, protowire.BytesType), "dc1")
	named := protowire.AppendString(protowire.AppendTag(nil, 1, protowire.BytesType), service)
	return protowire.AppendBytes(protowire.AppendTag(b, 10, protowire.BytesType), named)
}

func subscribe(t *testing.T, conn *grpc.ClientConn, request []byte) subscription {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Patience)
	t.Cleanup(cancel)
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/subscribe.StateChangeSubscription/Subscribe")
	harness.Must(t, err)
	harness.Must(t, s.SendMsg(request))
	harness.Must(t, s.CloseSend())
	return subscription{t, s}
}

// refused checks that a server takes no connection like this one.
func refused(t *testing.T, conn *grpc.ClientConn) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Patience)
	defer cancel()
	err := conn.Invoke(ctx, "/subscribe.StateChangeSubscription/Subscribe", request(1, 0, "consul"), new([]byte))
	if status.Code(err) != codes.Unavailable {
		t.Errorf("a connection that ought to be refused: %v", err)
	}
}

// next waits for an event and compares it with want.
func (s subscription) next(want string) (index uint64) {
	s.t.Helper()
	var b []byte
	if err := s.RecvMsg(&b); err != nil {
		s.t.Fatalf("instead of %q: %v", want, err)
	}
	index, got := describe(b)
	if got != want {
		s.t.Fatalf("event %q, want %q", got, want)
	}
	return index
}

// ends waits for the end of the stream.
func (s subscription) ends(want codes.Code) {
	s.t.Helper()
	var b []byte
	if err := s.RecvMsg(&b); status.Code(err) != want {
		s.t.Fatalf("the stream goes on with %q, %v; want it to end with %s", b, err, want)
	}
}

// indexOf is the index that the API of a server gives for the health of a service.
func indexOf(t *testing.T, a *harness.Agent, service string) uint64 {
	t.Helper()
	_, header := get(t, a, "/v1/health/service/"+service)
	index, err := strconv.ParseUint(header.Get("X-Consul-Index"), 10, 64)
	harness.Must(t, err)
	return index
}

// get asks an agent's API and returns body and header of an answer with status 200.
func get(t *testing.T, a *harness.Agent, path string) ([]byte, http.Header) {
	t.Helper()
	body, header, err := tryGet(t.Context(), a, path)
	harness.Must(t, err)
	return body, header
}

func tryGet(ctx context.Context, a *harness.Agent, path string) ([]byte, http.Header, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+a.Addr(harness.HTTPPort)+path, nil)
	if err != nil {
		return nil, nil, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: status %d: %s", path, resp.StatusCode, body)
	}
	return body, resp.Header, err
}

// put sends v as JSON to a server's API.
func put(t *testing.T, a *harness.Agent, path string, v any) {
	t.Helper()
	b, ok := v.([]byte)
	if !ok {
		var err error
		b, err = json.Marshal(v)
		harness.Must(t, err)
	}
	_, err := a.Do(http.MethodPut, path, b)
	harness.Must(t, err)
}

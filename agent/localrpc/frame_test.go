package localrpc

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"lictor/gossip"
	"lictor/rpc"
)

func TestReadObjectTakesExactlyOne(t *testing.T) {
	t.Parallel()
	first := frame(t, &queryRequest{Name: "n", FilterTags: map[string]string{"a": strings.Repeat("b", 300)}, Payload: make([]byte, 70)}, nil)
	br := bufio.NewReader(bytes.NewReader(append(bytes.Clone(first), "rest"...)))
	got, err := rpc.ScanObject(br, len(first))
	if err != nil || !bytes.Equal(got, first) {
		t.Fatal(got, err)
	}
	if rest, err := io.ReadAll(br); err != nil || string(rest) != "rest" {
		t.Fatal(string(rest), err)
	}
	for limit := range len(first) {
		if _, err := rpc.ScanObject(bufio.NewReader(bytes.NewReader(first)), limit); !errors.Is(err, rpc.ErrBadObject) {
			t.Fatal(limit, err)
		}
	}
	for n := 1; n < len(first); n++ {
		if _, err := rpc.ScanObject(bufio.NewReader(bytes.NewReader(first[:n])), len(first)); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Fatal(n, err)
		}
	}
}

func TestNestingIsLimited(t *testing.T) {
	t.Parallel()
	for depth, want := range map[int]error{maxDepth: nil, maxDepth + 1: errFields, 1000: rpc.ErrBadObject} {
		b := append([]byte{0x81, 0xa1, 'x'}, append(bytes.Repeat([]byte{0x91}, depth-1), 0)...)
		if _, err := readInto(bufio.NewReader(bytes.NewReader(b)), new(requestHeader), requestBytes); !errors.Is(err, want) {
			t.Errorf("%d levels: %v", depth, err)
		}
	}
}

// FuzzServeConn sends arbitrary bytes to a server, before and after a handshake. The
// server must end the connection within its deadlines and go on serving others.
func FuzzServeConn(f *testing.F) {
	hello := frame(f, &requestHeader{Command: cmdHandshake}, &handshakeRequest{Version: 1})
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n"))
	f.Add([]byte{0x81, 0xa7, 'C', 'o', 'm', 'm', 'a', 'n', 'd', 0xdb, 0xff, 0xff, 0xff, 0xff})
	f.Add(bytes.Repeat([]byte{0x91}, 100))
	token := ""
	for cmd, r := range table {
		h := &requestHeader{Command: cmd, Seq: 1, Token: &token}
		body := r.body(h)
		f.Add(frame(f, h, body))
		f.Add(append(bytes.Clone(hello), frame(f, h, body)...))
	}
	f.Add(append(bytes.Clone(hello), frame(f, &requestHeader{Command: cmdStream, Seq: 2}, &streamRequest{Type: "user:a,*"})...))
	f.Add(append(bytes.Clone(hello), frame(f, &requestHeader{Command: cmdMonitor, Seq: 2}, &monitorRequest{LogLevel: "info"})...))

	// Callers over a unix socket are trusted here, so that every command is reached.
	addr := startUnix(f, Config{Backend: homeAgent{newFake(f)}, Limits: Limits{
		HandshakeTimeout: time.Second, RequestTimeout: time.Second, AuthDelay: 1, StopTimeout: time.Second,
	}})
	f.Fuzz(func(t *testing.T, b []byte) {
		c := dialRaw(t, "unix", addr)
		if _, err := c.Write(b); err == nil { // the server may refuse while we still write
			if err := c.Conn.(*net.UnixConn).CloseWrite(); err != nil && !isReset(err) && !errors.Is(err, syscall.ENOTCONN) {
				t.Fatal(err)
			}
		}
		_, err := io.Copy(io.Discard, c.br)
		if ne, ok := errors.AsType[net.Error](err); ok && ne.Timeout() {
			t.Fatal("the connection does not end")
		}
		c.Close()
	})
}

// homeAgent does not join the addresses that a fuzzer makes up.
type homeAgent struct{ *fakeAgent }

func (homeAgent) Join(context.Context, []string, gossip.Kind) (int, error) {
	return 0, errors.New("at home")
}

package cli

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"lictor/gossip"
)

func TestRPCRefusedSaysWhereAndHow(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := ln.Addr().String()
	ln.Close()
	_, err = Dial(t.Context(), Target{RPCAddr: addr})
	if err == nil {
		t.Fatal("nobody listens, but there is a client")
	}
	for _, part := range []string{"connection refused", addr, "-rpc-addr", "LICTOR_RPC_ADDR", "-http-addr", "LICTOR_HTTP_ADDR"} {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("%q is not in %q", part, err)
		}
	}
}

// answersBadRequest answers every connection like an HTTP server that gets an invalid request.
func answersBadRequest(t *testing.T) (addr string) {
	return answersOnce(t, "HTTP/1.1 400 Bad Request\r\n\r\n")
}

// answersOnce sends text on every connection, and closes it.
func answersOnce(t *testing.T, text string) (addr string) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			_, _ = c.Read(make([]byte, 1024))
			fmt.Fprint(c, text)
			c.Close()
		}
	}()
	return ln.Addr().String()
}

func TestRPCToAnHTTPPortSaysSo(t *testing.T) {
	_, err := Dial(t.Context(), Target{RPCAddr: answersBadRequest(t)})
	if err == nil || !strings.Contains(err.Error(), "is not the local RPC of an agent") || !strings.Contains(err.Error(), "-http-addr") {
		t.Errorf("an HTTP port was taken for a local RPC: %v", err)
	}
}

func TestCommandsUseTheHTTPAPIWithoutALocalRPC(t *testing.T) {
	refused, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	refused.Close()
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/agent/self" {
			fmt.Fprint(w, `{"Config":{"NodeID":"1"}}`)
			return
		}
		fmt.Fprint(w, `[{"Name":"bulldog"}]`)
	}))
	t.Cleanup(api.Close)
	for name, rpc := range map[string]string{
		"nothing listens":          refused.Addr().String(),
		"another program listens":  answersBadRequest(t),
		"another program hangs up": answersOnce(t, ""),
	} {
		over := Target{RPCAddr: rpc, Fallback: func() (*HTTPTarget, error) { return &HTTPTarget{Addr: api.URL}, nil }}
		c, err := Dial(t.Context(), over)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		members, err := c.Members(t.Context(), gossip.LAN)
		if err != nil || len(members) != 1 || members[0].Name != "bulldog" {
			t.Errorf("%s: %v %v", name, members, err)
		}
		c.Close()
	}
}

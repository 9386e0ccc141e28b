package httpapi

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"lictor/agent/acl/tokens"
	"lictor/agent/httpapi/listener"
	"lictor/agent/httpapi/reads"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// crowded is a listener with so many blocking queries in their handlers that it parks the next one, which is that of the embedded caller.
type crowded struct {
	*testing.T
	net.Conn
	answers  *bufio.Reader
	servers  *panickingServers
	listener testListener
	addr     string
	index    uint64 // of the key "watched"
}

// panickingServers panic after a call, if the test tells them to.
type panickingServers struct {
	*fake
	panics atomic.Bool
}

func (s *panickingServers) RPC(ctx context.Context, method string, args, reply any) error {
	err := s.fake.RPC(ctx, method, args, reply)
	if s.panics.Load() {
		panic("test")
	}
	return err
}

func newCrowded(t *testing.T) *crowded {
	const budget = 4 << 20
	c := &crowded{T: t, servers: &panickingServers{fake: newFake(t, 1)}}
	c.index = c.servers.apply(setKey("watched", []byte("old")), setKey("quiet", nil))
	c.listener, c.addr, _, _ = retirable(t, Config{Backend: c.servers, Memory: rpc.NewBudget(budget, budget), DrainTimeout: time.Minute}, false)
	for range listener.FewRequests {
		c.dial()
		c.ask(fmt.Sprintf("quiet?index=%d&token=other", c.index))
	}
	c.await(0, 0)
	c.dial()
	return c
}

// dial gives the caller a new connection.
func (c *crowded) dial() {
	conn, err := net.Dial("tcp", c.addr)
	must(c, err)
	c.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(patience))
	c.Conn, c.answers = conn, bufio.NewReader(conn)
}

func (c *crowded) ask(key string) {
	fmt.Fprintf(c, "GET /v1/kv/%s HTTP/1.1\r\nHost: here\r\n\r\n", key)
}

func (c *crowded) watch(wait string) {
	c.ask(fmt.Sprintf("watched?index=%d&wait=%s", c.index, wait))
}

// await waits until the caller has this many calls at the servers, and this many requests in a handler.
func (c *crowded) await(calls, handlers int) {
	c.Helper()
	expect.Eventually(c.T, fmt.Sprintf("%d calls and %d handlers", calls, handlers), func() bool {
		return c.servers.waits() == listener.FewRequests+calls && int(c.listener.Running()) == listener.FewRequests+handlers
	})
}

func (c *crowded) set(value string) { c.index = c.servers.apply(setKey("watched", []byte(value))) }

func (c *crowded) want(status int, text string) {
	c.Helper()
	resp, err := http.ReadResponse(c.answers, nil)
	must(c, err)
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != status || !strings.Contains(string(body), text) {
		c.Fatalf("%d %.200s, %v; want %d %s", resp.StatusCode, body, err, status, text)
	}
}

func (c *crowded) wantCurrent() {
	c.Helper()
	c.want(http.StatusOK, fmt.Sprintf(`"ModifyIndex":%d`, c.index))
}

// A blocking query that waits at the servers has no handler, and ends like one that has.
func TestParkedCalls(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 2*reads.LargeAnswer)
	for _, row := range []struct {
		name  string
		calls int // to the servers, with the first one; -1 if the other queries make calls too
		run   func(*crowded)
	}{
		{"after a short wait, queries stay in their handlers", 3, func(c *crowded) {
			for i := range 2 {
				c.set(fmt.Sprint(i))
				c.wantCurrent()
				c.watch("1m")
				c.await(1, 1)
			}
		}},
		{"the wait time ends", 2, func(c *crowded) {
			c.dial()
			c.watch("10ms")
			c.wantCurrent()
		}},
		{"the key is deleted", 1, func(c *crowded) {
			c.servers.apply(&wire.TxnOp{KV: &wire.TxnKVOp{Verb: wire.KVDelete, DirEnt: wire.DirEntry{Key: "watched"}}}, setKey("other", nil))
			c.want(http.StatusNotFound, "")
		}},
		{"the servers fail", 2, func(c *crowded) {
			c.servers.locked(func() { c.servers.servers.err = errors.New("broken") })
			c.dial()
			c.watch("1m")
			c.want(http.StatusInternalServerError, "broken")
		}},
		{"large answers give their memory back", 1 + 100, func(c *crowded) {
			for i := range 100 { // together, they are larger than the budget
				c.set(fmt.Sprint(large, i))
				c.wantCurrent()
				c.Close()
				c.dial()
				c.watch("1m")
				c.await(1, 0)
			}
		}},
		{"the client hangs up", 1, func(c *crowded) {
			c.Close()
			c.await(0, 0)
		}},
		{"the client sends its next request", 3, func(c *crowded) {
			c.ask("missing")
			c.await(1, 1)
			c.set("new")
			c.wantCurrent()
			c.want(http.StatusNotFound, "")
		}},
		{"the default token changes", 2, func(c *crowded) {
			must(c, c.servers.SetToken(tokens.Default, "next"))
			c.listener.api.TokensChanged()
			c.wantCurrent()
			if got := lastCall[*wire.KeyRequest](c, c.servers.servers, wire.MethodKVSGet).Token; got != "next" {
				c.Errorf("the answer was read with the token %q", got)
			}
		}},
		{"the listener is retired", -1, func(c *crowded) {
			c.listener.Retire()
			c.wantCurrent()
		}},
		{"the agent stops", -1, func(c *crowded) {
			go c.listener.Finish(c.Context())
			c.wantCurrent()
		}},
		{"a panic ends only its request", 1, func(c *crowded) {
			c.servers.panics.Store(true)
			c.set("new")
			if resp, err := http.ReadResponse(c.answers, nil); err == nil {
				c.Errorf("status %d", resp.StatusCode)
			}
			c.servers.panics.Store(false)
		}},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			c := newCrowded(t)
			c.watch("1m")
			c.await(1, 0)
			row.run(c)
			if got := c.servers.count(wire.MethodKVSGet) - listener.FewRequests; row.calls >= 0 && got != row.calls {
				t.Errorf("%d calls, want %d", got, row.calls)
			}
		})
	}
}

// A client may send more requests ahead than net/http reads at once. None of them is lost, and their wait holds up no other client.
func TestParkedCallsWithManyRequestsAhead(t *testing.T) {
	t.Parallel()
	const clients, ahead = 40, 120 // more clients than the listener resumes at once, and more than 4 KiB of requests
	c := newCrowded(t)
	c.watch("1m")
	c.await(1, 0)
	other := *c
	var pipelining []crowded
	for i := range clients {
		c.dial()
		// Without spaces in its header, the request is longer when it is read again.
		fmt.Fprintf(c, "GET /v1/kv/quiet?index=%d&token=%d HTTP/1.1\r\nHost:here\r\nA:b\r\n\r\n%s",
			c.index, i, strings.Repeat("GET /v1/kv/watched HTTP/1.1\r\nHost: here\r\n\r\n", ahead))
		c.await(1+i+1, i+1)
		pipelining = append(pipelining, *c)
	}
	other.set("new")
	other.wantCurrent()
	c.servers.apply(setKey("quiet", []byte("changed")))
	for _, client := range pipelining {
		client.want(http.StatusOK, `"Key":"quiet"`)
		for range ahead {
			client.want(http.StatusOK, `"Key":"watched"`)
		}
	}
}

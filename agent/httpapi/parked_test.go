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
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/httpapi/listener"
	"lictor/agent/httpapi/views"
	"lictor/rpc"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// oneService is a stream of changes of one service. The test sets its index.
type oneService struct{ events chan subscribe.Event }

func (s *oneService) Close() {}

func (s *oneService) Next() ([]byte, error) {
	event, ok := <-s.events
	if !ok {
		return nil, io.EOF
	}
	framed := string(subscribe.AppendEvent(nil, &event))
	return subscribe.ReadMessage(strings.NewReader(framed), subscribe.MaxMessage)
}

func (s *oneService) set(index uint64) {
	s.events <- subscribe.Event{Index: index, Health: &subscribe.InstanceChange{Instance: wire.CheckServiceNode{
		Node: &wire.Node{Node: "a"}, Service: &wire.NodeService{ID: "web", Service: "web", Port: int(index)},
	}}}
}

// queues signals when a request is about to be parked.
type queues struct {
	*views.Set
	queued chan struct{}
}

func (q queues) Queue(of views.Service, after uint64, rights *uint64) *views.Ticket {
	ticket := q.Set.Queue(of, after, rights)
	if ticket != nil {
		q.queued <- struct{}{}
	}
	return ticket
}

// viewing serves an API with a view of the service "web", whose index is 7.
func viewing(t *testing.T, cfg Config) *viewed {
	t.Helper()
	v := withoutView(t, cfg)
	first := v.dial()
	first.ask(0, "0s&cached")
	first.want("7")
	first.Close()
	return v
}

// withoutView is like viewing, but leaves it to the first request to start the view.
func withoutView(t *testing.T, cfg Config) *viewed {
	t.Helper()
	v := &viewed{oneService: oneService{make(chan subscribe.Event)}, t: t, queued: make(chan struct{}, 100)}
	var once sync.Once
	set := views.New(views.Config{Log: hclog.NewNullLogger(), LostAfter: time.Minute,
		Subscribe: func(context.Context, int, *subscribe.Request) (views.Stream, error) {
			err := errors.New("there is one stream only")
			once.Do(func() { err = nil })
			return v, err
		}})
	t.Cleanup(func() { close(v.events); set.Close() })
	cfg.Views = queues{set, v.queued}
	v.listener, v.addr, _, v.done = retirable(t, cfg, false)
	go func() { v.set(7); v.events <- subscribe.Event{Index: 7, EndOfSnapshot: true} }()
	return v
}

type viewed struct {
	oneService
	t        *testing.T
	listener testListener
	addr     string
	done     <-chan error
	queued   chan struct{}
}

// parked waits until n more requests are parked.
func (v *viewed) parked(n int) {
	v.t.Helper()
	for range n {
		select {
		case <-v.queued:
		case <-time.After(patience):
			v.t.Fatal("a request is not parked")
		}
	}
}

// caller is the connection of a client.
type caller struct {
	t *testing.T
	net.Conn
	answers *bufio.Reader
}

func (v *viewed) dial() *caller {
	v.t.Helper()
	conn, err := net.Dial("tcp", v.addr)
	if err != nil {
		v.t.Fatal(err)
	}
	v.t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(patience))
	return &caller{v.t, conn, bufio.NewReader(conn)}
}

func (c *caller) ask(index int, wait string) {
	fmt.Fprintf(c, "GET /v1/health/service/web?index=%d&wait=%s HTTP/1.1\r\nHost: here\r\n\r\n", index, wait)
}

func (c *caller) want(index string) {
	c.t.Helper()
	resp, err := http.ReadResponse(c.answers, nil)
	if err != nil {
		c.t.Fatal(err)
	}
	body, err := io.ReadAll(resp.Body)
	if got := resp.Header.Get("X-Consul-Index"); err != nil || got != index || !strings.Contains(string(body), `"Port":`+index) {
		c.t.Errorf("index %s, %s, %v; want index %s", got, body, err, index)
	}
}

// A parked request is answered after the next change, and its connection stays open.
//
// What we rely on in net/http: a hijacked connection can be accepted again, and keeps the bytes that were read ahead.
// Why: a request that waits in a handler takes 30 KiB.
func TestParkedRequests(t *testing.T) {
	t.Parallel()
	v := viewing(t, Config{})
	callers := []*caller{v.dial(), v.dial(), v.dial()}
	for _, c := range callers {
		c.ask(7, "1m")
	}
	v.parked(len(callers))
	for index := 8; index < 12; index++ {
		v.set(uint64(index))
		for _, c := range callers {
			c.want(fmt.Sprint(index))
			c.ask(index, "1m")
		}
		v.parked(len(callers))
	}
	for _, c := range callers {
		c.ask(11, "1ms") // sent before the answer to the one that waits
	}
	v.set(12)
	for _, c := range callers {
		c.want("12")
		c.want("12")
	}
}

// A parked request is not refused when it is read a second time.
func TestOddRequestsAreAnswered(t *testing.T) {
	t.Parallel()
	v := viewing(t, Config{})
	const path = "/v1/health/service/web?index=7&wait=1ms HTTP/1.1\r\nHost: a\n"
	for name, text := range map[string]string{
		"many short header lines": "GET " + path + strings.Repeat("a:b\n", 14000) + "\n",
		"a proxy's form of URLs":  "GET http://[fe80::1%25a%20b]" + path + "\r\n",
	} {
		c := v.dial()
		if _, err := io.WriteString(c, text); err != nil {
			t.Fatal(err)
		}
		t.Log(name)
		c.want("7")
	}
}

func TestRequestThatStartsAViewIsParked(t *testing.T) {
	t.Parallel()
	v := withoutView(t, Config{})
	c := v.dial()
	c.ask(7, "1m")
	v.parked(1)
	v.set(8)
	c.want("8")
}

func TestParkedRequestTimesOut(t *testing.T) {
	t.Parallel()
	v := viewing(t, Config{})
	c := v.dial()
	c.ask(7, "10ms")
	v.parked(1)
	c.want("7")
}

// A client that disconnects while its request is parked frees its place for another
// connection.
func TestParkedClientHangsUp(t *testing.T) {
	t.Parallel()
	const most = 4 + listener.OperatorConns
	v := viewing(t, Config{MaxConnsPerClient: 4})
	var callers []*caller
	for len(callers) < most-1 { // the server may still count the connection that viewing closed
		c := v.dial()
		c.ask(7, "1m")
		callers = append(callers, c)
	}
	v.parked(len(callers))
	for _, c := range callers {
		c.Close()
	}
	end := time.Now().Add(patience)
	for open := 0; open < most; {
		c := v.dial()
		c.ask(0, "0s&cached")
		resp, err := http.ReadResponse(c.answers, nil)
		switch {
		case err == nil && resp.StatusCode == http.StatusOK:
			open++ // and stays so
		case time.Now().After(end):
			t.Fatalf("there is room for %d of %d connections: %v", open, most, err)
		default:
			c.Close()
		}
	}
}

// A listener that is retired answers its parked requests at once.
func TestRetireWithParkedRequests(t *testing.T) {
	t.Parallel()
	v := viewing(t, Config{DrainTimeout: time.Minute})
	c := v.dial()
	c.ask(7, "1m")
	v.parked(1)
	v.listener.Retire()
	c.want("7")
	ended(t, v.done)
}

// A request that is parked is decided again before it is answered: its token may have lost rights.
func TestParkedRequestsAreDecidedAgain(t *testing.T) {
	t.Parallel()
	f := controlled(t, 1)
	f.holder("", everythingBut(0)...)
	v := viewing(t, Config{Backend: f})
	c := v.dial()
	c.ask(7, "1m")
	v.parked(1)
	f.holder("")
	f.servers.mu.Lock()
	f.refuse = map[string]error{"Health.ServiceNodes": rpc.RemoteError("Permission denied")}
	f.servers.mu.Unlock()
	v.set(8)
	resp, err := http.ReadResponse(c.answers, nil)
	if err != nil {
		t.Fatal(err)
	}
	if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusForbidden || strings.Contains(string(body), "Port") {
		t.Errorf("%d %s", resp.StatusCode, body)
	}
}

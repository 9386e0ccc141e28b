package dns

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
)

var thisMachine = netip.MustParseAddr("127.0.0.1")

func TestTCP(t *testing.T) {
	t.Parallel()
	r := start(t, filled(true), nil)
	c, err := net.Dial("tcp", r.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(20 * time.Second))
	raw, err := question("web.service.consul.", dns.TypeA).Pack()
	if err != nil {
		t.Fatal(err)
	}
	framed := append(binary.BigEndian.AppendUint16(nil, uint16(len(raw))), raw...)
	for _, cutAt := range []int{0, 1, 2, 20} { // a question may arrive in pieces, and several may arrive at once
		c.Write(framed[:cutAt])
		c.Write(append(append([]byte(nil), framed[cutAt:]...), framed...))
		for range 2 {
			var size [2]byte
			if _, err := io.ReadFull(c, size[:]); err != nil {
				t.Fatal(err)
			}
			b := make([]byte, binary.BigEndian.Uint16(size[:]))
			if _, err := io.ReadFull(c, b); err != nil {
				t.Fatal(err)
			}
			if m := new(dns.Msg); m.Unpack(b) != nil || len(m.Answer) != 1 {
				t.Errorf("%x", b)
			}
		}
	}
	// A message that is too long for a question ends the connection.
	c.Write([]byte{0xff, 0xff, 0})
	if n, err := c.Read(make([]byte, 1)); err == nil || strings.Contains(err.Error(), "timeout") {
		t.Errorf("%d %v", n, err)
	}
}

// A question that has to wait does not delay those after it.
func TestTCPAnswersOutOfOrder(t *testing.T) {
	t.Parallel()
	c := filled(false)
	stall := make(chan struct{})
	c.locked(func() { c.stall = stall })
	r := start(t, c, nil)
	conn, err := dns.Dial("tcp", r.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(20 * time.Second))
	const fast = "0a090909.addr.consul."
	for _, name := range []string{"web.service.consul.", "w9.node.consul.", fast} {
		if err := conn.WriteMsg(question(name, dns.TypeA)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 3 {
		m, err := conn.ReadMsg()
		if err != nil {
			t.Fatal(err)
		}
		if len(m.Answer) != 1 || (m.Question[0].Name == fast) != (i == 0) {
			t.Errorf("answer %d: %v", i, m)
		}
		if i == 0 {
			close(stall)
		}
	}
}

// If there are too many connections, the one that was idle for longest is closed.
func TestIdleConnectionsMakeRoom(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const maxConns = 20
		s := newServer(t, filled(true))
		s.cfg.Conns = connlimit.NewConns(maxConns, nil)
		dialed := serveInProcess(t, s)
		ask := func(c *dns.Conn) error {
			if err := c.WriteMsg(question("web.service.consul.", dns.TypeA)); err != nil {
				return err
			}
			_, err := c.ReadMsg()
			return err
		}
		var open []*dns.Conn
		for range maxConns {
			open = append(open, dialed.dial())
		}
		for _, c := range open[1:] { // the first one stays idle
			if err := ask(c); err != nil {
				t.Fatal(err)
			}
		}
		more := dialed.dial()
		if err := ask(more); err != nil {
			t.Errorf("one more: %v", err)
		}
		begun := time.Now()
		if _, err := open[0].Read(make([]byte, 1)); !errors.Is(err, io.EOF) || time.Since(begun) > 0 {
			t.Errorf("the idle one, after %s: %v", time.Since(begun), err)
		}
		if err := ask(open[1]); err != nil {
			t.Errorf("another: %v", err)
		}
	})
}

// inProcess is a listener for connections from this process.
type inProcess chan net.Conn

func (l inProcess) dial() *dns.Conn {
	return l.dialFrom(thisMachine)
}

func (l inProcess) dialFrom(addr netip.Addr) *dns.Conn {
	near, far := net.Pipe()
	l <- pipe{far, addr}
	return &dns.Conn{Conn: near}
}

func (l inProcess) Accept() (net.Conn, error) {
	if c, ok := <-l; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l inProcess) Close() error   { return nil }
func (l inProcess) Addr() net.Addr { return &net.TCPAddr{} }

// Every caller may have all connections that the agent has room for. A further one is refused only if the other ports have no idle one.
func TestEveryCallerMayUseAllConnections(t *testing.T) {
	t.Parallel()
	const room = 30
	forEachCaller(t, func() *catalog { return filled(true) }, func(t *testing.T, s *Server, from string, _ bool) {
		s.cfg.Conns = connlimit.NewConns(room, nil)
		reports := countReports(s, limit.Connections)
		l, addr := serveInProcess(t, s), netip.MustParseAddrPort(from).Addr()
		isServed := func(c *dns.Conn) bool {
			c.WriteMsg(question("web.service.consul.", dns.TypeA))
			m, err := c.ReadMsg()
			return err == nil && len(m.Answer) == 1
		}
		var open []*dns.Conn
		for range room {
			open = append(open, l.dialFrom(addr))
		}
		for i, c := range open {
			if !isServed(c) {
				t.Fatalf("connection %d is not served", i)
			}
		}
		for range room {
			s.cfg.Conns.AdmitMember(addr)
		}
		if isServed(open[0]) || isServed(l.dialFrom(addr)) || reports.Load() != 1 {
			t.Errorf("the agent is full of members, and has reported %d refusals", reports.Load())
		}
	})
}

// pipe is a connection that claims to come from any address.
type pipe struct {
	net.Conn
	from netip.Addr
}

func (p pipe) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(p.from, 1))
}

// serveInProcess serves TCP until the test ends.
func serveInProcess(t *testing.T, s *Server) inProcess {
	dialed := make(inProcess)
	l := &Listener{tcp: dialed}
	l.finishCtx, l.finish = context.WithCancel(t.Context())
	var tasks sync.WaitGroup
	tasks.Go(func() { s.serveTCP(t.Context(), l, &tasks) })
	t.Cleanup(func() { close(dialed); tasks.Wait() })
	return dialed
}

// A resolver may send all its questions over one connection. More of them than fit into memory wait unread, and those that hang do not
// hold up the others.
func TestManyQuestionsOnOneConnection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const hanging, healthy = 100, 1000
		s := newSlowServer(t, newCatalog(false))
		s.waiting.budget = 400 * placeBytes
		c := serveInProcess(t, s).dial()
		go func() {
			for i := range hanging {
				c.WriteMsg(question(fmt.Sprintf("s%d.service.hangs.consul.", i), dns.TypeA))
			}
			for i := range healthy {
				c.WriteMsg(question(fmt.Sprintf("s%d.service.consul.", i), dns.TypeA))
			}
		}()
		for i := range healthy {
			if m, err := c.ReadMsg(); err != nil || m.Rcode != dns.RcodeNameError {
				t.Fatalf("answer %d: %v, %v", i, m, err)
			}
		}
	})
}

// Answers that nobody reads count against the memory for waiting, and do not keep out a client that reads.
func TestUnreadAnswersAreBounded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const room = 10
		s := newServer(t, filled(true))
		s.waiting.budget = room * (placeBytes + 1024)
		l := serveInProcess(t, s)
		var last *dns.Conn
		for range 10 * room {
			last = l.dial()
			last.WriteMsg(question("web.service.consul.", dns.TypeA))
			synctest.Wait()
		}
		if n := s.waiting.places(); n != room {
			t.Errorf("%d answers wait", n)
		}
		if m, err := last.ReadMsg(); err != nil || len(m.Answer) != 1 {
			t.Errorf("%v, %v", m, err)
		}
	})
}

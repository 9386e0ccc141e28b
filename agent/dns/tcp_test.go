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

// If there are too many connections, the one that was idle for longest is closed. The time is fake:
// on a busy machine, opening so many takes longer than a connection may be idle.
func TestIdleConnectionsMakeRoom(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dialed := make(inProcess)
		l := &Listener{tcp: dialed}
		l.finishCtx, l.finish = context.WithCancel(t.Context())
		s := newServer(t, filled(true))
		var tasks sync.WaitGroup
		tasks.Go(func() {
			if err := s.serveTCP(t.Context(), l, &tasks); err != nil {
				t.Error(err)
			}
		})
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
		l.finish()
		close(dialed)
		tasks.Wait()
	})
}

// inProcess is a listener for connections from this process.
type inProcess chan net.Conn

func (l inProcess) dial() *dns.Conn {
	near, far := net.Pipe()
	l <- pipe{far, thisMachine}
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

// If there are too many connections, only networks with the most of them lose some.
// Connections from other machines do not affect those from this machine.
func TestConnectionsAreBounded(t *testing.T) {
	t.Parallel()
	v4 := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 51, 100, byte(i % 9)}) }
	v6 := func(i int) netip.Addr {
		return netip.AddrFrom16([16]byte{0: 0x20, 1: 1, 14: byte(i >> 8), 15: byte(i)})
	}
	l := newLimits()
	come := func(addr netip.Addr) *conn {
		near, far := net.Pipe()
		t.Cleanup(func() { near.Close(); far.Close() })
		c := newConn(pipe{near, addr})
		l.admit(c)
		return c
	}
	own, other := come(thisMachine), come(netip.MustParseAddrPort(stranger).Addr())
	var last *conn
	for i := range 2 * maxConns {
		come(v4(i))
		last = come(v6(i))
	}
	if l.others.Len() != maxConns || l.local.Len() != 1 {
		t.Errorf("%d connections of others, and %d of this machine", l.others.Len(), l.local.Len())
	}
	for what, c := range map[string]*conn{"this machine's": own, "the only one of its network": other, "the last one": last} {
		if !l.connsLocked(c).Remove(c) {
			t.Errorf("%s was closed", what)
		}
	}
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

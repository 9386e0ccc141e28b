package dns

import (
	"testing"
	"time"

	"github.com/miekg/dns"
)

// Questions that arrived before the agent stops are answered, even if they have to wait
// for a server.
func TestFinish(t *testing.T) {
	t.Parallel()
	c := filled(false)
	stall := make(chan struct{})
	c.locked(func() { c.stall = stall })
	r := start(t, c, nil)
	var conns []*dns.Conn
	for _, network := range []string{"udp", "tcp", "udp", "tcp"} {
		conn, err := dns.Dial(network, r.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(time.Minute))
		if err := conn.WriteMsg(question("w9.node.consul.", dns.TypeA)); err != nil {
			t.Fatal(err)
		}
		conns = append(conns, conn)
	}
	finished := make(chan struct{})
	go func() { defer close(finished); r.listener.Finish(t.Context()) }()
	time.AfterFunc(100*time.Millisecond, func() { close(stall) })
	for i, conn := range conns {
		if m, err := conn.ReadMsg(); err != nil || m.Rcode != dns.RcodeSuccess || len(m.Answer) != 1 {
			t.Errorf("question %d: %v, %v", i, m, err)
		}
	}
	<-finished
	if conn, err := dns.Dial("tcp", r.addr); err == nil {
		conn.Close()
		t.Error("it still listens")
	}
}

// Questions that have arrived are answered even if this process gets no processor until long after Finish.
func TestFinishLate(t *testing.T) {
	t.Parallel()
	l, err := Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var conns []*dns.Conn
	for _, network := range []string{"udp", "tcp", "udp", "tcp"} {
		conn, err := dns.Dial(network, l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(time.Minute))
		if err := conn.WriteMsg(question("web.service.consul.", dns.TypeA)); err != nil {
			t.Fatal(err)
		}
		conns = append(conns, conn)
	}
	finished := make(chan struct{})
	go func() { defer close(finished); l.Finish(t.Context()) }()
	<-l.finishCtx.Done()
	time.Sleep(3 * drainTime) // real time: how long the process gets no processor
	if err := newServer(t, filled(true)).Serve(t.Context(), l); err != nil {
		t.Fatal(err)
	}
	<-finished
	for i, conn := range conns {
		if m, err := conn.ReadMsg(); err != nil || m.Rcode != dns.RcodeSuccess || len(m.Answer) == 0 {
			t.Errorf("question %d: %v, %v", i, m, err)
		}
	}
}

package dns_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// alive: the agent answers.
func (p *place) alive(t testing.TB) {
	t.Helper()
	for _, network := range []string{"udp", "tcp"} {
		if r := p.over(t, network, question("svcip.service.consul.", dns.TypeA)); len(r.Answer) != 1 {
			t.Errorf("%s", r)
		}
	}
}

// wantSilence sends what must not be answered, then a query that must, on the
// same socket: the first answer must be the second's.
func wantSilence(t testing.TB, p *place, conn net.Conn, m *dns.Msg) {
	t.Helper()
	b, err := m.Pack()
	harness.Must(t, err)
	_, err = conn.Write(b)
	harness.Must(t, err)
	sentinel := question("svcip.service.consul.", dns.TypeA)
	sentinel.Id = m.Id + 1
	b, err = sentinel.Pack()
	harness.Must(t, err)
	_, err = conn.Write(b)
	harness.Must(t, err)
	conn.SetReadDeadline(time.Now().Add(patience))
	buf := make([]byte, dns.MaxMsgSize)
	if _, err := conn.Read(buf); err != nil || binary.BigEndian.Uint16(buf) != sentinel.Id {
		t.Errorf("it was answered (%v)", err)
	}
}

// bad are messages that are none. Each is a header with counts and what follows.
func bad(t testing.TB) map[string][]byte {
	whole, err := question("web.service.consul.", dns.TypeA).Pack()
	harness.Must(t, err)
	head := func(qd, an, ns, ar uint16, rest ...byte) []byte {
		b := []byte{0xab, 0xcd, 1, 0}
		for _, n := range []uint16{qd, an, ns, ar} {
			b = binary.BigEndian.AppendUint16(b, n)
		}
		return append(b, rest...)
	}
	labels := func(n, length int) []byte {
		var b []byte
		for range n {
			b = append(append(b, byte(length)), bytes.Repeat([]byte{'a'}, length)...)
		}
		return append(b, 0, 0, 1, 0, 1)
	}
	opt := []byte{0, 0, 41, 4, 0, 0, 0, 0, 0, 0, 200, 0, 8} // says 200 bytes of options
	return map[string][]byte{
		"nothing":                     {},
		"a byte":                      {1},
		"half a header":               whole[:7],
		"a header alone":              whole[:12],
		"half a name":                 whole[:16],
		"no type":                     whole[:len(whole)-4],
		"half a class":                whole[:len(whole)-1],
		"a pointer to itself":         head(1, 0, 0, 0, 0xc0, 12, 0, 1, 0, 1),
		"pointers in a ring":          head(1, 0, 0, 0, 0xc0, 14, 0xc0, 12, 0, 1, 0, 1),
		"a pointer forward":           head(1, 0, 0, 0, 0xc0, 200, 0, 1, 0, 1),
		"a pointer into the header":   head(1, 0, 0, 0, 0xc0, 0, 0, 1, 0, 1),
		"a label and a ring":          head(1, 0, 0, 0, 3, 'a', 'b', 'c', 0xc0, 12, 0, 1, 0, 1),
		"half a pointer":              head(1, 0, 0, 0, 0xc0),
		"a label of an unknown kind":  head(1, 0, 0, 0, 0x80, 1, 0, 0, 1, 0, 1),
		"an extended label":           head(1, 0, 0, 0, 0x41, 1, 0, 0, 1, 0, 1),
		"a name of 320 bytes":         head(1, 0, 0, 0, labels(5, 63)...),
		"a name of 128 labels":        head(1, 0, 0, 0, labels(128, 1)...),
		"a name of 16000 labels":      head(1, 0, 0, 0, labels(16000, 1)...),
		"a label past the end":        head(1, 0, 0, 0, 63, 'a'),
		"65535 questions":             append(head(65535, 0, 0, 0), whole[12:]...),
		"65535 answers":               append(head(1, 65535, 0, 0), whole[12:]...),
		"65535 of authority":          append(head(1, 0, 65535, 0), whole[12:]...),
		"65535 additional":            append(head(1, 0, 0, 65535), whole[12:]...),
		"an additional one too few":   append(head(1, 0, 0, 1), whole[12:]...),
		"no question, but a name":     append(head(0, 0, 0, 0), whole[12:]...),
		"an OPT that ends early":      append(append(head(1, 0, 0, 1), whole[12:]...), opt...),
		"two OPTs":                    append(append(append(head(1, 0, 0, 2), whole[12:]...), opt[:9]...), append([]byte{0, 0}, append(opt[:9:9], 0, 0)...)...),
		"a record longer than it is":  append(append(head(1, 0, 0, 1), whole[12:]...), 0xc0, 12, 0, 16, 0, 1, 0, 0, 0, 0, 0xff, 0xff, 5),
		"garbage behind the question": append(bytes.Clone(whole), bytes.Repeat([]byte{0xff}, 400)...),
		"nothing but ones":            bytes.Repeat([]byte{0xff}, 512),
		"nothing but zeros":           make([]byte, 512),
	}
}

// malformed: none of them stops the agent or costs it more than they are worth:
// an answer is at most an error, and hardly longer than what it answers.
func malformed(t *testing.T, p *place) {
	base := p.files(t)
	conn, err := net.Dial("udp", p.agent.Addr(dnsPort))
	harness.Must(t, err)
	defer conn.Close()
	answered := func(what string, sent, got []byte) {
		if len(got) > max(len(sent), 12)+64 {
			t.Errorf("%s: %d bytes for %d", what, len(got), len(sent))
		}
		if len(got) >= 8 && got[3]&0xf == dns.RcodeSuccess && binary.BigEndian.Uint16(got[6:]) > 0 && !strings.Contains(what, "garbage") {
			t.Errorf("%s: was answered", what)
		}
	}
	var names []string // by the id that the message has over UDP, where it is long enough
	for what, b := range bad(t) {
		names = append(names, what)
		if len(b) >= 2 {
			binary.BigEndian.PutUint16(b, uint16(len(names)-1))
		}
		// Over UDP a query follows on the same socket, so there is always an answer.
		sentinel := question("svcip.service.consul.", dns.TypeA)
		sentinel.Id = 0x1234
		pb, err := sentinel.Pack()
		harness.Must(t, err)
		if len(b) < 16<<10 {
			_, err = conn.Write(b)
			harness.Must(t, err)
		}
		_, err = conn.Write(pb)
		harness.Must(t, err)
		conn.SetReadDeadline(time.Now().Add(patience))
		for buf := make([]byte, dns.MaxMsgSize); ; {
			n, err := conn.Read(buf)
			if err != nil {
				t.Fatalf("%s: the query after it: %v", what, err)
			}
			id := binary.BigEndian.Uint16(buf)
			if id == sentinel.Id {
				break
			}
			if int(id) >= len(names) {
				t.Fatalf("%s: an answer to nothing", what)
			}
			answered(names[id], b, buf[:n]) // answers may overtake each other
		}
		// Over TCP, with its length in front, and the end of the stream behind.
		func() {
			c, err := net.Dial("tcp", p.agent.Addr(dnsPort))
			harness.Must(t, err)
			defer c.Close()
			c.SetDeadline(time.Now().Add(patience))
			if _, err = c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...)); err == nil {
				c.(*net.TCPConn).CloseWrite()
			}
			got, err := io.ReadAll(io.LimitReader(c, dns.MaxMsgSize))
			if errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%s over TCP: the connection was kept after its end", what)
			}
			if len(got) > 2 {
				answered(what+" over TCP", b, got[2:])
			}
		}()
	}
	// A length that the message does not have.
	for _, b := range [][]byte{{}, {0}, {0, 0}, {0xff, 0xff}, {0xff, 0xff, 1, 2, 3}, {0, 12, 0, 1}} {
		c, err := net.Dial("tcp", p.agent.Addr(dnsPort))
		harness.Must(t, err)
		c.Write(b)
		c.Close()
	}
	// Whole messages with some bytes changed. Their answers are not waited for.
	rng := rand.New(rand.NewPCG(1, 2))
	var seeds [][]byte
	for _, m := range []*dns.Msg{question("web.service.consul.", dns.TypeA), edns(question("_web._tcp.consul.", dns.TypeSRV), 1232), edns(question("9.0.0.10.in-addr.arpa.", dns.TypePTR), 4096)} {
		b, err := m.Pack()
		harness.Must(t, err)
		seeds = append(seeds, b)
	}
	sink, err := net.Dial("udp", p.agent.Addr(dnsPort))
	harness.Must(t, err)
	defer sink.Close()
	const changed = 3000
	for i := range changed {
		b := bytes.Clone(seeds[i%len(seeds)])
		for range 1 + rng.IntN(4) {
			b[rng.IntN(len(b))] = byte(rng.Uint32())
		}
		b[0], b[1] = 0, 1
		if _, err = sink.Write(b[:1+rng.IntN(len(b))]); err != nil {
			t.Fatal(err)
		}
	}
	p.alive(t)
	p.backTo(t, base)
}

// outsiders ask for very many names that are not there, and for what is no name:
// the agent's memory and its log do not grow with them.
func outsiders(t *testing.T, p *place) {
	const askers, each = 8, 400
	storm := func(form string) {
		var all sync.WaitGroup
		for a := range askers {
			all.Go(func() {
				c := &dns.Client{Timeout: patience}
				conn, err := c.Dial(p.agent.Addr(dnsPort))
				if err != nil {
					t.Error(err)
					return
				}
				defer conn.Close()
				for i := range each {
					r, _, err := c.ExchangeWithConn(question(fmt.Sprintf(form, a, i, strings.Repeat("x", 40)), dns.TypeA), conn)
					if err != nil || r.Rcode != dns.RcodeNameError {
						t.Errorf("%v, %v", r, err)
						return
					}
				}
			})
		}
		all.Wait()
	}
	forms := []string{"u%d-%d-%s.service.consul.", "u%d-%d-%s.node.consul.", "u%d-%d-%s.consul.", "u%d-%d-%s.web.service.consul.", "web.service.u%d-%d-%s.consul."}
	storm(forms[0])
	mark := p.agent.Log().Mark()
	before, _, err := p.agent.RSS()
	harness.Must(t, err)
	for _, f := range forms {
		storm(f)
	}
	after, _, err := p.agent.RSS()
	harness.Must(t, err)
	const most, lines = 96 << 20, 200
	if after-before > most {
		t.Errorf("resident memory went from %d to %d", before, after)
	}
	if n := strings.Count(p.agent.Log().Since(mark), "\n"); n > lines {
		t.Errorf("%d lines of log for %d queries", n, len(forms)*askers*each)
	}
	p.alive(t)
}

// connections: a TCP connection takes many queries, also before the first is
// answered, and however they are cut into packets.
func connections(t *testing.T, p *place) {
	conn, err := net.Dial("tcp", p.agent.Addr(dnsPort))
	harness.Must(t, err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(patience))
	const queries = 50
	var all []byte
	for i := range queries {
		m := question("ten.service.consul.", dns.TypeSRV)
		m.Id = uint16(i)
		b, err := m.Pack()
		harness.Must(t, err)
		all = append(binary.BigEndian.AppendUint16(all, uint16(len(b))), b...)
	}
	read := func() uint16 {
		t.Helper()
		var length [2]byte
		_, err := io.ReadFull(conn, length[:])
		harness.Must(t, err)
		b := make([]byte, binary.BigEndian.Uint16(length[:]))
		_, err = io.ReadFull(conn, b)
		harness.Must(t, err)
		r := new(dns.Msg)
		harness.Must(t, r.Unpack(b))
		if len(r.Answer) != 10 {
			t.Errorf("%s", r)
		}
		return r.Id
	}
	_, err = conn.Write(all)
	harness.Must(t, err)
	seen := map[uint16]bool{}
	for range queries {
		seen[read()] = true
	}
	if len(seen) != queries {
		t.Errorf("%d different answers to %d queries", len(seen), queries)
	}
	for _, b := range all[:len(all)/queries] { // byte by byte
		_, err := conn.Write([]byte{b})
		harness.Must(t, err)
	}
	if id := read(); id != 0 {
		t.Errorf("answer %d", id)
	}
}

// slowClients: connections that are opened and not used, used very slowly, or not
// read from do not keep out another address, and end.
func slowClients(t *testing.T, p *place) {
	base := p.files(t)
	dial := func(from string) (net.Conn, error) {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}, Timeout: patience}
		return d.Dial("tcp", p.agent.Addr(dnsPort))
	}
	slow, other := p.cluster.IP(120), p.cluster.IP(121)
	const many = 1300
	var conns []net.Conn
	defer func() {
		for _, c := range conns {
			c.Close()
		}
	}()
	big, err := question("big.service.consul.", dns.TypeA).Pack()
	harness.Must(t, err)
	big = append(binary.BigEndian.AppendUint16(nil, uint16(len(big))), big...)
	for i := range many {
		c, err := dial(slow)
		if err != nil {
			continue // refused, which is right
		}
		conns = append(conns, c)
		switch i % 3 {
		case 0: // nothing at all
		case 1:
			c.Write(big[:1+i%20]) // half a query
		case 2: // queries, and no reader
			c.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
			for range 2 {
				if _, err := c.Write(big); err != nil {
					break
				}
			}
		}
	}
	c, err := dial(other)
	harness.Must(t, err)
	defer c.Close()
	co := &dns.Conn{Conn: c}
	co.SetDeadline(time.Now().Add(patience))
	harness.Must(t, co.WriteMsg(question("svcip.service.consul.", dns.TypeA)))
	if r, err := co.ReadMsg(); err != nil || len(r.Answer) != 1 {
		t.Errorf("another address: %v, %v", r, err)
	}
	if r := p.over(t, "udp", question("svcip.service.consul.", dns.TypeA)); len(r.Answer) != 1 {
		t.Errorf("%s", r)
	}
	// A byte now and then does not keep a connection alive for ever.
	drip := make(chan error, 1)
	go func() {
		c, err := dial(p.cluster.IP(122))
		if err != nil {
			drip <- err
			return
		}
		defer c.Close()
		c.Write([]byte{0, 250})
		for range int(patience / time.Second) {
			time.Sleep(time.Second) // real time: a slow client
			if _, err := c.Write([]byte{0}); err != nil {
				drip <- nil
				return
			}
		}
		drip <- fmt.Errorf("half a query was still waited for after %s", patience)
	}()
	p.backTo(t, base+2)
	if err := <-drip; err != nil {
		t.Error(err)
	}
	p.alive(t)
}

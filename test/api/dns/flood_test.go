package dns_test

import (
	"encoding/binary"
	"fmt"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// A client agent with 512 MiB gets floods over UDP and TCP while its server and its recursor hang. Its memory stays below that, and it
// goes on answering what needs neither of them.
func TestFloods(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	if harness.Race {
		t.Skip("with the race detector, memory cannot be judged; make test-long runs it")
	}
	const memory, program = 512 << 20, 64 << 20
	c := harness.New(t, t.TempDir())
	server, client := c.AddServer("s1"), c.AddClient("c1")
	client.Env(fmt.Sprint("GOMEMLIMIT=", memory-program))
	recursor, err := net.ListenPacket("udp", c.IP(100)+":0") // neither of its sockets is ever read
	harness.Must(t, err)
	defer recursor.Close()
	recursorTCP, err := net.Listen("tcp", recursor.LocalAddr().String())
	harness.Must(t, err)
	defer recursorTCP.Close()
	server.Set(keys{"bootstrap": true})
	client.Set(keys{"recursors": []string{recursor.LocalAddr().String()}, "dns_config": keys{"use_cache": true}})
	start(t, c, keys{"gossip_lan": keys{"probe_interval": "10m"}}) // the server must hang, not fail
	p := &place{connect(t, client), client, c, "dc1", ".consul."}
	p.ready(t, 2)
	const instances = 300
	for i := range instances {
		node := fmt.Sprintf("n%d-%s", i, strings.Repeat("x", 50))
		p.register(t, instance{node: node, addr: fmt.Sprintf("10.6.%d.%d", i/250, i%250), name: "big", port: 1})
		p.register(t, instance{node: "hosts" + node, addr: "10.7.0.1", name: "hosts", service: fmt.Sprintf("h%d.example", i), port: 1})
	}
	for _, service := range []string{"big", "hosts"} { // fills the cache
		harness.Await(t, "all instances", func() error {
			r, err := p.send("tcp", question(service+".service.consul.", dns.TypeSRV))
			if err == nil && len(r.Answer) != instances {
				err = fmt.Errorf("%d records", len(r.Answer))
			}
			return err
		})
	}
	harness.Must(t, server.Signal(syscall.SIGSTOP))
	defer server.Signal(syscall.SIGCONT)

	named := func(forms ...string) func(int) *dns.Msg {
		return func(i int) *dns.Msg {
			return edns(question(strings.Replace(forms[i%len(forms)], "#", fmt.Sprint(i), 1), dns.TypeSRV), 65535)
		}
	}
	hanging := named("s#.service.consul.", "s.service.dc#.consul.", "q#.query.consul.", "h#.example.", "1.0.0.10.in-addr.arpa.")
	withOptions := func(i int) *dns.Msg {
		m := named("h#.example.")(i)
		for range 1000 {
			m.IsEdns0().Option = append(m.IsEdns0().Option, &dns.EDNS0_LOCAL{Code: dns.EDNS0LOCALSTART})
		}
		return m
	}
	for _, f := range []struct {
		name, network string
		conns, each   int
		next          func(int) *dns.Msg
	}{
		{"UDP", "udp", 4, 25_000, hanging},
		{"UDP with invented datacenters", "udp", 4, 25_000, named("s.service.dc#.consul.")},
		{"UDP with many options", "udp", 4, 5000, withOptions},
		{"UDP with host names", "udp", 4, 2500, named("hosts.service.consul.")},
		{"TCP", "tcp", 4000, 25, hanging},
		{"TCP with large answers", "tcp", 500, 50, named("big.service.consul.", "hosts.service.consul.")},
	} {
		t.Run(f.name, func(t *testing.T) {
			harness.ResetPeakMemory(t, client)
			var senders sync.WaitGroup
			for n := range f.conns {
				conn, err := net.Dial(f.network, client.Addr(dnsPort))
				harness.Must(t, err)
				defer conn.Close()
				senders.Go(func() { sendAll(t, conn, n*f.each, f.each, f.next) })
			}
			senders.Wait()
			for _, network := range []string{"udp", "tcp"} {
				harness.Await(t, "an answer from the cache", func() error { // the kernel drops packets during the flood
					r, _, err := (&dns.Client{Net: network}).Exchange(question("big.service.consul.", dns.TypeA), client.Addr(dnsPort))
					if err == nil && len(r.Answer) == 0 {
						err = fmt.Errorf("want a record, got %s", r)
					}
					return err
				})
			}
			time.Sleep(4 * time.Second) // real time: the senders keep their connections for as long as a question may wait
			peak := harness.PeakMemory(t, client)
			t.Logf("the peak is %d MiB", peak>>20)
			if peak > memory {
				t.Errorf("the agent took %d MiB", peak>>20)
			}
		})
	}
	if !strings.Contains(client.Log().Since(0), "dns_pending_queries") {
		t.Error("no flood has reached the limit")
	}
}

// sendAll sends count questions, numbered from first, and reads no answer. It ends early if the agent closes or ignores the connection.
func sendAll(t *testing.T, conn net.Conn, first, count int, next func(int) *dns.Msg) {
	conn.SetWriteDeadline(time.Now().Add(patience))
	for i := range count {
		b, err := next(first + i).Pack()
		if err != nil {
			t.Error(err)
			return
		}
		if _, isTCP := conn.(*net.TCPConn); isTCP {
			b = append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...)
		}
		if _, err := conn.Write(b); err != nil {
			return
		}
	}
}

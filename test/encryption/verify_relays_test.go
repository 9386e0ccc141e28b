package encryption

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"lictor/agent/encryption/proof"
	"lictor/test/harness"
)

// A server and a client agent accept plaintext gossip, and somebody stands in front of
// each who lets only encrypted traffic through. From outside they look strict. What they
// say themselves, to those to whom they show their certificates, is that they are not.
func TestEncryptionVerifyThroughRelays(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s1, s2, c1 := c.AddServer("s1"), c.AddServer("s2"), c.AddClient("c1")
	harness.Must(t, c.Strict(harness.MustCA(t, "CA"), harness.Keys{"bootstrap": true, "ports": harness.Keys{"https": -1, "serf_wan": -1}}))
	lax := func(a *harness.Agent, on bool) {
		t.Helper()
		harness.Configure(t, a, harness.Keys{"encrypt": harness.GossipKey, "encrypt_verify_incoming": !on,
			"ports": harness.Keys{"https": -1, "serf_wan": -1}}, harness.TLSFiles, harness.VerifyKeys(true, true, true))
	}
	var rpc *relay
	for i, a := range []*harness.Agent{s2, c1} {
		lax(a, true)
		front := c.IP(100 + i)
		a.Set(harness.Keys{"advertise_addr": front})
		newRelay(t, front+":"+harness.LANPort, a.Addr(harness.LANPort), 10).packets(t)
		if a.Server {
			rpc = newRelay(t, front+":"+harness.RPCPort, a.Addr(harness.RPCPort), 3)
		}
	}
	harness.Must(t, c.StartAll())
	harness.AwaitLeader(t, c1)

	prove := func(from *harness.Agent) (verdict string, members map[string]proof.Member) {
		t.Helper()
		r, err := from.CLI(c.Dir, "encryption", "verify", "-json")
		harness.Must(t, err)
		var report proof.Report
		if err := json.Unmarshal([]byte(r.Stdout), &report); err != nil {
			t.Fatalf("%v: %s%s", err, r.Stdout, r.Stderr)
		}
		if report.Strict != (r.Code == 0) {
			t.Errorf("strict %v, exit %d", report.Strict, r.Code)
		}
		members = map[string]proof.Member{}
		for _, m := range report.Members {
			members[m.Name] = m
		}
		return strings.Join(report.Verdict, "\n"), members
	}
	for _, from := range []*harness.Agent{s1, c1} {
		verdict, members := prove(from)
		harness.WantMatch(t, "the verdict of "+from.Name, verdict, `^Not strict: 2 of 3 live members: c1\.dc1, s2\.dc1\.`)
		for _, name := range []string{"s2", "c1"} {
			if why := strings.Join(members[name].Why, "\n"); why != "according to its own settings, it accepts plaintext gossip (encrypt_verify_incoming)" {
				t.Errorf("%s says of %s: %q", from.Name, name, why)
			}
		}
		if !members["s1"].Strict {
			t.Errorf("s1: %q", members["s1"].Why)
		}
	}

	// The relay has s1 answer for s2: a strict server, with a certificate as good.
	rpc.to(s1.Addr(harness.RPCPort))
	verdict, members := prove(s1)
	harness.WantMatch(t, "the verdict", verdict, `(?m)^Not proven: 1 of 3 live members .*: s2\.dc1\.`)
	if why := strings.Join(members["s2"].Why, "\n"); !strings.Contains(why, "another server answers at its address") {
		t.Errorf("s2, for which s1 answers: %q", why)
	}
	rpc.to(s2.Addr(harness.RPCPort))

	// Both refuse plaintext, and now the relays change nothing.
	for _, a := range []*harness.Agent{s2, c1} {
		lax(a, false)
		if r, err := a.CLI(c.Dir, "reload"); err != nil || r.Code != 0 {
			t.Fatalf("reload: %+v, %v", r, err)
		}
	}
	verdict, _ = prove(s1)
	harness.WantMatch(t, "the verdict", verdict, `^Strict: all 3 live members`)
}

// relay passes connections on if their first byte is the one given. Callers keep their
// addresses.
type relay struct {
	addr   string
	target atomic.Pointer[string]
	first  byte

	mu   sync.Mutex            // guards open
	open map[net.Conn]struct{} // nil once closed
}

func newRelay(t testing.TB, addr, target string, first byte) *relay {
	t.Helper()
	r := &relay{addr: addr, first: first, open: map[net.Conn]struct{}{}}
	r.to(target)
	ln := harness.Listen(t, addr)
	var conns sync.WaitGroup
	conns.Go(func() {
		for {
			c, err := ln.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err == nil {
				conns.Go(func() { r.pass(c) })
			}
		}
	})
	t.Cleanup(func() {
		ln.Close()
		r.drop()
		r.mu.Lock()
		r.open = nil
		r.mu.Unlock()
		conns.Wait()
	})
	return r
}

// to changes where the relay leads, for open connections too: it closes them.
func (r *relay) to(target string) {
	r.target.Store(&target)
	r.drop()
}

func (r *relay) drop() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.open {
		c.Close()
	}
}

func (r *relay) pass(in net.Conn) {
	defer in.Close()
	r.mu.Lock()
	closed := r.open == nil
	if !closed {
		r.open[in] = struct{}{}
	}
	r.mu.Unlock()
	if closed {
		return
	}
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.open, in)
	}()
	first := make([]byte, 1)
	if _, err := io.ReadFull(in, first); err != nil || first[0] != r.first {
		return
	}
	from := &net.TCPAddr{IP: in.RemoteAddr().(*net.TCPAddr).IP}
	out, err := (&net.Dialer{LocalAddr: from}).Dial("tcp", *r.target.Load())
	if err != nil {
		return
	}
	defer out.Close()
	if _, err := out.Write(first); err != nil {
		return
	}
	var back sync.WaitGroup
	back.Go(func() { io.Copy(in, out); in.Close() })
	io.Copy(out, in)
	out.(*net.TCPConn).CloseWrite()
	back.Wait()
}

// packets passes packets on, too, unless they are pings in plaintext, whose fields have
// names.
func (r *relay) packets(t testing.TB) {
	t.Helper()
	addr, err := net.ResolveUDPAddr("udp", r.addr)
	harness.Must(t, err)
	front, err := net.ListenUDP("udp", addr)
	harness.Must(t, err)
	var running sync.WaitGroup
	ways := map[string]*net.UDPConn{} // by caller; of the goroutine below
	running.Go(func() {
		defer func() {
			for _, out := range ways {
				out.Close()
			}
		}()
		buf := make([]byte, 64<<10)
		for {
			n, from, err := front.ReadFromUDP(buf)
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err != nil || bytes.Contains(buf[:n], []byte("SeqNo")) {
				continue
			}
			out := ways[from.String()]
			if out == nil {
				to, err := net.ResolveUDPAddr("udp", *r.target.Load())
				if err != nil {
					continue
				}
				if out, err = net.DialUDP("udp", &net.UDPAddr{IP: from.IP}, to); err != nil {
					continue
				}
				ways[from.String()] = out
				running.Go(func() {
					answer := make([]byte, 64<<10)
					for {
						n, err := out.Read(answer)
						if errors.Is(err, net.ErrClosed) {
							return
						}
						if err == nil {
							front.WriteToUDP(answer[:n], from)
						}
					}
				})
			}
			out.Write(buf[:n])
		}
	})
	t.Cleanup(func() { front.Close(); running.Wait() })
}

package agent

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/config"
	"lictor/agent/telemetry/logs"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// forward passes the connections to the RPC port at front on to the one at back, from a third address, until the test ends.
func forward(t *testing.T, front, back string) {
	t.Helper()
	ln, err := net.Listen("tcp", front+":8300")
	if err != nil {
		t.Fatal(err)
	}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(someAddress())}}
	var copying sync.WaitGroup
	pass := func(to, from net.Conn) {
		io.Copy(to, from)
		to.(*net.TCPConn).CloseWrite()
	}
	copying.Go(func() {
		for {
			in, err := ln.Accept()
			if err != nil {
				return
			}
			out, err := dialer.Dial("tcp", back+":8300")
			if err != nil {
				in.Close()
				continue
			}
			t.Cleanup(func() { in.Close(); out.Close() })
			go pass(in, out)
			go pass(out, in)
		}
	})
	t.Cleanup(func() { ln.Close(); copying.Wait() })
}

// Gossip has a key and RPC has no TLS, so servers know their callers by address. The servers of dc2 and dc3 are behind proxies: each
// sees the calls of dc1 come from another address, and their own calls do not come from their WAN addresses.
func TestCallsFromOtherAddresses(t *testing.T) {
	t.Parallel()
	all := keys{"encrypt": "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=", "gossip_wan": keys{"gossip_interval": "20ms"},
		"performance": keys{"raft_multiplier": 1}}
	servers := map[string]*node{"dc1": startNode(t, true, all)}
	for _, dc := range []string{"dc2", "dc3"} {
		front := someAddress()
		servers[dc] = startNode(t, true, all, keys{
			"datacenter": dc, "serf_wan": front, "advertise_addr_wan": front, "retry_join_wan": []string{servers["dc1"].ip},
		})
		forward(t, front, servers[dc].ip)
	}
	expect.Eventually(t, "dc1 saves a snapshot of dc3", func() bool {
		_, archive, err := servers["dc1"].Snapshot(t.Context(), &wire.SnapshotRequest{Datacenter: "dc3", Op: wire.SnapshotSave}, nil)
		return err == nil && archive.Close() == nil
	})
	for from, s := range servers {
		for to := range servers {
			expect.Eventually(t, from+" reads from "+to, func() bool {
				return s.RPC(t.Context(), wire.MethodCatalogListNodes, &wire.DCSpecificRequest{Datacenter: to}, &wire.IndexedNodes{}) == nil
			})
		}
	}

	stranger := rpc.NewPool(rpc.PoolConfig{LocalAddr: netip.MustParseAddr(someAddress())})
	defer stranger.Close()
	for dc, s := range servers {
		target := rpc.Target{Addr: s.ip + ":8300", Datacenter: dc}
		err := stranger.Call(t.Context(), target, wire.MethodCatalogListNodes, &wire.DCSpecificRequest{}, &wire.IndexedNodes{})
		if !errors.Is(err, wire.ErrUnknownCaller) {
			t.Errorf("a caller without the gossip key in %s: %v", dc, err)
		}
	}
}

// An agent announces only what servers see now, each address in the pool of the server that sees it, and a limited number of them.
func TestCallerAddrs(t *testing.T) {
	t.Parallel()
	log, err := logs.New(logs.Options{Level: "ERROR", Output: io.Discard})
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	a := &Agent{log: log}
	a.announcer = newAnnouncer(a)
	c := a.announcer.callsFrom
	ip := func(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(n)}) }
	sees := func(server string, addr netip.Addr, remote bool) {
		c.record(callerAddr{addr: addr, seenBy: rpc.Target{Addr: server}, remote: remote})
	}
	want := func(remote bool, addrs ...netip.Addr) {
		t.Helper()
		if got := c.announced(remote); !slices.Equal(got, addrs) {
			t.Errorf("remote %t: %v, want %v", remote, got, addrs)
		}
	}
	sees("a", ip(1), false)
	sees("b", ip(2), true)
	sees("c", ip(2), true)
	want(false, ip(1))
	want(true, ip(2))
	sees("b", ip(3), true)
	want(true, ip(3))
	sees("b", netip.Addr{}, true)
	want(true)
	for n := 10; n < 17; n++ {
		sees(ip(n).String(), ip(n), true)
	}
	want(true, ip(16), ip(15), ip(14), ip(13), ip(12), ip(11))
	want(false, ip(1))
}

// failingServers counts the questions for the caller's address, and fails each.
type failingServers struct {
	servers
	err       error
	questions int
}

func (s *failingServers) askCallerAddr(context.Context, *string) error {
	s.questions++
	return s.err
}

// All agents ask for their address, so their retries must not keep overloaded servers busy.
func TestCallerAddrRetries(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		err       error
		server    bool
		questions int
	}{{wire.ErrNoServers, false, 120}, {wire.ErrNoMethod, false, 1}, {io.EOF, false, 7}, {io.EOF, true, 120}} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute-time.Millisecond)
			defer cancel()
			s := &failingServers{err: row.err}
			a := &Agent{servers: s}
			a.cfg.Store(&config.Config{Node: config.Node{Server: row.server}})
			(&callerAddrs{a: a}).follow(ctx)
			if s.questions != row.questions {
				t.Errorf("%+v: %d questions in two minutes", row, s.questions)
			}
		})
	}
}

package agent

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"

	rpcclient "lictor/rpc/client"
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

	outsider := rpcclient.NewPool(rpcclient.PoolConfig{LocalAddr: netip.MustParseAddr(someAddress())})
	defer outsider.Close()
	for dc, s := range servers {
		target := rpcclient.Target{Addr: s.ip + ":8300", Datacenter: dc}
		err := outsider.Call(t.Context(), target, wire.MethodCatalogListNodes, &wire.DCSpecificRequest{}, &wire.IndexedNodes{})
		if !errors.Is(err, wire.ErrUnknownCaller) {
			t.Errorf("a caller without the gossip key in %s: %v", dc, err)
		}
	}
}

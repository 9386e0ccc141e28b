package gossip

import (
	"bytes"
	"context"
	"io"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/tlsutil"
)

// current reports whether a pool has a fault that is not over.
func current(p *Pool) bool {
	return slices.ContainsFunc(p.Troubles(), func(t Trouble) bool { return !t.Over })
}

// calm is config with the default timers, so that minutes of simulated time are cheap.
func calm(name string, key []byte) Config {
	c, _ := config(name, key)
	c.Timers, c.Server = Timers{}, name == "server"
	return c
}

// However an agent comes to be refused, both ends have the fault all the time, and lose it soon after its cause has ended.
func TestFaultLastsAsLongAsItsCause(t *testing.T) {
	causes := map[string]func(t *testing.T, server *Pool) *Pool{
		"a member lacks the key": func(t *testing.T, server *Pool) *Pool {
			odd := open(t, calm("odd", nil))
			join(t, odd, server)
			reconfigure(t, server, "strict")
			return odd
		},
		"a server retries its join": func(t *testing.T, server *Pool) *Pool {
			reconfigure(t, server, "strict")
			odd := open(t, calm("server", nil))
			ctx, cancel := context.WithCancel(t.Context())
			go func() { <-odd.Done(); cancel() }()
			go odd.RetryJoin(ctx, RetryOptions{Addrs: []string{server.cfg.Bind.String()}, Interval: time.Hour, Max: 2})
			return odd
		},
	}
	for cause, begin := range causes {
		for name, end := range map[string]func(*testing.T, *Pool){
			"it gets the key": func(t *testing.T, odd *Pool) { reconfigure(t, odd, "strict") },
			"it dies":         func(_ *testing.T, odd *Pool) { odd.Shutdown() },
		} {
			t.Run(cause+", "+name, func(t *testing.T) {
				simulate(t, func(t *testing.T) {
					server := open(t, calm("server", nil))
					odd := begin(t, server)
					time.Sleep(6 * time.Second)
					for second := range 100 {
						if time.Sleep(time.Second); !current(server) || !current(odd) || !server.Troubles()[0].Lasting {
							t.Fatalf("after %d s: %+v and %+v", second, server.Troubles(), odd.Troubles())
						}
					}
					end(t, odd)
					if time.Sleep(21 * time.Second); current(server) || current(odd) {
						t.Errorf("after the end: %+v and %+v", server.Troubles(), odd.Troubles())
					}
				})
			})
		}
	}
}

// A member that lacks the key and its server ping each other at the same pace. Whichever of them pings last, each must know all the time
// that its own exchanges fail.
func TestFaultInBothDirections(t *testing.T) {
	for offset := 500 * time.Millisecond; offset < recheckInterval; offset += time.Second {
		t.Run(offset.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				server := open(t, calm("server", nil))
				time.Sleep(offset)
				odd := open(t, calm("odd", nil))
				join(t, odd, server)
				reconfigure(t, server, "strict")
				time.Sleep(30 * time.Second)
				for second := range 60 {
					if time.Sleep(time.Second); !server.Troubles()[0].Began || !odd.Troubles()[0].Began {
						t.Fatalf("after %d s: %+v and %+v", second, server.Troubles(), odd.Troubles())
					}
				}
			})
		})
	}
}

// After one refused join, a lone agent keeps the fault current for a minute. A member of a cluster leaves the peer alone at once.
func TestMistakenJoinIsForgotten(t *testing.T) {
	for name, isAlone := range map[string]bool{"server": true, "client": true, "member": false} {
		synctest.Test(t, func(t *testing.T) {
			t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the timers of Serf end
			a, b := open(t, calm(name, nil)), open(t, calm("server", nil))
			if !isAlone {
				join(t, a, open(t, calm("other", nil)))
			}
			reconfigure(t, b, "strict")
			for range 2 {
				a.Join(t.Context(), []string{b.cfg.Bind.String()})
				if time.Sleep(recheckJoinFor); current(a) != isAlone || current(b) != isAlone || b.Troubles()[0].Lasting != isAlone {
					t.Errorf("%s: %+v and %+v", name, a.Troubles(), b.Troubles())
				}
				if time.Sleep(21 * time.Second); current(a) || current(b) {
					t.Errorf("%s, in the end: %+v and %+v", name, a.Troubles(), b.Troubles())
				}
			}
		})
	}
}

// That this node can read a peer does not show that the peer can read this node, or belongs into the pool.
func TestWhatEndsAFault(t *testing.T) {
	peer := netip.MustParseAddrPort("10.0.0.1:8301")
	for _, row := range []struct {
		refusal
		dir                tlsutil.Direction
		byPacket, byAnswer bool
	}{
		{refusal{port: 8301}, tlsutil.Incoming, true, true},
		{refusal{port: 9301}, tlsutil.Incoming, false, true},
		{refusal{port: 8301}, tlsutil.Outgoing, false, true},
		{refusal{port: 8301, unfit: true}, tlsutil.Incoming, false, false},
	} {
		var list faultTable
		list.record(row.dir, peer.Addr(), "", row.refusal)
		list.accepted(peer)
		byPacket := list.List()[0].Over
		if list.answered(peer.Addr()); byPacket != row.byPacket || list.List()[0].Over != row.byAnswer {
			t.Errorf("%+v", row)
		}
	}
}

// Each posture joins each other one, with the same key and with another, in each setup.
func TestAdviceOnBothEnds(t *testing.T) {
	key, otherKey := bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32)
	rings := []KeyringConfig{
		{}, {Key: key}, {Key: key, VerifyOutgoing: true}, {Key: key, VerifyOutgoing: true, VerifyIncoming: true},
		{Key: otherKey, VerifyOutgoing: true, VerifyIncoming: true},
	}
	refusals := 0
	for i := range len(rings) * len(rings) * 4 {
		synctest.Test(t, func(t *testing.T) {
			t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the timers of Serf end
			joinerIsManaged, serverIsManaged := i&1 != 0, i&2 != 0
			jc, sc := calm("joiner", nil), calm("server", nil)
			jc.Keyring, jc.Managed = rings[i/4/len(rings)], func() bool { return joinerIsManaged }
			sc.Keyring, sc.Managed = rings[i/4%len(rings)], func() bool { return serverIsManaged }
			joiner, server := open(t, jc), open(t, sc)
			_, failed := joiner.Join(t.Context(), []string{sc.Bind.String()})
			if len(failed) == 0 {
				return
			}
			refusals++
			check := func(tr Trouble, wantsToken bool) {
				isOneFix := tr.Fix != "" && strings.HasSuffix(tr.Reason, ": "+tr.Fix) && !strings.Contains(tr.Fix, " or ")
				if !isOneFix || strings.Contains(tr.Reason, "false") || strings.Contains(tr.Fix, "join token") != wantsToken {
					t.Errorf("case %d: %+v, want a join token: %t", i, tr, wantsToken)
				}
			}
			refused := server.Troubles() // empty if the joiner has refused the answer
			for _, tr := range refused {
				check(tr, serverIsManaged)
			}
			wasTold := serverIsManaged && sc.Keyring.VerifyOutgoing && len(refused) > 0
			check(joiner.Troubles()[0], joinerIsManaged || wasTold)
			if !strings.Contains(failed[0].Error(), joiner.Troubles()[0].Reason) {
				t.Errorf("case %d: the join says %v", i, failed[0])
			}
		})
	}
	if refusals != 14*4 {
		t.Errorf("%d refusals", refusals)
	}
}

// Whatever listens at a wrong port, the join names the right one, and nothing counts as gossip.
func TestJoinAtAnotherProtocol(t *testing.T) {
	const silence = "silence"
	for _, answer := range []string{"HTTP/1.1 400 Bad Request\r\n", "SSH-2.0-\r\n", "\x15\x03\x01", "\x00\x0c", "\x82\xa3Seq", "", silence} {
		for _, key := range [][]byte{nil, bytes.Repeat([]byte{1}, 32)} {
			synctest.Test(t, func(t *testing.T) {
				t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the timers of Serf end
				p := open(t, calm("server", key))
				ln, _, err := memory.Listen(netip.AddrPortFrom(newIP(), 8500))
				if err != nil {
					t.Fatal(err)
				}
				defer ln.Close()
				go func() {
					c, _ := ln.Accept()
					defer c.Close()
					if c.Read(make([]byte, 4096)); answer == silence {
						io.Copy(io.Discard, c)
					}
					io.WriteString(c, answer)
				}()
				_, failed := p.Join(t.Context(), []string{ln.Addr().String()})
				if len(failed) != 1 || !strings.HasSuffix(failed[0].Error(), adviceGossipPort) {
					t.Errorf("%q: %v", answer, failed)
				}
				if c := p.Traffic().Total; p.Troubles() != nil || c.PlaintextStreams+c.RefusedPlaintext > 0 {
					t.Errorf("%q: %+v, %+v", answer, p.Troubles(), c)
				}
			})
		}
	}
}

// A join at the port of a server's other pool must not advise to delete the server's node ID.
func TestJoinAtTheOtherPool(t *testing.T) {
	for kind, names := range map[Kind][2]string{LAN: {"s1", "s1.dc1"}, WAN: {"s1.dc1", "s1"}} {
		tags := map[string]string{"role": "consul", "dc": "dc1", "port": "8300", "id": names[0]}
		err := rulesFor(kind, names[0]).NotifyMerge([]*Member{{Name: names[1], Addr: []byte{10, 0, 0, 1}, Tags: tags}})
		if err == nil || !strings.HasSuffix(err.Error(), adviceGossipPort) {
			t.Errorf("%s: %v", kind, err)
		}
	}
}

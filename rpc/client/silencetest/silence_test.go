package silencetest

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// call calls a method, as a program without a timeout does.
func (c *cluster) call(method string, o wire.QueryOptions) error {
	ctx, cancel := context.WithTimeout(c.ctx, time.Hour)
	defer cancel()
	return c.router.Call(ctx, method, &wire.KeyRequest{Datacenter: c.dc, QueryOptions: o}, nil, rpcroute.CallOptions{Datacenter: c.dc})
}

func (c *cluster) write() error { return c.call(wire.MethodKVSApply, wire.QueryOptions{}) }
func (c *cluster) read() error  { return c.call(wire.MethodKVSGet, wire.QueryOptions{}) }

var untilChange = wire.QueryOptions{MinQueryIndex: 1, MaxQueryTime: 50 * time.Minute}

func (c *cluster) watch() error { return c.call(wire.MethodKVSGet, untilChange) }

// again runs attempt at the server in use until it succeeds, as the users of streams and snapshots do.
func (c *cluster) again(attempt func(rpcclient.Target) error) (err error) {
	for range 4 {
		servers := c.router.Servers(c.dc)
		if len(servers) == 0 {
			return wire.ErrNoServers
		}
		if err = attempt(servers[0]); err == nil {
			break
		}
	}
	return err
}

func (c *cluster) follow() error {
	return c.again(func(t rpcclient.Target) error {
		stream, err := c.streams.Subscribe(c.ctx, t, &subscribe.Request{Key: "web"})
		if err != nil {
			return err
		}
		defer stream.Close()
		_, err = stream.Next()
		return err
	})
}

func (c *cluster) snapshot() error {
	return c.again(func(t rpcclient.Target) error {
		conn, err := c.pool.Dial(c.ctx, t, rpc.ByteSnapshot)
		if err != nil {
			return err
		}
		defer conn.Close()
		conn.Write([]byte{0})
		_, err = conn.Read(make([]byte, 1))
		return err
	})
}

// connectToAll opens a session to each server.
func (c *cluster) connectToAll(t *testing.T) {
	for _, s := range c.servers {
		if err := c.pool.Call(c.ctx, s.Target, wire.MethodStatusPing, struct{}{}, nil); err != nil {
			t.Fatal(err)
		}
	}
}

// silences are the ways in which the server in use can go silent, with the time that each may cost.
var silences = []struct {
	name    string
	begin   func(*cluster)
	limit   time.Duration
	withTLS bool // it is also tried with TLS, which takes more CPU
}{
	{"frozen", func(c *cluster) { c.servers[0].freeze() }, 3 * time.Second, true},
	{"vanished", func(c *cluster) { c.servers[0].vanish() }, 3 * time.Second, false},
	{"deaf", func(c *cluster) { c.servers[0].deaf.Store(true) }, 3 * time.Second, false},
	{"mute", func(c *cluster) { c.servers[0].mute.Store(true) }, 3 * time.Second, false},
	{"one server left", func(c *cluster) { c.servers[0].vanish(); c.servers[1].vanish() }, 3 * time.Second, false},
	{"firewall forgets", func(c *cluster) {
		for _, s := range c.servers {
			s.forget()
		}
	}, 5 * time.Second, true},
}

// moment says when a wait begins.
type moment int

const (
	beforeFault  moment = iota // 10 s before the fault; it waits for a change that comes with the fault
	afterFault                 // on a session that was idle
	firstCall                  // after the fault, without a session
	afterAnother               // after the fault, which has come just after another call
)

var waits = []struct {
	name string
	when moment
	run  func(*cluster) error
}{
	{"write", afterFault, (*cluster).write},
	{"first write", firstCall, (*cluster).write},
	{"write in flight, and the next", afterAnother, func(c *cluster) error {
		err := c.write()
		if err == nil { // a ping happened to be on its way, so the write has waited for it
			return nil
		}
		if !errors.Is(err, wire.ErrOutcomeUnknown) || rpc.Retryable(err) {
			return errors.Join(errors.New("the first write does not say that its outcome is unknown"), err)
		}
		return c.write()
	}},
	{"read", afterAnother, (*cluster).read},
	{"first read", firstCall, (*cluster).read},
	{"renewal", afterAnother, func(c *cluster) error { return c.call(wire.MethodSessionRenew, wire.QueryOptions{}) }},
	{"impatient reader", afterAnother, func(c *cluster) (err error) {
		for range 100 {
			ctx, cancel := context.WithCancel(c.ctx)
			time.AfterFunc(50*time.Millisecond, cancel)
			if err = c.router.Call(ctx, wire.MethodKVSGet, &wire.KeyRequest{}, nil, rpcroute.CallOptions{Datacenter: c.dc}); err == nil {
				break
			}
		}
		return err
	}},
	{"blocking query", beforeFault, (*cluster).watch},
	{"new blocking query", afterFault, (*cluster).watch},
	{"stale blocking query", beforeFault, func(c *cluster) error {
		o := untilChange
		o.AllowStale = true
		return c.call(wire.MethodKVSGet, o)
	}},
	{"stream", beforeFault, (*cluster).follow},
	{"first stream", firstCall, (*cluster).follow},
	{"snapshot", beforeFault, (*cluster).snapshot},
	{"first snapshot", firstCall, (*cluster).snapshot},
	{"call to one server", afterAnother, func(c *cluster) error {
		return c.again(func(t rpcclient.Target) error {
			return c.router.CallServer(c.ctx, c.dc, t.Addr, wire.MethodStatusRaftStats, &wire.Empty{}, nil)
		})
	}},
}

// Whatever waits for a server, and however that goes silent, the wait ends at another server in time. Nothing but the silence tells
// the client: gossip says that all servers are alive, and the leader stays.
//
// What we rely on in yamux: it answers pings by itself, and takes its timers from a pool that all sessions share.
// Why: Consul's servers have no other ping that may be sent each second. A timer cannot leave its synctest bubble.
func TestEveryWaitLeavesASilentServer(t *testing.T) {
	for name, setup := range map[string]setup{"plaintext": {}, "TLS to another datacenter": {tls: true, remote: true}} {
		for _, silence := range silences {
			if setup.tls && !silence.withTLS {
				continue
			}
			for _, wait := range waits {
				t.Run(name+"/"+silence.name+"/"+wait.name, func(t *testing.T) {
					simulate(t, setup, func(t *testing.T, c *cluster) {
						done := make(chan error, 1)
						start := func() { go func() { done <- wait.run(c) }() }
						if wait.when != firstCall {
							c.connectToAll(t)
						}
						if wait.when == beforeFault {
							start()
						}
						time.Sleep(10*time.Second + 20*time.Millisecond)
						if wait.when == afterAnother {
							c.read()
						}
						silence.begin(c)
						close(c.changed)
						if wait.when != beforeFault {
							start()
						}
						select {
						case err := <-done:
							if err != nil {
								t.Error(err)
							}
						case <-time.After(silence.limit):
							t.Errorf("it still waits after %s", silence.limit)
						}
						if written := c.servers[1].writes.Load() + c.servers[2].writes.Load(); written > 1 {
							t.Errorf("the other servers got %d writes", written)
						}
					})
				})
			}
		}
	}
}

// A write in flight ends as soon as its server is known to be replaced or gone, even on a network that has been losing packets. If
// the server answers, the same news does not disturb the write.
func TestNewsAboutAServerEndsItsWrites(t *testing.T) {
	elect := func(c *cluster) { c.leader.Store(c.servers[1]) }
	for _, news := range []struct {
		name  string
		setup setup
		tell  func(*cluster)
	}{
		{"gossip names a new leader", setup{}, func(c *cluster) { elect(c); c.router.SetLeader(c.servers[1].Name) }},
		{"Raft names a new leader", setup{}, func(c *cluster) { elect(c); c.router.SetLeaderAddr(c.dc, c.servers[1].Target.Addr) }},
		{"only the other servers know the new leader", setup{}, elect},
		{"another datacenter has a new leader", setup{remote: true}, elect},
		{"gossip drops the server", setup{}, func(c *cluster) { c.gossip(c.servers[1:]...) }},
	} {
		for _, isFrozen := range []bool{true, false} {
			t.Run(news.name, func(t *testing.T) {
				simulate(t, news.setup, func(t *testing.T, c *cluster) {
					for _, delay := range []time.Duration{time.Millisecond, 200 * time.Millisecond} {
						time.Sleep(time.Second)
						c.setDelay(func() time.Duration { return delay })
						c.write()
					}
					c.setDelay(func() time.Duration { return time.Millisecond })
					if isFrozen {
						c.servers[0].freeze()
						time.AfterFunc(1100*time.Millisecond, func() { news.tell(c) })
					} else {
						time.AfterFunc(time.Millisecond, func() { news.tell(c) })
					}
					fault := time.Now()
					if err := c.write(); errors.Is(err, wire.ErrOutcomeUnknown) != isFrozen || (err != nil) != isFrozen {
						t.Errorf("frozen: %t, the write in flight: %v", isFrozen, err)
					}
					if err := c.write(); err != nil || time.Since(fault) > 1500*time.Millisecond {
						t.Errorf("frozen: %t, the next write: %v after %s", isFrozen, err, time.Since(fault))
					}
				})
			})
		}
	}
}

// A write without an ID was sent to a leader that the client then cannot reach. It is given up after two to three seconds.
func TestAWriteInFlightIsAbandoned(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		for range 3 {
			time.Sleep(time.Second)
			c.write()
		}
		c.servers[0].vanish()
		begun := time.Now()
		err := c.write()
		if took := time.Since(begun); !errors.Is(err, wire.ErrOutcomeUnknown) || took < 2*time.Second || took > 3*time.Second {
			t.Errorf("after %s: %v", took, err)
		}
	})
}

// A leader that the client cannot reach delays one call. It is called directly again when it can be reached.
func TestAnUnreachableLeaderIsNotPreferred(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		c.running.Go(func() { c.router.Run(c.ctx) })
		leader := c.servers[0]
		leader.vanish()
		for i := range 100 { // longer than the time after which the router changes its server
			begun := time.Now()
			if err := c.write(); err != nil || i > 0 && time.Since(begun) > 100*time.Millisecond {
				t.Fatalf("write %d: %v after %s", i, err, time.Since(begun))
			}
			c.router.SetLeader(leader.Name)
			time.Sleep(2 * time.Second)
		}
		leader.heal()
		time.Sleep(20 * time.Second)
		if err := c.write(); err != nil || leader.writes.Load() != 1 {
			t.Errorf("after the healing: %v, and the leader got %d writes", err, leader.writes.Load())
		}
	})
}

// If no other server answers, calls stay where they are, and succeed when the server goes on.
func TestCallsOutlastAPauseOfAllServers(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		c.read()
		resume := time.Now().Add(9 * time.Second)
		c.setDelay(func() time.Duration { return max(time.Until(resume), time.Millisecond) })
		time.AfterFunc(10*time.Second, func() { close(c.changed) })
		var calls sync.WaitGroup
		for _, run := range []func() error{c.write, c.read, c.watch, c.follow, c.snapshot} {
			calls.Go(func() {
				if err := run(); err != nil {
					t.Error(err)
				}
			})
		}
		calls.Wait()
	})
}

// lossy returns the delay of a packet if a fifth of all are lost, at most maxLosses times in a row. TCP sends them again at a steady
// pace: see socket.RetransmitSteadily.
func lossy(maxLosses int) func() time.Duration {
	random := expect.Random(1)
	return func() time.Duration {
		delay := time.Millisecond
		for losses := 0; losses < maxLosses && random.IntN(5) == 0; losses++ {
			delay += 200 * time.Millisecond
		}
		return delay
	}
}

// On a slow or lossy network no call fails, and few connections are opened.
func TestABadNetworkFailsNothing(t *testing.T) {
	for _, network := range []struct {
		name        string
		first, then func() time.Duration
		maxDials    int64
	}{
		{"loss", lossy(2), lossy(5), 40},
		{"delay", lossy(0), func() time.Duration { return 100 * time.Millisecond }, 1},
	} {
		t.Run(network.name, func(t *testing.T) {
			simulate(t, setup{}, func(t *testing.T, c *cluster) {
				watched := make(chan error, 1)
				go func() { watched <- c.watch() }()
				for _, delay := range []func() time.Duration{network.first, network.then} {
					c.setDelay(delay)
					for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
						if err := errors.Join(c.write(), c.read()); err != nil {
							t.Fatal(err)
						}
					}
				}
				close(c.changed)
				if err := <-watched; err != nil || c.dials() > network.maxDials {
					t.Errorf("the blocking query: %v, after %d dials", err, c.dials())
				}
			})
		})
	}
}

// An idle agent sends only keep-alives. Any number of waiting programs cost one ping a second, and fewer in a large cluster.
func TestTheCostOfPings(t *testing.T) {
	const keepAlives = 12 // in a minute: at worst three pings from each end, and their answers
	for _, row := range []struct {
		name    string
		run     func(*cluster) error
		nodes   int
		packets int64
	}{
		{"plan", func(c *cluster) error { return c.call(wire.MethodSecurePlan, untilChange) }, 0, keepAlives},
		{"blocking queries", (*cluster).watch, 0, 2 * 61},
		{"blocking queries of 5000 agents", (*cluster).watch, 5000, 2 * 7},
		{"streams of 5000 agents", (*cluster).follow, 5000, 8 + 8*7},
	} {
		t.Run(row.name, func(t *testing.T) {
			simulate(t, setup{nodes: row.nodes}, func(t *testing.T, c *cluster) {
				c.read()
				for range 20 {
					go row.run(c)
				}
				time.Sleep(10 * time.Second)
				before := c.packets.Load()
				time.Sleep(time.Minute)
				if got := c.packets.Load() - before; got > row.packets {
					t.Errorf("%d packets in a minute, want at most %d", got, row.packets)
				}
			})
		})
	}
}

// All servers of a large cluster are so busy that each answer takes three seconds. An agent keeps its connection, because its
// handshakes would keep them busy. Afterwards it leaves a frozen server as fast as before.
func TestBusyServersGetFewHandshakes(t *testing.T) {
	simulate(t, setup{tls: true, nodes: 5000}, func(t *testing.T, c *cluster) {
		c.read()
		c.setDelay(func() time.Duration { return 1500 * time.Millisecond })
		for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
			if err := c.read(); err != nil {
				t.Fatal(err)
			}
		}
		if dials := c.dials(); dials > 1 {
			t.Errorf("%d connections in a minute", dials)
		}

		c.setDelay(func() time.Duration { return time.Millisecond })
		time.Sleep(time.Minute)
		inUse := c.router.Servers(c.dc)[0]
		c.servers[slices.IndexFunc(c.servers, func(s *server) bool { return s.Target == inUse })].freeze()
		begun := time.Now()
		if err := c.read(); err != nil || time.Since(begun) > 2*time.Second {
			t.Errorf("a read has taken %s: %v", time.Since(begun), err)
		}
	})
}

// A search ends when the silent server answers after all. It does not go on to connect to the servers that it has not asked yet.
func TestASearchThatEndsOpensNoMoreConnections(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		c.read()
		c.servers[1].vanish()
		resume := time.Now().Add(1350 * time.Millisecond) // the search has asked the second server, and not yet the third
		c.setDelay(func() time.Duration { return max(time.Until(resume), time.Millisecond) })
		if err := c.read(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if second, third := c.servers[1].dials.Load(), c.servers[2].dials.Load(); second != 1 || third != 0 {
			t.Errorf("the second server was dialled %d times, and the third %d times; want 1 and 0", second, third)
		}
	})
}

// A question for the leader that has had no result is repeated long before the next change of server.
func TestTheQuestionForTheLeaderIsRepeated(t *testing.T) {
	for name, fault := range map[string]func(*cluster){
		"no answer": func(c *cluster) { c.servers[0].vanish() },
		"no leader": func(c *cluster) { c.leader.Store(&server{}) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{}, func(t *testing.T, c *cluster) {
				c.router.SetLeader("")
				fault(c)
				go c.router.Run(c.ctx)
				time.Sleep(6 * time.Second)
				leader := c.servers[2]
				c.leader.Store(leader)
				time.Sleep(20 * time.Second)
				if err := c.write(); err != nil || leader.writes.Load() != 1 {
					t.Errorf("the write returned %v, and the leader has got %d", err, leader.writes.Load())
				}
			})
		})
	}
}

// The time on silent connections does not count against the hold timeout. But a call gives up if it silences every new connection, as
// on a path that drops large packets.
func TestACallLeavesSeveralSilentConnections(t *testing.T) {
	for lost, succeeds := range map[int64]bool{8: true, 30: false} {
		simulate(t, setup{}, func(t *testing.T, c *cluster) {
			c.readsToLose.Store(lost)
			if err := c.read(); (err == nil) != succeeds {
				t.Errorf("%d answers are lost: got the error %v, want success: %t", lost, err, succeeds)
			}
		})
	}
}

// A dial for a stream, a snapshot or a single call notices that the server is frozen. Raft relies on its own timeouts.
func TestWhichDialsNoticeAFrozenServer(t *testing.T) {
	for protocol, fails := range map[byte]bool{rpc.ByteGRPC: true, rpc.ByteSnapshot: true, rpc.ByteRPC: true, rpc.ByteRaft: false} {
		simulate(t, setup{}, func(t *testing.T, c *cluster) {
			c.servers[0].freeze()
			conn, err := c.pool.Dial(c.ctx, c.servers[0].Target, protocol)
			if err == nil {
				conn.Close()
			}
			if (err != nil) != fails {
				t.Errorf("protocol %d: got the error %v, want a failure: %t", protocol, err, fails)
			}
		})
	}
}

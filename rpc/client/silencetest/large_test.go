package silencetest

import (
	"context"
	"crypto/x509"
	"fmt"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

func (c *cluster) setRoundTrip(d time.Duration) { c.setDelay(func() time.Duration { return d / 2 }) }

// Each of these happens to all agents of a large cluster at once. A needless handshake of each would overload the servers.
func TestNoNeedlessHandshakes(t *testing.T) {
	for name, run := range map[string]func(*cluster){
		"the first handshake is slow": func(c *cluster) { c.setRoundTrip(1500 * time.Millisecond) },
		"all servers become slow": func(c *cluster) {
			c.read()
			c.setRoundTrip(3 * time.Second)
			for end := time.Now().Add(10 * time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
				c.read()
			}
		},
		"only the connections are slow": func(c *cluster) {
			c.read()
			for range 20 {
				c.backlog.Store(time.Now().Add(4 * time.Second).UnixNano())
				c.read()
			}
		},
		"the caller has given up": func(c *cluster) {
			c.read()
			ctx, cancel := context.WithCancel(c.ctx)
			cancel()
			c.pool.Call(ctx, c.servers[1].Target, wire.MethodStatusPing, &wire.Empty{}, nil)
			time.Sleep(time.Second)
		},
		"gossip finds more servers": func(c *cluster) {
			for range 20 {
				c.gossip(c.servers[0])
				c.read()
				c.gossip(c.servers...)
				c.read()
			}
		},
		"only blocking queries wait": func(c *cluster) {
			go c.watch()
			time.Sleep(time.Second)
			c.setRoundTrip(3 * time.Second)
			time.Sleep(time.Minute)
		},
		"a blocking query has no deadline": func(c *cluster) {
			go c.router.Call(c.ctx, wire.MethodKVSGet, &wire.KeyRequest{QueryOptions: untilChange}, nil, rpcroute.CallOptions{})
			time.Sleep(5 * time.Minute)
		},
		"the agent has just started": func(c *cluster) {
			go c.watch()
			time.Sleep(time.Second)
			c.nodes.Store(1)
			go c.router.Run(c.ctx)
			time.Sleep(time.Second)
			c.nodes.Store(5000)
			time.Sleep(6 * time.Minute)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{tls: true, nodes: 5000}, func(t *testing.T, c *cluster) {
				run(c)
				if err := c.read(); err != nil || c.dials() != 1 {
					t.Errorf("%d connections: %v", c.dials(), err)
				}
			})
		})
	}
}

// Calls leave a server that stalls. Unless a call cannot move, the connection stays, so that coming back costs no handshake.
func TestConnectionOutlastsAStall(t *testing.T) {
	for name, call := range map[string]func(*cluster) error{
		"read": (*cluster).read, "blocking query": (*cluster).watch, "unsent write": (*cluster).write,
	} {
		for _, nodes := range []int{5, 5000} {
			t.Run(fmt.Sprint(name, "/", nodes), func(t *testing.T) {
				simulate(t, setup{tls: true, nodes: nodes}, func(t *testing.T, c *cluster) {
					busy := c.servers[0]
					c.read()
					time.Sleep(time.Second)
					busy.lag.Store(int64(4 * time.Second))
					go call(c)
					time.Sleep(20 * time.Second)
					if c.servers[1].reads.Load()+c.servers[1].writes.Load() != 1 {
						t.Error("the call has not moved")
					}
					busy.lag.Store(0)
					time.Sleep(10 * time.Second)
					c.connectToAll(t)
					if dials := busy.dials.Load(); dials != 1 {
						t.Errorf("%d connections to the server", dials)
					}
				})
			})
		}
	}
}

// The pings for blocking queries are rare in a large cluster. Other calls do not wait for the next one.
func TestCallBetweenRarePings(t *testing.T) {
	simulate(t, setup{nodes: 5000}, func(t *testing.T, c *cluster) {
		go c.watch()
		time.Sleep(time.Second)
		c.servers[0].freeze()
		time.Sleep(5 * time.Second)
		begun := time.Now()
		if err := c.read(); err != nil || time.Since(begun) > 2*time.Second {
			t.Errorf("a read has taken %s: %v", time.Since(begun), err)
		}
	})
}

// stall makes all servers stop for some time, as SIGSTOP does. What TCP carries arrives afterwards, and gossip pings are lost.
func (c *cluster) stall(d time.Duration) {
	c.noUDP.Store(true)
	time.AfterFunc(d+5*time.Millisecond, func() { c.noUDP.Store(false) })
	end := time.Now().Add(d)
	c.setDelay(func() time.Duration { return max(time.Until(end), time.Millisecond) })
}

// All servers stall, whatever the agent is doing, and whatever gossip makes of it. Afterwards, the agent goes on with the connection that it had.
func TestAStallCostsNoHandshake(t *testing.T) {
	repeat := func(call func(*cluster) error) func(*cluster) {
		return func(c *cluster) {
			for ; c.ctx.Err() == nil; time.Sleep(time.Second) {
				call(c)
			}
		}
	}
	work := map[string]func(*cluster){
		"idle":           repeat(func(c *cluster) error { return c.call(wire.MethodSecurePlan, untilChange) }),
		"blocking query": repeat((*cluster).watch),
		"reads":          repeat((*cluster).read),
		"writes":         repeat((*cluster).write),
		"stream":         repeat((*cluster).follow),
		"hedged reads": repeat(func(c *cluster) error {
			args := &wire.KeyRequest{QueryOptions: wire.QueryOptions{HeadStart: 700 * time.Millisecond}}
			return c.router.Call(c.ctx, wire.MethodKVSGet, args, new(any), rpcroute.CallOptions{})
		}),
	}
	const late = 3 * time.Second
	for name, run := range work {
		for _, length := range []time.Duration{3 * time.Second, 20 * time.Second, 50 * time.Second} {
			for end, afterwards := range map[string]struct {
				gossipDrops bool
				backlog     time.Duration // the servers answer gossip pings, but need this long for their connections
				ownReturns  time.Duration // gossip brings the agent's server back later than the others
			}{
				"at once": {}, "backlog": {backlog: late}, "dropped": {gossipDrops: true},
				"others return first": {gossipDrops: true, ownReturns: late}, "all of that": {true, late, late},
			} {
				t.Run(fmt.Sprintf("%s/%s/%s", name, length, end), func(t *testing.T) {
					simulate(t, setup{tls: true, nodes: 5000}, func(t *testing.T, c *cluster) {
						c.read()
						c.running.Go(func() { c.router.Run(c.ctx) })
						c.running.Go(func() { run(c) })
						time.Sleep(2500 * time.Millisecond)
						want := c.dials()
						if name == "stream" {
							want++ // its own connection is closed with its calls
						}
						c.stall(length)
						c.backlog.Store(time.Now().Add(length + afterwards.backlog).UnixNano())
						for i := range c.servers {
							if time.Sleep(length / 3); afterwards.gossipDrops {
								c.gossip(c.servers[i+1:]...)
							}
						}
						time.Sleep(10 * time.Millisecond)
						if afterwards.ownReturns > 0 {
							c.gossip(c.servers[1:]...)
							time.Sleep(afterwards.ownReturns)
						}
						c.gossip(c.servers...)
						time.Sleep(15 * time.Second)
						if err := c.read(); err != nil || c.dials() > want {
							t.Errorf("%d connections: %v", c.dials(), err)
						}
						if pings := c.pings.Load(); pings > 12+2*int64(length.Seconds()) {
							t.Errorf("%d gossip pings", pings)
						}
					})
				})
			}
		}
	}
}

// Keep-alive pings have a rhythm of their own. Wherever a stall falls in it, the connection stays.
func TestAStallAtAnyMoment(t *testing.T) {
	for after := time.Second; after < 3*time.Minute; after += 7 * time.Second {
		for _, length := range []time.Duration{15 * time.Second, 40 * time.Second, 70 * time.Second} {
			simulate(t, setup{nodes: 5000}, func(t *testing.T, c *cluster) {
				c.running.Go(func() {
					for ; c.ctx.Err() == nil; time.Sleep(time.Second) {
						c.read()
					}
				})
				time.Sleep(after)
				c.stall(length)
				time.Sleep(length + 15*time.Second)
				if err := c.read(); err != nil || c.dials() > 1 {
					t.Errorf("a stall of %s after %s: %d connections: %v", length, after, c.dials(), err)
				}
			})
		}
	}
}

// In a stall, the gossip pings that compare the servers take a second. They do not hold up a call whose caller has given up.
func TestPingsHoldUpNoCall(t *testing.T) {
	const length, patience = time.Minute, 1500 * time.Millisecond
	for _, method := range []string{wire.MethodKVSGet, wire.MethodKVSApply} {
		simulate(t, setup{nodes: 5000}, func(t *testing.T, c *cluster) {
			c.read()
			c.stall(length)
			for end := time.Now().Add(length); time.Now().Before(end); {
				ctx, cancel := context.WithTimeout(c.ctx, patience)
				c.router.Call(ctx, method, &wire.KeyRequest{}, new(any), rpcroute.CallOptions{})
				cancel()
				if deadline, _ := ctx.Deadline(); time.Since(deadline) > 0 {
					t.Fatalf("%s ended %s after its deadline", method, time.Since(deadline))
				}
			}
		})
	}
}

// The stall begins between the pings for two servers, so the first has not proved better.
func TestAStallBetweenTwoPings(t *testing.T) {
	for offset := time.Second; offset < 2*time.Second; offset += 50 * time.Millisecond {
		simulate(t, setup{nodes: 5000}, func(t *testing.T, c *cluster) {
			c.setRoundTrip(100 * time.Millisecond)
			c.read()
			c.backlog.Store(time.Now().Add(4 * time.Second).UnixNano())
			time.AfterFunc(offset, func() { c.noUDP.Store(true) })
			if err := c.read(); err != nil || c.dials() > 1 {
				t.Errorf("pings are lost after %s: %d connections: %v", offset, c.dials(), err)
			}
		})
	}
}

// A firewall has forgotten the connection, so its server answers gossip pings. The agent waits for the connection, but not for ever.
func TestForgottenConnectionInALargeCluster(t *testing.T) {
	simulate(t, setup{tls: true, nodes: 5000}, func(t *testing.T, c *cluster) {
		c.read()
		c.servers[0].forget()
		begun := time.Now()
		if err := c.read(); err != nil || time.Since(begun) > 7*time.Second || c.dials() != 2 {
			t.Errorf("a read has taken %s, with %d connections: %v", time.Since(begun), c.dials(), err)
		}
	})
}

// Whichever server answers gossip first after a stall, the agent goes to that one, and to no other.
func TestOneServerComesBack(t *testing.T) {
	for _, frozenFor := range []time.Duration{5 * time.Second, time.Minute, 10 * time.Minute} {
		for back := range 3 {
			simulate(t, setup{tls: true, nodes: 5000}, func(t *testing.T, c *cluster) {
				c.read()
				for _, s := range c.servers {
					s.freeze()
				}
				for end := time.Now().Add(frozenFor); time.Now().Before(end); time.Sleep(time.Second) {
					ctx, cancel := context.WithDeadline(c.ctx, end)
					c.router.Call(ctx, wire.MethodKVSGet, &wire.KeyRequest{}, nil, rpcroute.CallOptions{})
					cancel()
				}
				c.servers[back].heal()
				begun := time.Now()
				for c.read() != nil && time.Since(begun) < time.Minute {
					time.Sleep(100 * time.Millisecond)
				}
				// An agent without a connection dials one server at a time, each for 10 s.
				maxDials := 3 + int64(max(frozenFor-time.Minute, 0)/(10*time.Second))
				if took := time.Since(begun); took > 25*time.Second || c.dials() > maxDials {
					t.Errorf("s%d is back after %s: reads have failed for %s, with %d dials", back, frozenFor, took, c.dials())
				}
			})
		}
	}
}

// The server is being evicted. Its connection would save a handshake, but a late answer does not make it the server in use again.
func TestNoWayBackToAnAvoidedServer(t *testing.T) {
	simulate(t, setup{nodes: 5000}, func(t *testing.T, c *cluster) {
		go c.watch()
		time.Sleep(time.Second)
		c.router.Avoid(c.dc, c.servers[0].Name)
		c.stall(12 * time.Second)
		time.Sleep(13 * time.Second)
		if c.router.Servers(c.dc)[0] == c.servers[0].Target {
			t.Error("the server is in use again")
		}
	})
}

// Something was slow, and its server answers gossip pings. That must not hold up a dial on which a lock or a revocation depends.
func TestDialsThatCannotWait(t *testing.T) {
	for name, prepare := range map[string]func(*cluster){
		"the server in use was silent, and answers": func(c *cluster) {
			c.stall(3 * time.Second)
			c.read()
		},
		"a handshake has stalled, and the server in use answers": func(c *cluster) {
			c.servers[2].freeze()
			c.pool.Call(c.ctx, c.servers[2].Target, wire.MethodStatusPing, &wire.Empty{}, nil)
			c.servers[2].heal()
			c.read()
		},
		"the server in use is being evicted, and holds its answers back": func(c *cluster) {
			go c.pool.Call(c.ctx, c.servers[0].Target, wire.MethodKVSGet, &wire.KeyRequest{QueryOptions: untilChange}, nil)
			time.Sleep(time.Second)
			c.servers[0].forget()
			c.router.Avoid(c.dc, c.servers[0].Name)
			c.router.SetServers(c.dc, []rpcclient.Target{c.servers[1].Target, c.servers[2].Target})
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{tls: true, nodes: 5000}, func(t *testing.T, c *cluster) {
				c.read()
				prepare(c)
				ctx, cancel := context.WithTimeout(c.ctx, 900*time.Millisecond)
				defer cancel()
				if err := c.pool.Call(ctx, c.servers[1].Target, wire.MethodStatusPing, &wire.Empty{}, nil); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// A program must learn that it may have lost its lock, although the agent keeps the connection, and gossip knows nothing.
func TestBlockingQueryFailsInAPartition(t *testing.T) {
	for _, nodes := range []int{5, 5000} {
		simulate(t, setup{tls: true, nodes: nodes}, func(t *testing.T, c *cluster) {
			c.read()
			for _, s := range c.servers {
				s.vanish()
			}
			begun := time.Now()
			if err := c.watch(); err == nil || time.Since(begun) > time.Minute {
				t.Errorf("with %d agents, the query has ended after %s: %v", nodes, time.Since(begun), err)
			}
		})
	}
}

// Without UDP, an agent of a large cluster leaves a frozen server after pings over TCP. A small cluster does not need gossip for that.
func TestFailoverWithoutUDP(t *testing.T) {
	for nodes, limit := range map[int]time.Duration{500: 1500 * time.Millisecond, 5000: 3 * time.Second} {
		simulate(t, setup{tls: true, nodes: nodes}, func(t *testing.T, c *cluster) {
			c.noUDP.Store(true)
			c.read()
			c.servers[0].freeze()
			defer time.AfterFunc(20*time.Second, func() { c.gossip(c.servers[1:]...) }).Stop() // gossip falls back to TCP
			begun := time.Now()
			for c.read() != nil && time.Since(begun) < limit {
				time.Sleep(time.Second)
			}
			if took := time.Since(begun); took > limit {
				t.Errorf("with %d agents, reads have failed for %s", nodes, took)
			}
		})
	}
}

// A server closes a connection in plaintext after seconds. That may be a slow refusal, so an agent tries TLS. In a large cluster it is more
// likely overload, and the agent does not.
func TestFallbackAfterALateClose(t *testing.T) {
	for nodes, want := range map[int]int64{500: 2, 20_000: 1} {
		simulate(t, setup{ready: true, nodes: nodes}, func(t *testing.T, c *cluster) {
			c.read() // the pool learns the size of the cluster
			server := c.servers[1]
			server.deaf.Store(true)
			c.pool.Call(c.ctx, server.Target, wire.MethodStatusPing, &wire.Empty{}, nil)
			time.Sleep(time.Minute)
			if got := server.dials.Load(); got != want {
				t.Errorf("one of %d agents has dialled %d times, want %d", nodes, got, want)
			}
		})
	}
}

// Everything is so slow that the servers close each connection before its first request arrives. The agent tries again about twice a minute.
func TestStalledHandshakesAreRare(t *testing.T) {
	for posture, s := range map[string]setup{"plain": {}, "ready": {ready: true}, "strict": {tls: true}} {
		for _, roundTrip := range []time.Duration{4 * time.Second, 7 * time.Second, 11 * time.Second} {
			t.Run(fmt.Sprint(posture, "/", roundTrip), func(t *testing.T) {
				s.nodes = 5000
				simulate(t, s, func(t *testing.T, c *cluster) {
					c.setRoundTrip(roundTrip)
					for begun := time.Now(); time.Since(begun) < 10*time.Minute; time.Sleep(time.Second) {
						c.write()
					}
					if c.dials() > 25 {
						t.Errorf("%d dials in ten minutes", c.dials())
					}
					c.setRoundTrip(time.Millisecond)
					time.Sleep(15 * time.Second)
					if err := c.write(); err != nil {
						t.Errorf("afterwards: %v", err)
					}
				})
			})
		}
	}
}

func TestServerLags(t *testing.T) {
	simulate(t, setup{nodes: 5000}, func(t *testing.T, c *cluster) {
		if c.router.ServerLags(c.ctx) || c.dials() > 0 {
			t.Errorf("without a connection, the server lags or is dialled (%d)", c.dials())
		}
		const distance = 200 * time.Millisecond
		c.setRoundTrip(distance)
		c.read()
		c.router.ServerLags(c.ctx) // finds the shortest round trip
		for lag, want := range map[time.Duration]bool{0: false, 80 * time.Millisecond: false, time.Second: true} {
			time.Sleep(2 * time.Second)
			c.setRoundTrip(distance + lag)
			if got := c.router.ServerLags(c.ctx); got != want {
				t.Errorf("with a lag of %s: %t", lag, got)
			}
		}
		go c.watch()
		time.Sleep(2 * time.Second)
		c.stall(time.Minute)
		c.gossip()
		time.Sleep(30 * time.Second)
		if !c.router.ServerLags(c.ctx) {
			t.Error("the servers stall, and gossip has dropped them, but they do not lag")
		}
	})
}

// A session that was silent for a moment is replaced, but keeps its calls. A revocation must end those too.
func TestRevocationEndsReplacedSessions(t *testing.T) {
	simulate(t, setup{tls: true}, func(t *testing.T, c *cluster) {
		server, ended := c.servers[0].Target, make(chan error, 1)
		c.gossip(c.servers[0])
		go func() {
			ended <- c.pool.Call(c.ctx, server, wire.MethodSecurePlan, &wire.KeyRequest{QueryOptions: untilChange}, nil)
		}()
		time.Sleep(time.Second)
		c.setRoundTrip(1500 * time.Millisecond)
		c.read()
		c.setRoundTrip(time.Millisecond)
		time.Sleep(5 * time.Second)
		if c.dials() < 2 || len(ended) > 0 {
			t.Fatalf("%d connections, and %d queries have ended", c.dials(), len(ended))
		}
		c.tls.RefuseRevoked(func(*x509.Certificate) bool { return true })
		c.pool.Recheck()
		time.Sleep(2 * rpcclient.RevokedGrace)
		if len(ended) == 0 {
			t.Error("the query still waits at the revoked server")
		}
	})
}

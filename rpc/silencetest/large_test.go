package silencetest

import (
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/rpc"
	"lictor/rpc/wire"
)

func (c *cluster) setRoundTrip(d time.Duration) { c.setDelay(func() time.Duration { return d / 2 }) }

// Each of these happens to all agents of a large cluster at once. A needless handshake of each would overload the servers.
func TestNoNeedlessHandshakes(t *testing.T) {
	for name, run := range map[string]func(*cluster){
		"the first handshake is slow": func(c *cluster) { c.setRoundTrip(1500 * time.Millisecond) },
		"the cluster changes": func(c *cluster) {
			c.read()
			c.router.ExpectBusyServers()
			c.setRoundTrip(3 * time.Second)
		},
		"the server lags": func(c *cluster) {
			c.read()
			c.setRoundTrip(3 * time.Second)
			c.router.ServerLags(c.ctx)
		},
		"only blocking queries wait": func(c *cluster) {
			go c.watch()
			time.Sleep(time.Second)
			c.setRoundTrip(3 * time.Second)
			time.Sleep(time.Minute)
		},
		"a blocking query has no deadline": func(c *cluster) {
			go c.router.Call(c.ctx, wire.MethodKVSGet, &wire.KeyRequest{QueryOptions: untilChange}, nil, rpc.CallOptions{})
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
					c.router.ExpectBusyServers()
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

// A call does not inherit the patience of a ping that was sent for blocking queries.
func TestCallDuringAPatientPing(t *testing.T) {
	simulate(t, setup{nodes: 5000}, func(t *testing.T, c *cluster) {
		go c.watch()
		time.Sleep(time.Second)
		c.servers[0].freeze()
		time.Sleep(9*time.Second + 200*time.Millisecond)
		begun := time.Now()
		if err := c.read(); err != nil || time.Since(begun) > 2*time.Second {
			t.Errorf("a read has taken %s: %v", time.Since(begun), err)
		}
	})
}

// No server finishes a handshake. An agent of a large cluster dials seldom, and comes back later. One of a small cluster comes back at once.
func TestStalledHandshakesAreNotRepeatedAtOnce(t *testing.T) {
	for _, row := range []struct {
		nodes, maxDials int
		backAfter       time.Duration
	}{{500, 1000, 11 * time.Second}, {5000, 28, 131 * time.Second}} {
		simulate(t, setup{tls: true, nodes: row.nodes}, func(t *testing.T, c *cluster) {
			for _, s := range c.servers {
				s.freeze()
			}
			for end := time.Now().Add(10 * time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
				c.read()
			}
			if c.dials() > int64(row.maxDials) {
				t.Errorf("one of %d agents has dialled %d times", row.nodes, c.dials())
			}
			if !c.router.ServerLags(c.ctx) {
				t.Error("work that can wait adds its handshakes")
			}
			for _, s := range c.servers {
				s.heal()
			}
			time.Sleep(row.backAfter)
			c.connectToAll(t)
			if c.router.ServerLags(c.ctx) {
				t.Error("the work waits on")
			}
		})
	}
}

// Everything is so slow that the servers close each connection before its first request arrives, and some dials time out.
func TestBackoffAtEachPosture(t *testing.T) {
	for name, row := range map[string]struct {
		setup
		roundTrip time.Duration
	}{
		"plain":                     {setup{}, 11 * time.Second},
		"plain, a ping is answered": {setup{}, 4 * time.Second},
		"ready":                     {setup{ready: true}, 11 * time.Second},
		"ready, a ping is answered": {setup{ready: true}, 4 * time.Second},
		"strict":                    {setup{tls: true}, 11 * time.Second},
		"strict, TLS seems to work": {setup{tls: true}, 4 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			row.nodes = 5000
			simulate(t, row.setup, func(t *testing.T, c *cluster) {
				c.setRoundTrip(row.roundTrip)
				for begun := time.Now(); time.Since(begun) < 30*time.Minute; time.Sleep(time.Second) {
					for _, server := range c.servers {
						server.noDials.Store(time.Since(begun)%(4*time.Minute) > 2*time.Minute)
					}
					if err := c.write(); err == nil || strings.Contains(err.Error(), "verify_outgoing") {
						t.Errorf("a write: %v", err)
						break
					}
				}
				if c.dials() > 90 {
					t.Errorf("%d dials in half an hour", c.dials())
				}
				c.setRoundTrip(time.Millisecond)
				for _, server := range c.servers {
					server.noDials.Store(false)
				}
				time.Sleep(3 * time.Minute)
				c.connectToAll(t)
			})
		})
	}
}

// The servers are not overloaded any more, but no call on a new connection gets an answer.
func TestBackoffEndsWithoutAnAnswer(t *testing.T) {
	for name, after := range map[string]func(*cluster){
		"the servers refuse the agent": func(c *cluster) {
			for _, server := range c.servers {
				server.kill()
			}
			for end := time.Now().Add(7 * time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
				c.read()
			}
		},
		"only a blocking query waits": func(c *cluster) {
			time.Sleep(3 * time.Minute)
			go c.watch()
			time.Sleep(2 * time.Minute)
			for _, server := range c.servers {
				server.vanish()
				server.kill()
			}
			time.Sleep(time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{nodes: 5000}, func(t *testing.T, c *cluster) {
				c.setRoundTrip(11 * time.Second)
				c.read()
				time.Sleep(time.Minute)
				if !c.router.ServerLags(c.ctx) {
					t.Fatal("the agent does not back off")
				}
				c.setRoundTrip(time.Millisecond)
				if after(c); c.router.ServerLags(c.ctx) {
					t.Error("the agent still backs off")
				}
			})
		})
	}
}

// These faults cost the servers no handshakes. So an agent of a large cluster is back as soon as they end.
func TestNoBackoffWithoutOverload(t *testing.T) {
	for name, row := range map[string]struct {
		tls   bool
		fault func(*server)
	}{
		"a partition, with TLS":        {true, (*server).vanish},
		"a partition, in plaintext":    {false, (*server).vanish},
		"frozen servers, in plaintext": {false, (*server).freeze},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{tls: row.tls, nodes: 20_000}, func(t *testing.T, c *cluster) {
				for _, server := range c.servers {
					row.fault(server)
				}
				for end := time.Now().Add(5 * time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
					if err := c.read(); err == nil || strings.Contains(err.Error(), "overloaded") {
						t.Fatalf("a read: %v", err)
					}
				}
			})
		})
	}
}

func TestServerLags(t *testing.T) {
	simulate(t, setup{nodes: 5000}, func(t *testing.T, c *cluster) {
		if c.router.ServerLags(c.ctx) || c.dials() > 0 {
			t.Errorf("without a connection, the server lags or is dialled (%d)", c.dials())
		}
		c.read()
		c.router.ServerLags(c.ctx) // the shortest round trip
		for trip, want := range map[time.Duration]bool{time.Millisecond: false, 80 * time.Millisecond: false, time.Second: true} {
			c.setRoundTrip(trip)
			if got := c.router.ServerLags(c.ctx); got != want {
				t.Errorf("with a round trip of %s: %t", trip, got)
			}
			time.Sleep(trip)
		}
	})
}

// An agent that is far from its servers takes them for lagging at most once.
func TestDistanceIsNoLag(t *testing.T) {
	simulate(t, setup{nodes: 5000}, func(t *testing.T, c *cluster) {
		c.setRoundTrip(200 * time.Millisecond)
		c.read()
		c.router.ServerLags(c.ctx)
		time.Sleep(time.Second)
		if c.router.ServerLags(c.ctx) {
			t.Error("the server lags")
		}
	})
}

// Two frozen servers do not keep an agent from dialling the third.
func TestBackoffSparesOtherServers(t *testing.T) {
	simulate(t, setup{tls: true, nodes: 20_000}, func(t *testing.T, c *cluster) {
		c.gossip(c.servers[:2]...)
		c.servers[0].freeze()
		c.servers[1].freeze()
		c.read()
		time.Sleep(10 * time.Second)
		c.gossip(c.servers...)
		if err := c.read(); err != nil {
			t.Error(err)
		}
	})
}

// The agents that lose a server dial the next one at different times, however many queries each has. Small clusters do not wait.
func TestReconnectsAreSpread(t *testing.T) {
	untilNextDial := func(nodes int) (took time.Duration) {
		simulate(t, setup{nodes: nodes}, func(t *testing.T, c *cluster) {
			for range 30 {
				go c.watch()
			}
			time.Sleep(time.Second)
			lost := time.Now()
			c.servers[0].kill()
			for c.servers[1].dials.Load() == 0 && time.Since(lost) < time.Minute {
				time.Sleep(10 * time.Millisecond)
			}
			took = time.Since(lost)
		})
		return took
	}
	if took := untilNextDial(1000); took > 100*time.Millisecond {
		t.Errorf("one of 1,000 agents waits %s", took)
	}
	var times []time.Duration
	for range 16 {
		times = append(times, untilNextDial(5000))
	}
	if last := slices.Max(times); last < time.Second || last > 5*time.Second {
		t.Errorf("some of 5,000 agents wait %v", times)
	}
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
		time.Sleep(2 * rpc.RevokedGrace)
		if len(ended) == 0 {
			t.Error("the query still waits at the revoked server")
		}
	})
}

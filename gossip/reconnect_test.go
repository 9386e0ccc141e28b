package gossip

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/test/harness/expect"
)

// All servers are lost, and one comes back from a backup: it knows no member, so a client has to find it.
func TestClientFindsAServerThatKnowsNobody(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cc, _ := config("client", keyA)
		client := open(t, cc)
		var configs []Config
		var servers []*Pool
		for i := range 5 {
			c, _ := config(fmt.Sprint("server-", i), keyA)
			c.Server, c.Tags["role"], c.Tags["port"] = true, "consul", "8300"
			configs, servers = append(configs, c), append(servers, open(t, c))
			join(t, servers[i], client)
		}
		for _, c := range configs {
			for _, s := range servers {
				s.Shutdown()
			}
			expect.Eventually(t, "the client to be alone", func() bool { return client.NumAlive() == 1 })
			servers = []*Pool{open(t, c)}
			time.Sleep(seekInterval + time.Second) // of the fake clock
			if got := status(client, c.Node); got != serf.StatusAlive {
				t.Fatalf("the client sees %s as %v", c.Node, got)
			}
		}
	})
}

// After the first join, members ask for addresses only while they lack servers. Only a few do so, and none gives up.
func TestFewMembersLookForServersAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const clients, rounds, interval = 12, 40, 100 * time.Millisecond
		server := open(t, defaultTimers("server", true))
		var lookups atomic.Int32
		var lacksServers atomic.Bool
		o := RetryOptions{Interval: interval, Max: 1, Find: func(context.Context) ([]string, error) {
			lookups.Add(1)
			return []string{server.cfg.Bind.String()}, nil
		}}
		for i := range clients {
			p := open(t, defaultTimers(fmt.Sprint("client-", i), false))
			go func() {
				if err := p.StayJoined(t.Context(), o, lacksServers.Load); err != nil {
					t.Error(err)
				}
			}()
		}
		time.Sleep(rounds * interval)
		if n := lookups.Swap(0); n != clients {
			t.Errorf("%d lookups while the server runs", n)
		}
		server.Shutdown()
		lacksServers.Store(true)
		time.Sleep(rounds * interval)
		if n := lookups.Load(); n < rounds || n > 2*seekers*rounds {
			t.Errorf("%d lookups in %d rounds", n, rounds)
		}
	})
}

func TestAnswers(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		key          []byte
		asked        string
		noUDP, stops bool
		want         bool
	}{
		"it runs":      {key: keyA, asked: "b", want: true},
		"any name":     {key: keyA, want: true},
		"only TCP":     {key: keyA, asked: "b", noUDP: true, want: true},
		"another name": {key: keyA, asked: "c"},
		"another key":  {key: keyB, asked: "b"},
		"it is off":    {key: keyA, asked: "b", stops: true},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				ca, _ := config("a", keyA)
				ca.Network = filtered{memory, func([]byte) bool { return !tc.noUDP }}
				cb, _ := config("b", tc.key)
				a, b := open(t, ca), open(t, cb)
				m := b.LocalMember()
				m.Name = tc.asked
				if tc.stops {
					b.Shutdown()
				}
				if got := a.Answers(m); got != tc.want {
					t.Errorf("it answers: %t", got)
				}
				if tc.want && (a.Reconnect(t.Context(), m) != nil || status(a, "b") != serf.StatusAlive) {
					t.Error("Reconnect has not joined the pools")
				}
			})
		})
	}
}

// What we rely on in Serf: the lines "leave" and "alive:" of its snapshot.
// Why: it does not tell whether this node had left before its start.
func TestWithdrawn(t *testing.T) {
	simulate(t, func(t *testing.T) {
		co, _ := config("other", keyA)
		other := open(t, co)
		c, _ := config("a", keyA)
		c.SnapshotPath = filepath.Join(t.TempDir(), "snapshot")
		p := open(t, c)
		check := func(when string, want bool) {
			t.Helper()
			if got := p.Withdrawn(); got != want {
				t.Errorf("%s, it is withdrawn: %t", when, got)
			}
		}
		restart := func() {
			time.Sleep(time.Second)
			p.Shutdown()
			p = open(t, c)
		}
		check("at first", false)
		join(t, p, other)
		if err := p.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		check("after a leave", true)
		for range 2 {
			restart()
			check("after a leave and a restart", true)
		}
		join(t, p, other)
		check("after a join", false)
		other.Shutdown()
		expect.Eventually(t, "it to be alone", func() bool { return p.NumAlive() == 1 })
		restart()
		check("after a restart while it was cut off", false)
		if err := p.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		c.RejoinAfterLeave = true
		restart()
		check("with rejoin_after_leave", false)
	})
}

// defaultTimers returns config with the timers of a real pool.
func defaultTimers(name string, server bool) Config {
	c, _ := config(name, keyA)
	c.Timers, c.queryTimeoutMult, c.LeavePropagateDelay = Timers{}, 0, 0
	if server {
		c.Server, c.Tags["role"], c.Tags["port"] = true, "consul", "8300"
	}
	return c
}

func isAliveAt(p *Pool, name string, addr netip.AddrPort) bool {
	return hasMemberAt(p, name, addr, serf.StatusAlive)
}

// hasMemberAt reports whether p lists the member at addr with one of the statuses.
func hasMemberAt(p *Pool, name string, addr netip.AddrPort, statuses ...serf.MemberStatus) bool {
	return slices.ContainsFunc(p.Members(), func(m Member) bool {
		return m.Name == name && slices.Contains(statuses, m.Status) && addrPort(&m) == addr
	})
}

// awaitPushPulls waits until all pools know something that is broadcast only once. A broadcast goes to random members, and can miss
// one, which then has to wait for a regular push/pull with the right peer. It needs simulated time. The caller checks the result.
func awaitPushPulls(pools []*Pool, knows func(*Pool) bool) {
	const rounds = 30
	deadline := time.Now().Add(rounds * pools[0].memberlistConfig.PushPullInterval)
	isBehind := func(p *Pool) bool { return !knows(p) }
	for slices.ContainsFunc(pools, isBehind) && time.Now().Before(deadline) {
		time.Sleep(time.Second)
	}
}

func hasStopped(p *Pool) bool { return p.serf().State() == serf.SerfShutdown }

// A member restarts with another address, while the others have it as alive, as suspect, as failed or as left.
//
// What we rely on in memberlist: UpdateNode announces a member again, and its alive delegate comes before DeadNodeReclaimTime.
// Why: it refuses the new address of a member for the same time as another machine with that name.
func TestAMemberMoves(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"server", "WAN server", "client", "plaintext client"} {
		for state, probesOff := range map[string]time.Duration{"alive": 0, "suspect": 3, "failed": 15, "removed": 15, "left": 0} {
			t.Run(role+"/"+state, func(t *testing.T) {
				simulate(t, func(t *testing.T) { testMove(t, role, state, probesOff) })
			})
		}
	}
}

func testMove(t *testing.T, role, state string, probesOff time.Duration) {
	configOf := func(name string, server bool) Config {
		c := defaultTimers(name, server || role == "WAN server")
		switch role {
		case "WAN server":
			c.Kind = WAN
		case "plaintext client":
			c.Keyring.Key = nil
		}
		return c
	}
	var others []*Pool
	c := configOf("mover", role == "server")
	mover := open(t, c)
	probe := mover.memberlistConfig.ProbeInterval
	for i := range 4 {
		others = append(others, open(t, configOf(fmt.Sprint("member-", i), i < 2)))
		join(t, others[i], mover)
	}
	time.Sleep(5 * probe)
	if state == "left" {
		if err := mover.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	mover.Shutdown()
	time.Sleep(probesOff * probe)
	if state == "removed" {
		if err := others[0].ForceLeave(c.name()); err != nil {
			t.Fatal(err)
		}
	}
	c.Bind = netip.AddrPortFrom(newIP(), 8301)
	mover = open(t, c)
	if n, failed := mover.Join(t.Context(), []string{others[0].cfg.Bind.String()}); n != 1 {
		t.Fatal(failed)
	}
	time.Sleep(4 * probe) // less than it takes to notice a failure
	if hasLeft := state == "left" || state == "removed"; hasLeft {
		// announceMove repeats only the address, and not for a client that has left by itself. A member that misses the join intent
		// lists the mover as leaving.
		repeatsAddress := c.Server || state == "removed"
		for _, p := range others {
			if repeatsAddress && !hasMemberAt(p, c.name(), c.Bind, serf.StatusAlive, serf.StatusLeaving) {
				t.Errorf("after four probes, %s has %v", p.cfg.Node, p.MembersNamed(c.name()))
			}
		}
		awaitPushPulls(others, func(p *Pool) bool { return isAliveAt(p, c.name(), c.Bind) })
	}
	for _, p := range others {
		if !isAliveAt(p, c.name(), c.Bind) {
			t.Errorf("%s has %v", p.cfg.Node, p.MembersNamed(c.name()))
		}
	}
	time.Sleep(mover.serf().DefaultQueryTimeout()) // a vote about the name would be over
	if hasStopped(mover) {
		t.Error("the member has given up its name")
	}
}

// A member advertises another address of its machine, so it still answers at the old one.
func TestAMemberAdvertisesAnotherAddress(t *testing.T) {
	t.Parallel()
	for _, server := range []bool{false, true} {
		t.Run(fmt.Sprint("server ", server), func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				network := newSimulated()
				ca, c := defaultTimers("a", true), defaultTimers("mover", server)
				ca.Network, c.Network = network, network
				p, mover := open(t, ca), open(t, c)
				join(t, mover, p)
				mover.Shutdown()
				c.Advertise = netip.AddrPortFrom(newIP(), 8301)
				mover = open(t, c)
				network.Forward(c.Advertise, c.Bind)
				join(t, mover, p)
				time.Sleep(2 * mover.serf().DefaultQueryTimeout())
				if hasStopped(mover) || !isAliveAt(p, "mover", c.Advertise) {
					t.Errorf("it has stopped: %t; the members are %v", hasStopped(mover), p.Members())
				}
			})
		})
	}
}

// A copy of a machine has its name and its node ID. The copy of a client stops.
func TestACopyDoesNotDisplaceAMember(t *testing.T) {
	t.Parallel()
	for _, server := range []bool{false, true} {
		t.Run(fmt.Sprint("server ", server), func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				c := defaultTimers("b", server)
				p, original := open(t, defaultTimers("a", true)), open(t, c)
				join(t, original, p)
				c.Bind = netip.AddrPortFrom(newIP(), 8301)
				clone := open(t, c)
				clone.Join(t.Context(), []string{p.cfg.Bind.String()})
				for range 10 {
					time.Sleep(time.Second)
					if !isAliveAt(p, "b", original.cfg.Bind) {
						t.Fatalf("the members are %v", p.Members())
					}
				}
				if hasStopped(original) || hasStopped(clone) == server {
					t.Errorf("the original has stopped: %t, the copy: %t", hasStopped(original), hasStopped(clone))
				}
			})
		})
	}
}

func TestAnotherMachineWaitsForTheName(t *testing.T) {
	simulate(t, func(t *testing.T) {
		p, old := open(t, defaultTimers("a", true)), open(t, defaultTimers("b", true))
		join(t, old, p)
		old.Shutdown()
		expect.Eventually(t, "b to fail", func() bool { return status(p, "b") == serf.StatusFailed })
		time.Sleep(time.Millisecond)
		c := defaultTimers("b", true)
		c.NodeID, c.Tags["id"] = "another", "another"
		newcomer := open(t, c)
		newcomer.Join(t.Context(), []string{p.cfg.Bind.String()})
		time.Sleep(reclaimTime - time.Second)
		if isAliveAt(p, "b", c.Bind) {
			t.Error("it has the name already")
		}
		time.Sleep(2 * time.Second)
		join(t, newcomer, p)
	})
}

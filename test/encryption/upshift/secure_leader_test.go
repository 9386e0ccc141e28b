package upshift

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

// small starts a datacenter with three servers and some clients in an empty fleet. Agents may be killed in it: the
// others notice that soon.
func (f *fleet) small(clients int) (servers, others []*harness.Agent) {
	f.t.Helper()
	soon := keys{
		"bootstrap_expect": 3,
		"gossip_lan":       keys{"retransmit_mult": 10, "gossip_interval": "50ms", "probe_interval": "300ms", "probe_timeout": "200ms", "suspicion_mult": 20},
	}
	for i := range 3 {
		servers = append(servers, f.add(fmt.Sprintf("s%d", i+1), "dc1", true, soon))
	}
	delete(soon, "bootstrap_expect")
	for i := range clients {
		others = append(others, f.add(fmt.Sprintf("c%d", i+1), "dc1", false, soon))
	}
	harness.Must(f.t, f.StartAll())
	f.settled()
	return servers, others
}

// leader waits until the servers that are up agree on a leader, and returns it.
func leader(t testing.TB, servers []*harness.Agent) (found *harness.Agent) {
	t.Helper()
	harness.Must(t, harness.Poll("a leader", func() error {
		found = nil
		for _, a := range servers {
			if !a.Up() {
				continue
			}
			var addr string
			if err := a.GetJSON("/v1/status/leader", &addr); err != nil {
				return err
			}
			host, _, _ := net.SplitHostPort(addr)
			for _, s := range servers {
				if s.IP == host && s.Up() && (found == nil || found == s) {
					found = s
				} else if s.IP == host {
					return fmt.Errorf("%s says %s", a.Name, s.Name)
				}
			}
		}
		if found == nil {
			return fmt.Errorf("nobody leads")
		}
		return nil
	}))
	return found
}

// caughtUp waits until a server that has just started knows the leader, and has what the other servers have committed by now. Gossip
// sees such a server seconds before Raft has reached it.
func caughtUp(t testing.TB, started *harness.Agent, servers []*harness.Agent) {
	t.Helper()
	committed := func(a *harness.Agent) uint64 {
		var self struct {
			Stats struct {
				Raft struct {
					Index uint64 `json:"commit_index,string"`
				}
			}
		}
		harness.Must(t, a.GetJSON("/v1/agent/self", &self))
		return self.Stats.Raft.Index
	}
	var want uint64
	for _, s := range servers {
		want = max(want, committed(s))
	}
	harness.Must(t, harness.Poll(started.Name+" to catch up", func() error {
		var addr string
		if err := started.GetJSON("/v1/status/leader", &addr); err != nil {
			return err
		}
		if got := committed(started); addr == "" || got < want {
			return fmt.Errorf("its leader is %q, and it has %d of %d entries", addr, got, want)
		}
		return nil
	}))
}

// The leader is killed as soon as it has written a step, each time, and comes back. The cluster goes on
// with the next leader, without another command.
func TestSecureLeaderKilledAtEachStep(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	servers, clients := f.small(2)
	w := f.watchOutages()
	marks := map[*harness.Agent]int{}
	for _, s := range servers {
		marks[s] = s.Log().Mark()
	}
	secure(t, clients[0], "strict")
	for _, step := range []string{"to=servers", "to=ready", "to=sending", "to=strict", "has reached its encryption target"} {
		var lead *harness.Agent
		harness.Must(t, harness.Poll("the step "+step, func() error {
			for _, s := range servers {
				if strings.Contains(s.Log().Since(marks[s]), step) {
					lead = s
					return nil
				}
			}
			if err := secured(clients[0], "strict", 1); err != nil {
				return fmt.Errorf("nobody has written it: %w", err)
			}
			return nil // a leader has taken the step, and was killed before it could write that
		}))
		if lead == nil {
			lead = leader(t, servers)
		}
		lead.Kill()
		t.Logf("killed %s after %q", lead.Name, step)
		leader(t, servers)
		harness.Must(t, lead.Return())
		caughtUp(t, lead, servers)
	}
	harness.Must(t, harness.Poll("the cluster to be strict", func() error { return secured(clients[0], "strict", 1) }))
	for _, a := range f.Agents() {
		f.rungs[a] = rungs{"strict", "strict"}
	}
	f.told(clients[1])
	w.stop(t)
}

// The server that gives certificates to the others is gone for good, as soon as it has begun. When the
// operator leaves it out, another one takes its place.
func TestSecureIssuerGone(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	f := newFleet(t)
	servers, clients := f.small(1)
	leader(t, servers)
	secure(t, clients[0], "strict")
	hasBegun := func(s *harness.Agent) bool { return strings.Contains(s.Log().String(), "to=servers") }
	// Real time: harness.Poll looks too rarely, and may miss the moment.
	for begin := time.Now(); !slices.ContainsFunc(servers, hasBegun); time.Sleep(time.Millisecond) {
		if time.Since(begin) > harness.Patience {
			t.Fatal("the leader has not taken the first step")
		}
	}
	lead := servers[slices.IndexFunc(servers, hasBegun)]
	lead.Kill()
	leader(t, servers)
	down(t, clients[0], lead)
	secure(t, clients[0], "strict", lead.Name)
	isStrict(t, clients[0])
	harness.Must(t, f.WaitMembers())
}

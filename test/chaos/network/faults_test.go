//go:build linux && network

package network

import (
	"slices"
	"syscall"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// fault is something that programs should hardly notice. When it begins, c1 uses the leader and c2 a follower.
type fault struct {
	name  string
	begin func(*cluster)
	// lasting waits for what must happen while the fault lasts, beside the success of all callers. It may be nil.
	lasting func(*cluster)
	heal    func(*cluster)
	// noWriteFails says that all client agents reach a leader well within rpc_hold_timeout.
	noWriteFails bool
}

var (
	leaderKilled = fault{
		name:         "leader-killed",
		begin:        func(c *cluster) { c.leader.Kill() },
		heal:         func(c *cluster) { c.launch(c.leader) },
		noWriteFails: true,
	}
	leaderFrozen = fault{
		name:         "leader-frozen",
		begin:        func(c *cluster) { harness.Must(c.t, c.leader.Signal(syscall.SIGSTOP)) },
		heal:         func(c *cluster) { harness.Must(c.t, c.leader.Signal(syscall.SIGCONT)) },
		noWriteFails: true,
	}
	leaderVanishes = fault{
		name:  "leader-vanishes",
		begin: func(c *cluster) { c.isolate(c.leader) },
		heal:  (*cluster).reconnect,
	}
	followerVanishes = fault{ // c2 writes through this follower until it has found the leader again after steer
		name:  "follower-vanishes",
		begin: func(c *cluster) { c.isolate(c.followers[0]) },
		heal:  (*cluster).reconnect,
	}
	leaderWithoutServers = fault{
		name:  "leader-without-servers",
		begin: func(c *cluster) { c.cut(c.leader, c.followers...) },
		heal:  (*cluster).reconnect,
	}
	clientsWithoutLeader = fault{
		name: "clients-without-leader",
		begin: func(c *cluster) { // they reach only the follower that c2 uses
			c.drop(slices.Concat(between(c.leader, c.clients, ""), between(c.followers[1], c.clients, ""))...)
		},
		heal: (*cluster).reconnect,
	}
	firewallForgets = fault{
		name: "firewall-forgets",
		begin: func(c *cluster) {
			for _, client := range c.clients {
				c.forgetConnections(client)
			}
		},
		heal: func(*cluster) {}, // the old connections never work again
	}
	serverReturns = fault{
		name:         "server-returns",
		begin:        func(c *cluster) { c.isolate(c.followers[1]) },
		lasting:      func(c *cluster) { c.awaitRemoval(c.followers[1]) },
		heal:         (*cluster).reconnect,
		noWriteFails: true,
	}
)

var faults = []fault{
	leaderKilled, leaderFrozen, leaderVanishes, followerVanishes, leaderWithoutServers, clientsWithoutLeader, firewallForgets, serverReturns,
	leaderWithoutGossip, founderRestarts,
}

var setups = []setup{encrypted, withACL, twoDatacenters}

// each runs a test with every setup, all at once.
func each(t *testing.T, test func(*cluster)) {
	needNamespaces(t)
	t.Parallel()
	for _, s := range setups {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			test(newCluster(t, s))
		})
	}
}

// Every caller has success again while the fault lasts. No read fails, no lock is lost, and a write only fails with
// the error that its outcome is unknown. After the healing, the cluster becomes whole by itself.
func TestFaults(t *testing.T) {
	needNamespaces(t)
	t.Parallel()
	for _, f := range faults {
		t.Run(f.name, func(t *testing.T) { each(t, f.test) })
	}
}

func (f fault) test(c *cluster) {
	c.start()
	excused := load.WritesMayFail
	if f.noWriteFails {
		excused = nil
	}
	l := c.startLoad(excused)
	f.begin(c)
	l.awaitSuccess()
	if f.lasting != nil {
		f.lasting(c)
		l.awaitSuccess()
	}
	f.heal(c)
	c.awaitWhole()
	l.finish()
}

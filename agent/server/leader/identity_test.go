package leader_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/consensus"
	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// A server of Consul announces no cluster, and takes the entries of any leader. It still lists the address of a
// server that was set up again and has founded a second cluster. That cluster must not add it, and overwrite its log.
func TestAddressesAloneDoNotMakeAServerOurs(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		ours, itsPeers string // one letter for each server; z is the one that joins
		itsLastIndex   uint64
		added          bool
	}{
		"one of three was set up again":     {"a", "ayz", 1, false},
		"one of two":                        {"a", "az", 1, false},
		"two of five":                       {"ab", "abxyz", 1, false},
		"two of three":                      {"ab", "abz", 1e6, false},
		"it has no data":                    {"a", "", 0, true},
		"it has left, and was downgraded":   {"a", "a", 1, true},
		"it has failed, and was downgraded": {"ab", "abz", 1, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := servertest.NewRaftCluster(t)
				z := cluster.Start("z", nil)
				addrs := map[rune]string{'x': "127.0.0.1:1", 'y': "127.0.0.1:2", 'z': z.Addr}
				var itsPeers []string
				first := cluster.First(func(_ *consensus.Config, lc *leader.Config) {
					lc.Call = func(ctx context.Context, addr, method string, args, reply any) error {
						switch {
						case addr == z.Addr && method == wire.MethodStatusPeers:
							*reply.(*[]string) = slices.Clone(itsPeers)
						case addr == z.Addr && method == wire.MethodStatusRaftStats:
							reply.(*wire.RaftStats).LastIndex = c.itsLastIndex
						default:
							return cluster.Call(ctx, addr, method, args, reply)
						}
						return nil
					}
				})
				addrs['a'] = first.Addr
				if strings.Contains(c.ours, "b") {
					b := cluster.Start("b", nil)
					m := servertest.ServerMember("node-b", "b", b.Addr)
					m.Tags["lictor_in"], addrs['b'] = wire.NoCluster.String(), b.Addr
					cluster.LAN.Set(m, serf.EventMemberJoin)
					time.Sleep(200 * time.Millisecond)
				}
				for _, id := range c.itsPeers {
					itsPeers = append(itsPeers, addrs[id])
				}
				cluster.Join(z)
				time.Sleep(200 * time.Millisecond)
				if got := cluster.IDs(first, false); slices.Contains(got, "z") != c.added {
					t.Errorf("the cluster is %q", got)
				}
			})
		})
	}
}

// Gossip tags can be out of date, and addresses can change. The identity with which a server answers decides.
func TestAServerSaysWhichClusterItIsIn(t *testing.T) {
	t.Parallel()
	leaderless := wire.RaftStats{LastContact: "never", LastTerm: 1, LastIndex: 1}
	for name, c := range map[string]struct {
		tag, answer string // its cluster
		itsPeers    string // a is the leader, and z is the server that joins
		stats       wire.RaftStats
		added       bool
	}{
		"the others have moved":           {"ours", "ours", "xyz", leaderless, true},
		"moved, after it had left":        {"ours", "ours", "xy", leaderless, true},
		"moved, and its tag is old":       {"new", "ours", "xyz", leaderless, true},
		"moved, with uncommitted entries": {"ours", "ours", "xyz", wire.RaftStats{LastContact: "1h", LastTerm: 1, LastIndex: 1e6}, true},
		"a copy that is alone":            {"ours", "ours", "z", leaderless, false},
		"a copy that it leads":            {"ours", "ours", "xyz", wire.RaftStats{LastContact: "0"}, false},
		"a copy with another leader":      {"ours", "ours", "xyz", wire.RaftStats{LastContact: "20ms"}, false},
		"a copy with a newer log":         {"ours", "ours", "xyz", wire.RaftStats{LastContact: "never", LastTerm: 99}, false},
		"no data":                         {"new", "new", "", leaderless, true},
		"foreign, with the tag new":       {"new", "other", "ayz", leaderless, false},
		"foreign, with our tag":           {"ours", "other", "ayz", leaderless, false},
		"foreign, without a tag":          {"", "other", "a", leaderless, false},
		"foreign, and just bootstrapped":  {"new", "new", "ayz", leaderless, false},
		"foreign, without an identity":    {"new", "", "ayz", leaderless, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := servertest.NewRaftCluster(t)
				z := cluster.Start("z", nil)
				var itsPeers []string
				var itsCluster string
				a := cluster.First(func(_ *consensus.Config, lc *leader.Config) {
					lc.Call = func(ctx context.Context, addr, method string, args, reply any) error {
						err := cluster.Call(ctx, addr, method, args, reply)
						switch reply := reply.(type) {
						case *[]string:
							*reply = slices.Clone(itsPeers)
						case *wire.RaftStats:
							*reply = c.stats
						case *wire.NodeStatus:
							reply.Gossip = &wire.ServerGossip{Cluster: itsCluster}
						}
						return err
					}
				})
				for _, id := range c.itsPeers {
					itsPeers = append(itsPeers, map[rune]string{'a': a.Addr, 'x': "127.0.0.1:1", 'y': "127.0.0.1:2", 'z': z.Addr}[id])
				}
				withID := strings.NewReplacer("ours", a.State().Identity(nil).ID).Replace
				m := servertest.ServerMember("node-z", "z", z.Addr)
				m.Tags["lictor_in"], itsCluster = withID(c.tag), withID(c.answer)
				cluster.LAN.Set(m, serf.EventMemberJoin)
				expect.Eventually(t, "a decision", func() bool {
					return cluster.Node(a, "node-z") != nil || strings.Contains(a.Log.String(), "not adding a server")
				})
				if got := cluster.IDs(a, false); slices.Contains(got, "z") != c.added {
					t.Errorf("the cluster is %q", got)
				}
			})
		})
	}
}

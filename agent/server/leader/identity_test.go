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
)

// A server of Consul or of an older release announces no cluster, and takes the entries of any leader. It still lists the address of a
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

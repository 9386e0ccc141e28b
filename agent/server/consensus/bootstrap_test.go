package consensus_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
	"lictor/test/harness/expect"
)

// bootstraps returns the settings of a server that asks before it bootstraps a cluster of n. With 0, it bootstraps none.
func (nw *network) bootstraps(n int) func(*consensus.Config) {
	return func(c *consensus.Config) {
		c.Bootstrap = consensus.Bootstrap{Alone: n == 1, Servers: nw.candidates, Peers: nw.peers}
		if n > 1 {
			c.Bootstrap.Expect = n
		}
	}
}

// Servers without data found no cluster beside one that exists, whatever its servers announce, and also if gossip is slow to find them.
func TestServersWithoutDataAskBeforeTheyBootstrap(t *testing.T) {
	t.Parallel()
	for _, empty := range []struct{ expect, servers int }{{1, 1}, {1, 2}, {2, 2}, {3, 1}, {3, 2}, {3, 3}} {
		for _, announced := range []int{0, 1, 3} {
			for _, how := range []string{"known", "found late", "silent", "off after its answer"} {
				name := fmt.Sprintf("%d servers expect %d, the old one expects %d and is %s", empty.servers, empty.expect, announced, how)
				t.Run(name, func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) { askBeforeBootstrap(t, empty.expect, empty.servers, announced, how) })
				})
			}
		}
	}
}

func askBeforeBootstrap(t *testing.T, expect, servers, announced int, how string) {
	nw := newNetwork(t)
	old := nw.start("old", "", alone)
	leader(t, old)
	if how == "silent" {
		nw.stop(old)
	}
	var hidden, searching atomic.Bool
	hidden.Store(how == "found late")
	searching.Store(how == "found late")
	gossip := func() []consensus.Candidate {
		list := slices.DeleteFunc(nw.candidates(), func(c consensus.Candidate) bool { return c.ID == "old" })
		if hidden.Load() {
			return list
		}
		c := consensus.Candidate{ID: "old", Name: "old", Addr: old.addr, Alone: announced == 1}
		if announced > 1 {
			c.Expect = announced
		}
		return append(list, c)
	}
	var reinstalled []*server
	for i := range servers {
		reinstalled = append(reinstalled, nw.start(fmt.Sprint("new-", i), "", func(c *consensus.Config) {
			nw.bootstraps(expect)(c)
			c.Bootstrap.Servers = gossip
			c.Bootstrap.Searching = func() string { return map[bool]string{true: "joining"}[searching.Load()] }
		}))
	}
	time.Sleep(time.Second)
	hidden.Store(how == "off after its answer")
	searching.Store(false)
	time.Sleep(time.Second)
	for _, s := range reinstalled {
		if len(s.Peers()) > 0 {
			t.Errorf("%s has founded a cluster of %q", s.cfg.NodeID, s.Peers())
		}
	}
}

// The first server bootstraps its cluster beside others that have no data. If several have bootstrap set, only one of them does.
func TestOneFirstServerBootstraps(t *testing.T) {
	t.Parallel()
	for _, others := range [][]int{nil, {0, 0}, {1, 1}, {3, 3, 3}} {
		t.Run(fmt.Sprint(others), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nw := newNetwork(t)
				var joined atomic.Bool
				var all []*server
				for i, n := range append([]int{1}, others...) {
					all = append(all, nw.start(fmt.Sprint("server-", i), "", func(c *consensus.Config) {
						nw.bootstraps(n)(c)
						c.Bootstrap.Searching = func() string { return map[bool]string{false: "joining"}[joined.Load()] }
					}))
				}
				joined.Store(true)
				leader(t, all[0])
				time.Sleep(time.Second)
				for _, s := range all[1:] {
					if len(s.Peers()) > 0 {
						t.Errorf("%s has founded a second cluster", s.cfg.NodeID)
					}
				}
			})
		})
	}
}

// A leader still has the address of a server that has bootstrapped another cluster since. That one keeps its own log.
//
// What we rely on in Raft: messages name their sender in RPCHeader.ID and Addr, older ones in Leader or Candidate.
// Why: they do not name their cluster, so a server would mix the logs of two.
func TestMessagesOfAnotherClusterAreRefused(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nw := newNetwork(t)
				old := nw.start("old", "", alone)
				leader(t, old)
				for range 5 {
					old.put(t, "old")
				}
				foreign := func(c *consensus.Config) { c.Foreign = func(addr string) bool { return addr == old.addr } }
				first, second := nw.start("first", "", alone), nw.start("second", "", foreign)
				leader(t, first).put(t, "new")
				add := func(to, s *server) {
					if err := to.Raft().AddNonvoter(raft.ServerID(s.cfg.NodeID), raft.ServerAddress(s.addr), 0, 0).Error(); err != nil {
						t.Fatal(err)
					}
				}
				add(first, second)
				expect.Eventually(t, "the follower has the log", func() bool { return second.LastIndex() == first.LastIndex() })
				target, last := map[string]*server{"leader": first, "follower": second}[role], first.LastIndex()
				add(old, target)
				time.Sleep(2 * time.Second)
				if target.LastIndex() != last || slices.Contains(target.Peers(), old.addr) {
					t.Errorf("its log went from %d to %d entries, and its peers are %q", last, target.LastIndex(), target.Peers())
				}
			})
		})
	}
}

// A server that cannot store its first configuration would never lead, so it does not start.
func TestAFailedBootstrapStopsTheStart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var disk badDisk
		disk.failIf(func(write string) bool { return write == "entries" })
		_, err := newNetwork(t).open("a", t.TempDir(), func(c *consensus.Config) {
			alone(c)
			disk.use(c)
		})
		if err == nil || !strings.Contains(err.Error(), errDisk.Error()) { // Raft keeps only the text of the cause
			t.Errorf("the start returns %v, want the error of the disk", err)
		}
	})
}

// A bootstrap has two writes: the term, and the entry with the first configuration. If either fails, the next start repeats the bootstrap.
func TestBootstrapIsRepeatedAfterAFailedWrite(t *testing.T) {
	t.Parallel()
	for _, failing := range []string{"CurrentTerm", "entries"} {
		for _, mode := range []string{"during the start", "alone, after asking", "with bootstrap_expect"} {
			t.Run(failing+", "+mode, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					nw, dir := newNetwork(t), t.TempDir()
					bootstraps, others := alone, []*server(nil)
					switch mode {
					case "alone, after asking":
						bootstraps = nw.bootstraps(1)
					case "with bootstrap_expect":
						bootstraps = nw.bootstraps(2)
						others = append(others, nw.start("b", t.TempDir(), bootstraps))
					}
					var disk badDisk
					var hasFailed atomic.Bool
					disk.failIf(func(write string) bool {
						fails := write == failing
						hasFailed.CompareAndSwap(false, fails)
						return fails
					})
					first, err := nw.open("a", dir, func(c *consensus.Config) {
						bootstraps(c)
						disk.use(c)
					})
					if err == nil {
						// The server runs, and retries the write. The copy is what a crash at this moment leaves behind.
						expect.Eventually(t, "the failed write", hasFailed.Load)
						dir = copyTree(t, dir)
						nw.isolate(first, true)
						disk.heal()
						expect.Eventually(t, "the end of the bootstrap", func() bool { return !first.IsEmpty() })
						nw.stop(first)
					}
					leader(t, append(others, nw.start("a", dir, bootstraps))...).put(t, "x")
				})
			})
		}
	}
}

// Often only one server has bootstrap_expect. The others count toward its number, whichever id is the lowest. But they do not
// while a server of retry_join is missing, which may have the data.
func TestServersWithoutANumberCount(t *testing.T) {
	t.Parallel()
	for _, numbers := range [][]int{{3, 0, 0}, {0, 0, 3}, {0, 3, 3}, {3, 0, 3}} {
		t.Run(fmt.Sprint(numbers), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nw := newNetwork(t)
				var all []*server
				var reachedAll atomic.Bool
				for i, n := range numbers {
					all = append(all, nw.start(fmt.Sprint("server-", i), "", func(c *consensus.Config) {
						nw.bootstraps(n)(c)
						c.Bootstrap.ReachedAll = reachedAll.Load
					}))
					time.Sleep(time.Second)
				}
				if slices.ContainsFunc(all, func(s *server) bool { return len(s.Peers()) > 0 }) {
					t.Fatal("a cluster was founded while a server was missing")
				}
				reachedAll.Store(true)
				if peers := leader(t, all...).Peers(); len(peers) != len(all) {
					t.Errorf("the cluster has the servers %q", peers)
				}
			})
		})
	}
}

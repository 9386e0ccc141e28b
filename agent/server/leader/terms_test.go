package leader_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server"
	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/agent/server/snapshots/backup"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// In these tests every duty is due after dutyPeriod, and no server leads for longer than shortTerm.
const (
	dutyPeriod = 10 * time.Second
	shortTerm  = 2 * time.Second
)

// restless is a cluster whose leader keeps changing.
type restless struct {
	*servertest.RaftCluster
	t       *testing.T
	dir     string // has the data directories; "" keeps the logs in memory
	servers []*servertest.RaftServer
	turn    int
}

func newRestless(t *testing.T, servers int, onDisk bool, configure func(*server.Config)) *restless {
	c := &restless{RaftCluster: servertest.NewRaftCluster(t), t: t}
	c.Configure = configure
	if onDisk {
		c.dir = t.TempDir()
	}
	if servers == 1 {
		c.servers = append(c.servers, c.First(c.settings))
	} else {
		c.servers = c.Three(c.settings)
	}
	return c
}

func (c *restless) settings(cc *consensus.Config, lc *leader.Config) {
	if c.dir != "" {
		cc.DataDir = filepath.Join(c.dir, cc.NodeID)
	}
	const often = shortTerm / 4
	lc.Times.TombstoneTTL, lc.Times.Forget = dutyPeriod, dutyPeriod
	lc.Times.TombstoneGrain, lc.Times.Reconcile, lc.Times.AutopilotLoop, lc.Times.AutopilotHealth = often, often, often, often
}

func (c *restless) lead() *servertest.RaftServer { return c.Leader(c.servers...) }

// transfer gives the leadership to the next server.
func (c *restless) transfer() {
	old := c.lead()
	next := c.servers[(slices.Index(c.servers, old)+1)%len(c.servers)]
	if err := old.TransferLeadership(c.t.Context(), next.ID); err != nil {
		c.t.Fatal(err)
	}
	c.Leader(next)
}

// restart restarts the next server. If that server leads, it hands the leadership over first, as an agent does.
func (c *restless) restart() {
	i := c.turn % len(c.servers)
	c.turn++
	if len(c.servers) > 1 && c.lead() == c.servers[i] {
		c.transfer()
	}
	c.servers[i] = c.Restart(c.servers[i], c.settings)
}

// changeUntil calls change after each short term, until isDone returns true. It returns how long that took.
func (c *restless) changeUntil(change func(*restless), isDone func() bool) time.Duration {
	c.t.Helper()
	begun := time.Now()
	for {
		time.Sleep(shortTerm) // of the fake clock
		if isDone() {
			return time.Since(begun)
		}
		if time.Since(begun) > 6*dutyPeriod {
			c.t.Fatalf("not done after %s", time.Since(begun))
		}
		change(c)
	}
}

func countTombstones(n *servertest.RaftServer) (count int) {
	snap := n.State().Snapshot()
	defer snap.Close()
	for obj := range snap.All() {
		if _, is := obj.(*state.Tombstone); is {
			count++
		}
	}
	return count
}

// deleteKey writes and deletes a key.
func (c *restless) deleteKey(key string) {
	c.lead().Put(c.t, key, "v")
	c.lead().Must(c.t, fsm.KVS, &wire.KVSRequest{Op: wire.KVDelete, DirEnt: wire.DirEntry{Key: key}})
}

// A duty gets done, and not early, although no leader stays for as long as the duty waits. The duties that need real gossip have such
// tests in package server/trust: TestRowsAgeInShortTerms and TestOldCAGoesInShortTerms. Only the TTLs of sessions start again with each leader.
func TestDutiesInShortTerms(t *testing.T) {
	t.Parallel()
	for name, duty := range map[string]struct {
		configure func(cfg *server.Config, dir string)
		begin     func(*restless) (isDone func() bool)
	}{
		"delete a tombstone": {begin: func(c *restless) func() bool {
			c.deleteKey("k")
			return func() bool { return countTombstones(c.lead()) == 0 }
		}},
		"delete a node that gossip does not know": {begin: func(c *restless) func() bool {
			c.lead().Must(c.t, fsm.Register, &wire.RegisterRequest{
				Node: "old", Address: "10.1.2.3", Check: &wire.HealthCheck{CheckID: wire.SerfHealth, Status: wire.HealthPassing},
			})
			return func() bool { return c.Node(c.lead(), "old") == nil }
		}},
		"remove a dead server that gossip does not know": {begin: func(c *restless) func() bool {
			dead := c.Start("d", c.settings)
			c.Join(dead)
			expect.Eventually(c.t, "it has a vote", func() bool { return len(c.IDs(c.lead(), true)) == 4 })
			c.Stop(dead)
			c.LAN.Forget("node-d")
			return func() bool { return len(c.IDs(c.lead(), false)) == 3 }
		}},
		"delete an expired token": {
			configure: func(cfg *server.Config, _ string) { cfg.ACL.Enabled = true },
			begin: func(c *restless) func() bool {
				token := &wire.ACLToken{AccessorID: servertest.RootSecret, SecretID: "secret", ExpirationTime: new(time.Now().Add(dutyPeriod))}
				c.lead().Must(c.t, fsm.ACLToken, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{token}})
				return func() bool {
					left, _ := c.lead().State().ACLExpiredTokens(nil, time.Now().Add(time.Hour), 1)
					return len(left) == 0
				}
			},
		},
		"make a backup": {
			configure: func(cfg *server.Config, dir string) {
				cfg.Backup = backup.Settings{Interval: 2 * dutyPeriod, Keep: 2, Path: dir}
				// A new leader asks the other servers for their backups, but these servers have no RPC port.
				cfg.Snapshots.Dial = func(context.Context, string, string) (net.Conn, error) { return nil, errors.ErrUnsupported }
			},
			begin: func(c *restless) func() bool {
				lastGood := func() time.Time { return c.lead().State().Backups().LastGood }
				expect.Eventually(c.t, "the first backup", func() bool { return !lastGood().IsZero() })
				first := lastGood()
				return func() bool { return lastGood().After(first) }
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				c := newRestless(t, 3, false, func(cfg *server.Config) {
					if duty.configure != nil {
						duty.configure(cfg, dir)
					}
				})
				if took := c.changeUntil((*restless).transfer, duty.begin(c)); took < dutyPeriod {
					t.Errorf("done after only %s", took)
				}
			})
		})
	}
}

// After a restart of the cluster, a node needs a moment to join again. Elections in that moment must not fail it, and so end its sessions.
// But if it has died meanwhile, its services must not be offered until the next periodic check.
func TestWhenAMissingNodeFails(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		isRestored  bool
		least, most time.Duration
	}{
		"after an election":              {false, 20 * time.Second, 25 * time.Second},
		"while members follow a restore": {true, 2 * time.Minute, 3 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &restless{RaftCluster: servertest.NewRaftCluster(t), t: t}
				c.servers = c.Three(func(_ *consensus.Config, lc *leader.Config) {
					lc.Times.Reconcile, lc.Times.Retry, lc.Times.Forget = time.Minute, 3*time.Second, time.Hour
					if published := time.Now(); row.isRestored {
						lc.UnprovenAt = func() time.Time { return published }
					}
				})
				c.lead().Must(t, fsm.Register, &wire.RegisterRequest{
					Node: "late", Address: "10.1.2.3", Check: &wire.HealthCheck{CheckID: wire.SerfHealth, Status: wire.HealthPassing},
				})
				hasFailed := func() bool { status, _ := c.Health(c.lead(), "late"); return status == wire.HealthCritical }
				c.transfer()
				began := time.Now()
				c.transfer()
				for !hasFailed() {
					time.Sleep(100 * time.Millisecond)
				}
				if took := time.Since(began); took < row.least || took > row.most {
					t.Errorf("it has failed after %s, want %s to %s", took, row.least, row.most)
				}
			})
		})
	}
}

// Each tombstone keeps the index of its prefix for the whole TTL, and then goes, although no process runs for that long.
func TestTombstonesInRollingRestarts(t *testing.T) {
	if testing.Short() {
		t.Skip("make test-long runs it") // each restart opens a log on the disk
	}
	t.Parallel()
	for _, servers := range []int{1, 3} {
		t.Run(fmt.Sprint(servers, " servers"), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newRestless(t, servers, true, nil)
				type deletion struct {
					prefix string
					index  uint64
					at     time.Time
				}
				var kept []deletion
				const deletions = 4
				made := 0
				c.changeUntil((*restless).restart, func() bool {
					if made < deletions {
						made++
						prefix := fmt.Sprint(made, "/")
						c.lead().Put(t, prefix+"stays", "v")
						c.deleteKey(prefix + "goes")
						index, _ := c.lead().State().KVSList(nil, prefix)
						kept = append(kept, deletion{prefix, index, time.Now()})
					}
					for _, d := range kept {
						if index, _ := c.lead().State().KVSList(nil, d.prefix); index < d.index && time.Since(d.at) < dutyPeriod {
							t.Errorf("the index of %s has gone back after %s", d.prefix, time.Since(d.at))
						}
					}
					return countTombstones(c.lead()) == 0
				})
			})
		})
	}
}

// A server that starts applies its log again. The lock delay of a session that ended long ago does not begin anew, but a running one holds.
func TestLockDelayAfterARestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newRestless(t, 1, true, nil)
		loseLock := func(key, id string) {
			n, session := c.lead(), wire.Session{ID: id, Node: "node-a", LockDelay: dutyPeriod / 2}
			n.Must(t, fsm.Session, &wire.SessionRequest{Op: wire.SessionCreate, Session: session})
			n.Must(t, fsm.KVS, &wire.KVSRequest{Op: wire.KVLock, DirEnt: wire.DirEntry{Key: key, Session: id}})
			n.Must(t, fsm.Session, &wire.SessionRequest{Op: wire.SessionDestroy, Session: session})
		}
		loseLock("old", "00000000-0000-0000-0000-000000000001")
		time.Sleep(2 * dutyPeriod) // of the fake clock
		loseLock("new", "00000000-0000-0000-0000-000000000002")
		c.restart()
		s := c.lead().State()
		if old, left := s.KVSLockDelay("old"), time.Until(s.KVSLockDelay("new")); !old.IsZero() || left <= 0 || left > dutyPeriod/2 {
			t.Errorf("the old delay ends at %s, and the new one in %s", old, left)
		}
	})
}

package backup

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// lead runs the leader's loop until stop is called. It needs a bubble.
func (c *cluster) lead() (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	go c.Lead(ctx)
	synctest.Wait()
	return func() { cancel(); synctest.Wait() }
}

// newestAfter returns the name of the newest backup when d has passed on the fake clock.
func (c *cluster) newestAfter(d time.Duration) string {
	time.Sleep(d)
	synctest.Wait()
	return c.machine.State().Backups().Newest
}

func (c *cluster) revoke(node string) {
	prepared, err := c.machine.Encode(fsm.Revocation, &wire.Revocation{Node: node, Time: time.Now(), Until: time.Now().AddDate(1, 0, 0)})
	must(c.t, err)
	c.machine.Apply(&raft.Log{Index: c.index.Add(1), Type: raft.LogCommand, Data: prepared.Entries[0]})
}

func (c *cluster) beginEviction(node string) {
	c.apply(state.EvictionsChange([]wire.Eviction{{Node: node}}))
	c.revoke(node)
}

func (c *cluster) finishEviction(node string) {
	c.apply(state.FinishedEvictionChange(node, &wire.Eviction{Node: node}))
	c.apply(state.EvictionsChange(nil))
}

func TestABackupFollowsEachRemoval(t *testing.T) {
	events := map[string]func(c *cluster, node string){
		"a revocation": (*cluster).revoke,
		"an eviction":  func(c *cluster, node string) { c.beginEviction(node); c.finishEviction(node) },
	}
	ways := map[string]func(*cluster){"the same leader": nil, "an election": (*cluster).elect, "a restart": (*cluster).restart}
	for eventName, event := range events {
		for way, replaceLeader := range ways {
			t.Run(eventName+" and "+way, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCluster(t, t.TempDir())
					stop := c.lead()
					remove := func(node string) {
						if replaceLeader == nil {
							event(c, node)
							return
						}
						stop()
						event(c, node)
						replaceLeader(c)
						stop = c.lead()
					}
					first, second := c.newestAfter(0), c.newestAfter(time.Hour)

					remove("a")
					afterA := c.newestAfter(0)
					wantNames(t, "at once, the folder", c.listed(), []string{first, second, afterA})
					remove("b")
					remove("c")
					if got := c.newestAfter(59 * time.Second); got != afterA {
						t.Errorf("%s follows %s within a minute", got, afterA)
					}
					afterC := c.newestAfter(time.Second)
					if c.newestAfter(58*time.Minute) != afterC || afterC == afterA || c.latest() != afterC {
						t.Errorf("want one more backup after %s, got %q", afterA, c.listed())
					}
					wantNames(t, "before the next interval, the folder", c.listed(), []string{first, second, afterC})
					third := c.newestAfter(time.Minute)
					wantNames(t, "after the next interval, the folder", c.listed(), []string{second, third})
				})
			})
		}
	}
}

func TestABackupWaitsAWhileForTheEndOfAnEviction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, t.TempDir())
		c.lead()
		last := c.newestAfter(0)
		want := func(when string, d time.Duration, isNew bool) {
			t.Helper()
			before := last
			if last = c.newestAfter(d); (last != before) != isNew {
				t.Errorf("%s, there is a new backup: %t", when, !isNew)
			}
		}
		c.beginEviction("quick")
		want("during an eviction", 10*time.Second, false)
		c.finishEviction("quick")
		want("at its end", 0, true)
		want("later", 5*time.Minute, false)
		c.beginEviction("stuck")
		want("while an eviction is stuck", evictionWait, true)
		c.finishEviction("stuck")
		want("after its end", extraPause, true)
	})
}

func TestAFailedBackupAfterARevocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, t.TempDir())
		c.s.Keep = 1
		scheduled := c.stepOnce()
		c.revoke("a")
		c.writeTo(faulty{renaming: os.ErrPermission})
		if c.stepOnce(); c.Problem() == nil {
			t.Error("the failure is no problem")
		}
		c.elect()
		after := c.stepOnce()
		wantNames(t, "the folder", c.listed(), []string{scheduled, after})
		if p := c.Problem(); p != nil {
			t.Errorf("after the next attempt: %+v", p)
		}
		c.restore(c.snapshot())
		afterRestore := c.stepOnce()
		wantNames(t, "after a restore, the folder", c.listed(), []string{scheduled, after, afterRestore})
	})
}

// The eviction of a server replaces the CA, whose key is in each encrypted backup.
func TestAnEvictionWithANewCADisplacesNoBackup(t *testing.T) {
	c := newCluster(t, t.TempDir())
	c.stepOnce()
	c.revoke("server")
	if kind, wait := nextBackup(c.machine.State(), c.s, CAKey{ID: "new"}, false); kind != extra || wait != 0 {
		t.Errorf("a backup of kind %d is due in %s", kind, wait)
	}
}

// The first leader has made backups in its own folder, and a second one takes over.
func TestALeaderThatFindsNoBackup(t *testing.T) {
	for name, test := range map[string]struct {
		isDownAtFirst, losesFolder bool
	}{
		"the first server has them":    {},
		"it has lost them":             {losesFolder: true},
		"it comes back with them":      {isDownAtFirst: true},
		"it comes back with no folder": {isDownAtFirst: true, losesFolder: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, t.TempDir())
				old, first := c.stepOnce(), c.Backups
				c.elect()
				c.open = func(context.Context, Settings) (store, error) { return folder(c.s.Path + "-second"), nil }
				isDown := test.isDownAtFirst
				c.cfg.Others = func() []Server { return []Server{{Name: "first"}} }
				c.cfg.Ask = func(ctx context.Context, _ string, req *wire.SnapshotRequest) (io.ReadCloser, error) {
					if isDown {
						return nil, errors.New("no answer")
					}
					return first.Answer(ctx, req)
				}
				if test.losesFolder {
					must(t, os.RemoveAll(c.s.Path))
				}
				time.Sleep(time.Minute)
				newest := c.stepOnce()
				if isNew := newest != old; isNew != (test.isDownAtFirst || test.losesFolder) {
					t.Errorf("there is a new backup: %t", isNew)
				}
				if c.stepOnce(); isDown && len(c.Notices()) > 0 {
					t.Errorf("while the first server is down: %+v", c.Notices())
				}
				isDown = false
				time.Sleep(time.Minute)
				isGone := func(p wire.Problem) bool { return p.Kind == wire.ProblemBackupsGone && p.IsNotice() }
				if c.stepOnce() != newest || slices.ContainsFunc(c.Notices(), isGone) != test.losesFolder {
					t.Errorf("the notices are %+v, and the note is %+v", c.Notices(), c.machine.State().Backups())
				}
				if time.Sleep(goneNotice); len(c.Notices()) > 0 {
					t.Errorf("a day later: %+v", c.Notices())
				}
			})
		})
	}
}

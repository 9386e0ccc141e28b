package backup

import (
	"context"
	"io"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// stepOnce makes a backup only if one is due, and returns the name of the newest backup.
func (c *cluster) stepOnce() string {
	c.step(c.t.Context(), c.s)
	return c.machine.State().Backups().Newest
}

func TestABackupFollowsEachRestore(t *testing.T) {
	sources := map[string]func(c *cluster) []byte{
		"its own snapshot":          (*cluster).snapshot,
		"a cluster without backups": func(c *cluster) []byte { return newCluster(c.t, "").snapshot() },
		"a cluster with backups": func(c *cluster) []byte {
			other := newCluster(c.t, c.t.TempDir())
			other.stepOnce()
			return other.snapshot()
		},
	}
	ways := map[string]func(c *cluster, saved []byte){
		"with the same leader": (*cluster).restore,
		"before an election":   func(c *cluster, saved []byte) { c.restore(saved); c.elect() },
		"before a restart":     func(c *cluster, saved []byte) { c.restore(saved); c.restart() },
		"during a backup": func(c *cluster, saved []byte) {
			c.cfg.Save = func(context.Context) (uint64, io.ReadCloser, error) {
				before := c.snapshot()
				c.restore(saved)
				return c.archived(before)
			}
			c.backUp(c.t.Context())
			c.elect()
		},
	}
	for source, save := range sources {
		for way, restore := range ways {
			t.Run(source+" "+way, func(t *testing.T) {
				c := newCluster(t, t.TempDir())
				c.s.Keep = 1
				c.stepOnce()
				saved := save(c)
				var scheduled string // the last backup that no restore has caused
				for attempt := range 3 {
					restore(c, saved)
					before := c.machine.State().Backups().Newest
					if attempt == 0 || way == "during a backup" {
						scheduled = before
					}
					after := c.stepOnce()
					if after == before || c.latest() != after || c.stepOnce() != after {
						t.Fatalf("want one backup after %s. The folder has %q, and the latest is %q", before, c.listed(), c.latest())
					}
					wantNames(t, "the folder", c.listed(), []string{scheduled, after})
				}
			})
		}
	}
}

func TestTheEmptyStateIsNotTheLatestBackup(t *testing.T) {
	for name, event := range map[string]func(c, lost *cluster){
		"the old files come late":                func(c, lost *cluster) { must(t, os.CopyFS(c.s.Path, os.DirFS(lost.s.Path))) },
		"the path is corrected":                  func(c, lost *cluster) { c.s.Path = lost.s.Path; c.stepOnce() },
		"no backup has followed the restore yet": func(c, lost *cluster) { c.restore(lost.snapshot()) },
	} {
		synctest.Test(t, func(t *testing.T) {
			c, lost := newCluster(t, t.TempDir()), newCluster(t, t.TempDir())
			c.stepOnce()
			time.Sleep(time.Minute) // the new cluster was started in advance, or its clock is behind
			lost.stepOnce()
			if event(c, lost); c.latest() != "" {
				t.Errorf("%s: the latest is %s", name, c.latest())
			}
		})
	}
}

func (c *cluster) apply(change state.MetadataChange) {
	c.machine.Apply(&raft.Log{Index: c.index.Add(1), Type: raft.LogCommand, Data: fsm.MetadataEntry(change)})
}

func TestANewClusterInTheBucketOfALostOne(t *testing.T) {
	for name, kind := range map[string]behaviour{"plain": {}, "versions": {versioned: true}, "generations": {versioned: true, generations: true}} {
		t.Run(name, func(t *testing.T) {
			c, lost := newCluster(t, ""), newCluster(t, "")
			bucket := lost.useStandIn("http://s3.test", kind)
			old := lost.backUpTimes(3)
			c.s, c.open = lost.s, lost.open
			c.s.Keep = 1
			c.apply(state.IdentityChange(wire.ClusterIdentity{ID: "c"}))
			empty := c.snapshot()
			c.stepOnce()
			c.restore(empty)
			if made := c.stepOnce(); made != "" || c.latest() != old[2] {
				t.Fatalf("the empty cluster has made %q, and the latest is %q", made, c.latest())
			}
			c.restore(lost.snapshot())
			own := c.stepOnce()
			wantNames(t, "after the restore, the bucket", bucket.stored(), append(old, own))

			later := c.backUp(t.Context()).Newest
			wantNames(t, "after the next backup, the bucket", bucket.stored(), append(old, later))
		})
	}
}

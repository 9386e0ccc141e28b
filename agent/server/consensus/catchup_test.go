package consensus_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
	"lictor/test/harness/expect"
)

// CaughtUp is false until the state machine has the state that it had when the server
// stopped. It stays false while no leader tells the server which entries are committed.
func TestCaughtUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		dirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
		servers := nw.trio(dirs...)
		lead := leader(t, servers...)
		const entries, writers = 2000, 20
		var all sync.WaitGroup
		for w := range writers {
			all.Go(func() {
				for i := range entries / writers {
					lead.put(t, fmt.Sprintf("%d-%d", w, i))
				}
			})
		}
		all.Wait()
		for _, s := range servers {
			expect.Eventually(t, "every server to have all", func() bool { return s.CaughtUp() && len(s.fsm.all()) == entries })
		}
		at := 0
		if servers[0] == lead {
			at = 1
		}
		nw.stop(servers[at])
		const missed = 500
		for i := range missed {
			lead.put(t, fmt.Sprint("missed ", i))
		}
		var others []*server
		for _, s := range servers {
			if s != servers[at] {
				others = append(others, s)
				nw.isolate(s, true)
			}
		}
		back := nw.start(servers[at].cfg.NodeID, dirs[at], nw.expect(3))
		for end := time.Now().Add(300 * time.Millisecond); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
			if back.CaughtUp() {
				t.Fatalf("nobody has said what is committed, and it has caught up with %d entries", len(back.fsm.all()))
			}
		}
		for _, s := range others {
			nw.isolate(s, false)
		}
		// The server has a new address now. The others learn it if the server wins the election.
		expect.Eventually(t, "the leader to take it back", func() bool { // on a busy machine the leader may change
			lead := leader(t, append(others, back)...)
			return lead == back || lead.Raft().AddVoter(raft.ServerID(back.cfg.NodeID), raft.ServerAddress(back.addr), 0, 0).Error() == nil
		})
		for end, looks := time.Now().Add(30*time.Second), 1; !back.CaughtUp(); looks++ {
			if time.Now().After(end) {
				t.Fatal("it never caught up")
			}
			if looks%1000 == 0 {
				time.Sleep(time.Millisecond) // lets the time go on
			}
			runtime.Gosched() // look often, to see the first moment
		}
		if n := len(back.fsm.all()); n != entries+missed {
			t.Errorf("it says that it has caught up with %d of %d entries", n, entries+missed)
		}
	})
}

// The newest command may be in the snapshot that a server restores at its start, and still in its log. The server has caught up
// without another write.
func TestAnIdleServerCatchesUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw, dir := newNetwork(t), t.TempDir()
		s := leader(t, nw.start("a", dir, alone))
		s.put(t, "x")
		if _, r, err := s.Snapshot(t.Context()); err != nil {
			t.Fatal(err)
		} else {
			r.Close()
		}
		nw.stop(s)
		expect.Eventually(t, "the server to have caught up", nw.start("a", dir, nil).CaughtUp)
	})
}

// A new server votes before there is a leader. It does not ask nobody how long the log is, and then
// wait until it may ask again: it has caught up soon after the leader makes contact.
func TestNewServersCatchUpAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		var log lines
		for i := range 3 {
			nw.start(fmt.Sprint(i), "", func(c *consensus.Config) {
				nw.expect(3)(c)
				c.Log = hclog.New(&hclog.LoggerOptions{Level: hclog.Debug, Output: &log})
			})
		}
		for _, s := range nw.by {
			expect.Eventually(t, "every server to have caught up", s.CaughtUp)
		}
		if text := log.tail(1000); strings.Contains(text, "could not ask the leader") {
			t.Error(text)
		}
	})
}

// A server that starts without a leader has the state that it had when it stopped, and says how old
// that is. After a crash it does not know how far it was, and says that its state is of no use.
//
// What we rely on in Raft: a follower applies its log when it gets an AppendEntries without a leader.
// Why: Raft does not store what is committed, so a server that starts without a leader would have older data than before.
func TestStartWithoutLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		dirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
		servers := nw.trio(dirs...)
		lead := leader(t, servers...)
		const entries = 20
		for i := range entries {
			if i == entries/2 { // the snapshot has the first half
				_, r, err := servers[0].Snapshot(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				r.Close()
			}
			lead.put(t, fmt.Sprint(i))
		}
		expect.Eventually(t, "the first server to have all", func() bool { return servers[0].CaughtUp() && len(servers[0].fsm.all()) == entries })
		for _, s := range servers[1:] {
			nw.stop(s)
		}
		back := servers[0]
		for range 2 {
			nw.stop(back)
			begin := time.Now()
			back = nw.start(back.cfg.NodeID, dirs[0], nw.expect(3))
			expect.Eventually(t, "its old state", func() bool { return back.Age() != math.MaxInt64 })
			if n := len(back.fsm.all()); n != entries || back.Age() < time.Since(begin) || back.Age() > time.Hour {
				t.Errorf("%d of %d entries, which are %s old", n, entries, back.Age())
			}
			if back.CaughtUp() || back.LastContact() != math.MaxInt64 {
				t.Errorf("without a leader, it has caught up: %t, last contact %s", back.CaughtUp(), back.LastContact())
			}
			_, r, err := back.Snapshot(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			var saved []string
			if err := errors.Join(json.NewDecoder(r).Decode(&saved), r.Close()); err != nil || len(saved) != entries {
				t.Errorf("a snapshot has %d entries: %v", len(saved), err)
			}
		}
		nw.stop(back)
		if err := os.Remove(filepath.Join(dirs[0], "raft", "end.json")); err != nil { // a server that crashes does not write it
			t.Fatal(err)
		}
		if age := nw.start(back.cfg.NodeID, dirs[0], nw.expect(3)).Age(); age != math.MaxInt64 {
			t.Errorf("after a crash, its state is %s old", age)
		}
	})
}

// While the cluster lowers its encryption, a server that was away gets the messages of Raft and can make no call. It has to learn from its
// own state what to do.
func TestCatchingUpWithoutACallToTheLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		lead := leader(t, nw.start("a", t.TempDir(), alone))
		for range 200 {
			lead.put(t, "x")
		}
		late := nw.start("b", t.TempDir(), func(c *consensus.Config) {
			c.LastIndex = func(context.Context, string) (uint64, error) { return 0, errCut }
		})
		if err := lead.Raft().AddNonvoter("b", raft.ServerAddress(late.addr), 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		expect.Eventually(t, "it has caught up", late.CaughtUp)
		if got := len(late.fsm.all()); got != 200 {
			t.Errorf("it has %d entries", got)
		}
	})
}

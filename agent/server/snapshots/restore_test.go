package snapshots_test

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// A restore does not change who belongs to the cluster. A join token that was used since the
// snapshot stays used, even if agents join at the very moment of the restore.
func TestRestoreBringsBackNoJoinToken(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		n := c.First(nil)
		e := serveSnapshots(t, n, asServer, dialTCP, nil)
		now := time.Now().UTC()
		create := func(id string) {
			t.Helper()
			n.Must(t, fsm.JoinToken, &fsm.JoinTokenRequest{Create: &wire.JoinToken{ID: id, Hash: []byte("h"), Uses: 1, Created: now, Expires: now.Add(time.Hour)}})
		}
		use := func(id, key string) error {
			_, err := n.Apply(t.Context(), fsm.JoinToken, &fsm.JoinTokenRequest{Use: &state.JoinAttempt{
				TokenID: id, Hash: []byte("h"), Use: wire.JoinTokenUse{Key: []byte(key), Node: key, Time: now},
			}})
			return err
		}
		const rounds = 5
		for i := range rounds {
			create(fmt.Sprint(i))
		}
		n.Put(t, "key", "old")
		saved, _, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotSave}, nil)
		if err != nil {
			t.Fatal(err)
		}
		n.Put(t, "key", "new")
		n.Must(t, fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{{ID: "later", Active: true}}})

		for i := range rounds {
			id := fmt.Sprint(i)
			var joined atomic.Int32
			restored := make(chan struct{})
			var agents sync.WaitGroup
			for a := range 8 {
				agents.Go(func() {
					for try := 0; ; try++ {
						select {
						case <-restored:
							return
						default:
						}
						if use(id, fmt.Sprintf("%d-%d", a, try)) == nil {
							joined.Add(1)
						}
					}
				})
			}
			_, _, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotRestore}, bytes.NewReader(saved))
			close(restored)
			agents.Wait()
			if err != nil {
				t.Fatal(err)
			}
			if err := use(id, "late"); err == nil {
				joined.Add(1)
			} else if !errors.Is(err, wire.ErrTokenUsed) {
				t.Error(err)
			}
			if joined.Load() != 1 {
				t.Errorf("%d agents have joined with a token for one", joined.Load())
			}
		}
		if got := n.Get(t, "key"); got != "old" {
			t.Errorf("restored %q", got)
		}
		if _, roots := n.State().CARoots(nil); len(roots) != 1 || roots[0].ID != "later" {
			t.Errorf("the cluster has the CAs %+v, %v", roots, err)
		}
	})
}

func TestRestoreNamesAnotherDatacenter(t *testing.T) {
	t.Parallel()
	n := servertest.NewRaftCluster(t).First(nil)
	e := serveSnapshots(t, n, asServer, dialTCP, nil)
	// The nodes add up, like those that a restore in the wrong datacenter leaves behind.
	for i, test := range []struct{ dc, want string }{{"dc2", "dc2"}, {"", "dc2"}, {"DC1", ""}} {
		n.Must(t, fsm.Register, &wire.RegisterRequest{Datacenter: test.dc, Node: fmt.Sprint("node-", i), Address: "127.0.0.1"})
		saved, _, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotSave}, nil)
		if err != nil {
			t.Fatal(err)
		}
		_, resp, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotRestore}, bytes.NewReader(saved))
		if err != nil {
			t.Fatal(err)
		}
		if got := resp.Restored.Datacenter; got != test.want {
			t.Errorf("with a node of %q, the report names %q", test.dc, got)
		}
	}
}

package consensus

import (
	"context"
	"sync"

	"github.com/hashicorp/raft"
)

// tuning has the settings of Raft that can change while it runs.
type tuning struct {
	mu          sync.Mutex            // guards the fields below
	configured  raft.ReloadableConfig // what the agent's configuration asks for
	maxTrailing uint64                // the limit that snapshotToShortenLog sets for configured.TrailingLogs; 0 means no limit
}

// tune changes the settings, and gives them to Raft.
func (n *Node) tune(change func(*tuning)) error {
	t := &n.tuning
	t.mu.Lock()
	defer t.mu.Unlock()
	change(t)
	effective := t.configured
	if t.maxTrailing > 0 {
		effective.TrailingLogs = min(effective.TrailingLogs, t.maxTrailing)
	}
	return n.raft.ReloadConfig(effective)
}

// snapshotToShortenLog takes a snapshot, after which Raft keeps at most maxTrailing of the covered entries (see Storage.ManageDiskSpace).
// It lowers Raft's TrailingLogs for this one snapshot.
func (n *Node) snapshotToShortenLog(maxTrailing uint64) error {
	if err := n.tune(func(t *tuning) { t.maxTrailing = maxTrailing }); err != nil {
		return err
	}
	defer n.tune(func(t *tuning) { t.maxTrailing = 0 })
	return n.waitFuture(context.Background(), n.raft.Snapshot())
}

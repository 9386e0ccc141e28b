package consensus

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// snapshotRetryTimeout limits how long Snapshot retries while a server is being added or removed. After a restart, this
// server may be unable to apply that change until there is a leader.
const snapshotRetryTimeout = 5 * time.Second

// isConfigChangePending reports whether Raft has refused to take a snapshot because the state machine has not reached
// the last configuration change. Raft has no error value for that, only a text.
func isConfigChangePending(err error) bool {
	return err != nil && strings.HasPrefix(err.Error(), "cannot take snapshot now")
}

// Snapshot takes a snapshot of the state that this server has applied, and opens it. If Raft has nothing new for a snapshot, it
// opens the newest existing one. The caller closes the reader.
func (n *Node) Snapshot(ctx context.Context) (*raft.SnapshotMeta, io.ReadCloser, error) {
	var future raft.SnapshotFuture
	var err error
	deadline := time.Now().Add(snapshotRetryTimeout)
	trySnapshot := func() (done bool) {
		future = n.raft.Snapshot()
		err = n.waitFuture(ctx, future)
		return !isConfigChangePending(err) || time.Now().After(deadline)
	}
	if waitErr := n.pollUntil(ctx, 50*time.Millisecond, trySnapshot); waitErr != nil {
		return nil, nil, waitErr
	}
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		list, err := n.store.Snapshots().List()
		if err != nil {
			return nil, nil, err
		}
		if len(list) == 0 {
			return nil, nil, raft.ErrNothingNewToSnapshot
		}
		return n.store.Snapshots().Open(list[0].ID)
	}
	if err != nil {
		return nil, nil, err
	}
	return future.Open()
}

package leader

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"
)

// pilotRaft wraps Raft for autopilot. Autopilot decides from information that is some seconds old, and Raft's AddVoter
// adds a server that is not in the cluster. So a promotion could bring back a server that has been removed since.
// pilotRaft prevents that. It also refuses a removal that would lose the quorum.
type pilotRaft struct {
	*raft.Raft
	// changing is held while a server is promoted or removed. Raft's parameter prevIndex cannot replace this lock:
	// GetConfiguration always returns the index 0, which turns that check off.
	changing *semaphore.Weighted
	// checkRemoval is Leader.checkRemoval.
	checkRemoval func(context.Context, raft.ServerID) error
}

// exclusively calls change while no other promotion or removal is running.
func (r pilotRaft) exclusively(ctx context.Context, change func() error) error {
	if err := r.changing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.changing.Release(1)
	return change()
}

// removeIfSafe calls remove, which removes the server id, if the remaining voters can commit.
func (r pilotRaft) removeIfSafe(ctx context.Context, id raft.ServerID, remove func() error) error {
	return r.exclusively(ctx, func() error {
		if err := r.checkRemoval(ctx, id); err != nil {
			return err
		}
		return remove()
	})
}

var errRemoved = errors.New("the server has been removed from the cluster")

// AddVoter gives a vote to a server that is in the cluster. It returns when that is done.
func (r pilotRaft) AddVoter(id raft.ServerID, addr raft.ServerAddress, prevIndex uint64, timeout time.Duration) raft.IndexFuture {
	return finishedChange{r.exclusively(context.Background(), func() error {
		f := r.GetConfiguration()
		if err := f.Error(); err != nil {
			return err
		}
		if !slices.ContainsFunc(f.Configuration().Servers, func(s raft.Server) bool { return s.ID == id }) {
			return errRemoved
		}
		return r.Raft.AddVoter(id, addr, prevIndex, timeout).Error()
	})}
}

// RemoveServer removes a server from the cluster. It returns when that is done.
func (r pilotRaft) RemoveServer(id raft.ServerID, prevIndex uint64, timeout time.Duration) raft.IndexFuture {
	remove := func() error { return r.Raft.RemoveServer(id, prevIndex, timeout).Error() }
	return finishedChange{r.removeIfSafe(context.Background(), id, remove)}
}

// finishedChange is the future of a change that has ended. Autopilot reads only its error.
type finishedChange struct{ err error }

func (c finishedChange) Error() error { return c.err }
func (finishedChange) Index() uint64  { return 0 }

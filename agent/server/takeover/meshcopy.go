package takeover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/members"
	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// MeshConfig configures a MeshCopier. All fields are required.
type MeshConfig struct {
	FSM      *fsm.FSM
	CaughtUp func() bool
	// Others returns the other servers of the Raft configuration. The request for a snapshot carries a management token, so it is
	// not sent to a server that only gossip knows.
	Others func() []Peer
	// Download returns the archive of a snapshot of the server at addr.
	Download func(ctx context.Context, addr, token string) (io.ReadCloser, error)
	// Persist takes a snapshot of this server.
	Persist func(context.Context) error
	// ReplicationToken is used in a secondary datacenter whose state has no management token.
	ReplicationToken func() string
	// Announce is called when the result of FSM.MeshIsDraft has changed.
	Announce func()
	Log      hclog.Logger
}

// Peer is another server of the Raft configuration.
type Peer struct {
	Addr   string
	Member members.Member // the zero value if gossip does not know the server
}

// rank orders the servers that are asked for a copy: the live ones first, and among those Consul's.
func (p Peer) rank() int {
	switch {
	case !p.Member.Answers():
		return 2
	case p.Member.IsLictor():
		return 1
	}
	return 0
}

// MeshCopier keeps this server's mesh data equal to Consul's while the cluster may roll back. After a log entry has changed that data,
// it copies the records from a snapshot of another server. That server may run Lictor too, because Lictor takes no snapshot before it has
// a copy itself. Package fsm explains why the log entry is not enough.
type MeshCopier struct{ cfg MeshConfig }

// NewMeshCopier returns a MeshCopier. It starts no goroutines.
func NewMeshCopier(cfg MeshConfig) *MeshCopier { return &MeshCopier{cfg} }

// copyRetry is the pause after an attempt to copy that has failed.
var copyRetry = sleep.Backoff{First: 100 * time.Millisecond, Limit: 30 * time.Second}

// Run replaces each draft of the mesh data, until ctx ends.
func (c *MeshCopier) Run(ctx context.Context) error {
	for !c.cfg.CaughtUp() {
		if !sleep.For(ctx, compareSoon) {
			return nil
		}
	}
	for {
		changed := c.cfg.FSM.MeshChanged()
		if !c.cfg.FSM.MeshIsDraft() {
			select {
			case <-changed:
				continue
			case <-ctx.Done():
				return nil
			}
		}
		c.cfg.Announce()
		took := c.replaceDraft(ctx)
		c.cfg.Announce()
		if !sleep.For(ctx, took) { // a snapshot costs the other server time, so a series of changes shares one
			return nil
		}
	}
}

// replaceDraft tries until the draft is replaced or has become final, or ctx ends. It returns how long the last attempt took.
func (c *MeshCopier) replaceDraft(ctx context.Context) (took time.Duration) {
	for attempt := 1; c.cfg.FSM.State().MayRollBack(); attempt++ {
		begun := time.Now()
		mayWorkLater, err := c.copyFromAny(ctx, time.Duration(attempt)*firstTimeout)
		took = time.Since(begun)
		switch {
		case ctx.Err() != nil:
			return took
		case err == nil:
			// Without a snapshot, the next start would create the draft again, perhaps when no other server has a copy.
			if err := c.cfg.Persist(ctx); err != nil {
				c.cfg.Log.Debug("could not take a snapshot with the copy of the mesh data", "error", err)
			}
			return took
		case !mayWorkLater:
			c.cfg.Log.Warn("no other server can say how Consul has applied the latest changes of config entries and intentions. "+
				"If you roll back to Consul, check them there", "error", err)
			c.cfg.FSM.KeepMeshDraft()
			return took
		case attempt > quietAttempts:
			c.cfg.Log.Warn("cannot copy config entries and intentions from another server, and takes no snapshot until then", "error", err)
		}
		sleep.For(ctx, max(copyRetry.Nth(attempt), took))
	}
	c.cfg.FSM.KeepMeshDraft()
	return took
}

const (
	// quietAttempts is the number of failed attempts that are not logged. Another server often lacks the latest entry for a moment.
	quietAttempts = 5
	// firstTimeout limits a download in the first attempt. Each further attempt gets that much more, so that a large state fits.
	firstTimeout = 30 * time.Second
)

var errNoOtherServer = errors.New("the cluster has no other server")

// copyFromAny asks one server after the other, until one has given a copy. After an error, mayWorkLater reports
// whether another attempt can succeed.
func (c *MeshCopier) copyFromAny(ctx context.Context, timeout time.Duration) (mayWorkLater bool, err error) {
	peers := c.cfg.Others()
	if len(peers) == 0 {
		return false, errNoOtherServer
	}
	slices.SortStableFunc(peers, func(a, b Peer) int { return cmp.Compare(a.rank(), b.rank()) })
	var failures []error
	for _, p := range peers {
		err := c.copyFrom(ctx, p.Addr, timeout)
		if err == nil {
			return false, nil
		}
		failures = append(failures, fmt.Errorf("%s: %w", p.Addr, err))
		refuses := wire.RefusedByACLs(err) || errors.Is(err, wire.ErrMeshDraft)
		isLostLictor := p.Member.IsLictor() && !p.Member.Answers()
		mayWorkLater = mayWorkLater || !refuses && !isLostLictor
	}
	return mayWorkLater, errors.Join(failures...)
}

// copyFrom replaces the draft by the mesh data of the server at addr.
func (c *MeshCopier) copyFrom(ctx context.Context, addr string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	token := managementToken(c.cfg.FSM.State())
	if token == "" {
		token = c.cfg.ReplicationToken()
	}
	download, err := c.cfg.Download(ctx, addr, token)
	if err != nil {
		return err
	}
	defer download.Close()
	var data *fsm.MeshData
	meta, err := archive.Scan(download, archive.MaxState, func(state io.Reader) (err error) {
		data, err = fsm.ReadMeshData(state)
		return err
	})
	if err != nil {
		return err
	}
	for {
		err := c.cfg.FSM.UseMeshData(data, meta.Index)
		if !errors.Is(err, fsm.ErrMeshDataAhead) || !sleep.For(ctx, copyRetry.First) {
			return err
		}
	}
}

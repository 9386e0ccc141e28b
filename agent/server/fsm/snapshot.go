package fsm

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/go-metrics"
	raftchunking "github.com/hashicorp/go-raftchunking"
	"github.com/hashicorp/raft"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

var (
	// ErrSnapshotVersion means that this server cannot read the version of a snapshot.
	ErrSnapshotVersion = errors.New("snapshot of another version")
	// ErrSnapshotCorrupt means that the data is not a snapshot, or was cut off or changed.
	ErrSnapshotCorrupt = errors.New("snapshot is corrupt")
)

// target takes the objects of a snapshot: a state store that is restored, or the writer of another snapshot.
// Nodes come before their services, and services before their checks.
type target interface {
	Index(name string, idx uint64) error
	Node(*wire.Node) error
	Service(node string, svc *wire.NodeService) error
	Check(*wire.HealthCheck) error
	Entry(*wire.DirEntry) error
	Tombstone(key string, idx uint64) error
	Session(*wire.Session) error
	Coordinate(c *wire.Coordinate, modified uint64) error
	Autopilot(*wire.AutopilotConfig) error
	PreparedQuery(*wire.PreparedQuery) error
	CARoot(*wire.CARoot) error
	JoinToken(*wire.JoinToken) error
	Revocation(*wire.Revocation) error
	SecurePlan(*wire.SecurePlan) error
	Area(*wire.Area) error
	ACLToken(*wire.ACLToken) error
	ACLPolicy(*wire.ACLPolicy) error
	ACLRole(*wire.ACLRole) error
	ACLAuthMethod(*wire.ACLAuthMethod) error
	ACLBindingRule(*wire.ACLBindingRule) error
	ACLTokenUse(*state.ACLTokenUse) error
	Kept(*state.ConsulObject) error
	Chunks(raftchunking.State) error
}

// writer writes a snapshot. The caller calls end after the last object.
type writer interface {
	target
	end() error
}

// each gives all objects of a state to to. Equal states give equal calls.
func each(s *state.Snapshot, to target) error {
	var err error
	see := func(e error) bool {
		err = e
		return e == nil
	}
	steps := []func(){
		func() {
			for name, idx := range s.Indexes() {
				if !see(to.Index(name, idx)) {
					return
				}
			}
		},
		func() { every(s.Nodes(), to.Node, see) },
		func() {
			for node, svc := range s.Services() {
				if !see(to.Service(node, svc)) {
					return
				}
			}
		},
		func() { every(s.Checks(), to.Check, see) },
		func() { every(s.Entries(), to.Entry, see) },
		func() {
			for key, idx := range s.Tombstones() {
				if !see(to.Tombstone(key, idx)) {
					return
				}
			}
		},
		func() { every(s.Sessions(), to.Session, see) },
		func() {
			every(s.PreparedQueries(), func(q *wire.PreparedQuery) error { return to.PreparedQuery(withSecret(s, q)) }, see)
		},
		func() { see(membership(s, to)) },
		func() { see(accessControl(s, to)) },
		func() {
			for c, idx := range s.Coordinates() {
				if !see(to.Coordinate(c, idx)) {
					return
				}
			}
		},
		func() {
			if c := s.Autopilot(); c != nil {
				see(to.Autopilot(c))
			}
		},
		func() { every(s.ConsulObjects(), to.Kept, see) },
	}
	for _, step := range steps {
		if step(); err != nil {
			return err
		}
	}
	return nil
}

// withSecret returns a query that has the secret of its token in place of the token's public name. Consul knows only that form.
// A snapshot has the secrets of all tokens anyway.
func withSecret(s *state.Snapshot, q *wire.PreparedQuery) *wire.PreparedQuery {
	t := s.ACLToken(q.TokenAccessor)
	if t == nil {
		return q
	}
	whole := *q
	whole.Token, whole.TokenAccessor = t.SecretID, ""
	return &whole
}

// every gives the objects of a kind to put, until see returns false.
func every[T any](objects func(func(*T) bool), put func(*T) error, see func(error) bool) {
	for o := range objects {
		if !see(put(o)) {
			return
		}
	}
}

// membership writes what says who belongs to the cluster, and the network areas.
func membership(s *state.Snapshot, to target) (err error) {
	see := func(e error) bool { err = errors.Join(err, e); return e == nil }
	every(s.Areas(), to.Area, see)
	every(s.CARoots(), to.CARoot, see)
	every(s.JoinTokens(), to.JoinToken, see)
	every(s.Revocations(), to.Revocation, see)
	if p := s.SecurePlan(); p != nil {
		see(to.SecurePlan(p))
	}
	return err
}

// accessControl writes the objects of access control.
func accessControl(s *state.Snapshot, to target) (err error) {
	see := func(e error) bool { err = errors.Join(err, e); return e == nil }
	every(s.ACLTokens(), to.ACLToken, see)
	every(s.ACLPolicies(), to.ACLPolicy, see)
	every(s.ACLRoles(), to.ACLRole, see)
	every(s.ACLAuthMethods(), to.ACLAuthMethod, see)
	every(s.ACLBindingRules(), to.ACLBindingRule, see)
	every(s.ACLTokenUses(), to.ACLTokenUse, see)
	return err
}

// newWriter returns the writer for the format that the cluster has. last is the index of the last entry whose
// effect is in the snapshot.
func newWriter(to io.Writer, first bool, last uint64) writer {
	if first {
		return newFirstWriter(to)
	}
	return newFamilyWriter(to, last)
}

// Snapshot returns the current state. The state machine can go on while it is written.
func (f *FSM) Snapshot() (raft.FSMSnapshot, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return &snapshot{f.State().Snapshot(), f.Format1(), f.last, f.pieces.state()}, nil
}

type snapshot struct {
	s      *state.Snapshot
	first  bool
	last   uint64
	pieces raftchunking.State
}

// Persist writes the snapshot to sink and closes it. After an error it cancels the sink.
func (s *snapshot) Persist(sink raft.SnapshotSink) error {
	defer metrics.MeasureSince([]string{"fsm", "persist"}, time.Now())
	if err := s.write(sink); err != nil {
		sink.Cancel()
		return fmt.Errorf("fsm: write snapshot: %w", err)
	}
	return sink.Close()
}

func (s *snapshot) Release() { s.s.Close() }

func (s *snapshot) write(to io.Writer) error {
	w := newWriter(to, s.first, max(s.last, s.s.LastIndex()))
	if err := each(s.s, w); err != nil {
		return err
	}
	if err := w.Chunks(s.pieces); err != nil {
		return err
	}
	return w.end()
}

// Restore replaces the current state by that of a snapshot, and wakes everyone who watches
// the old state. After an error the state is as before. Restore closes src.
func (f *FSM) Restore(src io.ReadCloser) error {
	defer src.Close()
	f.mu.Lock()
	defer f.mu.Unlock()
	old := f.State()
	next := old.Successor()
	to := &restoring{Restore: next.Restore()}
	first, err := fill(src, to)
	if err != nil {
		return fmt.Errorf("fsm: restore: %w", err)
	}
	f.pieces.restore(to.pieces)
	f.format.Store(formatFamily)
	if first {
		f.format.Store(formatFirst)
	}
	f.state.Store(next)
	old.Abandon()
	return nil
}

// restoring is a state store that is being restored, and what else is in the snapshot.
type restoring struct {
	*state.Restore
	withoutValues bool
	pieces        raftchunking.State
}

func (r *restoring) Entry(e *wire.DirEntry) error {
	if r.withoutValues {
		e.Value = nil
	}
	return r.Restore.Entry(e)
}

func (r *restoring) Chunks(s raftchunking.State) error {
	r.pieces = s
	return nil
}

// fill restores a snapshot into an empty store. It reports whether the snapshot is of format 1.
func fill(src io.Reader, to *restoring) (first bool, err error) {
	defer to.Abort()
	if first, err = read(src, to, false); err != nil {
		return first, err
	}
	if err := to.Commit(); err != nil {
		return first, fmt.Errorf("%w: %w", ErrSnapshotCorrupt, err)
	}
	return first, nil
}

// read gives the objects of a snapshot to to. It reports whether the snapshot is of format 1. Own data in the form
// for archives is left out, unless an operator restores the archive.
func read(src io.Reader, to target, archive bool) (first bool, err error) {
	in := bufio.NewReaderSize(src, 64<<10)
	if first, err = isFirst(in); err != nil {
		return first, err
	}
	if first {
		return true, readFirst(in, to)
	}
	return false, readFamily(in, func(n uint64, r familyRecord) error {
		if r.portable && !archive {
			return nil
		}
		return r.into(to)
	})
}

func isFirst(in *bufio.Reader) (bool, error) {
	head, err := in.Peek(len(firstMagic))
	if err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	return string(head) == firstMagic, nil
}

// CheckState returns an error if Restore would refuse a snapshot. It takes less memory than
// Restore, because it does not keep the values of keys.
func CheckState(src io.Reader) error {
	s := state.New()
	_, err := fill(src, &restoring{Restore: s.Restore(), withoutValues: true})
	return err
}

// CheckSnapshot returns an error if a snapshot that begins with head cannot be one that this program reads.
func CheckSnapshot(head []byte) error {
	if len(head) >= len(familyMagic) && string(head[:len(familyMagic)]) == familyMagic ||
		len(head) >= len(firstMagic) && string(head[:len(firstMagic)]) == firstMagic || len(head) == 0 {
		return nil
	}
	return fmt.Errorf("%w: it does not begin like one", ErrSnapshotCorrupt)
}

// corrupt returns the error for record n, which could not be read.
func corrupt(n uint64, err error) error {
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("%w: record %d: %w", ErrSnapshotCorrupt, n, err)
}

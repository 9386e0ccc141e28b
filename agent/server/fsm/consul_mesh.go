package fsm

import (
	"errors"
	"io"
	"slices"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// Mesh data is what only Consul's service mesh uses: config entries, intentions, virtual addresses and peerings. Lictor carries
// its records unchanged, from the snapshot that it has read to the snapshots that it writes, so that the cluster can roll back.
//
// A log entry that changes mesh data does not say what Consul has made of it. Consul logs the change first, and then validates it,
// computes fields, and may refuse it. So such an entry turns the mesh data into a draft (see consul_mesh_draft.go). The server takes no
// snapshot of a draft, and replaces the draft by the records of another server's snapshot (see takeover.MeshCopier).

// meshKinds has the record types of mesh data.
var meshKinds = []byte{
	state.KindIntention, state.KindConfigEntry, recordVirtualIP, recordFreeVirtualIP,
	recordPeering, recordTrustBundle, recordPeeringSecret, recordResource,
}

// MeshIsDraft reports whether a log entry has changed the mesh data since it was last taken from a snapshot.
func (f *FSM) MeshIsDraft() bool { return f.meshDraft.Load() != 0 }

// MaySnapshot returns wire.ErrMeshDraft if a snapshot would have a draft, and Consul may have to start from it.
func (f *FSM) MaySnapshot() error {
	if f.MeshIsDraft() && f.State().MayRollBack() {
		return wire.ErrMeshDraft
	}
	return nil
}

// MeshChanged returns a channel that is closed when the mesh data next becomes a draft, or stops being one.
func (f *FSM) MeshChanged() <-chan struct{} { return f.meshChanged.Next() }

// setMeshDraft sets the index of the last log entry that has changed the mesh data, or 0 for none. The caller holds f.mu.
func (f *FSM) setMeshDraft(index uint64) {
	if wasDraft := f.meshDraft.Swap(index) != 0; wasDraft != (index != 0) {
		f.meshChanged.Raise()
	}
}

// MeshData holds the mesh records of a snapshot.
type MeshData struct {
	objects   []*state.ConsulObject
	lastWrite uint64 // the index in the snapshot's header: no later log entry has changed its records
}

// ReadMeshData reads a snapshot, and keeps only its mesh records.
func ReadMeshData(src io.Reader) (*MeshData, error) {
	m := &MeshData{}
	keep := func(obj any) error {
		switch o := obj.(type) {
		case *state.ScopeIndex:
			if o.Name == "" {
				m.lastWrite = o.Index
			}
		case *state.ConsulObject:
			if !isNamelessIntentions(o) {
				m.objects = append(m.objects, o)
			}
		}
		return nil
	}
	err := readRecords(src, func(r Record) error {
		if r.kind != recordIndex && !slices.Contains(meshKinds, r.kind) {
			return nil
		}
		return r.putObjects(keep)
	})
	return m, err
}

var (
	// ErrMeshDataOutdated means that the log has a later change of the mesh data than the snapshot.
	ErrMeshDataOutdated = errors.New("the snapshot lacks the latest change of config entries or intentions")
	// ErrMeshDataAhead means that this server has yet to apply some of the log entries that led to the snapshot.
	ErrMeshDataAhead = errors.New("the snapshot is ahead of this server")
)

// UseMeshData replaces the draft by the mesh data of a snapshot that covers the log up to index. Without a draft, it does nothing.
func (f *FSM) UseMeshData(m *MeshData, index uint64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case !f.MeshIsDraft():
		return nil
	case index < f.meshDraft.Load():
		return ErrMeshDataOutdated
	case f.stateIndex < min(index, m.lastWrite): // index may be that of a barrier, which the state machine never sees
		return ErrMeshDataAhead
	}
	w := f.State().Begin()
	w.ReplaceConsulObjects(f.stateIndex, meshKinds, m.objects)
	w.Commit()
	f.setMeshDraft(0)
	f.keptDraft = 0
	return nil
}

// KeepMeshDraft accepts the draft, so that snapshots are taken again. It is for a cluster in which no server has the mesh data as Consul has stored it. It reports
// whether the last restored snapshot is one from which Consul cannot start.
func (f *FSM) KeepMeshDraft() (snapshotIsUnusable bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.keptDraft = max(f.keptDraft, f.meshDraft.Load())
	f.setMeshDraft(0)
	return f.droppedIntentions
}

// ReopenMeshDraft undoes KeepMeshDraft, unless a snapshot has replaced the mesh data since.
func (f *FSM) ReopenMeshDraft() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.setMeshDraft(max(f.keptDraft, f.meshDraft.Load()))
}

// isNamelessIntentions reports whether o is a list of intentions for no service. Lictor up to commit a1d8a85a stores one if an
// intention is changed by its ID. Consul cannot start from a snapshot with that record.
func isNamelessIntentions(o *state.ConsulObject) bool {
	return o.Kind == state.KindConfigEntry && o.Key == namelessIntentions
}

package fsm_test

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// meshOf returns the config entries, intentions and virtual addresses of a state, by kind and key.
func meshOf(f *fsm.FSM) map[string]*state.ConsulObject {
	all := map[string]*state.ConsulObject{}
	for _, kind := range []byte{state.KindIntention, state.KindConfigEntry, 32, 33, 35} {
		_, objects := f.State().ConsulObjects(nil, kind)
		for _, o := range objects {
			all[fmt.Sprint(kind, " ", o.Key)] = o
		}
	}
	return all
}

// configChange returns the log entry that writes or deletes a config entry.
func configChange(t *testing.T, idx uint64, op, kind string, entry object) *raft.Log {
	t.Helper()
	encoded := func(v any) []byte { return consulEntry(t, 0, 0, v).Data[1:] }
	return consulEntry(t, idx, configEntry, append(encoded(kind), encoded(object{"Op": op, "Entry": entry})...))
}

// inTakeover returns a state machine whose cluster may roll back to Consul. It has applied one entry.
func inTakeover(t *testing.T) *fsm.FSM {
	t.Helper()
	f := newFSM(t)
	f.Apply(consulEntry(t, 1, federationEntry, object{"Op": "upsert", "State": object{"Datacenter": "dc1"}}))
	return f
}

func readMesh(t *testing.T, snapshot []byte) *fsm.MeshData {
	t.Helper()
	m, err := fsm.ReadMeshData(bytes.NewReader(snapshot))
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestEntriesThatCreateAMeshDraft(t *testing.T) {
	t.Parallel()
	oldIntention := object{"Op": "create", "Intention": object{"ID": "i", "SourceName": "web", "DestinationName": "db"}}
	mutation := object{"Source": object{"Name": "web"}, "Destination": object{"Name": "db"}, "Value": object{"Name": "web"}}
	for name, c := range map[string]struct {
		entry *raft.Log
		draft bool
	}{
		"a config entry":            {configChange(t, 2, "upsert", "service-defaults", object{"Name": "web"}), true},
		"a refused config entry":    {configChange(t, 2, "upsert", "service-router", object{"Name": "web"}), true},
		"a deleted config entry":    {configChange(t, 2, "delete", "service-defaults", object{"Name": "web"}), true},
		"an intention":              {consulEntry(t, 2, intentionEntry, object{"Op": "upsert", "Mutation": mutation}), true},
		"an old intention":          {consulEntry(t, 2, intentionEntry, oldIntention), true},
		"a replicated intention":    {consulEntry(t, 2, fsm.Txn, object{"Ops": []object{{"Intention": oldIntention}}}), true},
		"a manual virtual address":  {consulEntry(t, 2, 43, object{"ManualIPs": []string{"10.0.0.1"}}), true},
		"a peering":                 {&raft.Log{Index: 2, Data: []byte{35, 0x0a, 0}}, true},
		"a deleted peering":         {&raft.Log{Index: 2, Data: []byte{36, 0x0a, 0}}, true},
		"the end of old intentions": {consulEntry(t, 2, intentionEntry, object{"Op": "delete-all"}), false},
		"a key":                     {consulEntry(t, 2, fsm.KVS, object{"Op": "set", "DirEnt": object{"Key": "k"}}), false},
	} {
		f := inTakeover(t)
		f.Apply(c.entry)
		if refused := errors.Is(f.MaySnapshot(), wire.ErrMeshDraft); f.MeshIsDraft() != c.draft || refused != c.draft {
			t.Errorf("%s: draft %v, snapshot refused %v; want %v", name, f.MeshIsDraft(), refused, c.draft)
		}
		f.Apply(&raft.Log{Index: 3, Data: fsm.FinishTakeover()})
		if err := f.MaySnapshot(); err != nil {
			t.Errorf("%s, after the takeover: %v", name, err)
		}
	}
}

// With the copy, a server that has applied Consul's log writes the records that Consul has written, also those that are in no entry.
func TestTheCopyOfMeshDataIsExact(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"single-wal", "acl-mesh", "old-1.10"} {
		f, consul, log := newFSM(t), newFSM(t), capturedLog(t, name)
		saved := capturedState(t, name+".snap")
		if err := restore(consul, saved); err != nil {
			t.Fatal(err)
		}
		f.ApplyBatch(log)
		if !f.MeshIsDraft() || consul.MeshIsDraft() {
			t.Fatalf("%s: draft after the log: %v, after the snapshot: %v", name, f.MeshIsDraft(), consul.MeshIsDraft())
		}
		if err := f.UseMeshData(readMesh(t, saved), log[len(log)-1].Index); err != nil || f.MeshIsDraft() {
			t.Fatalf("%s: %v, draft: %v", name, err, f.MeshIsDraft())
		}
		if got, want := meshOf(restored(t, f)), meshOf(consul); len(want) == 0 || !reflect.DeepEqual(got, want) {
			t.Errorf("%s:\n got %v\nwant %v", name, got, want)
		}
	}
}

// A copy fits if it has every change that this server has applied, and no other.
func TestACopyOfMeshDataFromAnotherTime(t *testing.T) {
	t.Parallel()
	change := func(idx uint64) *raft.Log {
		return configChange(t, idx, "upsert", "service-defaults", object{"Name": fmt.Sprint("web-", idx)})
	}
	const last = 4
	for theirs := uint64(2); theirs <= last; theirs++ {
		for ours := uint64(2); ours <= last; ours++ {
			f, other := inTakeover(t), inTakeover(t)
			for idx := uint64(2); idx <= last; idx++ {
				if idx <= ours {
					f.Apply(change(idx))
				}
				if idx <= theirs {
					other.Apply(change(idx))
				}
			}
			var want error
			switch {
			case theirs < ours:
				want = fsm.ErrMeshDataOutdated
			case theirs > ours:
				want = fsm.ErrMeshDataAhead
			}
			if err := f.UseMeshData(readMesh(t, snapshot(t, other)), theirs); !errors.Is(err, want) || f.MeshIsDraft() != (want != nil) {
				t.Errorf("a copy from %d at %d: %v, draft %v; want %v", theirs, ours, err, f.MeshIsDraft(), want)
			}
		}
	}
}

// Servers copy the mesh data at different times. So a draft is never offered for a comparison, whenever its copy arrives.
func TestAMeshDraftIsNotCompared(t *testing.T) {
	t.Parallel()
	consul := inTakeover(t) // it has refused the change
	const changed = 2
	for steps, want := range map[string]error{
		"change begin":      wire.ErrMeshDraft,
		"begin change":      wire.ErrMeshDraft,
		"change begin copy": wire.ErrMeshDraft,
		"begin change copy": wire.ErrMeshDraft,
		"change copy begin": nil,
	} {
		f := inTakeover(t)
		for step := range strings.FieldsSeq(steps) {
			switch step {
			case "begin":
				f.KeepStates()
			case "change":
				f.Apply(configChange(t, changed, "upsert", "service-defaults", object{"Name": "web"}))
			case "copy":
				if err := f.UseMeshData(readMesh(t, snapshot(t, consul)), changed); err != nil {
					t.Fatal(err)
				}
			}
		}
		kept, err := f.StateAt(t.Context(), changed, atOnce)
		if !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", steps, err, want)
		}
		if err == nil {
			if tables := differentTables(t, kept.Snapshot, consul.State().Snapshot()); len(tables) > 0 {
				t.Errorf("%s: %v differ from Consul's", steps, tables)
			}
		}
	}
}

// Consul cannot start from a snapshot with intentions for no service, which format 2 may have up to commit a1d8a85a.
func TestIntentionsWithoutAServiceAreDropped(t *testing.T) {
	t.Parallel()
	old := inTakeover(t)
	w := old.State().Begin()
	w.PutConsulObject(2, state.KindConfigEntry, "service-intentions/", object{"Name": ""})
	w.Commit()
	old.Apply(configChange(t, 3, "upsert", "mesh", object{})) // this kind has no name
	f := restored(t, old)
	if got := meshOf(f); len(got) != 1 || got["22 mesh/"] == nil || !f.MeshIsDraft() {
		t.Errorf("%v, draft: %v", got, f.MeshIsDraft())
	}
	if err := f.UseMeshData(readMesh(t, snapshot(t, old)), 3); err != nil || len(meshOf(f)) != 1 {
		t.Errorf("after a copy from such a server: %v, %v", meshOf(f), err)
	}
	if !restored(t, old).KeepMeshDraft() || restored(t, f).KeepMeshDraft() {
		t.Error("only the snapshot with that record needs to be replaced")
	}
}

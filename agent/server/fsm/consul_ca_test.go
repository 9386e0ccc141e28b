package fsm_test

import (
	"testing"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// changeRoots applies an entry that replaces the roots and the configuration of Consul's CA. The writer has seen the last change of the
// roots at rootsIndex, and the configuration with configIndex.
func changeRoots(t *testing.T, f *fsm.FSM, idx uint64, name string, rootsIndex, configIndex uint64) {
	t.Helper()
	f.Apply(consulEntry(t, idx, caEntry, object{
		"Op": "set-roots-config", "Index": rootsIndex, "Roots": []object{{"ID": name, "Active": true}},
		"Config": object{"ClusterID": "c", "Provider": name, "ModifyIndex": configIndex},
	}))
}

func caConfig(f *fsm.FSM) *state.ConsulObject {
	_, configs := f.State().ConsulObjects(nil, state.KindCAConfig)
	return configs[0]
}

// restarted returns a state machine that has restored a snapshot of f.
func restarted(t *testing.T, f *fsm.FSM) *fsm.FSM {
	t.Helper()
	next := newFSM(t)
	if err := restore(next, snapshot(t, f)); err != nil {
		t.Fatal(err)
	}
	return next
}

// withConsulServer registers a server as a leader of this release does.
func withConsulServer(t *testing.T, f *fsm.FSM, idx uint64, release string) {
	t.Helper()
	f.Apply(entry(t, idx, fsm.Register, &wire.RegisterRequest{Node: "s1", Address: "192.0.2.1", Service: &wire.NodeService{
		ID: wire.ConsulService, Service: wire.ConsulService, Meta: map[string]string{"version": release, state.RaftVersionMeta: "3"},
	}}))
}

// A second change of the roots expects the index that the first one has given to the configuration. Releases of Consul differ in that
// index, and so do the servers of one cluster, depending on who wrote their snapshots. They all must come to the same result.
func TestSecondChangeOfConsulsRoots(t *testing.T) {
	t.Parallel()
	const first = 15
	for name, test := range map[string]struct {
		rootsIndex, configIndex uint64
		roots, config           string
	}{
		"a writer with the index of the entry":       {first, first, "second", "second"},
		"a writer with the index after it":           {first, first + 1, "second", "second"},
		"a writer that has missed the roots":         {first - 1, first, "first", "first"},
		"a writer that has missed the configuration": {first, first - 2, "second", "first"},
		"a writer with a later configuration":        {first, first + 5, "second", "first"},
	} {
		for _, snapshotFor := range []string{"", "1.7.3", "1.21.4"} {
			f := newFSM(t)
			changeRoots(t, f, first, "first", 0, 0)
			if snapshotFor != "" {
				withConsulServer(t, f, first+1, snapshotFor)
				f = restarted(t, f)
			}
			changeRoots(t, f, 81, "second", test.rootsIndex, test.configIndex)
			_, roots := f.State().CARoots(nil)
			config := state.Text(caConfig(f).Body.(object), "Provider")
			if len(roots) != 1 || roots[0].ID != test.roots || config != test.config {
				t.Errorf("%s, snapshot for %q: the configuration is the %s, and the roots are %+v", name, snapshotFor, config, roots)
			}
		}
	}
}

// After a rollback, a server that restores Lictor's snapshot must have the same index as the other Consul servers. Otherwise only some of
// them apply the next change of the configuration.
func TestSnapshotHasConsulsIndexOfCAConfig(t *testing.T) {
	t.Parallel()
	const first, later = 15, 30
	for release, want := range map[string]uint64{"1.7.3": first + 1, "1.21.4": first} {
		f := newFSM(t)
		changeRoots(t, f, first, "first", 0, 0) // a new secondary datacenter has no servers in its catalog yet
		withConsulServer(t, f, first+1, release)
		for range 2 {
			if f = restarted(t, f); caConfig(f).ModifyIndex != want {
				t.Errorf("%s: the index is %d, want %d", release, caConfig(f).ModifyIndex, want)
			}
		}
		f.Apply(consulEntry(t, later, caEntry, object{"Op": "set-config", "Config": object{"Provider": "later", "ModifyIndex": want}}))
		if got := caConfig(restarted(t, f)).ModifyIndex; got != later {
			t.Errorf("%s: after a change of the configuration alone, the index is %d", release, got)
		}
	}
}

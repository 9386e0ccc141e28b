package fsm_test

import (
	"reflect"
	"testing"

	"lictor/agent/server/fsm"
)

// objects returns all objects of the catalog, keys, sessions and queries by name.
func objects(f *fsm.FSM) map[string]any {
	s := f.State().Snapshot()
	defer s.Close()
	all := map[string]any{}
	for n := range s.Nodes() {
		all["node "+n.Node] = n
	}
	for instance := range s.Services() {
		node, svc := instance.Node, instance.Service
		all["service "+svc.ID+" on "+node] = svc
	}
	for c := range s.Checks() {
		all["check "+c.CheckID+" on "+c.Node] = c
	}
	for k := range s.Entries() {
		all["key "+k.Key] = k
	}
	for v := range s.Sessions() {
		all["session "+v.ID] = v
	}
	for q := range s.PreparedQueries() {
		all["query "+q.ID] = q
	}
	return all
}

// A server that has restored a snapshot has exactly the objects of one that has the whole log. Consul tells an empty
// map from none when it decides whether a write changes an object, so a difference would lead to other indexes.
func TestASnapshotKeepsWhatDecidesAboutChanges(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"single-wal", "acl-mesh", "old-1.10"} {
		f, again := newFSM(t), newFSM(t)
		for _, e := range capturedLog(t, name) {
			f.Apply(e)
		}
		if err := restore(again, snapshot(t, f)); err != nil {
			t.Fatal(err)
		}
		want, got := objects(f), objects(again)
		for what := range want {
			if !reflect.DeepEqual(got[what], want[what]) {
				t.Errorf("%s: %s:\n got %#v\nwant %#v", name, what, got[what], want[what])
			}
		}
	}
}

package server

import (
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/consensus"
	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
)

// The log of this only server of Consul 1.14 has an intention that was changed by its ID, and one that was deleted by its ID.
func TestIntentionsInTheLogOfTheOnlyServer(t *testing.T) {
	t.Parallel()
	dir, machine := consulData(t, "leftovers-1.14", "data"), fsm.New(hclog.NewNullLogger())
	snapshot, err := storage.NewestSnapshot(dir)
	if err == nil {
		err = machine.Restore(snapshot)
	}
	if err != nil {
		t.Fatal(err)
	}
	node, err := consensus.New(consensus.Config{
		NodeID: "a", Address: "127.0.0.1:1", DataDir: dir, FSM: machine, Dial: dialNobody,
		Checked: func(log storage.StoredLog) error {
			if err := mayCopyMeshData(log); err == nil || !strings.Contains(err.Error(), "consul snapshot save") {
				t.Errorf("the first start: %v", err)
			}
			for entry, err := range log.Entries() {
				if err != nil {
					return err
				}
				machine.Apply(entry)
			}
			return nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	node.Shutdown()

	// A server that an earlier build has taken over on such data keeps its draft. That has what Consul has answered.
	type entry struct {
		Name    string
		Sources []struct {
			Name, Action, LegacyID string
			Precedence             int
		}
		CreateIndex, ModifyIndex uint64
	}
	var expected struct {
		Intentions struct{ Body []entry } `json:"/v1/config/service-intentions"`
	}
	text, err := os.ReadFile(filepath.Join(dir, "..", "expected.json"))
	if err == nil {
		err = json.Unmarshal(text, &expected)
	}
	var got []entry
	_, stored := machine.State().ConsulObjects(nil, state.KindConfigEntry)
	for _, o := range stored {
		e := entry{CreateIndex: o.CreateIndex, ModifyIndex: o.ModifyIndex}
		if text, err = json.Marshal(o.Body); err == nil {
			err = json.Unmarshal(text, &e)
		}
		got = append(got, e)
	}
	if want := expected.Intentions.Body; err != nil || len(want) == 0 || !reflect.DeepEqual(got, want) || !machine.MeshIsDraft() {
		t.Errorf("got %+v, want %+v; draft %v; %v", got, want, machine.MeshIsDraft(), err)
	}
}

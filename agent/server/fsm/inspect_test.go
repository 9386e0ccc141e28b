package fsm

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"lictor/rpc/wire"
)

// Scripts that verify backups look for the names that Consul prints.
func TestNamesOfRecords(t *testing.T) {
	want := map[int]string{
		0: "Register", 2: "KVS", 3: "Session", 5: "Tombstone", 6: "CoordinateBatchUpdate", 7: "PreparedQuery", 9: "Autopilot",
		12: "Intention", 13: "ConnectCA", 14: "ConnectCAProviderState", 15: "ConnectCAConfig", 16: "Index", 17: "ACLToken",
		19: "ACLPolicy", 22: "ConfigEntry", 23: "ACLRole", 25: "ACLBindingRule", 27: "ACLAuthMethod", 29: "ChunkingState",
		30: "FederationState", 31: "SystemMetadata", 32: "ServiceVirtualIP", 33: "FreeVirtualIP", 35: "Peering",
		38: "PeeringTrustBundle", 40: "PeeringSecret", 42: "Resource",
	}
	for number, record := range consulRecords {
		if record != nil && record.name != want[number] {
			t.Errorf("type %d is called %s, want %q", number, record.name, want[number])
		}
	}
	known := slices.AppendSeq([]string{"CARoots", "JoinTokens", "Revocations", "SecurePlan", "ACLTokenUses", "Areas"}, maps.Values(want))
	objectTypes := map[reflect.Type]bool{}
	files, _ := filepath.Glob("testdata/format1/*.snap")
	for _, file := range files {
		old, err := os.ReadFile(file)
		if err == nil {
			err = Inspect(bytes.NewReader(old), func(r Record) error {
				if objectTypes[reflect.TypeOf(r.value)] = true; !slices.Contains(known, r.Type) {
					t.Errorf("a %T of format 1 is called %s", r.value, r.Type)
				}
				return nil
			})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if len(objectTypes) != 21 {
		t.Errorf("the stored snapshots have %d of the 21 types of format 1", len(objectTypes))
	}
}

func TestInspectCountsLikeConsul(t *testing.T) {
	var snapshot bytes.Buffer
	w := newRecordWriter(&snapshot, 7)
	w.record(Register, &wire.RegisterRequest{Node: "n"})
	w.record(Register, &wire.RegisterRequest{Node: "n", Service: &wire.NodeService{ID: "s"}})
	w.record(Register, &wire.RegisterRequest{Node: "n", Check: &wire.HealthCheck{CheckID: "c"}})
	w.record(recordIndex, namedIndex{"kvs", 7})
	if err := w.out.Flush(); err != nil {
		t.Fatal(err)
	}
	size, sum, counts := snapshot.Len(), 0, map[string]int{}
	err := Inspect(&snapshot, func(r Record) error {
		sum += r.Size
		counts[r.Type]++
		return nil
	})
	if want := map[string]int{"Register": 3, "Index": 1}; err != nil || !maps.Equal(counts, want) || sum != size {
		t.Errorf("%v with %d bytes, want %v with %d: %v", counts, sum, want, size, err)
	}
}

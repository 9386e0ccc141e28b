package hostile

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/server/fsm"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

var restoreScale = flag.Float64("restore-scale", 1, "factor for the states of TestRestoreStaysWithinTheMemory; "+
	"with another one than 1, a restore may succeed or be refused")

// restoreLimit is the memory of the servers in this file.
const restoreLimit = 64 << 20

// records is a state in the format of a snapshot.
type records struct {
	t     *testing.T
	bytes []byte
}

func newRecords(t *testing.T) *records {
	r := &records{t: t}
	r.append(map[string]any{"LastIndex": 1000})
	return r
}

func (r *records) append(value any) {
	var err error
	r.bytes, err = rpc.AppendObject(r.bytes, value)
	harness.Must(r.t, err)
}

func (r *records) add(kind fsm.MessageType, value any) {
	r.bytes = append(r.bytes, byte(kind))
	r.append(value)
}

func (r *records) addNode(i int, meta map[string]string) wire.RegisterRequest {
	node := wire.RegisterRequest{Node: fmt.Sprint("node-", i), Address: "127.9.0.1", NodeMeta: meta}
	r.add(fsm.Register, &node)
	return node
}

func (r *records) addInstances(node wire.RegisterRequest, first int) {
	for i := range 25 {
		id, name := fmt.Sprint("s", i), fmt.Sprint("svc", first+i)
		node.Service, node.Check = &wire.NodeService{ID: id, Service: name, Port: 80, Tags: []string{"v1", "prod"}}, nil
		r.add(fsm.Register, &node)
		node.Service, node.Check = nil, &wire.HealthCheck{Node: node.Node, CheckID: id, ServiceID: id, ServiceName: name, Status: "passing"}
		r.add(fsm.Register, &node)
	}
}

func (r *records) archive() []byte { return pack(r.t, int64(len(r.bytes)), bytes.NewReader(r.bytes)) }

func uuidOf(kind string, i int) string {
	b := sha256.Sum256(fmt.Append(nil, kind, i))
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:16])
}

// states has each kind of data. count is chosen so that the data takes nearly half of restoreLimit.
var states = []struct {
	name  string
	count int
	add   func(r *records, i int)
}{
	{"tiny keys", 200_000, func(r *records, i int) { r.add(fsm.KVS, &wire.DirEntry{Key: fmt.Sprint("k", i), Value: []byte("v")}) }},
	{"large values", 55, func(r *records, i int) {
		value := make([]byte, 500_000)
		rand.Read(value)
		r.add(fsm.KVS, &wire.DirEntry{Key: fmt.Sprint("k", i), Value: value})
	}},
	{"padded values", 55, func(r *records, i int) {
		r.add(fsm.KVS, &wire.DirEntry{Key: fmt.Sprint("k", i), Value: make([]byte, 500_000)})
	}},
	{"tombstones", 150_000, func(r *records, i int) {
		r.add(fsm.Tombstone, &wire.DirEntry{Key: fmt.Sprintf("%0100d", i), RaftIndex: wire.RaftIndex{ModifyIndex: 9}})
	}},
	{"nodes", 11_000, func(r *records, i int) { r.addNode(i, nil) }},
	{"catalog", 270, func(r *records, i int) { r.addInstances(r.addNode(i, nil), i%20*25) }},
	{"catalog of distinct services", 200, func(r *records, i int) { r.addInstances(r.addNode(i, nil), i*25) }},
	{"catalog with node metadata", 250, func(r *records, i int) { // each record repeats it, so the snapshot is larger than the memory
		meta := map[string]string{}
		for k := range 12 {
			meta[fmt.Sprint("key", k)] = strings.Repeat("v", 500)
		}
		r.addInstances(r.addNode(i, meta), i%20*25)
	}},
	{"coordinates", 9_000, func(r *records, i int) {
		r.add(fsm.CoordinateBatch, []*wire.Coordinate{{Node: r.addNode(i, nil).Node, Coord: coordinate.NewCoordinate(coordinate.DefaultConfig())}})
	}},
	{"sessions", 19_000, func(r *records, i int) {
		if i == 0 {
			r.addNode(0, nil)
		}
		r.add(fsm.Session, &wire.Session{ID: uuidOf("session", i), Node: "node-0", TTL: "1h", Behavior: "release"})
	}},
	{"tokens and policies", 9_000, func(r *records, i int) {
		if i == 0 { // with these two, the ACLs of the snapshot replace those of the cluster
			r.add(fsm.ACLToken, &wire.ACLToken{AccessorID: wire.ACLAnonymousAccessor, SecretID: "anonymous"})
			r.add(indexRecord, map[string]any{"Key": "acl-token-bootstrap", "Value": 5})
		}
		r.add(fsm.ACLPolicy, &wire.ACLPolicy{ID: uuidOf("policy", i), Name: fmt.Sprint("p", i), Rules: `key "a" { policy = "read" }`})
		r.add(fsm.ACLToken, &wire.ACLToken{AccessorID: uuidOf("accessor", i), SecretID: uuidOf("secret", i)})
	}},
	{"prepared queries", 20_000, func(r *records, i int) {
		r.add(fsm.PreparedQuery, &wire.PreparedQuery{ID: uuidOf("query", i), Name: fmt.Sprint("q", i), Service: wire.ServiceQuery{Service: "web"}})
	}},
	{"config entries", 28_000, func(r *records, i int) {
		blob := &records{t: r.t}
		blob.append("service-defaults")
		blob.append(map[string]any{"Entry": map[string]any{"Kind": "service-defaults", "Name": fmt.Sprint("svc", i), "Protocol": "http"}})
		r.add(configEntryRecord, blob.bytes)
	}},
}

// Types of records for which fsm has no name.
const (
	indexRecord       = 16
	configEntryRecord = 22
)

// smallServer starts a server whose control group seems to permit restoreLimit. Nothing enforces that limit.
func smallServer(t *testing.T) *harness.Agent {
	t.Helper()
	if err := exec.Command("unshare", "-m", "true").Run(); err != nil {
		t.Skipf("needs a mount namespace: %v", err)
	}
	s := harness.NewChecked(t).AddServer("s1")
	harness.Configure(t, s, harness.Keys{"bootstrap": true, "enable_debug": true})
	s.Wrap("unshare", "-m", "sh", "-ec", `mount -t tmpfs none /sys/fs/cgroup; mkdir /sys/fs/cgroup/memory
		echo $0 >/sys/fs/cgroup/memory.max; echo hierarchical_memory_limit $0 >/sys/fs/cgroup/memory/memory.stat
		echo $0 >/sys/fs/cgroup/memory/memory.limit_in_bytes; exec "$@"`, fmt.Sprint(restoreLimit))
	t.Cleanup(func() { // the invented records lack the Raft indexes that the harness looks for
		s.Kill()
		os.RemoveAll(s.DataDir())
	})
	harness.Must(t, s.Start())
	harness.Must(t, s.RPC())
	return s
}

// restoreWithinLimit restores an archive, and returns the server's refusal or nil. It fails the test if the server exceeds its limit.
func restoreWithinLimit(t *testing.T, s *harness.Agent, archive []byte) error {
	t.Helper()
	_, _, refusal := s.Request(t.Context(), http.MethodPut, "/v1/snapshot", archive) // on a busy machine, it takes longer than Do waits
	if refusal != nil && !strings.Contains(refusal.Error(), "memory") {
		t.Fatal(refusal)
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.Pid()))
	harness.Must(t, err)
	_, rest, _ := strings.Cut(string(status), "RssFile:")
	var programKB int64
	fmt.Sscan(rest, &programKB)
	taken := harness.PeakMemory(t, s) - programKB<<10
	t.Logf("refused: %t; peak %d MiB, heap %d MiB", refusal != nil, taken>>20, heap(t, s)>>20)
	if taken > restoreLimit {
		t.Errorf("the server has taken %d MiB, and its limit is %d MiB", taken>>20, restoreLimit>>20)
	}
	return refusal
}

// Each state fits into a new server. It does not fit a second time, because the old state stays until the new one is complete.
func TestRestoreStaysWithinTheMemory(t *testing.T) {
	harness.Long(t)
	for _, c := range states {
		t.Run(c.name, func(t *testing.T) {
			s, r := smallServer(t), newRecords(t)
			for i := range int(float64(c.count) * *restoreScale) {
				c.add(r, i)
			}
			t.Logf("the state has %d MiB", len(r.bytes)>>20)
			archive := r.archive()
			first, second := restoreWithinLimit(t, s, archive), restoreWithinLimit(t, s, archive)
			if *restoreScale == 1 && (first != nil || second == nil) {
				t.Errorf("the first restore: %v; the second one: %v", first, second)
			}
		})
	}
}

// A cluster keeps its tokens if the snapshot has none, and the new state has a copy of each.
func TestRestoreCountsTheTokensThatStay(t *testing.T) {
	harness.Long(t)
	s, r := smallServer(t), newRecords(t)
	for _, c := range states {
		for i := 0; c.name == "tokens and policies" && i < c.count; i++ {
			c.add(r, i)
		}
	}
	harness.Must(t, restoreWithinLimit(t, s, r.archive()))
	if restoreWithinLimit(t, s, newRecords(t).archive()) == nil {
		t.Error("an empty snapshot was restored")
	}
}

// A small archive can unpack to a single record that is larger than the memory.
func TestRestoreOfOneHugeRecord(t *testing.T) {
	harness.Long(t)
	value, list := newRecords(t), newRecords(t)
	value.add(fsm.KVS, &wire.DirEntry{Key: "k", Value: make([]byte, restoreLimit)})
	list.add(fsm.CoordinateBatch, make([]struct{}, restoreLimit/8))
	s := smallServer(t)
	for _, r := range []*records{value, list} {
		if restoreWithinLimit(t, s, r.archive()) == nil {
			t.Error("it was restored")
		}
	}
}

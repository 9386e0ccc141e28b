package fsm_test

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// The files in testdata/consul come from servers of Consul: NAME.log.gz has the log from its first entry on, one
// entry a line (index, term, type, extensions, data), NAME.snap the archive of a snapshot at its end, and
// NAME.expected.json.gz what the HTTP API of the same server answered. All names and keys in them were
// invented.

func unzipped(t testing.TB, name string) []byte {
	t.Helper()
	f, err := os.Open(filepath.Join("testdata", "consul", name))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(z)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func capturedLog(t testing.TB, name string) []*raft.Log {
	t.Helper()
	var log []*raft.Log
	lines := bufio.NewScanner(bytes.NewReader(unzipped(t, name+".log.gz")))
	lines.Buffer(nil, 4<<20)
	for lines.Scan() {
		f := append(strings.Fields(lines.Text()), "")
		e := &raft.Log{}
		var err [5]error
		e.Index, err[0] = strconv.ParseUint(f[0], 10, 64)
		e.Term, err[1] = strconv.ParseUint(f[1], 10, 64)
		kind, kindErr := strconv.ParseUint(f[2], 10, 8)
		e.Type, err[2] = raft.LogType(kind), kindErr
		if f[3] != "-" {
			e.Extensions, err[3] = hex.DecodeString(f[3])
		}
		e.Data, err[4] = hex.DecodeString(strings.Trim(f[4], "-"))
		if err := errors.Join(err[:]...); err != nil {
			t.Fatal(err)
		}
		log = append(log, e)
	}
	return log
}

// capturedState returns the state in the archive of a snapshot.
func capturedState(t testing.TB, name string) []byte {
	t.Helper()
	archive := tar.NewReader(bytes.NewReader(unzipped(t, name)))
	for {
		h, err := archive.Next()
		if err != nil {
			t.Fatal(err)
		}
		if h.Name == "state.bin" {
			b, err := io.ReadAll(archive)
			if err != nil {
				t.Fatal(err)
			}
			return b
		}
	}
}

type expectation struct {
	Status int
	Index  uint64
	Body   json.RawMessage
}

func expectations(t testing.TB, name string) map[string]expectation {
	t.Helper()
	var all map[string]json.RawMessage
	if err := json.Unmarshal(unzipped(t, name+".expected.json.gz"), &all); err != nil {
		t.Fatal(err)
	}
	delete(all, "raft")
	out := map[string]expectation{}
	for path, raw := range all {
		var e expectation
		if err := json.Unmarshal(raw, &e); err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		out[path] = e
	}
	return out
}

// indexes describes an object by its name, its indexes and what decides about them.
func indexes(parts ...any) string { return strings.TrimSpace(fmt.Sprintln(parts...)) }

// compare checks that f has the same objects, with the same indexes, as the server that answered.
func compare(t *testing.T, f *fsm.FSM, want map[string]expectation) {
	t.Helper()
	s := f.State()
	same := func(what string, got, want []string) {
		t.Helper()
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s:\n got %s\nwant %s", what, strings.Join(got, "\n     "), strings.Join(want, "\n     "))
		}
	}
	decode := func(path string, v any) bool {
		t.Helper()
		e, ok := want[path]
		if !ok || e.Status != 200 {
			return false
		}
		if err := json.Unmarshal(e.Body, v); err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		return true
	}

	var keys []*wire.DirEntry
	if !decode("/v1/kv/?recurse", &keys) {
		t.Fatal("no keys are expected")
	}
	describe := func(list []*wire.DirEntry) (out []string) {
		for _, e := range list {
			out = append(out, indexes(e.Key, len(e.Value), e.Flags, e.Session, e.LockIndex, e.CreateIndex, e.ModifyIndex))
		}
		return out
	}
	_, got := s.KVSList(nil, "")
	same("keys", describe(got), describe(keys))

	var nodes []*wire.Node
	decode("/v1/catalog/nodes", &nodes)
	_, have := s.Nodes(nil, nil)
	describeNodes := func(list []*wire.Node) (out []string) {
		for _, n := range list {
			out = append(out, indexes(n.Node, n.ID, n.Address, n.CreateIndex, n.ModifyIndex))
		}
		return out
	}
	same("nodes", describeNodes(have), describeNodes(nodes))

	for path := range want {
		name, ok := strings.CutPrefix(path, "/v1/health/service/")
		if !ok {
			continue
		}
		type instance struct {
			Node    wire.Node
			Service struct {
				ID      string
				Service string
				wire.RaftIndex
			}
			Checks []struct {
				CheckID, Status, ServiceName string
				wire.RaftIndex
			}
		}
		var list []instance
		decode(path, &list)
		var wanted, found []string
		for _, i := range list {
			wanted = append(wanted, indexes(i.Node.Node, i.Service.ID, i.Service.CreateIndex, i.Service.ModifyIndex))
			for _, c := range i.Checks {
				wanted = append(wanted, indexes("  check", c.CheckID, c.Status, c.ServiceName, c.CreateIndex, c.ModifyIndex))
			}
		}
		_, instances := s.CheckServiceNodes(nil, name, nil, nil)
		for _, i := range instances {
			found = append(found, indexes(i.Node.Node, i.Service.ID, i.Service.CreateIndex, i.Service.ModifyIndex))
			for _, c := range i.Checks {
				found = append(found, indexes("  check", c.CheckID, c.Status, c.ServiceName, c.CreateIndex, c.ModifyIndex))
			}
		}
		same(path, found, wanted)
	}

	var sessions []*wire.Session
	decode("/v1/session/list", &sessions)
	describeSessions := func(list []*wire.Session) (out []string) {
		for _, s := range list {
			out = append(out, indexes(s.ID, s.Name, s.Node, s.CreateIndex, s.ModifyIndex))
		}
		return out
	}
	_, held := s.SessionList(nil)
	same("sessions", describeSessions(held), describeSessions(sessions))

	type stored struct {
		ID, Name, AccessorID     string
		CreateIndex, ModifyIndex uint64
	}
	named := func(list []stored) map[string]string {
		out := map[string]string{}
		for _, o := range list {
			out[o.ID+o.AccessorID+" "+o.Name] = indexes(o.CreateIndex, o.ModifyIndex)
		}
		return out
	}
	asStored := func(v any) []stored {
		b, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		var out []stored
		if err := json.Unmarshal(b, &out); err != nil {
			t.Fatal(err)
		}
		return out
	}
	_, queries := s.PreparedQueries(nil)
	_, policies := s.ACLPolicies(nil)
	_, roles := s.ACLRoles(nil, "")
	_, methods := s.ACLAuthMethods(nil)
	_, rules := s.ACLBindingRules(nil, "")
	_, tokens := s.ACLTokens(nil, &wire.ACLListRequest{})
	for path, objects := range map[string]any{
		"/v1/query": queries, "/v1/acl/policies": policies, "/v1/acl/roles": roles, "/v1/acl/auth-methods": methods,
		"/v1/acl/binding-rules": rules, "/v1/acl/tokens": tokens,
	} {
		var list []stored
		if decode(path, &list) && !reflect.DeepEqual(named(asStored(objects)), named(list)) {
			t.Errorf("%s:\n got %v\nwant %v", path, named(asStored(objects)), named(list))
		}
	}
}

// The log of a server of Consul gives the same state, with every index. So does a snapshot of it.
func TestStateOfConsul(t *testing.T) {
	t.Parallel()
	// Some of the tokens have an end. The clock of synctest is always before it.
	during := func(name string, check func(*testing.T)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, check)
		})
	}
	for _, name := range []string{"single-wal", "acl-mesh", "old-1.10", "three"} {
		want := expectations(t, name)
		if name != "three" {
			during(name+" log", func(t *testing.T) {
				f := newFSM(t)
				for _, e := range capturedLog(t, name) {
					f.Apply(e)
				}
				compare(t, f, want)
				again := newFSM(t)
				if err := restore(again, snapshot(t, f)); err != nil {
					t.Fatal(err)
				}
				compare(t, again, want)
			})
		}
		during(name+" snapshot", func(t *testing.T) {
			f := newFSM(t)
			if err := restore(f, capturedState(t, name+".snap")); err != nil {
				t.Fatal(err)
			}
			compare(t, f, want)
		})
	}
}

package upgrade

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/datadirs"
)

// The archives in test/testdata/takeover are data directories of Consul 1.21.4, with the configuration of their servers, and
// what its HTTP API answered just before the end. All names and keys in them were invented.

// taken unpacks an archive, and returns its folder.
func taken(t *testing.T, name string) string {
	t.Helper()
	return datadirs.Unpack(t, filepath.Join("../testdata/takeover", name+".tar.gz"))
}

// takeOver adds a server to the cluster that has the data in dir, and the name that it had there.
func takeOver(c *harness.Cluster, name, dir string, expect int) *harness.Agent {
	a := c.AddServer(name)
	a.Set(harness.Keys{"data_dir": dir, "bootstrap_expect": expect, "performance": harness.SteadyLeader["performance"]})
	return a
}

type takenKey struct {
	Key, Value, Session                        string
	Flags, LockIndex, CreateIndex, ModifyIndex uint64
}

// expectKeys checks that an agent has the keys that Consul had, with their indexes.
func expectKeys(t *testing.T, a *harness.Agent, dir string) {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(dir, "expected.json"))
	harness.Must(t, err)
	var expected map[string]struct{ Body json.RawMessage }
	_ = json.Unmarshal(b, &expected) // one value has another form
	var want, got []takenKey
	harness.Must(t, json.Unmarshal(expected["/v1/kv/?recurse"].Body, &want))
	harness.Must(t, a.GetJSON("/v1/kv/?recurse", &got))
	if len(want) == 0 || !slices.Equal(got, want) {
		t.Errorf("%s has other keys than Consul had: %d, and not %d", a.Name, len(got), len(want))
	}
}

// Three servers of Consul go on as servers of this program, with their data. Until the operator ends the takeover, nothing
// is written that Consul does not know.
func TestTakeOverAClusterOfConsul(t *testing.T) {
	t.Parallel()
	dir, c := taken(t, "three"), harness.NewChecked(t)
	var servers []*harness.Agent
	for _, name := range []string{"t1", "t2", "t3"} {
		servers = append(servers, takeOver(c, name, filepath.Join(dir, name), 3))
	}
	for _, s := range servers {
		harness.Must(t, s.Launch())
	}
	for _, s := range servers {
		harness.Must(t, s.Ready())
		harness.Await(t, "the data of "+s.Name, func() error { _, err := s.Get("/v1/kv/?keys"); return err })
		expectKeys(t, s, dir)
	}
	s := servers[0]
	_, err := s.Do(http.MethodPut, "/v1/kv/new", []byte("after"))
	harness.Must(t, err)
	area := func() (harness.Result, error) {
		return s.CLI(s.Dir, "operator", "area", "create", "-peer-datacenter=elsewhere", "-http-addr="+s.Addr(harness.HTTPPort))
	}
	if r, err := area(); err != nil || r.Code == 0 || !strings.Contains(r.Stderr, "lictor takeover") {
		t.Errorf("a network area before the end of the takeover: %+v, %v", r, err)
	}
	harness.Await(t, "all servers to have the same state", func() error {
		var all []struct {
			Name  string
			State string
		}
		r, err := s.CLI(s.Dir, "takeover", "-json", "-http-addr="+s.Addr(harness.HTTPPort))
		if err == nil {
			err = json.Unmarshal([]byte(r.Stdout), &all)
		}
		for _, other := range all {
			if other.State != "same" {
				return fmt.Errorf("%+v", all)
			}
		}
		return err
	})
	var web []struct {
		ServiceID   string
		ModifyIndex int
	}
	harness.Must(t, s.GetJSON("/v1/catalog/service/web", &web))
	if fmt.Sprint(web) != "[{web-1 102} {web-2 103}]" {
		t.Errorf("the services of t1 were registered again: %v", web)
	}
	if _, err := s.Get("/v1/connect/ca/configuration"); err != nil {
		t.Errorf("the configuration of Consul's CA: %v", err)
	}
	r, err := s.CLI(s.Dir, "takeover", "-yes", "-http-addr="+s.Addr(harness.HTTPPort))
	if err != nil || r.Code != 0 {
		t.Fatalf("%+v, %v", r, err)
	}
	if r, err = area(); err != nil || r.Code != 0 {
		t.Errorf("a network area after the end: %+v, %v", r, err)
	}

	// Consul has put the private key of its CA into the state. The cluster gets another CA.
	for _, s := range servers {
		harness.Await(t, "Consul's CA to be gone from "+s.Name, func() error {
			b, err := s.Get("/v1/connect/ca/configuration?stale")
			if err == nil {
				return fmt.Errorf("%s", b)
			}
			return nil
		})
	}
	r, err = s.CLI(s.Dir, "operator", "area", "delete", "-peer-datacenter=elsewhere", "-http-addr="+s.Addr(harness.HTTPPort))
	if err != nil || r.Code != 0 {
		t.Fatalf("%+v, %v", r, err)
	}
	r, err = s.CLI(s.Dir, "secure", "-yes", "-http-addr="+s.Addr(harness.HTTPPort))
	if err != nil || r.Code != 0 {
		t.Fatalf("%+v, %v", r, err)
	}
}

// A server whose log is in raft.db goes on with that file, which old releases of Consul need, until the takeover is finished.
func TestTakeOverAServerWithABoltLog(t *testing.T) {
	t.Parallel()
	dir, c := taken(t, "single-bolt"), harness.NewChecked(t)
	data := filepath.Join(dir, "data")
	s := takeOver(c, "single-bolt", data, 1)
	for range 2 {
		harness.Must(t, s.Start())
		harness.Await(t, "a leader", func() error { _, err := s.Do(http.MethodPut, "/v1/kv/where", []byte(s.Name)); return err })
		_, err := s.Do(http.MethodDelete, "/v1/kv/where", nil)
		harness.Must(t, err)
		expectKeys(t, s, dir)
		_, err = s.Stop(syscall.SIGINT)
		harness.Must(t, err)
	}
	if _, err := os.Stat(filepath.Join(data, "raft", "wal")); !os.IsNotExist(err) {
		t.Errorf("there is a folder wal, too: %v", err)
	}

	harness.Must(t, s.Start())
	harness.Await(t, "a leader", func() error { _, err := s.Do(http.MethodDelete, "/v1/kv/where", nil); return err })
	if r, err := s.CLI(s.Dir, "takeover", "-yes", "-http-addr="+s.Addr(harness.HTTPPort)); err != nil || r.Code != 0 {
		t.Fatalf("%+v, %v", r, err)
	}
	_, err := s.Stop(syscall.SIGINT)
	harness.Must(t, err)
	harness.Must(t, s.Start())
	if _, err := os.Stat(filepath.Join(data, "raft", "raft.db")); !os.IsNotExist(err) {
		t.Errorf("raft.db is still there after a restart: %v", err)
	}
	s.Kill()
	harness.Must(t, s.Start())
	harness.Await(t, "a leader", func() error { _, err := s.Do(http.MethodDelete, "/v1/kv/where", nil); return err })
	expectKeys(t, s, dir)
}

// A server of Consul was killed while eight programs wrote. No acknowledged write is lost.
func TestTakeOverAKilledServer(t *testing.T) {
	t.Parallel()
	dir, c := taken(t, "killed"), harness.NewChecked(t)
	s := takeOver(c, "killed", filepath.Join(dir, "data"), 1)
	harness.Must(t, s.Start())
	b, err := os.ReadFile(filepath.Join(dir, "expected.json"))
	harness.Must(t, err)
	var last struct{ Acknowledged, Sent map[string]string }
	harness.Must(t, json.Unmarshal(b, &last))
	for writer, value := range last.Acknowledged {
		var got []byte
		harness.Await(t, "the key of "+writer, func() (err error) { got, err = s.Get("/v1/kv/kill/" + writer + "?raw"); return err })
		if string(got) != value && string(got) != last.Sent[writer] {
			t.Errorf("%s has written %q, and %q is there", writer, value, got)
		}
	}
}

// A server does not start with data that it would not serve, and changes nothing.
func TestTakeOverIsRefused(t *testing.T) {
	t.Parallel()
	dir, c := taken(t, "single-wal"), harness.NewChecked(t)
	data := filepath.Join(dir, "data")
	s := takeOver(c, "single-wal", data, 1)
	before := raftFiles(t, data)
	harness.Must(t, s.Launch())
	if code, err := s.Wait(); err != nil || code != 1 || !strings.Contains(s.Log().String(), "uses what Lictor does not have: the connect proxy") {
		t.Errorf("exit status %d, %v; log: %s", code, err, s.Log())
	}
	if !maps.Equal(raftFiles(t, data), before) {
		t.Error("the server has changed the data that it refused")
	}

	harness.Must(t, os.WriteFile(filepath.Join(data, "raft", "raft.db"), []byte("x"), 0o600))
	before = raftFiles(t, data)
	harness.Must(t, s.Launch())
	if code, err := s.Wait(); err != nil || code != 1 || !strings.Contains(s.Log().String(), "raft.db is damaged") {
		t.Errorf("with a damaged file: exit status %d, %v; log: %s", code, err, s.Log())
	}
	if !maps.Equal(raftFiles(t, data), before) {
		t.Error("the server has changed the damaged file")
	}
	harness.Must(t, os.RemoveAll(data)) // no test may leave damaged data
}

// raftFiles returns the content of all files below raft.
func raftFiles(t *testing.T, data string) map[string]string {
	t.Helper()
	files := map[string]string{}
	harness.Must(t, filepath.WalkDir(filepath.Join(data, "raft"), func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		files[path] = string(b)
		return err
	}))
	return files
}

// A snapshot of Consul fills a new cluster, which can use everything at once.
func TestRestoreASnapshotOfConsul(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	s.Set(harness.Keys{"bootstrap_expect": 1})
	harness.Must(t, s.Start())
	file, err := filepath.Abs("../testdata/takeover/consul.snap")
	harness.Must(t, err)
	for _, args := range [][]string{{"snapshot", "restore", "-http-addr=" + s.Addr(harness.HTTPPort), file}, {"operator", "area", "create", "-peer-datacenter=elsewhere", "-http-addr=" + s.Addr(harness.HTTPPort)}} {
		r, err := s.CLI(s.Dir, args...)
		if err != nil || r.Code != 0 {
			t.Fatalf("%q: %+v, %v", args, r, err)
		}
	}
	var got []takenKey
	harness.Must(t, s.GetJSON("/v1/kv/a/b/c", &got))
	if len(got) != 1 || got[0].Value != "Mg==" || got[0].ModifyIndex != 1347 {
		t.Errorf("%+v", got)
	}
}

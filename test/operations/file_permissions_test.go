package operations

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// Whatever the umask, what an agent writes is for its user alone, but for what
// others are meant to read.
func TestFileModes(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	a, b := c.AddServer("s1"), c.AddClient("c1")
	for _, each := range []*harness.Agent{a, b} {
		each.Wrap("sh", "-c", `umask 0; exec "$@"`, "sh")
		each.Set(harness.Keys{"log_file": filepath.Join(each.Dir, "log") + "/", "log_level": "DEBUG", "log_rotate_bytes": 1024,
			"pid_file": filepath.Join(each.Dir, "pid")})
		harness.Must(t, each.Put(nil))
		harness.Must(t, os.Mkdir(filepath.Join(each.Dir, "log"), 0o700))
		harness.Configure(t, each, harness.Keys{"encrypt": harness.GossipKey, "addresses": harness.Keys{
			"rpc":  each.IP + " unix://" + filepath.Join(each.Dir, "rpc.sock"),
			"http": each.IP + " unix://" + filepath.Join(each.Dir, "http.sock"),
		}})
	}
	harness.Must(t, c.StartAll())
	for _, args := range [][]string{{"-install", harness.OtherGossipKey}, {"-use", harness.OtherGossipKey}, {"-remove", harness.GossipKey}} {
		r, err := a.CLI(c.Dir, append([]string{"keyring"}, args...)...)
		harness.Must(t, err)
		if r.Code != 0 {
			t.Errorf("keyring %v: %s", args, r.Stderr)
		}
	}
	_, err := a.Do("PUT", "/v1/event/fire/x", []byte("x"))
	harness.Must(t, err)
	modes := func(each *harness.Agent) map[string]fs.FileMode {
		found := map[string]fs.FileMode{}
		harness.WalkLive(t, each.Dir, func(path string, d fs.DirEntry) error {
			st, err := d.Info()
			if err != nil {
				return err
			}
			name, err := filepath.Rel(each.Dir, path)
			found[name] = st.Mode()
			return err
		})
		return found
	}
	check := func(each *harness.Agent) {
		t.Helper()
		found := modes(each)
		want := []string{"data", "data/node-id", "data/serf", "data/serf/local.keyring", "data/serf/local.snapshot", "data/serf/local.encrypted", "pid"}
		if each.Server {
			want = append(want, "data/raft", "data/raft/wal/wal-meta.db", "data/serf/remote.keyring", "data/serf/remote.snapshot", "data/serf/remote.encrypted")
		}
		for _, name := range want {
			if _, ok := found[name]; !ok && (name != "pid" || each.Up()) {
				t.Errorf("%s has no %s: %v", each.Name, name, found)
			}
		}
		logs := 0
		for name, mode := range found {
			most := fs.FileMode(0o700)
			switch {
			case strings.HasPrefix(name, "log/"):
				most = 0o640
				logs++
			case name == "pid":
				most = 0o644
			case name == "rpc.sock", name == "http.sock":
				most = 0o600
			case !mode.IsDir():
				most = 0o600
			}
			if mode.Perm()&^most != 0 {
				t.Errorf("%s of %s has mode %s, want at most %s", name, each.Name, mode, most)
			}
		}
		if logs < 2 {
			t.Errorf("%s has not rotated its log: %v", each.Name, found)
		}
	}
	check(a)
	check(b)
	for _, each := range []*harness.Agent{b, a} { // what is written at the end counts too
		_, err := each.Stop(syscall.SIGTERM)
		harness.Must(t, err)
		check(each)
	}
}

// A symlink where an agent would read or write a file of its own is an error that
// names it, or is replaced: what it points at is neither read nor changed.
func TestSymlinksAreNotFollowed(t *testing.T) {
	t.Parallel()
	const precious = "precious"
	const id = "6a3c1c5e-3b5c-4e0a-9d4e-0c6b8f1d2a37"
	c := harness.NewChecked(t)
	for i, row := range []struct {
		name     string
		link     string // the file in the agent's folder that is a symlink
		content  string // of what it points at; "" is a folder
		keys     harness.Keys
		replaced bool
		runs     bool // the agent starts all the same
	}{
		{"keyring", "data/serf/local.keyring", `["` + harness.OtherGossipKey + `"]`, nil, false, false},
		{"wan-keyring", "data/serf/remote.keyring", `["` + harness.OtherGossipKey + `"]`, nil, false, false},
		{"snapshot", "data/serf/local.snapshot", precious, nil, false, false},
		{"wan-snapshot", "data/serf/remote.snapshot", precious, nil, false, false},
		{"node-id", "data/node-id", id, nil, false, false},
		{"log", "agent.log", precious, harness.Keys{"log_file": "DIR/agent.log"}, false, true},
		{"rpc-socket", "rpc.sock", precious, harness.Keys{"addresses": harness.Keys{"rpc": "unix://DIR/rpc.sock"}}, false, false},
		{"http-socket", "http.sock", precious, harness.Keys{"addresses": harness.Keys{"http": "unix://DIR/http.sock"}}, false, false},
		{"pid", "agent.pid", precious, harness.Keys{"pid_file": "DIR/agent.pid"}, true, true},
		{"marker", "data/serf/local.encrypted", precious, nil, false, false},
		{"log-of-raft", "data/raft", "", nil, false, false},
		{"services", "data/services", "", nil, false, false},
	} {
		t.Run(row.name, func(t *testing.T) {
			a := c.AddServer(fmt.Sprintf("s%d", i))
			a.Alone = true
			harness.Configure(t, a, harness.Keys{"encrypt": harness.GossipKey}, inDir(row.keys, a.Dir))
			harness.Must(t, os.MkdirAll(filepath.Join(a.DataDir(), "serf"), 0o700))
			target, link := filepath.Join(a.Dir, "elsewhere"), filepath.Join(a.Dir, row.link)
			if row.content == "" { // a folder, which other users can change
				harness.Must(t, os.Mkdir(target, 0o700))
				harness.Must(t, os.Chmod(target, 0o777))
			} else {
				harness.Must(t, os.WriteFile(target, []byte(row.content), 0o600))
			}
			harness.Must(t, os.Symlink(target, link))
			if row.runs {
				harness.Must(t, a.Start())
			} else {
				harness.Must(t, a.Launch())
				status, err := a.Wait()
				harness.Must(t, err)
				if status != 1 {
					t.Errorf("exit status %d, want 1", status)
				}
				harness.WantLog(t, a, 0, `Error starting agent: .*`+filepath.Base(row.link)+`.*(?i)sym(bolic )?links?.* not follow`)
				if row.content != "" && strings.Contains(a.Log().String(), row.content) {
					t.Error("what the symlink points at is in the log")
				}
			}
			st, err := os.Lstat(link)
			harness.Must(t, err)
			if is := st.Mode()&fs.ModeSymlink != 0; is == row.replaced {
				t.Errorf("it is a symlink: %t, replaced: %t", is, row.replaced)
			}
			if row.content == "" {
				inside, err := os.ReadDir(target)
				harness.Must(t, err)
				if len(inside) > 0 {
					t.Errorf("%s was written into the folder that it points at", inside)
				}
				return
			}
			b, err := os.ReadFile(target)
			harness.Must(t, err)
			if string(b) != row.content {
				t.Errorf("what it points at is %q now", b)
			}
			a.Kill()
		})
	}
}

// inDir puts an agent's folder into values that have DIR in them.
func inDir(k harness.Keys, dir string) harness.Keys {
	out := harness.Keys{}
	for name, v := range k {
		switch v := v.(type) {
		case string:
			out[name] = strings.ReplaceAll(v, "DIR", dir)
		case harness.Keys:
			out[name] = inDir(v, dir)
		}
	}
	return out
}

// A server whose folders are all on other disks creates a cluster, restores a snapshot and restarts. Its files stay on those disks.
func TestFoldersOnOtherDisks(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	a := c.AddServer("s1")
	harness.Configure(t, a, harness.Keys{"bootstrap_expect": 1, "authority": harness.Keys{"enabled": true}})
	harness.Must(t, os.MkdirAll(a.DataDir(), 0o700))
	folders, disks := strings.Fields("authority checks checks/state raft raft/snapshots raft/wal serf services"), map[string]string{}
	for _, name := range folders {
		disks[name] = t.TempDir()
		harness.Must(t, os.Chmod(disks[name], 0o755))
		harness.Must(t, os.Mkdir(filepath.Join(disks[name], "lost+found"), 0))
		harness.Must(t, os.Symlink(disks[name], filepath.Join(a.DataDir(), name)))
	}
	harness.Must(t, c.StartAll())
	put := func(path, body string) {
		t.Helper()
		_, err := a.Do("PUT", path, []byte(body))
		harness.Must(t, err)
	}
	put("/v1/agent/service/register", `{"Name": "web", "Check": {"TTL": "1h"}}`)
	put("/v1/agent/check/pass/service:web", "")
	put("/v1/kv/colour", "marigold")
	snapshot, err := a.Get("/v1/snapshot")
	harness.Must(t, err)
	put("/v1/kv/colour", "primrose")
	put("/v1/snapshot", string(snapshot))
	harness.Must(t, a.Restart())

	for path, want := range map[string]string{"/v1/kv/colour?raw": "marigold", "/v1/agent/checks": `"passing"`} {
		harness.Must(t, harness.Poll(path, func() error {
			if got, err := a.Get(path); !strings.Contains(string(got), want) {
				return fmt.Errorf("%s: %v", got, err)
			}
			return nil
		}))
	}
	for _, complaint := range []string{"damaged", "other users"} {
		if strings.Contains(a.Log().String(), complaint) {
			t.Errorf("the log has %q", complaint)
		}
	}
	for name, disk := range disks {
		target, _ := os.Readlink(filepath.Join(a.DataDir(), name))
		if entries, _ := os.ReadDir(disk); target != disk || len(entries) < 2 {
			t.Errorf("%s leads to %q, and its disk has %v", name, target, entries)
		}
	}

	harness.Must(t, os.Chmod(disks["serf"], 0o777))
	file := filepath.Join(t.TempDir(), "agent.hcl")
	harness.Must(t, os.WriteFile(file, fmt.Appendf(nil, "data_dir = %q", a.DataDir()), 0o600))
	if r, err := a.CLI(c.Dir, "validate", "-partial", file); !strings.Contains(r.Stderr, "serf is a symlink") {
		t.Errorf("validate does not name a folder that everybody can change: %+v, %v", r, err)
	}
}

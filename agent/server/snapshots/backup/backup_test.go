package backup

import (
	"bytes"
	"context"
	"crypto/fips140"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// cluster is a state machine whose log is always committed, and the backups of its leader.
type cluster struct {
	*Backups
	t       *testing.T
	machine *fsm.FSM
	index   atomic.Uint64
	s       Settings
}

func newCluster(t *testing.T, dir string) *cluster {
	machine := fsm.New(hclog.NewNullLogger())
	c := &cluster{t: t, machine: machine, s: Settings{Interval: time.Hour, Keep: 2, Path: dir}}
	c.elect()
	return c
}

// elect replaces the leader by one that knows only the state.
func (c *cluster) elect() {
	c.Backups = New(Config{
		Datacenter: "dc1", Node: "s1", TempDir: c.t.TempDir(), State: c.machine.State, Log: hclog.NewNullLogger(),
		Save: func(context.Context) (uint64, io.ReadCloser, error) { return c.archived(c.snapshot()) },
		WriteNote: func(_ context.Context, n state.Backups) error {
			c.apply(n.Change())
			return nil
		},
		MayWriteNote: func() bool { return true },
		Others:       func() []Server { return nil },
	})
	c.Use(c.s)
}

type sink struct {
	raft.SnapshotSink
	buf bytes.Buffer
}

func (s *sink) Write(p []byte) (int, error) { return s.buf.Write(p) }
func (s *sink) Close() error                { return nil }

func (c *cluster) snapshot() []byte {
	snapshot, err := c.machine.Snapshot()
	must(c.t, err)
	defer snapshot.Release()
	var s sink
	must(c.t, snapshot.Persist(&s))
	return s.buf.Bytes()
}

func (c *cluster) archived(data []byte) (uint64, io.ReadCloser, error) {
	index := c.index.Add(1)
	var b bytes.Buffer
	err := archive.Write(&b, &raft.SnapshotMeta{Index: index, Term: 1, Size: int64(len(data))}, bytes.NewReader(data), true)
	return index, io.NopCloser(&b), err
}

func (c *cluster) restore(saved []byte) {
	var merged bytes.Buffer
	_, err := fsm.Merge(&merged, bytes.NewReader(saved), c.machine.State().Snapshot(), false, c.index.Load())
	must(c.t, err)
	must(c.t, c.machine.Restore(io.NopCloser(&merged)))
}

// restart loads the state from a snapshot, as a server does at its start.
func (c *cluster) restart() {
	must(c.t, c.machine.Restore(io.NopCloser(bytes.NewReader(c.snapshot()))))
	c.elect()
}

// backUp makes a backup, although none is due, and returns the note.
func (c *cluster) backUp(ctx context.Context) state.Backups {
	must(c.t, c.updateNote(ctx, func(n *state.Backups) { n.Target = "" }))
	c.step(ctx, c.s)
	return c.machine.State().Backups()
}

func (c *cluster) latest() string {
	list, err := c.list(c.t.Context(), c.s, &wire.SnapshotRequest{})
	must(c.t, err)
	name, _ := latest(list, ownHistory{c.machine.State().Backups(), c.machine.State().WasRestored()})
	return name
}

func namesIn(t *testing.T, dir string) (names []string) {
	entries, err := os.ReadDir(dir)
	must(t, err)
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// faulty is a folder with something in the way.
type faulty struct {
	folder
	writing  func(w io.Writer, whole []byte) error
	renaming error
}

func (f faulty) put(ctx context.Context, name string, write func(io.Writer) error) error {
	if f.writing == nil {
		return f.folder.put(ctx, name, write)
	}
	var whole bytes.Buffer
	return errors.Join(write(&whole), f.folder.put(ctx, name, func(w io.Writer) error { return f.writing(w, whole.Bytes()) }))
}

func (f faulty) rename(ctx context.Context, from, to string) error {
	if f.renaming != nil {
		return f.renaming
	}
	return f.folder.rename(ctx, from, to)
}

func (f faulty) remove(ctx context.Context, name string) error {
	if ctx.Err() != nil { // the leader is dead
		return ctx.Err()
	}
	return f.folder.remove(ctx, name)
}

func (c *cluster) writeTo(f faulty) {
	f.folder = folder(c.s.Path)
	c.open = func(context.Context, Settings) (store, error) { return f, nil }
}

const accessKey, secretKey = "AKIATESTACCESSKEY123", "the-secret-key-of-the-test"

const sessionToken = "IQoJb3JpZ2luX2VjEXAMPLE/the+session+token+of+the+test/0123456789abcdef=="

// useTestCredentials leaves Amazon's library no other place to look for anything.
func (c *cluster) useTestCredentials() {
	none := filepath.Join(c.t.TempDir(), "none")
	for name, value := range map[string]string{
		"AWS_ACCESS_KEY_ID": accessKey, "AWS_SECRET_ACCESS_KEY": secretKey, "AWS_EC2_METADATA_DISABLED": "true", "AWS_MAX_ATTEMPTS": "1",
		"AWS_CONFIG_FILE": none, "AWS_SHARED_CREDENTIALS_FILE": none, "AWS_PROFILE": "", "AWS_SESSION_TOKEN": sessionToken,
		"AWS_CA_BUNDLE": "", "AWS_ENDPOINT_URL": "", "AWS_ENDPOINT_URL_S3": "",
	} {
		c.t.Setenv(name, value)
	}
}

// useBucket sends the backups to a handler.
func (c *cluster) useBucket(handler http.HandlerFunc) *httptest.Server {
	c.useTestCredentials()
	server := httptest.NewServer(handler)
	c.t.Cleanup(server.Close)
	c.s = Settings{Interval: time.Hour, Keep: 1, Bucket: "b", Endpoint: server.URL, Region: "r"}
	return server
}

func TestFaultsInTheWayOfABackup(t *testing.T) {
	half := func(err error) func(io.Writer, []byte) error {
		return func(w io.Writer, whole []byte) error { w.Write(whole[:len(whole)/2]); return err }
	}
	for _, test := range []struct {
		name string
		set  func(c *cluster, die func())
		says string // "" if the leader dies, and so says nothing
	}{
		{"a full disk", func(c *cluster, _ func()) { c.writeTo(faulty{writing: half(syscall.ENOSPC)}) }, syscall.ENOSPC.Error()},
		{"a disk that loses the end", func(c *cluster, _ func()) { c.writeTo(faulty{writing: half(nil)}) }, "read the backup back"},
		{"a disk that changes a bit", func(c *cluster, _ func()) {
			c.writeTo(faulty{writing: func(w io.Writer, whole []byte) error {
				whole[len(whole)/2] ^= 1
				_, err := w.Write(whole)
				return err
			}})
		}, "read the backup back"},
		{"an old backup in place of the new one", func(c *cluster, _ func()) {
			old, err := os.ReadFile(filepath.Join(c.s.Path, c.latest()))
			must(c.t, err)
			c.writeTo(faulty{writing: func(w io.Writer, _ []byte) error { _, err := w.Write(old); return err }})
		}, "it contains the snapshot with index"},
		{"a folder that refuses the name", func(c *cluster, _ func()) { c.writeTo(faulty{renaming: os.ErrPermission}) }, "permission denied"},
		{"a state that no restore can read", func(c *cluster, _ func()) {
			c.cfg.Save = func(context.Context) (uint64, io.ReadCloser, error) {
				return c.archived(append(c.snapshot(), 99, 0xc1))
			}
		}, "read the backup back"},
		{"a wrong credential", func(c *cluster, _ func()) {
			c.useBucket(func(w http.ResponseWriter, _ *http.Request) {
				http.Error(w, "<Error><Code>InvalidAccessKeyId</Code><Message>"+accessKey+" "+secretKey+"</Message></Error>", http.StatusForbidden)
			})
		}, "403 Forbidden (InvalidAccessKeyId): check the credentials"},
		{"a bucket that is away", func(c *cluster, _ func()) {
			c.useBucket(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		}, "cannot be reached"},
		{"a bucket that hangs", func(c *cluster, die func()) {
			c.useBucket(func(_ http.ResponseWriter, r *http.Request) { die(); <-r.Context().Done() })
		}, ""},
		{"a leader that dies in the middle", func(c *cluster, die func()) {
			c.writeTo(faulty{writing: func(w io.Writer, whole []byte) error { die(); return half(context.Canceled)(w, whole) }})
		}, ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			dir := t.TempDir()
			c := newCluster(t, dir)
			c.s.Keep = 1
			good, settings := c.backUp(t.Context()), c.s
			ctx, die := context.WithCancel(t.Context())
			defer die()
			test.set(c, die)
			n := c.backUp(ctx)
			c.busy <- struct{}{} // what the dead leader has begun is over
			if !strings.Contains(n.Error, test.says) || strings.Contains(n.Error, accessKey) || strings.Contains(n.Error, secretKey) {
				t.Errorf("the note says %q, want %q", n.Error, test.says)
			}
			c.s = settings
			c.elect()
			if n.Newest != good.Newest || c.latest() != good.Newest || good.Newest == "" {
				t.Fatalf("the newest is %q and the latest %q, want %q", n.Newest, c.latest(), good.Newest)
			}
			n = c.backUp(t.Context())
			if got := namesIn(t, dir); n.Error != "" || n.Newest == good.Newest || !slices.Equal(got, []string{n.Newest}) {
				t.Errorf("without the fault, the note is %+v, and the folder has %q", n, got)
			}
		})
	}
}

func TestKeepDeletesOnlyOurOwn(t *testing.T) {
	dir := t.TempDir()
	c := newCluster(t, dir)
	first := c.backUp(t.Context())
	want := []string{"notes.txt", first.Newest + ".copy", strings.Replace(first.Newest, "dc1", "dc1-b", 1), strings.Replace(first.Newest, first.Cluster, "000000000000", 1)}
	for _, name := range want {
		must(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	want = append(want, c.backUp(t.Context()).Newest, c.backUp(t.Context()).Newest)
	if slices.Sort(want); !slices.Equal(namesIn(t, dir), want) {
		t.Errorf("the folder has %q, want %q", namesIn(t, dir), want)
	}
}

func TestANewClusterWaitsForItsRestore(t *testing.T) {
	dir := t.TempDir()
	old := newCluster(t, dir)
	last := old.backUp(t.Context()).Newest
	c := newCluster(t, dir)
	c.s.Keep = 1
	c.backUp(t.Context())
	c.restore(c.snapshot()) // its own data changes nothing
	c.backUp(t.Context())
	if problem := c.Problem(); problem == nil || !strings.Contains(problem.Error, "restore latest") || len(namesIn(t, dir)) != 1 || c.latest() != last {
		t.Fatalf("the problem is %+v, the folder has %q, and the latest is %q", problem, namesIn(t, dir), c.latest())
	}
	c.restore(old.snapshot())
	c.backUp(t.Context())
	own := c.backUp(t.Context()).Newest
	if got := namesIn(t, dir); c.Problem() != nil || len(got) != 2 || !slices.Contains(got, last) || c.latest() != own {
		t.Errorf("after the restore, the problem is %+v, the folder has %q, and the latest is %q", c.Problem(), got, c.latest())
	}
}

func TestLatest(t *testing.T) {
	at := func(hour int) time.Time { return time.Date(2030, 1, 1, hour, 0, 0, 0, time.UTC) }
	// The name of a backup is its cluster, its index and its hour, and "r" if the cluster was restored. This cluster is "c", since 5:00.
	for _, test := range []struct{ why, backups, missing, want string }{
		{"a leader's clock was ahead", "c19 c26", "", "c26"},
		{"a trial runs beside this cluster, or this is an empty standby and the lost cluster had been restored", "t98r c16", "", ""},
		{"the lost cluster was restored from an older one", "b33r a22 a11", "", "b33r"},
		{"the old files have come after this cluster's first backup", "c16 a22", "", ""},
		{"an empty cluster has followed the good one", "b13 a22", "", ""},
		{"a trial ran beside the lost cluster", "t44r a33 t22r", "", ""},
		{"a server does not answer", "a11", "s2", ""},
	} {
		list := &wire.BackupList{Missing: strings.Fields(test.missing)}
		for name := range strings.FieldsSeq(test.backups) {
			list.Backups = append(list.Backups, wire.Backup{Name: name, Cluster: name[:1], Index: uint64(name[1]), Time: at(int(name[2] - '0')), Restored: len(name) > 3})
		}
		if got, err := latest(list, ownHistory{Backups: state.Backups{Cluster: "c", Since: at(5)}}); got != test.want || (err != nil) != (got == "") {
			t.Errorf("%s: got %q and %v, want %q", test.why, got, err, test.want)
		}
	}
}

func TestTheScheduleOutlivesALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, begin := newCluster(t, t.TempDir()), time.Now()
		leadFor := func(d time.Duration) time.Duration {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			c.Lead(ctx)
			return c.machine.State().Backups().LastGood.Sub(begin)
		}
		for _, want := range []time.Duration{0, time.Hour, time.Hour, 2 * time.Hour} {
			c.elect()
			if got := leadFor(35 * time.Minute); got != want || c.Problem() != nil {
				t.Fatalf("after %s, the last backup is that of %s, want %s. Problem: %+v", time.Since(begin), got, want, c.Problem())
			}
		}
		hang := make(chan struct{})
		defer close(hang)
		c.writeTo(faulty{writing: func(io.Writer, []byte) error { <-hang; return syscall.EIO }})
		if leadFor(99 * time.Minute); c.Problem() != nil {
			t.Errorf("before two intervals have passed: %+v", c.Problem())
		}
		if leadFor(61 * time.Minute); c.Problem() == nil || !strings.Contains(c.Problem().Error, "did not accept the backup") {
			t.Errorf("with a disk that hangs: %+v", c.Problem())
		}
		c.Use(Settings{})
		if leadFor(time.Minute); c.Problem() != nil {
			t.Errorf("with backups off: %+v", c.Problem())
		}
	})
}

func TestEncryptedBackups(t *testing.T) {
	if fips140.Enforced() {
		t.Skip("age uses algorithms that FIPS 140-3 does not approve; make test-long runs it")
	}
	//lint:ignore SA1019 operators have such keys
	classic, err := age.GenerateX25519Identity()
	must(t, err)
	hybrid, err := age.GenerateHybridIdentity()
	must(t, err)
	//lint:ignore SA1019 operators have such keys
	second, err := age.GenerateX25519Identity()
	must(t, err)
	for public, privates := range map[string][]age.Identity{
		classic.Recipient().String():                                      {classic},
		hybrid.Recipient().String():                                       {hybrid},
		classic.Recipient().String() + "\n" + second.Recipient().String(): {classic, second},
	} {
		c := newCluster(t, filepath.Join(t.TempDir(), "new"))
		c.s.EncryptTo = public
		file, err := os.Open(filepath.Join(c.s.Path, c.backUp(t.Context()).Newest))
		must(t, err)
		defer file.Close()
		for _, private := range privates {
			_, err = file.Seek(0, io.SeekStart)
			must(t, err)
			plain, err := age.Decrypt(file, private)
			must(t, err)
			_, err = archive.Check(plain)
			must(t, err)
		}
		if info, err := file.Stat(); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("the file is %v, %v", info, err)
		}
		c.writeTo(faulty{writing: func(w io.Writer, whole []byte) error { _, err := w.Write(whole[:len(whole)-1]); return err }})
		if n := c.backUp(t.Context()); !strings.Contains(n.Error, "read the backup back") {
			t.Errorf("without its last byte: %+v", n)
		}
	}
}

package hostile

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// The full size of the attacks below is for make soak.
var (
	queries = flag.Int("queries", 60, "blocking queries of TestMemoryOfRequests")
	state   = flag.Int("state", 66, "MiB that the hostile archives of TestHostileSnapshots unpack to")
	honest  = flag.Int("honest", 4, "MiB of the honest snapshot that TestHostileSnapshots restores")
)

// memoryServer is a strict server whose heap is looked at, and a client's certificate for it.
func memoryServer(t *testing.T, more ...harness.Keys) (*harness.Agent, *rpcclient.Pool, rpcclient.Target) {
	t.Helper()
	ca := harness.MustCA(t, "CA")
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	harness.Configure(t, s, append([]harness.Keys{{"encrypt": harness.GossipKey, "bootstrap": true, "enable_debug": true}, harness.TLSFiles,
		harness.VerifyKeys(true, true, true)}, more...)...)
	harness.PutTLSFiles(t, s, harness.Issue(t, ca, "server.dc1.consul"), ca)
	s.Env("GOMEMLIMIT=1GiB") // the budget for requests is a quarter of that
	harness.Must(t, s.Start())
	harness.Must(t, s.RPC())
	return s, harness.DialAs(t, ca, "client.dc1.consul"), rpcclient.Target{Addr: s.Addr(harness.RPCPort), Datacenter: "dc1", Name: "s1"}
}

// heap is the agent's heap without garbage.
func heap(t *testing.T, a *harness.Agent) int64 {
	t.Helper()
	profile, err := a.Get("/debug/pprof/heap?gc=1&debug=1")
	harness.Must(t, err)
	_, rest, _ := strings.Cut(string(profile), "\n# HeapAlloc = ")
	var n int64
	if _, err := fmt.Sscan(rest, &n); err != nil {
		t.Fatalf("no heap figure: %.100s", profile)
	}
	return n
}

// A client's certificate is enough to have a server keep many large requests: while it waits
// for what they ask, and while it waits for its peer to read an answer.
func TestMemoryOfRequests(t *testing.T) {
	t.Parallel()
	s, pool, target := memoryServer(t)
	before := heap(t, s)
	ctx, cancel := context.WithCancel(t.Context())
	var refused atomic.Int64
	var calls sync.WaitGroup
	key := strings.Repeat("x", 1_000_000)
	for sent := 0; sent < *queries; {
		for range min(25, *queries-sent) { // a request must arrive within 10 s, also on a busy machine
			sent++
			calls.Go(func() {
				for ctx.Err() == nil { // one that did not arrive in time is sent again
					err := pool.Call(ctx, target, "KVS.Get", map[string]any{
						"Datacenter": "dc1", "Key": key, "MinQueryIndex": 1 << 40, "MaxQueryTime": 10 * time.Minute,
					}, nil)
					if err != nil && strings.Contains(err.Error(), string(wire.ErrNoMemory)) {
						refused.Add(1)
						return
					}
				}
			})
		}
		harness.Await(t, "the queries to wait or to be refused", func() error {
			waiting, err := gauge(s, "rpc.queries_blocking")
			if n := waiting + refused.Load(); err == nil && n < int64(sent) {
				err = fmt.Errorf("%d of %d are", n, sent)
			}
			return err
		})
	}
	grown := heap(t, s) - before
	t.Logf("%d queries of 1 MB: %d refused, the heap has grown by %d MiB, the server has taken %d MiB at most", *queries, refused.Load(), grown>>20, harness.PeakMemory(t, s)>>20)
	if grown > (64+32)<<20 { // what all waiting requests may take, and buffers
		t.Errorf("the heap has grown by %d MiB", grown>>20)
	}
	cancel()
	calls.Wait()
	harness.Must(t, s.RPC())
}

// gauge is a figure of the agent's metrics.
func gauge(a *harness.Agent, name string) (int64, error) {
	var m struct {
		Gauges []struct {
			Name  string
			Value float64
		}
	}
	if err := a.GetJSON("/v1/agent/metrics", &m); err != nil {
		return 0, err
	}
	for _, g := range m.Gauges {
		if strings.HasSuffix(g.Name, "."+name) {
			return int64(g.Value), nil
		}
	}
	return 0, nil // not set yet
}

// memorySink takes a snapshot of a state machine.
type memorySink struct{ bytes.Buffer }

func (*memorySink) ID() string    { return "test" }
func (*memorySink) Cancel() error { return nil }
func (*memorySink) Close() error  { return nil }

// pack makes an archive of a state.
func pack(t *testing.T, size int64, state io.Reader) []byte {
	t.Helper()
	var packed bytes.Buffer
	meta := &raft.SnapshotMeta{Version: raft.SnapshotVersionMax, ID: "1-1-1", Index: 1000, Term: 1, Size: size}
	harness.Must(t, archive.Write(&packed, meta, state, false))
	return packed.Bytes()
}

type zeroReader struct{}

func (zeroReader) Read(b []byte) (int, error) {
	clear(b)
	return len(b), nil
}

// honestArchive is a snapshot of a state with so many MiB in its values.
func honestArchive(t *testing.T, mib int) []byte {
	t.Helper()
	machine := fsm.New(hclog.NewNullLogger())
	for i := range 2 * mib {
		value := make([]byte, 512<<10)
		rand.Read(value)
		p, err := machine.Encode(fsm.KVS, &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: fmt.Sprintf("restored/%d", i), Value: value}})
		harness.Must(t, err)
		if err, ok := machine.Apply(&raft.Log{Index: uint64(i + 1), Type: raft.LogCommand, Data: p.Entries[0]}).(error); ok {
			t.Fatal(err)
		}
	}
	snapshot, err := machine.Snapshot()
	harness.Must(t, err)
	var sink memorySink
	harness.Must(t, snapshot.Persist(&sink))
	return pack(t, int64(sink.Len()), &sink)
}

// A small archive that unpacks to a large state of rubbish is refused. An
// honest one is restored, alone, and nothing of it stays in data_dir, even if the server is
// killed meanwhile.
func TestHostileSnapshots(t *testing.T) {
	t.Parallel()
	s, _, _ := memoryServer(t)
	size := int64(*state) << 20
	bomb := pack(t, size, io.LimitReader(zeroReader{}, size))
	var uploads sync.WaitGroup
	for range 2 {
		uploads.Go(func() {
			_, err := s.Do(http.MethodPut, "/v1/snapshot", bomb)
			if err == nil || !strings.Contains(err.Error(), "nothing was changed") && !strings.Contains(err.Error(), "restoring another snapshot") {
				t.Errorf("an archive of %d KB with %d MiB of state: %v", len(bomb)>>10, *state, err)
			}
		})
	}
	uploads.Wait()
	t.Logf("two archives of %d KB with %d MiB of state: the server has taken %d MiB at most", len(bomb)>>10, *state, harness.PeakMemory(t, s)>>20)
	if left := inDataDir(t, s); left != "" {
		t.Errorf("there is still %s", left)
	}

	good := honestArchive(t, *honest)
	half, err := net.Dial("tcp", s.Addr(harness.HTTPPort))
	harness.Must(t, err)
	defer half.Close()
	_, err = fmt.Fprintf(half, "PUT /v1/snapshot HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", len(good), good[:len(good)/2])
	harness.Must(t, err)
	harness.Await(t, "the restore to begin", func() error {
		if inDataDir(t, s) == "" {
			return errors.New("it has not")
		}
		return nil
	})
	if _, err := s.Do(http.MethodPut, "/v1/snapshot", good); err == nil || !strings.Contains(err.Error(), "restoring another snapshot") {
		t.Errorf("a second restore: %v", err)
	}
	s.Kill()
	harness.Must(t, s.Start())
	if left := inDataDir(t, s); left != "" {
		t.Errorf("after a crash there is still %s", left)
	}
	harness.Must(t, s.RPC())
	for _, what := range []string{"an empty state", "the same state"} { // which is there until the new one is
		_, err = s.Do(http.MethodPut, "/v1/snapshot", good)
		harness.Must(t, err)
		t.Logf("%d MiB restored over %s: the server has taken %d MiB at most", *honest, what, harness.PeakMemory(t, s)>>20)
	}
	value, err := s.Get("/v1/kv/restored/7?raw")
	if err != nil || len(value) != 512<<10 {
		t.Errorf("the restored key has %d bytes, %v", len(value), err)
	}
	if left := inDataDir(t, s); left != "" {
		t.Errorf("after a restore there is still %s", left)
	}
}

// inDataDir is a file or folder in data_dir that a restore has made, "" if there is none.
func inDataDir(t *testing.T, a *harness.Agent) string {
	t.Helper()
	for _, pattern := range []string{"restore", "snapshot-*.tmp"} {
		found, err := filepath.Glob(filepath.Join(a.DataDir(), pattern))
		harness.Must(t, err)
		if len(found) > 0 {
			return found[0]
		}
	}
	return ""
}

// Blocking queries need no rights, and hold their memory for minutes. They leave room for the writes of the same agent.
func TestWaitingReadsLeaveMemoryForWrites(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, pool, target := memoryServer(t)
	ctx, cancel := context.WithCancel(t.Context())
	var ended atomic.Int64
	var calls sync.WaitGroup
	defer calls.Wait()
	defer cancel()
	// The server counts about half a MiB for each query, and all of them may take 64 MiB.
	const sent = 300
	query := map[string]any{
		"Datacenter": "dc1", "Key": "k", "MinQueryIndex": 1 << 40, "MaxQueryTime": 10 * time.Minute, "Junk": make([]struct{}, 1000),
	}
	for range sent {
		calls.Go(func() {
			pool.Call(ctx, target, "KVS.Get", query, nil)
			ended.Add(1)
		})
	}
	harness.Await(t, "the queries to wait or to be refused", func() error {
		waiting, err := gauge(s, "rpc.queries_blocking")
		if err == nil && (waiting == 0 || waiting+ended.Load() < sent) {
			err = fmt.Errorf("%d wait, and %d have ended", waiting, ended.Load())
		}
		return err
	})
	write := &wire.KVSRequest{Datacenter: "dc1", Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "large", Value: make([]byte, 512<<10)}}
	harness.Must(t, pool.Call(ctx, target, "KVS.Apply", write, nil))
}

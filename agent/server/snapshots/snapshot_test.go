package snapshots_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/agent/server/snapshots"
	"lictor/agent/server/snapshots/archive"
	"lictor/agent/server/snapshots/backup"
	"lictor/internal/memory"
	"lictor/rpc"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// exchange serves the snapshot exchange of a server on a port of its own.
type exchange struct {
	*snapshots.Snapshots
	addr string
	temp string
	// relay is the address of the leader, if the server is behind it.
	relay atomic.Pointer[string]
	// free is the free memory of the server, or 0 for that of this machine.
	free atomic.Uint64
}

var asServer = rpcserver.Peer{Identity: tlsutil.Identity{Role: tlsutil.RoleServer}}

// serveSnapshots starts the exchange of n. Every caller counts as peer.
func serveSnapshots(t *testing.T, n *servertest.RaftServer, peer rpcserver.Peer, dial func(ctx context.Context, dc, addr string) (net.Conn, error), ln net.Listener) *exchange {
	t.Helper()
	e := &exchange{temp: t.TempDir()}
	e.relay.Store(new(""))
	e.Snapshots = snapshots.New(snapshots.Config{
		Datacenter: "dc1", NodeID: n.ID, Raft: n.Node, FSM: n.FSM, Dial: dial, Restored: n.Duties.Restored, DataDir: e.temp,
		HoldTimeout: 100 * time.Millisecond, Log: hclog.NewNullLogger(),
		Relay: func() (string, context.Context) { return *e.relay.Load(), t.Context() },
		NewMeter: func() *memory.Meter {
			if free := e.free.Load(); free > 0 {
				debug.FreeOSMemory() // what earlier tests have left would count as free, too
				return memory.MeterFor(free)
			}
			return memory.NewMeter()
		},
		Servers: func(dc string) []string {
			if dc == "dc2" {
				return []string{"gone", "there"}
			}
			return nil
		},
	})
	if ln == nil {
		var err error
		if ln, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			t.Fatal(err)
		}
	}
	e.addr = ln.Addr().String()
	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			go e.Serve(conn, peer)
		}
	}()
	t.Cleanup(func() { ln.Close(); e.Close() })
	return e
}

func dialTCP(ctx context.Context, _, addr string) (net.Conn, error) {
	var d net.Dialer
	return d.DialContext(ctx, "tcp", addr)
}

func dialNobody(_ context.Context, _, addr string) (net.Conn, error) {
	return nil, errors.New("nobody at " + addr)
}

func (e *exchange) call(t *testing.T, req *wire.SnapshotRequest, in io.Reader) ([]byte, *wire.SnapshotResponse, error) {
	t.Helper()
	conn, err := dialTCP(t.Context(), "", e.addr)
	if err != nil {
		t.Fatal(err)
	}
	return exchangeOver(t, conn, req, in)
}

func exchangeOver(t *testing.T, conn net.Conn, req *wire.SnapshotRequest, in io.Reader) ([]byte, *wire.SnapshotResponse, error) {
	t.Helper()
	resp, out, err := snapshots.Call(t.Context(), conn, req, in)
	if err != nil {
		return nil, nil, err
	}
	defer out.Close()
	b, err := io.ReadAll(out)
	return b, resp, err
}

func TestASnapshotIsSavedAndRestored(t *testing.T) {
	t.Parallel()
	c := servertest.NewRaftCluster(t)
	n := c.First(nil)
	e := serveSnapshots(t, n, asServer, dialTCP, nil)
	n.Put(t, "key", "old")
	if _, err := n.Apply(t.Context(), fsm.Area, &wire.AreaRequest{Area: wire.Area{ID: "a1", PeerDatacenter: "dc2"}}); err != nil {
		t.Fatal(err)
	}
	saved, resp, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotSave}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if resp.Index == 0 || !resp.KnownLeader {
		t.Errorf("answered %+v", resp)
	}
	a, err := archive.Open(bytes.NewReader(saved), t.TempDir(), 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	if a.Meta.Index != resp.Index {
		t.Errorf("the archive ends with entry %d, and the answer says %d", a.Meta.Index, resp.Index)
	}
	if !a.Shared {
		t.Error("Consul would refuse the archive")
	}
	a.Close()

	n.Put(t, "key", "new")
	n.Session(t, "00000000-0000-0000-0000-000000000001", "")
	before := n.LastIndex()
	if _, _, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotRestore}, bytes.NewReader(saved)); err != nil {
		t.Fatal(err)
	}
	if got := n.Get(t, "key"); got != "old" {
		t.Errorf("restored %q", got)
	}
	if n.LastIndex() <= before {
		t.Error("the index went backwards")
	}
	expect.Eventually(t, "the leader begins anew", func() bool { return strings.Count(n.Log.String(), "this server is now the leader") == 2 })
	n.Put(t, "key", "newer")

	// The same works from within the process.
	_, out, err := e.Do(t.Context(), &wire.SnapshotRequest{Op: wire.SnapshotSave}, nil)
	if err != nil {
		t.Fatal(err)
	}
	again, err := io.ReadAll(out)
	if err := errors.Join(err, out.Close()); err != nil {
		t.Fatal(err)
	}
	if _, out, err = e.Do(t.Context(), &wire.SnapshotRequest{Op: wire.SnapshotRestore}, bytes.NewReader(again)); err != nil {
		t.Fatal(err)
	}
	out.Close()
	if got := n.Get(t, "key"); got != "newer" {
		t.Errorf("restored %q", got)
	}
	if left, _ := os.ReadDir(e.temp); len(left) > 0 {
		t.Errorf("left %s behind", left[0].Name())
	}
}

// An archive that cannot be restored changes nothing, and the caller gets the reason.
func TestASnapshotThatCannotBeRestored(t *testing.T) {
	t.Parallel()
	c := servertest.NewRaftCluster(t)
	n := c.First(nil)
	e := serveSnapshots(t, n, asServer, dialTCP, nil)
	n.Put(t, "key", "value")
	good, _, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotSave}, nil)
	if err != nil {
		t.Fatal(err)
	}
	// The archive is valid, but the state in it is not.
	state := func(change func([]byte) []byte) []byte {
		a, err := archive.Open(bytes.NewReader(good), t.TempDir(), 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		defer a.Close()
		r := a.State()
		b, _ := io.ReadAll(r)
		b = change(b)
		meta := a.Meta
		meta.Size = int64(len(b))
		var out bytes.Buffer
		if err := archive.Write(&out, &meta, bytes.NewReader(b), false); err != nil {
			t.Fatal(err)
		}
		return out.Bytes()
	}
	before := n.LastIndex()
	for name, c := range map[string]struct {
		b    []byte
		want string
	}{
		"junk":               {[]byte("junk"), "failed to decompress snapshot"},
		"nothing":            {nil, "failed to decompress snapshot"},
		"half of it":         {good[:len(good)/2], "unexpected EOF"},
		"half of a record":   {state(func(b []byte) []byte { return b[:len(b)-1] }), "nothing was changed"},
		"an unknown record":  {state(func(b []byte) []byte { return append(b, 99, 0x80) }), "type 99"},
		"no state at all":    {state(func([]byte) []byte { return []byte("something else") }), "it does not begin like one"},
		"a megabyte of junk": {bytes.Repeat([]byte("junk"), 1<<20), "failed to decompress snapshot"},
	} {
		_, _, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotRestore}, bytes.NewReader(c.b))
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
	if _, _, err := e.call(t, &wire.SnapshotRequest{Op: 7}, nil); err == nil || !strings.Contains(err.Error(), "unknown snapshot operation 7") {
		t.Errorf("operation 7: %v", err)
	}
	if n.LastIndex() != before || n.Get(t, "key") != "value" {
		t.Error("something was changed")
	}
	if left, _ := os.ReadDir(e.temp); len(left) > 0 {
		t.Errorf("left %s behind", left[0].Name())
	}
}

func TestWhoMaySaveAndRestore(t *testing.T) {
	t.Parallel()
	c := servertest.NewRaftCluster(t)
	n := c.First(nil)
	for role, may := range map[tlsutil.Role]bool{
		tlsutil.RoleNone: false, tlsutil.RoleClient: true, tlsutil.RoleCLI: true, tlsutil.RoleServer: true, tlsutil.RoleRemoteServer: true,
	} {
		e := serveSnapshots(t, n, rpcserver.Peer{Identity: tlsutil.Identity{Role: role}}, dialTCP, nil)
		for op, want := range map[int]string{wire.SnapshotSave: "<nil>", wire.SnapshotRestore: "failed to decompress snapshot"} {
			if !may {
				want = "Permission denied"
			}
			_, _, err := e.call(t, &wire.SnapshotRequest{Op: op}, strings.NewReader("junk"))
			if !strings.HasPrefix(fmt.Sprint(err), want) {
				t.Errorf("%s, operation %d: %v, want %s", role, op, err, want)
			}
		}
		for _, op := range []int{wire.SnapshotList, wire.SnapshotRoom} {
			if _, _, err := e.call(t, &wire.SnapshotRequest{Op: op, Local: true}, nil); (err == nil) != (role == tlsutil.RoleServer) {
				t.Errorf("%s asks for operation %d without a token: %v", role, op, err)
			}
		}
	}
}

func TestRubbishInsteadOfASnapshotRequest(t *testing.T) {
	t.Parallel()
	c := servertest.NewRaftCluster(t)
	n := c.First(nil)
	e := serveSnapshots(t, n, asServer, dialTCP, nil)
	for name, b := range map[string]string{
		"nothing": "", "a number": "\x07", "a long string": "\xdb\xff\xff\xff\xff", "a deep list": strings.Repeat("\x91", 1000),
		"a huge map": "\xdf\xff\xff\xff\xff", "text": "GET / HTTP/1.1\r\n\r\n", "half a request": "\x82\xa2Op",
	} {
		conn, err := dialTCP(t.Context(), "", e.addr)
		if err != nil {
			t.Fatal(err)
		}
		conn.SetDeadline(time.Now().Add(20 * time.Second))
		io.WriteString(conn, b)
		conn.(*net.TCPConn).CloseWrite()
		if got, err := io.ReadAll(conn); len(got) > 0 {
			t.Errorf("%s: answered %q, %v", name, got, err)
		}
		conn.Close()
	}
}

// A follower forwards a request to the leader, but handles a stale save itself, unless it is behind.
func TestAFollowerPassesSnapshotRequestsOn(t *testing.T) {
	t.Parallel()
	c := servertest.NewRaftCluster(t)
	nodes := c.Three(func(_ *consensus.Config, lc *leader.Config) { lc.Times.Reconcile = time.Hour })
	lead := c.Leader(nodes...)
	follower := nodes[0]
	if follower == lead {
		follower = nodes[1]
	}
	at := serveSnapshots(t, lead, asServer, dialNobody, nil)
	dialed := 0
	e := serveSnapshots(t, follower, asServer, func(ctx context.Context, dc, addr string) (net.Conn, error) {
		dialed++
		switch {
		case dc == "dc1" && addr == lead.Addr, dc == "dc2" && addr == "there":
			return dialTCP(ctx, dc, at.addr)
		}
		return nil, errors.New("nobody at " + addr)
	}, nil)
	lead.Put(t, "key", "value")
	saved, resp, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotSave}, nil)
	if err != nil || dialed != 1 || resp.Index == 0 {
		t.Fatalf("save: %v, dialed %d times", err, dialed)
	}
	lead.Put(t, "key", "later")
	if _, _, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotRestore}, bytes.NewReader(saved)); err != nil || dialed != 2 {
		t.Fatalf("restore: %v, dialed %d times", err, dialed)
	}
	for _, n := range nodes {
		expect.Eventually(t, "every server has it", func() bool { return n.Get(t, "key") == "value" })
	}
	if _, _, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotRestore}, strings.NewReader("junk")); err == nil ||
		!strings.HasPrefix(err.Error(), "rpc error making call: failed to decompress snapshot") {
		t.Errorf("junk: %v", err)
	}
	expect.Eventually(t, "the follower has caught up", follower.CaughtUp)
	dialed = 0
	if _, _, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotSave, AllowStale: true}, nil); err != nil || dialed != 0 {
		t.Errorf("a stale save: %v, dialed %d times", err, dialed)
	}
	for relay, wantOwn := range map[string]bool{lead.Addr: false, "gone": true} {
		e.relay.Store(&relay)
		_, resp, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotSave, AllowStale: true}, nil)
		if err != nil || (resp.LastContact > 0) != wantOwn {
			t.Errorf("a stale save behind the leader at %s: %+v, %v", relay, resp, err)
		}
	}
	if _, _, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotSave, Datacenter: "dc9"}, nil); err == nil || !strings.Contains(err.Error(), "No path to datacenter") {
		t.Errorf("an unknown datacenter: %v", err)
	}
	// The first server of dc2 does not answer. The second one answers that it is not in dc2.
	if _, _, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotSave, Datacenter: "dc2"}, nil); err == nil || !strings.Contains(err.Error(), "rpc error making call: ") {
		t.Errorf("another datacenter: %v", err)
	}
}

func TestASnapshotWithoutALeader(t *testing.T) {
	t.Parallel()
	c := servertest.NewRaftCluster(t)
	n := c.Start("b", nil)
	e := serveSnapshots(t, n, asServer, dialTCP, nil)
	if _, _, err := e.call(t, &wire.SnapshotRequest{Op: wire.SnapshotSave, AllowStale: true}, nil); err == nil || !strings.Contains(err.Error(), "could be missing acknowledged writes") {
		t.Errorf("a stale save on a server that does not know what is committed: %v", err)
	}
	for _, op := range []int{wire.SnapshotSave, wire.SnapshotRestore} {
		if _, _, err := e.call(t, &wire.SnapshotRequest{Op: op}, strings.NewReader("")); err == nil || err.Error() != "No cluster leader" {
			t.Errorf("operation %d: %v", op, err)
		}
	}
}

// farConn is the connection of a client that is far away: it reads slowly, and the end of its half arrives
// after the server has begun to answer.
type farConn struct {
	*tls.Conn
	ends sync.Once
}

func (c *farConn) CloseWrite() error { return nil }

func (c *farConn) Read(p []byte) (int, error) {
	defer c.ends.Do(func() { c.Conn.CloseWrite() })
	time.Sleep(time.Millisecond) // real time: a slow client
	return c.Conn.Read(p)
}

// Megabytes go over TLS. The client marks their end by closing its half of the connection.
func TestALargeSnapshotOverTLS(t *testing.T) {
	t.Parallel()
	c := servertest.NewRaftCluster(t)
	n := c.First(nil)
	// httptest has a certificate, so the test need not create one.
	ts := httptest.NewUnstartedServer(nil)
	ts.StartTLS()
	conf := ts.TLS.Clone()
	conf.NextProtos = nil
	ts.Close()
	plain, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	e := serveSnapshots(t, n, asServer, dialTCP, tls.NewListener(plain, conf))
	random := make([]byte, 64<<10)
	x := uint32(1)
	for i := range random {
		x ^= x << 13
		x ^= x >> 17
		x ^= x << 5
		random[i] = byte(x)
	}
	for i := range 40 {
		n.Put(t, strings.Repeat("k", i+1), string(random))
	}
	over := func() net.Conn {
		conn, err := tls.Dial("tcp", e.addr, &tls.Config{InsecureSkipVerify: true}) // a test of the exchange, not of TLS
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}
	saved, _, err := exchangeOver(t, &farConn{Conn: over().(*tls.Conn)}, &wire.SnapshotRequest{Op: wire.SnapshotSave}, nil)
	if err != nil || len(saved) < 40*len(random) {
		t.Fatalf("saved %d bytes, %v", len(saved), err)
	}
	n.Must(t, fsm.KVS, &wire.KVSRequest{Op: wire.KVDeleteTree, DirEnt: wire.DirEntry{Key: "k"}})
	if _, _, err := exchangeOver(t, over(), &wire.SnapshotRequest{Op: wire.SnapshotRestore}, bytes.NewReader(saved)); err != nil {
		t.Fatal(err)
	}
	for i := range 40 {
		if n.Get(t, strings.Repeat("k", i+1)) != string(random) {
			t.Fatalf("key %d is not what it was", i)
		}
	}
}

// A client that does not read its snapshot cannot prevent others from saving one.
func TestSlowReadersOfSnapshots(t *testing.T) {
	t.Parallel()
	n := servertest.NewRaftCluster(t).First(nil)
	e := serveSnapshots(t, n, asServer, dialTCP, nil)
	for range 8 {
		_, out, err := e.Do(t.Context(), &wire.SnapshotRequest{}, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer out.Close()
	}
	for range 2 {
		if b, _, err := e.call(t, &wire.SnapshotRequest{}, nil); err != nil || len(b) == 0 {
			t.Errorf("the next save has %d bytes, %v", len(b), err)
		}
	}
}

func TestCloseEndsExchanges(t *testing.T) {
	t.Parallel()
	c := servertest.NewRaftCluster(t)
	n := c.First(nil)
	e := serveSnapshots(t, n, asServer, dialTCP, nil)
	conn, err := dialTCP(t.Context(), "", e.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	b, err := rpc.AppendObject(nil, &wire.SnapshotRequest{Op: wire.SnapshotRestore})
	if err != nil {
		t.Fatal(err)
	}
	conn.Write(b)
	conn.Write([]byte{0x1f, 0x8b}) // the beginning of an archive; the rest never comes
	expect.Eventually(t, "the archive is being read", func() bool {
		_, err := os.Stat(filepath.Join(e.temp, "restore"))
		return err == nil
	})
	e.Close()
	conn.SetDeadline(time.Now().Add(20 * time.Second))
	if got, err := io.ReadAll(conn); len(got) > 0 {
		t.Errorf("answered %q, %v", got, err)
	}
}

// Without verify_incoming, each user of a server's machine counts as a server. So a server's request for backups needs a token, too.
func TestServerNeedsATokenForBackups(t *testing.T) {
	t.Parallel()
	n := servertest.NewRaftCluster(t).First(nil)
	s := snapshots.New(snapshots.Config{
		Datacenter: "dc1", NodeID: n.ID, Raft: n.Node, FSM: n.FSM, Log: hclog.NewNullLogger(),
		Authorize: func(_ context.Context, token string) (*acl.Caller, error) {
			if token != "root" {
				return acl.NewCaller("weak", acl.Merge(acl.Write)), nil
			}
			return acl.Unrestricted(), nil
		},
	})
	defer s.Close()
	folder, name := t.TempDir(), "lictor-dc1-20270301T020000Z-5f1c09ab37de-48211.snap"
	if err := os.WriteFile(filepath.Join(folder, name), []byte("all tokens"), 0o600); err != nil {
		t.Fatal(err)
	}
	s.Backups.Use(backup.Settings{Path: folder})
	for _, op := range []int{wire.SnapshotList, wire.SnapshotFetch} {
		for _, summary := range []bool{false, true} {
			for _, token := range []string{"", "weak", "root"} {
				var answer []byte
				_, out, err := s.Do(t.Context(), &wire.SnapshotRequest{Op: op, Name: name, Local: true, Summary: summary, Token: token}, nil)
				if err == nil {
					answer, err = io.ReadAll(out)
					out.Close()
				}
				isSummary := summary && op == wire.SnapshotList
				if denied := errors.Is(err, wire.ErrPermissionDenied); denied != (token != "root" && !isSummary) || !denied && err != nil {
					t.Errorf("operation %d, summary %v, token %q: %v", op, summary, token, err)
				}
				tells := strings.Contains(string(answer), name) || strings.Contains(string(answer), folder) || string(answer) == "all tokens"
				if tells != (token == "root" && !isSummary) {
					t.Errorf("operation %d, summary %v, token %q: %s", op, summary, token, answer)
				}
			}
		}
	}
}

package gossip

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// All methods of a pool may be called while its encryption changes and while it stops.
func TestEverythingWhileReconfiguring(t *testing.T) {
	t.Parallel()
	c, _ := onMachine("a", nil)
	c.SnapshotPath = filepath.Join(t.TempDir(), "serf", "local.snapshot")
	c.Keyring.Path = filepath.Join(filepath.Dir(c.SnapshotPath), "local.keyring")
	c.LeavePropagateDelay = 10 * time.Millisecond
	c.broadcastTimeout = 500 * time.Millisecond // which a leave waits in vain if the pool stops
	peer, _ := onMachine("b", nil)
	p, b := open(t, c), open(t, peer)
	join(t, p, b)
	addr := fmt.Sprintf("b/%s", netip.AddrPortFrom(peer.Bind.Addr(), uint16(b.LocalMember().Port)))
	stop := make(chan struct{})
	var workers sync.WaitGroup
	var ran atomic.Int64
	loop := func(f func(i int)) {
		workers.Go(func() {
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				f(i)
				ran.Add(1)
				time.Sleep(time.Millisecond) // real time: the pace of the load
			}
		})
	}
	ctx := context.Background()
	order := []string{"ready", "sending", "ready", "plain", "strict", "plain"}
	loop(func(i int) { change(p, rungs[order[i%len(order)]]) })
	loop(func(i int) {
		k := rungs["ready"]
		if i%2 == 0 {
			k.Key = keyB
		}
		if p.Encrypted() {
			change(p, k)
		}
		time.Sleep(4 * time.Millisecond) // real time: keys change less often than steps
	})
	loop(func(int) { p.Join(ctx, []string{addr}) })
	loop(func(i int) { p.SetTags(map[string]string{"i": fmt.Sprint(i)}) })
	loop(func(i int) { p.UserEvent("e", []byte(fmt.Sprint(i))) })
	loop(func(int) {
		params := p.DefaultQueryParams()
		params.Timeout = 20 * time.Millisecond
		if r, err := p.Query("q", nil, params); err == nil {
			for range r.ResponseCh() {
			}
		}
	})
	loop(func(int) { p.Keyring("list", "", 0) })
	loop(func(int) { p.Prune("nobody") })
	loop(func(int) {
		p.Members()
		p.LocalMember()
		p.NumAlive()
		p.Stats()
		p.Coordinate("a")
		p.Fingerprints()
		p.Posture()
		p.Traffic()
		p.Troubles()
		s := p.Subscribe(1)
		s.Close()
	})
	loop(func(int) { p.Probe(ctx, b.LocalMember()) })
	time.Sleep(500 * time.Millisecond) // real time: the length of the load
	select {
	case <-p.Done():
		t.Error("the pool has stopped")
	default:
	}
	if len(p.Members()) != 2 {
		t.Errorf("members: %v", p.Members())
	}
	workers.Go(func() { p.Leave(ctx) })
	workers.Go(func() { p.Shutdown() })
	workers.Go(func() { p.Shutdown() })
	ended := make(chan struct{})
	// Real time: the length of the load while the pool stops.
	go func() { time.Sleep(100 * time.Millisecond); close(stop); workers.Wait(); close(ended) }()
	select {
	case <-ended:
	case <-time.After(30 * time.Second):
		buf := make([]byte, 1<<20)
		t.Fatalf("stuck:\n%s", buf[:runtime.Stack(buf, true)])
	}
	t.Logf("%d calls", ran.Load())
}

// A node that has left does not come back when its encryption is changed.
func TestReconfigureAfterLeave(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := config("a", nil)
		peer, _ := config("b", nil)
		c.LeavePropagateDelay = 10 * time.Millisecond
		p, b := open(t, c), open(t, peer)
		join(t, p, b)
		if err := p.Leave(context.Background()); err != nil {
			t.Fatal(err)
		}
		expect.Eventually(t, "b to see that a left", func() bool { return status(b, "a") == serf.StatusLeft })
		_, err := change(p, rungs["ready"])
		if err == nil {
			t.Error("a pool that this node has left was changed")
		}
		p.Join(context.Background(), []string{fmt.Sprintf("b/%s", netip.AddrPortFrom(peer.Bind.Addr(), uint16(b.LocalMember().Port)))})
		for range 20 {
			time.Sleep(50 * time.Millisecond)
			if status(b, "a") == serf.StatusAlive {
				t.Fatal("it is back")
			}
		}
		p.Shutdown()
		if _, err := change(p, rungs["ready"]); err == nil {
			t.Error("a pool that was shut down was changed")
		}
	})
}

// Encryption can be turned on while an outsider keeps many unfinished exchanges open.
func TestEncryptDuringUnfinishedExchanges(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := config("a", nil)
		p := open(t, c)
		at := p.link.tcp.Addr().String()
		outsider := &net.TCPAddr{IP: newIP().AsSlice()}
		const exchanges = 128 // which memberlist serves at once
		for range exchanges {
			conn, err := memory.Dial(t.Context(), outsider, at, patience)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if _, err := conn.Write([]byte{msgPushPull}); err != nil {
				t.Fatal(err)
			}
		}
		expect.Eventually(t, "all streams to be taken in", func() bool {
			return p.Traffic().Total.PlaintextStreams >= exchanges
		})
		time.Sleep(100 * time.Millisecond)
		if _, err := change(p, rungs["ready"]); err != nil {
			t.Errorf("refused: %v", err)
		}
		if p.Posture() != tlsutil.Ready {
			t.Errorf("posture %s", p.Posture())
		}
	})
}

// A peer can announce an error text of any length. This node reads only the beginning, and
// does not allocate memory for the rest.
func TestLongErrorText(t *testing.T) {
	c, _ := onMachine("a", keyA)
	p := open(t, c)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				b := append([]byte{msgError, 0x81, 0xa5}, "Error"...)
				b = append(b, 0xdb)
				b = binary.BigEndian.AppendUint32(b, 1<<30)
				conn.Write(b)
				part := []byte(strings.Repeat("x", 1<<20))
				for range 64 {
					if _, err := conn.Write(part); err != nil {
						break
					}
				}
				io.Copy(io.Discard, conn)
				conn.Close()
			}()
		}
	}()
	var failed []AddrError
	allocated := expect.Allocated(t, func() { _, failed = p.Join(context.Background(), []string{"x/" + ln.Addr().String()}) })
	t.Log(len(failed[0].Error()), failed[0].Error()[:min(300, len(failed[0].Error()))])
	if allocated > 8<<20 {
		t.Errorf("%d MiB were allocated", allocated>>20)
	}
}

// A plaintext stream without an end is cut off, and the memory for it is released.
func TestEndlessPlaintext(t *testing.T) {
	t.Parallel()
	c, _ := onMachine("a", nil)
	p := open(t, c)
	conn, err := net.Dial("tcp", p.link.tcp.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	b := append([]byte{msgPing, 0x81, 0xa4}, "Node"...)
	b = binary.BigEndian.AppendUint32(append(b, 0xdb), 1<<30)
	conn.SetDeadline(time.Now().Add(patience))
	_, err = conn.Write(b)
	sent, part := 0, make([]byte, 1<<20)
	for ; err == nil && sent < 128<<20; sent += len(part) {
		_, err = conn.Write(part)
	}
	if sent > maxFrame+(32<<20) { // and what the sockets hold
		t.Errorf("%d MiB were taken: %v", sent>>20, err)
	}
	expect.Eventually(t, "nothing to be held", func() bool { return p.link.buffered.Total() == 0 })
}

// The version of a packet is not authenticated. If an attacker changes it from 1 to 0, this
// node expects padding, and refuses the packet if that is not valid.
func TestPaddingIsChecked(t *testing.T) {
	k := newKeys(keyA)
	for size := 1; size < 40; size++ {
		for last := range 17 {
			msg := make([]byte, size)
			for i := range msg {
				msg[i] = 0x77
			}
			msg[size-1] = byte(last)
			sealed := k.seal(nil, msg, nil)
			sealed[0] = 0
			plain, _, err := k.open(sealed, nil)
			if whole := size%paddedBlockSize == 0 && last == 1; (err == nil) != whole {
				t.Errorf("%d bytes that end with %d: %d bytes, %v", size, last, len(plain), err)
			}
		}
	}
}

// If a new key cannot be written to the disk, the pool keeps its old key and does not
// accept the new one.
func TestKeyThatIsNotWritten(t *testing.T) {
	c, _ := config("a", keyA)
	c.Keyring.Path = filepath.Join(t.TempDir(), "serf", "local.keyring")
	p := open(t, c)
	if err := errors.Join(os.Remove(c.Keyring.Path), os.MkdirAll(filepath.Join(c.Keyring.Path, "in the way"), 0o700)); err != nil {
		t.Fatal(err)
	}
	k := rungs["strict"]
	k.Key = keyB
	if _, err := change(p, k); err == nil {
		t.Fatal("no error")
	}
	if key, others := p.Fingerprints(); key != Fingerprint(keyA) || len(others) > 0 {
		t.Errorf("keys %s, %v; want %s alone", key, others, Fingerprint(keyA))
	}
}

// Log lines of the libraries that name no peer have a rate limit. The next line says how
// many were left out.
func TestLibraryLinesAreLimited(t *testing.T) {
	simulate(t, func(t *testing.T) {
		var out expect.Log
		w := newLogger(hclog.New(&hclog.LoggerOptions{Output: &out}), testLink())
		for range 10_000 {
			w.Print("[ERR] memberlist: Too many pending push/pull requests")
		}
		if n := strings.Count(out.String(), "\n"); n > 2*generalBurst {
			t.Errorf("%d lines", n)
		}
		expect.Eventually(t, "a line to say what was left out", func() bool {
			w.Print("[ERR] memberlist: something else")
			return strings.Contains(out.String(), "left_out=")
		})
	})
}

// Leave returns an error, and does not panic, if memberlist has already stopped.
func TestLeaveAfterMemberlistStopped(t *testing.T) {
	c, _ := config("a", nil)
	p := open(t, c)
	if err := p.serf().Memberlist().Shutdown(); err != nil {
		t.Fatal(err)
	}
	if err := p.Leave(context.Background()); err == nil {
		t.Error("no error")
	}
}

// Members stay as they are when the encryption changes, even if one of them has moved with
// its ID and is still known at its old address. Subscribers hear nothing.
func TestChangeKeepsMembers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		fast := func(name, id string) Config {
			c, _ := config(name, nil)
			c.NodeID, c.Tags["id"] = id, id
			return c
		}
		p := open(t, fast("a", "id-a"))
		b, x := open(t, fast("b", "id-b")), open(t, fast("x", "id-dup"))
		join(t, b, p)
		join(t, x, p)
		x.Shutdown()
		expect.Eventually(t, "x to fail", func() bool { return status(p, "x") == serf.StatusFailed })
		sub := p.Subscribe(100)
		y := open(t, fast("y", "id-dup"))
		expect.Eventually(t, "y to be in", func() bool {
			y.Join(context.Background(), []string{p.cfg.Bind.String()})
			p.Join(context.Background(), []string{y.cfg.Bind.String()})
			return status(p, "y") == serf.StatusAlive
		})
		expect.Eventually(t, "subscribers to hear of y", func() bool { // a member is in before it is said
			select {
			case ev := <-sub.C:
				e, ok := ev.(serf.MemberEvent)
				return ok && e.Type == serf.EventMemberJoin && e.Members[0].Name == "y"
			default:
				return false
			}
		})
		for _, to := range []string{"ready", "plain"} {
			reconfigure(t, p, to)
			want := map[string]serf.MemberStatus{"b": serf.StatusAlive, "y": serf.StatusAlive, "x": serf.StatusFailed}
			for name, s := range want {
				if got := status(p, name); got != s {
					t.Errorf("%s: %s is %s, want %s", to, name, got, s)
				}
			}
		}
		sub.Close()
		for ev := range sub.C {
			t.Errorf("said again: %v", ev)
		}
	})
}

// Apply and Shutdown may run at the same time.
func TestApplyWhileItEnds(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := config("a", nil)
		p := open(t, c)
		change, err := p.Prepare(rungs["ready"])
		if err != nil {
			t.Fatal(err)
		}
		applied, ended := make(chan struct{}), make(chan error)
		p.loops.Go(func() { <-applied }) // so that Shutdown has to wait
		go func() { ended <- p.Shutdown() }()
		<-p.Done()
		if err := change.Apply(); err != nil || p.Posture() != change.To {
			t.Errorf("the posture is %s, want %s: %v", p.Posture(), change.To, err)
		}
		close(applied)
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// A pool that does not start leaves no files, so that it can later start without a key.
func TestOpenLeavesNoFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c, _ := onMachine("a", keyA)
	c.Bind = netip.MustParseAddrPort("0.0.0.0:0")
	c.SnapshotPath, c.Keyring.Path = filepath.Join(dir, "local.snapshot"), filepath.Join(dir, "local.keyring")
	if p, err := Open(t.Context(), c); err == nil {
		p.Shutdown()
		t.Fatal("it started")
	}
	for _, path := range []string{c.Keyring.Path, c.markerPath()} {
		if _, err := os.Stat(path); err == nil {
			t.Errorf("%s was left behind", path)
		}
	}
}

// A pool that had a key still refuses plaintext after a start with AllowPlaintext has failed.
func TestFailedOpenKeepsTheMarker(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c, _ := onMachine("a", nil)
	c.Bind = netip.MustParseAddrPort("0.0.0.0:0") // there is no address to advertise
	c.SnapshotPath, c.Keyring.Path = filepath.Join(dir, "local.snapshot"), filepath.Join(dir, "local.keyring")
	c.Keyring.AllowPlaintext = true
	if err := c.writeMarker(Fingerprint(keyA)); err != nil {
		t.Fatal(err)
	}
	if p, err := Open(t.Context(), c); err == nil {
		p.Shutdown()
		t.Fatal("it started")
	}
	if marker, err := os.ReadFile(c.markerPath()); string(marker) != Fingerprint(keyA)+"\n" {
		t.Errorf("the marker is %q: %v", marker, err)
	}
}

// A stream that was opened while the pool accepted plaintext does not bring plaintext into
// the strict pool.
func TestStreamFromBeforeStrict(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := config("a", keyA)
		c.Keyring.VerifyIncoming = false
		p := open(t, c)
		conn, err := memory.Dial(t.Context(), &net.TCPAddr{IP: newIP().AsSlice()}, c.Bind.String(), patience)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		expect.Eventually(t, "the stream to be open", func() bool {
			p.link.mu.Lock()
			defer p.link.mu.Unlock()
			return p.link.nonMemberStreams.Len()+p.link.memberStreams.Len() == 1
		})
		reconfigure(t, p, "strict")
		evil := pushState{Name: "evil", Addr: net.IPv4(127, 0, 0, 1).To4(), Port: 9, Incarnation: 1, Vsn: []uint8{1, 5, 2, 2, 5, 4},
			Meta: encodeTags(map[string]string{"role": "node", "dc": "dc1"})}
		if _, err := conn.Write(append(message(msgPushPull, pushHeader{Nodes: 1, Join: true}), encoded(evil)...)); err != nil {
			t.Fatal(err)
		}
		conn.SetReadDeadline(time.Now().Add(2 * time.Second))
		answer := make([]byte, 1000)
		n, _ := conn.Read(answer)
		time.Sleep(100 * time.Millisecond)
		if s := status(p, "evil"); s != serf.StatusNone {
			t.Errorf("an outsider's member is %s; the answer was %.100q", s, answer[:n])
		}
	})
}

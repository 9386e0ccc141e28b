package gossip

import (
	"bytes"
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
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

var rungs = map[string]KeyringConfig{
	"plain":   {VerifyIncoming: true, VerifyOutgoing: true, AllowPlaintext: true},
	"ready":   {Key: keyA},
	"sending": {Key: keyA, VerifyOutgoing: true},
	"strict":  {Key: keyA, VerifyIncoming: true, VerifyOutgoing: true},
}

// watcher collects what a subscription says until the pool ends.
type watcher struct {
	mu     sync.Mutex // guards the fields below
	member []string
	events map[string]int
}

func watch(t *testing.T, p *Pool) *watcher {
	w := &watcher{events: map[string]int{}}
	sub := p.Subscribe(eventBuffer)
	var reader sync.WaitGroup
	reader.Go(func() {
		for ev := range sub.C {
			w.mu.Lock()
			switch e := ev.(type) {
			case serf.MemberEvent:
				for _, m := range e.Members {
					w.member = append(w.member, e.Type.String()+" "+m.Name)
				}
			case serf.UserEvent:
				w.events[e.Name+string(e.Payload)]++
			}
			w.mu.Unlock()
		}
	})
	t.Cleanup(func() { p.Shutdown(); reader.Wait() })
	return w
}

func (w *watcher) count(name string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.events[name]
}

func (w *watcher) members() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.member)
}

// change prepares and applies a change of a pool's encryption.
func change(p *Pool, to KeyringConfig) (*Change, error) {
	c, err := p.Prepare(to)
	if err != nil {
		return nil, err
	}
	return c, c.Apply()
}

func reconfigure(t *testing.T, p *Pool, to string) {
	t.Helper()
	c, err := change(p, rungs[to])
	if err != nil || c.To.String() != to || p.Posture().String() != to {
		t.Fatalf("to %s: %+v, %v, posture %s", to, c, err, p.Posture())
	}
}

// versions returns those of a member in memberlist's order.
func versions(m Member) []uint8 {
	return []uint8{m.ProtocolMin, m.ProtocolMax, m.ProtocolCur, m.DelegateMin, m.DelegateMax, m.DelegateCur}
}

// inject makes the pool receive a message of memberlist.
func (p *Pool) inject(msg []byte) {
	p.link.packets <- &memberlist.Packet{Buf: msg, From: p.link.udp.LocalAddr(), Timestamp: time.Now()}
}

// A running pool goes through all postures, up and down. No member fails or leaves, every
// event arrives once, and members that are gone stay known.
func TestReconfigureThroughAllPostures(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const n = 5
		var pools []*Pool
		var seen []*watcher
		for i := range n {
			c, _ := config(fmt.Sprintf("n%d", i), nil)
			c.Timers.GossipInterval = 50 * time.Millisecond
			c.Timers.ProbeInterval, c.Timers.ProbeTimeout = 500*time.Millisecond, 250*time.Millisecond
			c.Timers.RetransmitMult = 20 // with 8, gossip itself loses an event for one member in one run of 300
			c.ReconnectTimeout = time.Hour
			if i%2 == 0 { // with files, and without
				c.SnapshotPath = filepath.Join(t.TempDir(), "serf", "local.snapshot")
				c.Keyring.Path = filepath.Join(filepath.Dir(c.SnapshotPath), "local.keyring")
			}
			pools = append(pools, open(t, c))
			seen = append(seen, watch(t, pools[i]))
			if i > 0 {
				join(t, pools[i], pools[0])
			}
		}
		many := func(name string) Config {
			c, _ := config(name, nil)
			c.Timers.RetransmitMult, c.Timers.SuspicionMult = 8, 2
			return c
		}
		alive := func(want int) func() bool {
			return func() bool {
				return !slices.ContainsFunc(pools, func(p *Pool) bool { return p.NumAlive() != want })
			}
		}
		expect.Eventually(t, "all to see all", alive(n))
		// One fails, one leaves.
		gone := open(t, many("gone"))
		join(t, gone, pools[0])
		expect.Eventually(t, "all to see the last one", alive(n+1))
		if err := gone.Leave(context.Background()); err != nil {
			t.Fatal(err)
		}
		gone.Shutdown()
		dead := open(t, many("dead"))
		join(t, dead, pools[0])
		expect.Eventually(t, "all to see the one that fails", alive(n+1))
		dead.Shutdown()
		statuses := func() bool {
			return !slices.ContainsFunc(pools, func(p *Pool) bool {
				return status(p, "gone") != serf.StatusLeft || status(p, "dead") != serf.StatusFailed
			})
		}
		expect.Eventually(t, "one to be left and one failed, everywhere", statuses)
		// Ten events a second from each of two, while all climb.
		stop := make(chan struct{})
		var senders sync.WaitGroup
		var sent [2]atomic.Int64
		for i := range sent {
			senders.Go(func() {
				tick := time.NewTicker(100 * time.Millisecond)
				defer tick.Stop()
				for {
					select {
					case <-stop:
						return
					case <-tick.C:
						if err := pools[i].UserEvent(fmt.Sprintf("e%d-", i), fmt.Append(nil, sent[i].Load())); err != nil {
							t.Errorf("event: %v", err)
							return
						}
						sent[i].Add(1)
					}
				}
			})
		}
		for n, step := range []string{"ready", "sending", "strict", "sending", "ready", "plain", "ready"} {
			expect.Eventually(t, "events at each step", func() bool { return sent[0].Load() > int64(n) && sent[1].Load() > int64(n) })
			for i, p := range pools {
				reconfigure(t, p, step)
				expect.Eventually(t, fmt.Sprintf("the gone members to be known after %s on n%d", step, i), statuses)
				if p.NumAlive() < len(pools) {
					t.Errorf("after %s on n%d: %d alive", step, i, p.NumAlive())
				}
			}
		}
		close(stop)
		senders.Wait()
		for i, w := range seen {
			for s := range sent {
				for e := range sent[s].Load() {
					name := fmt.Sprintf("e%d-%d", s, e)
					expect.Eventually(t, fmt.Sprintf("event %s on n%d", name, i), func() bool { return w.count(name) > 0 })
					if got := w.count(name); got != 1 {
						t.Errorf("event %s came %d times on n%d", name, got, i)
					}
				}
			}
			told := map[string]bool{}
			for _, m := range w.members() {
				if told[m] || strings.HasPrefix(m, "member-failed n") || strings.HasPrefix(m, "member-leave n") {
					t.Errorf("n%d was told %s: %v", i, m, w.members())
				}
				told[m] = !strings.HasPrefix(m, "member-update")
			}
		}
		// And the pools are pools: an event, a keyring operation, a leave.
		if r, err := pools[0].Keyring("list", "", 0); err != nil || r.NumResp != n || r.NumErr != 0 {
			t.Errorf("list: %+v, %v", r, err)
		}
		if err := pools[1].Leave(context.Background()); err != nil {
			t.Error(err)
		}
		expect.Eventually(t, "n1 to have left", func() bool { return status(pools[0], "n1") == serf.StatusLeft })
	})
}

// Changes leave no goroutine and no open file behind.
func TestReconfigureLeaksNothing(t *testing.T) {
	c, _ := onMachine("a", nil)
	peer, _ := onMachine("b", nil)
	p := open(t, c)
	join(t, p, open(t, peer))
	reconfigure(t, p, "ready")
	reconfigure(t, p, "plain")
	files := func() int {
		d, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			return 0
		}
		return len(d)
	}
	runtime.GC()
	goroutines, open := expect.Goroutines(t), files()
	for range 20 {
		reconfigure(t, p, "ready")
		reconfigure(t, p, "plain")
	}
	expect.Eventually(t, "all goroutines of the changes to end", func() bool { return runtime.NumGoroutine() <= goroutines+5 })
	if now := files(); now > open+2 {
		t.Errorf("%d files are open, %d were", now, open)
	}
}

// A refused change leaves everything as it was.
func TestReconfigureRefused(t *testing.T) {
	dir := t.TempDir()
	c, _ := config("a", nil)
	c.SnapshotPath, c.Keyring.Path = filepath.Join(dir, "local.snapshot"), filepath.Join(dir, "local.keyring")
	p := open(t, c)
	peer, _ := config("b", nil)
	b := open(t, peer)
	join(t, p, b)
	works := func(posture string) {
		t.Helper()
		if p.Posture().String() != posture || status(p, "b") != serf.StatusAlive {
			t.Errorf("posture %s, %v", p.Posture(), p.Members())
		}
	}
	if _, err := change(p, KeyringConfig{Key: []byte("short")}); err == nil || !strings.Contains(err.Error(), "16, 24 or 32") {
		t.Errorf("a short key: %v", err)
	}
	works("plain")
	// A keyring file that cannot be trusted.
	if err := os.WriteFile(c.Keyring.Path, []byte("[]"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := change(p, rungs["ready"]); err == nil || !strings.Contains(err.Error(), "no key in it") {
		t.Errorf("with an empty keyring file: %v", err)
	}
	works("plain")
	if err := os.Remove(c.Keyring.Path); err != nil {
		t.Fatal(err)
	}
	// The marker cannot be written: a folder is in its place.
	marker := filepath.Join(dir, "local.encrypted")
	if err := os.MkdirAll(filepath.Join(marker, "in the way"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := change(p, rungs["ready"]); err == nil {
		t.Error("changed without its marker")
	}
	if err := os.RemoveAll(marker); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{c.Keyring.Path, filepath.Join(dir, "local.encrypted")} {
		if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s was left behind: %v", path, err)
		}
	}
	works("plain")
	c2, err := p.Prepare(rungs["strict"])
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(c2.Apply(), c2.Undo()); err != nil {
		t.Error(err)
	}
	for _, path := range []string{c.Keyring.Path, marker} {
		if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s was left behind by a change that was undone: %v", path, err)
		}
	}
	works("plain")
}

func TestPlaintextMustBeAllowed(t *testing.T) {
	c, _ := config("a", keyA)
	p := open(t, c)
	without := rungs["plain"]
	without.AllowPlaintext = false
	if _, err := change(p, without); !errors.Is(err, ErrLowered) || !strings.Contains(err.Error(), "encrypt_allow_plaintext") {
		t.Errorf("lowered, or no reason: %v", err)
	}
	if p.Posture() != tlsutil.Strict {
		t.Errorf("posture %s", p.Posture())
	}
	reconfigure(t, p, "plain")
}

// Two members with different keys stay together as long as neither sends encrypted gossip.
// One that sends with the wrong key comes back when it gets the right one.
func TestReconfigureWrongKey(t *testing.T) {
	simulate(t, func(t *testing.T) {
		var pools []*Pool
		for i := range 3 {
			c, _ := config(fmt.Sprintf("n%d", i), nil)
			pools = append(pools, open(t, c))
			if i > 0 {
				join(t, pools[i], pools[0])
			}
		}
		expect.Eventually(t, "all to see all", func() bool {
			return !slices.ContainsFunc(pools, func(p *Pool) bool { return p.NumAlive() != 3 })
		})
		odd := pools[2]
		for _, p := range pools[:2] {
			reconfigure(t, p, "ready")
		}
		if _, err := change(odd, KeyringConfig{Key: keyB}); err != nil {
			t.Fatal(err)
		}
		for _, p := range pools {
			if p.NumAlive() != 3 {
				t.Errorf("ready with two keys: %v", p.Members())
			}
		}
		for _, p := range pools[:2] {
			reconfigure(t, p, "strict")
		}
		if _, err := change(odd, KeyringConfig{Key: keyB, VerifyIncoming: true, VerifyOutgoing: true}); err != nil {
			t.Fatal(err)
		}
		expect.Eventually(t, "it to be alone", func() bool { return status(pools[0], "n2") == serf.StatusFailed })
		expect.Eventually(t, "refusals for the key", func() bool { return pools[0].Traffic().Peers[odd.cfg.Bind.Addr()].RefusedKey > 0 })
		if tr := pools[0].Troubles(); !slices.ContainsFunc(tr, func(tr Trouble) bool {
			return tr.Peer == odd.cfg.Bind.Addr() && strings.Contains(tr.Reason, "key")
		}) {
			t.Errorf("faults: %+v", tr)
		}
		seen := watch(t, odd)
		if err := pools[0].UserEvent("while it was away", nil); err != nil {
			t.Fatal(err)
		}
		c, err := change(odd, rungs["strict"])
		if err != nil || len(c.Notes()) == 0 {
			t.Fatalf("%+v, %v", c, err)
		}
		expect.Eventually(t, "it to be back", func() bool {
			primary, _ := odd.Fingerprints()
			return primary == Fingerprint(keyA) && status(pools[0], "n2") == serf.StatusAlive && status(odd, "n0") == serf.StatusAlive
		})
		expect.Eventually(t, "the event that it could not read", func() bool { return seen.count("while it was away") == 1 })
	})
}

// Every packet and stream is counted by its kind.
func TestTraffic(t *testing.T) {
	t.Parallel()
	ca, _ := onMachine("a", nil)
	cb, _ := onMachine("b", nil)
	a, b := open(t, ca), open(t, cb)
	join(t, a, b)
	peer := cb.Bind.Addr()
	now := func() Counts { return a.Traffic().Peers[peer] }
	expect.Eventually(t, "plaintext", func() bool {
		c := now()
		return c.PlaintextPackets > 0 && c.PlaintextStreams > 0 && c.EncryptedPackets == 0 && time.Since(c.LastPlaintext) < time.Minute
	})
	for _, p := range []*Pool{a, b} {
		reconfigure(t, p, "ready")
	}
	reconfigure(t, b, "sending")
	expect.Eventually(t, "encrypted packets", func() bool { return now().EncryptedPackets > 0 })
	reconfigure(t, a, "strict")
	before := now()
	// An outsider's plaintext, and a message under another key, and one of another cluster.
	send := func(msg []byte) {
		c, err := net.Dial("udp", ca.Bind.String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Write(msg); err != nil {
			t.Fatal(err)
		}
	}
	ping := message(msgPing, struct {
		SeqNo uint32
		Node  string
	}{7, "a"})
	other := newKeys(keyB).seal(nil, ping, nil)
	expect.Eventually(t, "three refusals", func() bool {
		send(ping) // again and again, because UDP may lose them
		send(other)
		send([]byte{msgLabel, 1, 'x', 0})
		c := a.Traffic().Total
		return c.RefusedPlaintext >= 1 && c.RefusedKey >= 1 && c.RefusedLabel >= 1
	})
	if c := now(); c.PlaintextPackets != before.PlaintextPackets {
		t.Errorf("a strict pool accepted plaintext: %+v, was %+v", c, before)
	}
}

// Messages that were damaged, cut or swapped are refused without a panic.
func TestSealTampering(t *testing.T) {
	k := newKeys(keyA)
	msg, aad := []byte("compound message"), []byte{10, 0, 0, 0, 45}
	sealed, again := k.seal(nil, msg, aad), k.seal(nil, msg, aad)
	if bytes.Equal(sealed, again) {
		t.Error("two packets with one nonce")
	}
	if got, _, err := k.open(sealed, aad); err != nil || !bytes.Equal(got, msg) {
		t.Fatalf("%q, %v", got, err)
	}
	for i := range sealed {
		bad := slices.Clone(sealed)
		bad[i] ^= 1
		if _, _, err := k.open(bad, aad); err == nil {
			t.Errorf("byte %d changed, and accepted", i)
		}
		if _, _, err := k.open(sealed[:i], aad); err == nil {
			t.Errorf("cut to %d bytes, and accepted", i)
		}
	}
	if _, _, err := k.open(sealed, nil); err == nil {
		t.Error("without its header, and accepted")
	}
	if _, _, err := newKeys(keyB).open(sealed, aad); err == nil {
		t.Error("another key opened it")
	}
	for _, b := range [][]byte{nil, {0}, {17}, bytes.Repeat([]byte{17}, 17), {1, 2, 3}, bytes.Repeat([]byte{16}, 16)} {
		if got, err := unpad(b); err == nil && len(b) > 0 && len(got) != len(b)-int(b[len(b)-1]) {
			t.Errorf("%v became %v", b, got)
		}
	}
}

// The memory for a stream depends on the bytes received, not on the announced length. All
// streams together have a limit, and members are served meanwhile.
func TestAnnouncedLengths(t *testing.T) {
	t.Parallel()
	c, _ := onMachine("a", keyA)
	p := open(t, c)
	head := binary.BigEndian.AppendUint32([]byte{msgEncrypted}, maxFrame)
	for range 50 {
		conn, err := net.Dial("tcp", c.Bind.String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := conn.Write(append(head, make([]byte, 1000)...)); err != nil {
			t.Fatal(err)
		}
	}
	held := p.link.buffered.Total
	expect.Eventually(t, "the bytes to arrive", func() bool { return held() > 0 })
	if n := held(); n > 50*1000 {
		t.Errorf("%d bytes are held", n)
	}
	conn, err := net.Dial("tcp", c.Bind.String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write(append(binary.BigEndian.AppendUint32([]byte{msgEncrypted}, maxFrame+1), 1, 2, 3)); err != nil {
		t.Fatal(err)
	}
	conn.SetReadDeadline(time.Now().Add(patience))
	var silent net.Error
	if _, err := io.ReadAll(conn); errors.As(err, &silent) && silent.Timeout() {
		t.Errorf("one that announces more than a message may have is not closed: %v", err)
	}
	from := func(by quotaKey) error {
		_, err := p.link.readWithinQuota(bytes.NewReader(make([]byte, 10)), by, 10)
		return err
	}
	outsider := func(n byte) quotaKey { return quotaKey{from: netip.AddrFrom4([4]byte{192, 0, 2, n})} }
	p.link.reserve(outsider(1), maxBuffered/4)
	if err := from(outsider(1)); !errors.Is(err, errBufferQuota) {
		t.Errorf("one peer over its bound: %v", err)
	}
	if err := from(outsider(2)); err != nil {
		t.Errorf("another peer beside it: %v", err)
	}
	// Several peers send as much as they can.
	const part = 64 << 10
	parts := map[quotaKey]int64{outsider(1): maxBuffered / 4}
	for n := byte(2); n < 20; n++ {
		for ok := true; ok; {
			ok = p.link.reserve(outsider(n), part)
			parts[outsider(n)] += part
		}
		p.link.buffered.Release(outsider(n).from, part) // the last one is refused
		parts[outsider(n)] -= part
	}
	if err := from(outsider(20)); err != nil {
		t.Errorf("another peer beside many: %v", err)
	}
	if err := from(quotaKey{outsider(21).from, true}); err != nil {
		t.Errorf("a member beside many: %v", err)
	}
	for by, n := range parts {
		p.link.buffered.Release(by.from, n)
	}
	other, _ := onMachine("b", keyA)
	join(t, open(t, other), p)
}

// Every packet or stream is either refused or delivered, in every posture, without a
// panic.
func FuzzReceive(f *testing.F) {
	ping := message(msgPing, struct {
		SeqNo uint32
		Node  string
	}{7, "a"})
	sealed, frame := newKeys(keyA).seal(nil, ping, nil), newKeys(keyA).sealFrame(ping)
	for _, b := range [][]byte{nil, ping, sealed, frame, {msgLabel, 1, 'x'}, {0, 0, 0}, append([]byte{0}, sealed[1:]...), {msgEncrypted, 255, 255, 255, 255}} {
		for rung := range uint8(4) {
			f.Add(b, rung)
		}
	}
	rungs := []*encryption{
		{}, {keys: newKeys(keyA)}, {keys: newKeys(keyA), verifyOutgoing: true},
		{keys: newKeys(keyA), verifyIncoming: true, verifyOutgoing: true},
	}
	from := netip.MustParseAddrPort("10.0.0.1:8301")
	f.Fuzz(func(t *testing.T, b []byte, rung uint8) {
		e := rungs[rung%4]
		l := newLink(hclog.NewNullLogger())
		l.encryption.Store(e)
		got := l.receive(b, from)
		if got != nil && e.refusesPlaintext() && l.counts.traffic().Total.EncryptedPackets == 0 {
			t.Errorf("a strict link delivered %x", b)
		}
		ours, theirs := net.Pipe()
		go func() {
			defer theirs.Close()
			theirs.SetDeadline(time.Now().Add(time.Second))
			go io.Copy(io.Discard, theirs)
			theirs.Write(b)
		}()
		ours.SetDeadline(time.Now().Add(time.Second))
		s := newStream(l, ours, quotaKey{}, true)
		body, _ := io.ReadAll(io.LimitReader(s, 1<<20)) // errors are what refusals are
		ours.Close()
		if len(body) > 0 && e.refusesPlaintext() && l.counts.traffic().Total.EncryptedStreams == 0 {
			t.Errorf("a strict link delivered %x from a stream", b)
		}
	})
}

// A node whose own events have put its clock ahead of the others still receives their
// events after a change of its encryption.
func TestReconfigureTakesEventsBehindItsClock(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", nil)
		cb, _ := config("b", nil)
		ca.SnapshotPath = filepath.Join(t.TempDir(), "local.snapshot")
		a, b := open(t, ca), open(t, cb)
		for range 3 {
			if err := a.UserEvent("before", nil); err != nil {
				t.Fatal(err)
			}
		}
		join(t, a, b)
		// b has not heard of a's events; its first has Lamport time 1.
		seen := watch(t, a)
		reconfigure(t, a, "ready")
		hears(a, serfUserEvent, struct {
			LTime uint64
			Name  string
		}{1, "early"})
		expect.Eventually(t, "the event", func() bool { return seen.count("early") == 1 })
	})
}

// An agent was away while the others changed their key and removed the old one. It gets the
// keys of the cluster by another way, is a member again, and no longer accepts the old key.
func TestReplaceKeys(t *testing.T) {
	first, _ := config("first", keyB)
	late, _ := config("late", keyA)
	late.Keyring.Path = filepath.Join(t.TempDir(), "local.keyring")
	cluster, away := open(t, first), open(t, late)
	away.link.untried.Store(false) // the others had the old key, too
	if n, _ := away.Join(t.Context(), []string{cluster.cfg.Bind.String()}); n != 0 {
		t.Fatal("it joins with the old key")
	}
	present, _ := cluster.Keys()
	later := time.Now().Add(time.Hour)
	for name, bad := range map[string][][]byte{"none": nil, "a short one": {keyB, []byte("short")}} {
		if changed, err := away.ReplaceKeys(bad, later); changed || err == nil {
			t.Errorf("%s: %t, %v", name, changed, err)
		}
	}
	if changed, err := away.ReplaceKeys(present, time.Now().Add(-time.Hour)); changed || err != nil {
		t.Errorf("keys that are older than its own: %t, %v", changed, err)
	}
	if primary, _ := away.Fingerprints(); primary != Fingerprint(keyA) {
		t.Error("a refused change has changed the keys")
	}
	if changed, err := away.ReplaceKeys(present, later); !changed || err != nil {
		t.Fatalf("%t, %v", changed, err)
	}
	if _, since := away.Keys(); since.Sub(later).Abs() > time.Second {
		t.Errorf("its keys are from %s, want %s as for the other agent", since, later)
	}
	if changed, err := away.ReplaceKeys(present, later); changed || err != nil {
		t.Errorf("again: %t, %v", changed, err)
	}
	join(t, away, cluster)
	if primary, others := away.Fingerprints(); primary != Fingerprint(keyB) || len(others) > 0 {
		t.Errorf("it has the keys %s and %v", primary, others)
	}
	if stored, err := late.Keyring.stored(); err != nil || len(stored.raw) != 1 || !bytes.Equal(stored.primary(), keyB) {
		t.Errorf("the keyring file has other keys: %v", err)
	}
	plain, _ := config("plain", nil)
	if _, err := open(t, plain).ReplaceKeys(present, later); !errors.Is(err, ErrNotEncrypted) {
		t.Errorf("a plaintext agent: %v", err)
	}
}

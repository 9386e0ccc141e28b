package gossip

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/limit/loglimit"
	"lictor/test/harness/expect"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"
)

// patience is longer than the interval of push/pulls, which bring what gossip has missed.
const patience = 2 * time.Minute

var (
	keyA = bytes.Repeat([]byte{0xa1}, 32)
	keyB = bytes.Repeat([]byte{0xb2}, 32)
)

var addresses atomic.Uint32

// newIP is a loopback address that no other pool of this process has, nor one of a
// test that runs beside it: 12 bits are the process's, 12 count.
func newIP() netip.Addr {
	n := uint32(os.Getpid()%0xffe+1)<<12 | addresses.Add(1)&0xfff
	return netip.AddrFrom4([4]byte{127, byte(n >> 16), byte(n >> 8), byte(n)})
}

// config is a pool's on an address of its own in memory, with fast timers and its log.
func config(name string, key []byte) (Config, *expect.Log) {
	log := &expect.Log{}
	return Config{
		Node: name, NodeID: "id-" + name, Datacenter: "dc1",
		Tags:                map[string]string{"role": "node", "dc": "dc1", "id": "id-" + name},
		Bind:                netip.AddrPortFrom(newIP(), 8301),
		Network:             memory,
		LeavePropagateDelay: 50 * time.Millisecond,
		Timers:              Timers{GossipInterval: 20 * time.Millisecond, ProbeInterval: 200 * time.Millisecond, ProbeTimeout: 100 * time.Millisecond},
		Keyring:             KeyringConfig{Key: key, VerifyIncoming: true, VerifyOutgoing: true},
		Log:                 hclog.New(&hclog.LoggerOptions{Output: log, Level: hclog.Debug}),
		// Serf makes the time for answers from GossipInterval, which is short here.
		queryTimeoutMult: 150,
		probes:           memory,
	}, log
}

// onMachine is config for a pool with real sockets.
func onMachine(name string, key []byte) (Config, *expect.Log) {
	c, log := config(name, key)
	c.Network, c.probes = nil, nil
	return c, log
}

func open(t *testing.T, c Config) *Pool {
	t.Helper()
	p, err := Open(context.Background(), c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Shutdown() })
	return p
}

func status(p *Pool, name string) serf.MemberStatus {
	for _, m := range p.Members() {
		if m.Name == name {
			return m.Status
		}
	}
	return serf.StatusNone
}

func join(t *testing.T, p, to *Pool) {
	t.Helper()
	if n, failed := p.Join(context.Background(), []string{to.cfg.Bind.String()}); n != 1 {
		t.Fatalf("join: %v", failed)
	}
	expect.Eventually(t, "both to see each other", func() bool {
		return status(p, to.cfg.name()) == serf.StatusAlive && status(to, p.cfg.name()) == serf.StatusAlive
	})
}

func TestJoinEventLeave(t *testing.T) {
	before := expect.Goroutines(t)
	ca, _ := onMachine("a", keyA)
	cb, _ := onMachine("b", keyA)
	a, b := open(t, ca), open(t, cb)
	join(t, b, a)
	sub := a.Subscribe(64)
	if err := b.UserEvent("deploy", []byte("v1")); err != nil {
		t.Fatal(err)
	}
	expect.Eventually(t, "the event", func() bool {
		select {
		case ev := <-sub.C:
			u, ok := ev.(serf.UserEvent)
			return ok && u.Name == "deploy" && string(u.Payload) == "v1"
		default:
			return false
		}
	})
	if err := a.ForceLeave("nobody"); !errors.Is(err, ErrNoMember) {
		t.Errorf("force-leave of nobody: %v", err)
	}
	if at := a.LeftAt("b"); !at.IsZero() {
		t.Errorf("b is said to have left at %s", at)
	}
	for range 2 {
		if err := b.Leave(context.Background()); err != nil {
			t.Errorf("leave: %v", err)
		}
	}
	expect.Eventually(t, "b to have left", func() bool { return status(a, "b") == serf.StatusLeft && time.Since(a.LeftAt("b")) < patience })
	hears(b, serfLeave, leaveIntent{LTime: 1000, Node: "b", Prune: true}) // Serf then forgets even itself
	expect.Eventually(t, "b to forget itself", func() bool { return status(b, "b") == serf.StatusNone })
	if m := b.LocalMember(); m.Name != "b" || m.Status != serf.StatusLeaving {
		t.Errorf("%+v", m)
	}
	for range 2 {
		a.Shutdown()
		b.Shutdown()
	}
	expect.Eventually(t, "the subscription to end", func() bool {
		select {
		case _, ok := <-sub.C:
			return !ok
		default:
			return false
		}
	})
	expect.Eventually(t, "all goroutines to end", func() bool { return runtime.NumGoroutine() <= before+2 })
}

// Both ends log the reason of a refusal, and never only "EOF".
func TestRefusals(t *testing.T) {
	for _, row := range []struct {
		name           string
		joiner, peer   []byte
		change         func(joiner, peer *Config)
		toJoiner, logs string
	}{
		{"no key to strict", nil, keyA, nil, "this agent has no gossip key", "gossip is plaintext and this agent"},
		{"key to no key", keyA, nil, nil, "the peer has no gossip key", "encrypted and this agent has no gossip key"},
		{"another key", keyA, keyB, nil, "another gossip key", "a key that this agent does not have"},
		{"another datacenter", keyA, keyA, func(j, _ *Config) {
			j.Datacenter = "dc2"
			j.Tags = map[string]string{"role": "node", "dc": "dc2"}
		}, "part of wrong datacenter", "part of wrong datacenter"},
		{"same id, another name", keyA, keyA, func(j, p *Config) {
			j.NodeID = p.NodeID
			j.Tags = map[string]string{"role": "node", "dc": "dc1", "id": p.NodeID}
		}, "conflicting node ID", "conflicting node ID"},
		{"a client in the WAN pool", keyA, keyA, func(j, p *Config) {
			p.Kind, p.Server = WAN, true
			p.Tags = map[string]string{"role": "consul", "dc": "dc1", "port": "8300"}
		}, "", "is not a server"},
		{"address not allowed", keyA, keyA, func(_, p *Config) {
			p.Allowed = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.PrefixFrom(p.Bind.Addr(), 32)}
		}, "its log says why", "serf_lan_allowed_cidrs"},
	} {
		t.Run(row.name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				cj, _ := config("joiner", row.joiner)
				cp, peerLog := config("peer", row.peer)
				if row.change != nil {
					row.change(&cj, &cp)
				}
				j, p := open(t, cj), open(t, cp)
				_, failed := j.Join(context.Background(), []string{cp.Bind.String()})
				if row.toJoiner != "" && (len(failed) != 1 || !strings.Contains(failed[0].Err.Error(), row.toJoiner)) {
					t.Errorf("the joiner is told %v, want %q", failed, row.toJoiner)
				}
				expect.Eventually(t, fmt.Sprintf("the peer to log %q; its log is\n%s", row.logs, peerLog), func() bool { return strings.Contains(peerLog.String(), row.logs) })
				if len(p.Members()) != 1 {
					t.Errorf("the peer has taken it in: %v", p.Members())
				}
			})
		})
	}
}

// Pools with neighbouring postures understand each other in both directions.
func TestNeighbouringPostures(t *testing.T) {
	set := map[string]KeyringConfig{
		"plain":   {VerifyIncoming: true, VerifyOutgoing: true},
		"ready":   {Key: keyA},
		"sending": {Key: keyA, VerifyOutgoing: true},
		"strict":  {Key: keyA, VerifyIncoming: true, VerifyOutgoing: true},
	}
	for _, pair := range [][2]string{{"plain", "ready"}, {"ready", "ready"}, {"ready", "sending"}, {"sending", "sending"}, {"sending", "strict"}, {"strict", "strict"}} {
		t.Run(pair[0]+" and "+pair[1], func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				ca, _ := config("a", nil)
				cb, _ := config("b", nil)
				ca.Keyring, cb.Keyring = set[pair[0]], set[pair[1]]
				a, b := open(t, ca), open(t, cb)
				if a.Posture().String() != pair[0] || b.Posture().String() != pair[1] {
					t.Errorf("postures %s and %s", a.Posture(), b.Posture())
				}
				join(t, a, b)
				join(t, b, a)
			})
		})
	}
}

func TestKeyring(t *testing.T) {
	simulate(t, func(t *testing.T) {
		dir := t.TempDir()
		path := func(n string) string { return filepath.Join(dir, n, "serf", "local.keyring") }
		var pools []*Pool
		for _, n := range []string{"a", "b", "c"} {
			c, _ := config(n, keyA)
			c.Keyring.Path = path(n)
			pools = append(pools, open(t, c))
		}
		join(t, pools[1], pools[0])
		join(t, pools[2], pools[0])
		expect.Eventually(t, "everybody to see everybody", func() bool {
			return pools[0].NumAlive() == 3 && pools[1].NumAlive() == 3 && pools[2].NumAlive() == 3
		})
		a, b64A, b64B := pools[0], base64.StdEncoding.EncodeToString(keyA), base64.StdEncoding.EncodeToString(keyB)
		must := func(op, key string) *KeyResult {
			t.Helper()
			r, err := a.Keyring(op, key, 0)
			if err != nil || r.NumNodes != 3 || r.NumErr != 0 {
				t.Fatalf("%s: %+v, %v", op, r, err)
			}
			return r
		}
		must("install", b64B)
		if r := must("list", ""); r.Keys[b64A] != 3 || r.Keys[b64B] != 3 || r.PrimaryKeys[b64A] != 3 {
			t.Errorf("after install: %+v", r)
		}
		if _, err := a.Keyring("remove", b64A, 0); err == nil || !strings.Contains(err.Error(), "Removing the primary key is not allowed") {
			t.Errorf("removing the primary key: %v", err)
		}
		must("use", b64B)
		must("list", "")
		if _, err := a.Keyring("install", base64.StdEncoding.EncodeToString([]byte("short")), 0); err == nil || !strings.Contains(err.Error(), "16, 24 or 32") {
			t.Errorf("a short key: %v", err)
		}
		for _, n := range []string{"a", "b", "c"} {
			b, err := os.ReadFile(path(n))
			if err != nil || !strings.Contains(string(b), b64A) || strings.Index(string(b), b64B) > strings.Index(string(b), b64A) {
				t.Errorf("keyring of %s: %v", n, err)
			}
			if st, err := os.Stat(path(n)); err != nil || st.Mode().Perm() != 0o600 {
				t.Errorf("mode of %s's: %v, %v", n, st.Mode(), err)
			}
		}
		for i, n := range []string{"a", "b", "c"} {
			if b, err := os.ReadFile(path(n)); err != nil || !bytes.Equal(b, encodeKeyring(pools[i].link.encryption.Load().keys)) {
				t.Errorf("the keyring file of %s has other keys: %v", n, err)
			}
		}
		// A file that somebody has edited is left alone, and counts at the next start.
		edited := []byte(`[ "` + b64A + `" ]`)
		if err := os.WriteFile(path("c"), edited, 0o600); err != nil {
			t.Fatal(err)
		}
		for _, p := range pools {
			p.Shutdown()
		}
		again, _ := config("c", keyA)
		again.Keyring.Path = path("c")
		if first, others := open(t, again).Fingerprints(); first != Fingerprint(keyA) || len(others) > 0 {
			t.Errorf("started with %s and %v", first, others)
		}
		if b, err := os.ReadFile(path("c")); err != nil || !bytes.Equal(b, edited) {
			t.Errorf("a file that was edited has been overwritten: %v", err)
		}

		// The file counts from now on, and says so without saying a key.
		c, log := config("a", keyA)
		c.Keyring.Key = bytes.Repeat([]byte{0xc3}, 32)
		c.Keyring.Path = path("a")
		p := open(t, c)
		if first, others := p.Fingerprints(); first != Fingerprint(keyB) || len(others) != 1 {
			t.Errorf("started with %s and %v", first, others)
		}
		got := log.String()
		if !strings.Contains(got, Fingerprint(keyB)) || !strings.Contains(got, Fingerprint(c.Keyring.Key)) {
			t.Errorf("no warning with both fingerprints:\n%s", got)
		}
		for _, secret := range []string{b64A, b64B, base64.StdEncoding.EncodeToString(c.Keyring.Key)} {
			if strings.Contains(got, secret) {
				t.Error("a key is in the log")
			}
		}
	})
}

// A node that has lost its key does not start in plaintext unless that is allowed explicitly.
func TestStartWithoutKey(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "serf")
	c, log := config("a", keyA)
	c.Keyring.Path, c.SnapshotPath = filepath.Join(dir, "local.keyring"), filepath.Join(dir, "local.snapshot")
	open(t, c).Shutdown()
	for _, name := range []string{"", "local.keyring", "local.snapshot", "local.encrypted"} {
		st, err := os.Stat(filepath.Join(dir, name))
		if err != nil || st.Mode().Perm()&0o077 != 0 {
			t.Errorf("%q: %v, %v", name, st, err)
		}
	}
	c.Keyring.Key = nil
	refused := func() {
		t.Helper()
		_, err := Open(context.Background(), c)
		if !errors.Is(err, ErrKeyMissing) || !strings.Contains(err.Error(), "encrypt_allow_plaintext") || !strings.Contains(err.Error(), Fingerprint(keyA)) {
			t.Errorf("started, or no reason: %v", err)
		}
	}
	// The keyring file is there, but was put out of use. The other members may send plaintext now.
	c.Keyring.AllowPlaintext = true
	if p := open(t, c); p.Encrypted() {
		t.Error("encrypts although plaintext is allowed")
	} else {
		p.Shutdown()
	}
	c.Keyring.AllowPlaintext = false
	refused()

	c.Keyring.Key = keyA
	open(t, c).Shutdown()
	c.Keyring.Key = nil
	if err := os.Remove(c.Keyring.Path); err != nil {
		t.Fatal(err)
	}
	refused()
	marker := filepath.Join(dir, "local.encrypted")
	if err := errors.Join(os.Remove(marker), os.Mkdir(marker, 0o700)); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(context.Background(), c); !errors.Is(err, ErrKeyMissing) {
		t.Errorf("with a marker that cannot be read: %v", err)
	}
	c.Keyring.AllowPlaintext = true
	if p := open(t, c); p.Encrypted() || !strings.Contains(log.String(), "GOSSIP IS PLAINTEXT") {
		t.Errorf("encrypted: %v, log:\n%s", p.Encrypted(), log)
	}
}

// Serf compacts the snapshot into a new file that everybody may read. The pool soon makes
// it private again.
func TestCompactedSnapshotIsPrivate(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := config("a", keyA)
		c.SnapshotPath = filepath.Join(t.TempDir(), "serf", "local.snapshot")
		p := open(t, c)
		first, err := os.Open(c.SnapshotPath) // as long as it is open no other file is taken for it
		if err != nil {
			t.Fatal(err)
		}
		defer first.Close()
		before, err := first.Stat()
		if err != nil {
			t.Fatal(err)
		}
		for i := range 20_000 { // each is a line of it
			if err := p.UserEvent("x", nil); err != nil {
				t.Fatal(err)
			}
			if i%1000 == 0 {
				synctest.Wait() // Serf writes no line for an event that comes faster than the disk can follow
			}
		}
		expect.Eventually(t, "the snapshot to be another file, and ours", func() bool {
			now, err := os.Stat(c.SnapshotPath)
			return err == nil && !os.SameFile(before, now) && now.Mode().Perm() == 0o600
		})
		p.Shutdown()
		if err := os.Chmod(c.SnapshotPath, 0o755); err != nil {
			t.Fatal(err)
		}
		open(t, c)
		if st, err := os.Stat(c.SnapshotPath); err != nil || st.Mode().Perm() != 0o600 {
			t.Errorf("after a start: %v, %v", st.Mode(), err)
		}
	})
}

// A pool does not start with a keyring file that cannot be trusted, and does not change
// the file.
func TestBadKeyringFiles(t *testing.T) {
	good := `["` + base64.StdEncoding.EncodeToString(keyA) + `"]`
	for name, row := range map[string]struct {
		text string
		mode os.FileMode
		link bool
		want string
	}{
		"no JSON":   {"canary", 0o600, false, "not a JSON list"},
		"no keys":   {"[]", 0o600, false, "no key in it"},
		"short key": {`["Y2FuYXJ5"]`, 0o600, false, "entry 1"},
		"symlink":   {good, 0o600, true, "symlink"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			c, _ := onMachine("a", keyA)
			c.Keyring.Path = filepath.Join(dir, "local.keyring")
			file := c.Keyring.Path
			if row.link {
				file = filepath.Join(dir, "elsewhere")
				if err := os.Symlink(file, c.Keyring.Path); err != nil {
					t.Fatal(err)
				}
			}
			if err := os.WriteFile(file, []byte(row.text), row.mode); err != nil {
				t.Fatal(err)
			}
			_, err := Open(context.Background(), c)
			if err == nil || !strings.Contains(err.Error(), row.want) || strings.Contains(err.Error(), "canary") || strings.Contains(err.Error(), "Y2Fu") {
				t.Errorf("got %v, want %q", err, row.want)
			}
			if b, err := os.ReadFile(file); err != nil || string(b) != row.text {
				t.Errorf("the file has changed: %q, %v", b, err)
			}
			if ln, err := net.Listen("tcp", c.Bind.String()); err != nil {
				t.Errorf("the port is still bound: %v", err)
			} else {
				ln.Close()
			}
		})
	}
	c, _ := onMachine("a", []byte("not a key"))
	c.Keyring.Path = filepath.Join(t.TempDir(), "serf", "local.keyring")
	if _, err := Open(context.Background(), c); err == nil {
		t.Error("a key of nine bytes was accepted")
	}
	if _, err := os.Stat(filepath.Dir(c.Keyring.Path)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("something was written for a bad key: %v", err)
	}
}

// An agent that joins writes its first keyring file. The key in it is as old as in the rest of the cluster: otherwise it would
// never be due to be changed if machines are replaced often.
func TestAgeOfTheFirstKey(t *testing.T) {
	c, _ := config("a", keyA)
	c.Keyring.Path = filepath.Join(t.TempDir(), "serf", "local.keyring")
	c.Keyring.Since = time.Now().Add(-50 * 24 * time.Hour).Truncate(time.Second)
	if _, since := open(t, c).Keys(); !since.Equal(c.Keyring.Since) {
		t.Errorf("the key is from %s, want %s", since, c.Keyring.Since)
	}
}

func TestRetryJoin(t *testing.T) {
	c, _ := config("a", keyA)
	p := open(t, c)
	if err := p.RetryJoin(context.Background(), RetryOptions{Addrs: []string{"127.77.255.254:1"}, Interval: time.Millisecond, Max: 2}); err == nil {
		t.Error("two failed rounds are no error")
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if err := p.RetryJoin(ctx, RetryOptions{Addrs: []string{"127.77.255.254:1"}, Interval: time.Hour}); err != nil {
		t.Errorf("cancelled: %v", err)
	}
}

// Servers often have one list of addresses for all, with their own. If the others cannot be reached at first, they look for
// them later, too.
func TestRetryJoinGoesOnAfterItHasJoinedItself(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		a := open(t, ca)
		joined := make(chan error, 1)
		go func() {
			joined <- a.RetryJoin(t.Context(), RetryOptions{Addrs: []string{ca.Bind.String(), cb.Bind.String()}, Interval: time.Second, Max: 2})
		}()
		time.Sleep(time.Minute)
		select {
		case err := <-joined:
			t.Fatalf("it has ended with itself: %v", err)
		default:
		}
		open(t, cb)
		if err := <-joined; err != nil || a.NumAlive() != 2 {
			t.Errorf("%d members, %v", a.NumAlive(), err)
		}
	})
}

// Serf tries to reach members that it remembers while RetryJoin joins.
func TestAReasonIsLoggedOnceForJoinsAndOtherExchanges(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, log := config("b", keyB)
		a, b := open(t, ca), open(t, cb)
		to := a.cfg.Bind.String()
		if _, err := b.serf().Join([]string{to}, true); err == nil {
			t.Fatal("b has joined")
		}
		if err := b.RetryJoin(t.Context(), RetryOptions{Addrs: []string{to}, Max: 1}); err == nil {
			t.Fatal("b has joined")
		}
		if n := strings.Count(log.String(), "another gossip key"); n != 1 {
			t.Errorf("the reason is logged %d times:\n%s", n, log)
		}
	})
}

func TestRetryJoinLooksForAddressesInEachRound(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		a, b := open(t, ca), open(t, cb)
		at := func(p *Pool) string {
			m := p.LocalMember()
			return net.JoinHostPort(m.Addr.String(), strconv.Itoa(int(m.Port)))
		}
		rounds := []struct {
			found []string
			err   error
		}{
			{nil, errors.New("the cloud is down")},
			{[]string{at(a)}, nil}, // to join itself is no success, and no failure
			{[]string{at(a)}, nil},
			{[]string{at(a), at(b)}, nil},
		}
		n := 0
		err := a.RetryJoin(t.Context(), RetryOptions{Interval: time.Millisecond, Max: 2, Find: func(context.Context) ([]string, error) {
			r := rounds[n]
			n++
			return r.found, r.err
		}})
		if err != nil || n != len(rounds) || a.NumAlive() != 2 {
			t.Errorf("after %d rounds: %d members, %v", n, a.NumAlive(), err)
		}
		if err := a.RetryJoin(t.Context(), RetryOptions{Interval: time.Millisecond, Max: 2, Find: func(context.Context) ([]string, error) {
			return nil, errors.New("the cloud is down")
		}}); err == nil {
			t.Error("a cloud that is down twice is no error")
		}
	})
}

// A cloud can list more machines than an agent could try in a day.
func TestRetryJoinTriesSomeOfManyFoundAddresses(t *testing.T) {
	ca, _ := config("a", keyA)
	a := open(t, ca)
	found := make([]string, 100000)
	for i := range found {
		found[i] = fmt.Sprintf("127.77.%d.%d", i>>8&0xff, i&0xff)
	}
	tried, err := a.candidates(t.Context(), RetryOptions{Addrs: []string{"given"}, Find: func(context.Context) ([]string, error) { return found, nil }})
	if err != nil || len(tried) != 1+maxFound || tried[0] != "given" {
		t.Errorf("%d addresses, %v", len(tried), err)
	}
}

func TestFlood(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		var floods sync.WaitGroup
		defer floods.Wait()
		defer cancel()
		var lans, wans []*Pool
		for i := range 3 {
			cl, _ := config(fmt.Sprintf("s%d", i), keyA)
			cl.Server = true
			cl.Tags = map[string]string{"role": "consul", "dc": "dc1", "port": "8300", "id": cl.Node, "wan_join_port": "8302"}
			cw := cl
			cw.Kind, cw.Bind = WAN, netip.AddrPortFrom(cl.Bind.Addr(), 8302)
			lan, wan := open(t, cl), open(t, cw)
			lans, wans = append(lans, lan), append(wans, wan)
			floods.Go(func() { Flood(ctx, lan, wan) })
		}
		join(t, lans[1], lans[0])
		join(t, lans[2], lans[0])
		expect.Eventually(t, "the WAN pool to fill", func() bool {
			return wans[0].NumAlive() == 3 && wans[1].NumAlive() == 3 && wans[2].NumAlive() == 3
		})
		if status(wans[0], "s2.dc1") != serf.StatusAlive {
			t.Errorf("members: %v", wans[0].Members())
		}
	})
}

// Each join exchanges the whole member list, so flood joins only the live servers that the WAN pool lacks.
func TestFloodJoinsOnlyMissingServers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		network := newSimulated()
		server := func(name string) (lan, wan *Pool) {
			cl, _ := config(name, keyA)
			cl.Server, cl.Network = true, network
			cl.Tags = map[string]string{"role": "consul", "dc": "dc1", "port": "8300", "id": name, "wan_join_port": "8302"}
			cw := cl
			cw.Kind, cw.Bind = WAN, netip.AddrPortFrom(cl.Bind.Addr(), 8302)
			return open(t, cl), open(t, cw)
		}
		lan, wan := server("a")
		wantJoins := func(when string, want int64) {
			t.Helper()
			synctest.Wait()
			before := network.Conns.Load()
			complete := flood(t.Context(), lan, wan, &loglimit.Streak{})
			if got := network.Conns.Load() - before; got != want || !complete {
				t.Errorf("%s: %d joins, want %d; complete: %t", when, got, want, complete)
			}
		}
		wantJoins("the server is alone", 0)
		missing, _ := server("b")
		join(t, missing, lan)
		wantJoins("a server is missing", 1)
		wantJoins("no server is missing", 0)
		failed, _ := server("c")
		join(t, failed, lan)
		failed.Shutdown()
		expect.Eventually(t, "c to fail", func() bool { return status(lan, "c") == serf.StatusFailed })
		wantJoins("the missing server has failed", 0)
	})
}

// A member cannot join with the ID of another live member, through whichever member it
// tries.
func TestConflictingIDs(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		cc, _ := config("c", keyA)
		cc.NodeID, cc.Tags["id"] = "id-b", "id-b"
		c := open(t, cc)
		n, failed := c.Join(context.Background(), []string{a.cfg.Bind.String()})
		if n != 0 || !strings.Contains(fmt.Sprint(failed), "conflicting node ID") {
			t.Errorf("%d joined, %v", n, failed)
		}
		for _, p := range []*Pool{a, b} {
			if s := status(p, "c"); s != serf.StatusNone {
				t.Errorf("%s sees it as %s", p.cfg.Node, s)
			}
		}
		// Renamed and started again where it was, it is the same agent.
		b.Shutdown()
		renamed := cb
		renamed.Node = "b2"
		join(t, open(t, renamed), a)
	})
}

// A container that is created again on its volume has its old ID, a new name and a new address. It joins as soon as its old name has
// failed, although member lists keep that name for a while. Other agents can join meanwhile.
func TestSameIDWithNewNameAndAddress(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("old", keyA)
		a, old := open(t, ca), open(t, cb)
		join(t, old, a)
		old.Shutdown()
		cc, log := config("new", keyA)
		cc.NodeID, cc.Tags["id"] = cb.NodeID, cb.Tags["id"]
		joined := make(chan time.Time)
		go func(p *Pool) {
			p.RetryJoin(t.Context(), RetryOptions{Addrs: []string{ca.Bind.String()}, Interval: 30 * time.Second})
			joined <- time.Now()
		}(open(t, cc))
		expect.Eventually(t, "the old name to fail", func() bool { return status(a, "old") == serf.StatusFailed })
		failed := time.Now()
		if late := (<-joined).Sub(failed); late > 2*time.Second {
			t.Errorf("it has joined %s after its old name had failed", late)
		}
		expect.Eventually(t, "the new name to be alive", func() bool { return status(a, "new") == serf.StatusAlive })
		if strings.Contains(log.String(), "node-id") {
			t.Errorf("it is advised to give up its ID:\n%s", log)
		}
		cd, _ := config("d", keyA)
		join(t, open(t, cd), a)
	})
}

// testLink returns a link without sockets and without keys.
func testLink() *link {
	l := newLink(hclog.NewNullLogger())
	l.encryption.Store(&encryption{})
	return l
}

// The line that every agent logs after a restart contains no encoded tags, and the name of
// the pool is in JSON logs, too.
func TestLogLineAfterRestart(t *testing.T) {
	var out bytes.Buffer
	log := hclog.New(&hclog.LoggerOptions{Output: &out, JSONFormat: true, DisableTime: true}) // a timestamp may contain "255"
	w := newLogger(log, testLink())
	w.Print("[WARN] memberlist: Refuting an alive message for 'n1' (127.0.0.1:8301) meta:([255 142 162] VS [255 142 164]), vsn:([1 5] VS [1 5])")
	if got := out.String(); !strings.Contains(got, "for 'n1' (127.0.0.1:8301)\"") || strings.Contains(got, "255") {
		t.Errorf("logged %s", got)
	}
	for line, level := range map[string]string{
		"[WARN] serf: Shutdown without a Leave": "info",
		"[ERR] memberlist: Push/Pull with n2 failed: dial tcp 127.0.0.2:8301: connect: connection refused": "info",
		"[ERR] memberlist: Push/Pull with n2 failed: dial tcp 127.0.0.2:8301: i/o timeout":                 "error",
		"[WARN] memberlist: Refuting a suspect message (from: n2)":                                         "warn",
	} {
		out.Reset()
		late := newLogWriter(log, testLink())
		late.started = late.started.Add(-rejoinTime)
		if late.Write([]byte(line)); !strings.Contains(out.String(), `"@level":"`+level) {
			t.Errorf("logged %s, want the level %s", &out, level)
		}
	}
	out.Reset()
	c, _ := config("json", nil)
	c.Log = log
	if open(t, c); !strings.Contains(out.String(), `"pool":"LAN"`) {
		t.Errorf("logged %s", out.String())
	}
}

// Nothing that a peer puts into tags or log lines causes a panic.
func FuzzPeerText(f *testing.F) {
	f.Add("[ERR] memberlist: failed to receive: No installed keys could decrypt the message from=127.0.0.1:1", "consul", "dc1", "x")
	f.Add("from=", "", "", "")
	f.Add("[WARN] from=[::1]:99999999", "node", "\x00", "'%s%d")
	w := newLogWriter(hclog.NewNullLogger(), testLink())
	f.Fuzz(func(t *testing.T, line, role, dc, id string) {
		if n, err := w.Write([]byte(line)); n != len(line) || err != nil {
			t.Errorf("%d, %v", n, err)
		}
		m := &serf.Member{Name: id, Tags: map[string]string{"role": role, "dc": dc, "id": id}}
		for _, kind := range []Kind{LAN, WAN} {
			r := rulesFor(kind, "me")
			if err := r.NotifyMerge([]*serf.Member{m, m}); err == nil && kind == LAN && dc != "dc1" {
				t.Errorf("a member of %q was let in", dc)
			}
		}
	})
}

// No tags get a member past the merge rules, wherever it is in the list. No tag makes the
// reconnect timeout zero or negative.
func FuzzTags(f *testing.F) {
	f.Add("a", "node", "dc1", "1", "8300", "24h", uint8(1), "b", "consul", "dc1", "2", "8300", "", uint8(1))
	f.Add("a", "node", "dc1", "1", "", "-1h", uint8(1), "b", "node", "dc1", "1", "", "9999999h", uint8(3))
	f.Add("me", "consul", "dc1", "me", "8300", "0", uint8(1), "me", "consul", "dc1", "me", "8300", "1", uint8(4))
	f.Add("", "", "", "", "", "", uint8(0), "", "mesh", "dc2", "\x00", "x", "1ns", uint8(2))
	const self = "me"
	addr := netip.MustParseAddrPort("10.0.0.1:8301")
	f.Fuzz(func(t *testing.T, name1, role1, dc1, id1, port1, tm1 string, status1 uint8, name2, role2, dc2, id2, port2, tm2 string, status2 uint8) {
		members := []*serf.Member{
			{Name: name1, Addr: net.IPv4(10, 0, 0, 2), Port: 8301, Status: serf.MemberStatus(status1 % 5), Tags: map[string]string{"role": role1, "dc": dc1, "id": id1, "port": port1, "rc_tm": tm1}},
			{Name: name2, Addr: net.IPv4(10, 0, 0, 3), Port: 8301, Status: serf.MemberStatus(status2 % 5), Tags: map[string]string{"role": role2, "dc": dc2, "id": id2, "port": port2, "rc_tm": tm2}},
		}
		for _, kind := range []Kind{LAN, WAN} {
			r := rulesFor(kind, self)
			r.addr = addr
			if r.NotifyMerge(members) != nil {
				continue
			}
			present := 0
			for _, m := range members {
				if m.Status == serf.StatusLeft {
					continue
				}
				present++
				switch tags := m.Tags; {
				case kind == LAN && tags["dc"] != "dc1", kind == LAN && tags["role"] != "consul" && tags["role"] != "node",
					kind == WAN && (tags["role"] != "consul" || tags["dc"] == "" || tags["port"] == ""),
					tags["id"] == self && m.Name != self:
					t.Errorf("%s: let in: %+v", kind, m)
				}
			}
			if present == 2 && id1 == id2 && id1 != "" && name1 != name2 {
				t.Errorf("%s: %q and %q were let in with one id", kind, name1, name2)
			}
		}
		for _, m := range members {
			if d := (reconnectOverride{new(remoteServers)}).ReconnectTimeout(m, time.Hour); d <= 0 {
				t.Errorf("kept for %s", d)
			}
		}
	})
}

// A name chosen by a peer cannot start a new log line or send escape codes to a terminal.
func TestLogLinesCannotBeForged(t *testing.T) {
	log := &expect.Log{}
	l := newLogger(hclog.New(&hclog.LoggerOptions{Output: log, Level: hclog.Debug}), testLink())
	l.Print("[INFO] serf: EventMemberJoin: evil\n2026-01-01T00:00:00.000Z [ERROR] agent: forged\x1b[2J 127.0.0.1")
	l.Print("[ERR] memberlist: evil\nforged from=127.0.0.1:1\nforged")
	if text := log.String(); strings.Count(text, "\n") != 2 || strings.ContainsRune(text, 0x1b) {
		t.Errorf("got %q", text)
	}
}

func TestJoinWithoutAnswer(t *testing.T) {
	c, _ := onMachine("alone", nil)
	p := open(t, c)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := ln.Addr().String()
	ln.Close()
	_, failed := p.Join(t.Context(), []string{addr})
	if want := "no agent answers at " + addr + ": connection refused"; len(failed) != 1 || failed[0].Err.Error() != want {
		t.Errorf("%v, want %q", failed, want)
	}
}

// The first pauses are short, so agents that start together do not wait a whole interval
// for each other.
func TestRetryJoinPausesAreShortAtFirst(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, logged := config("early", nil)
		cb, _ := config("late", nil)
		early := open(t, ca)
		joined := make(chan error, 1)
		go func() {
			joined <- early.RetryJoin(t.Context(), RetryOptions{Addrs: []string{cb.Bind.String()}, Interval: time.Hour})
		}()
		expect.Eventually(t, "the first round to fail", func() bool { return strings.Contains(logged.String(), "will try again") })
		open(t, cb)
		if err := <-joined; err != nil || len(early.Members()) != 2 {
			t.Errorf("%v, %v", err, early.Members())
		}
	})
}

// Serf reads this node's address for a query without memberlist's lock, and memberlist writes it when tags change.
// Without a race detector this test finds nothing.
func TestQueriesWhileTagsChange(t *testing.T) {
	t.Parallel()
	c, _ := config("a", nil)
	p := open(t, c)
	var tags, queries sync.WaitGroup
	done := make(chan struct{})
	for range 4 {
		queries.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				if _, err := p.Query("turn", nil, nil); err != nil {
					t.Error(err)
				}
			}
		})
	}
	tags.Go(func() {
		tags := maps.Clone(p.LocalMember().Tags)
		for i := range 200 {
			tags["turn"] = strconv.Itoa(i)
			if err := p.SetTags(maps.Clone(tags)); err != nil {
				t.Error(err)
			}
		}
	})
	tags.Wait()
	close(done)
	queries.Wait()
}

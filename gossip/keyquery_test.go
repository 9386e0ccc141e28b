package gossip

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/harness/expect"

	"github.com/hashicorp/serf/serf"
)

// Members that missed the query are asked again. Those that still do not answer are named.
func TestKeyringAsksAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		pools := map[string]*Pool{}
		for _, n := range []string{"a", "b", "c"} {
			c, _ := config(n, keyA)
			c.Timers.ProbeInterval = time.Minute // nobody is found out
			pools[n] = open(t, c)
		}
		a, b := pools["a"], pools["b"]
		join(t, b, a)
		join(t, pools["c"], a)
		expect.Eventually(t, "everybody to see everybody", func() bool {
			return a.NumAlive() == 3 && b.NumAlive() == 3 && pools["c"].NumAlive() == 3
		})
		hears := b.link.encryption.Load()
		deaf := &encryption{keys: newKeys(keyB), verifyIncoming: true, verifyOutgoing: true}
		b64B := base64.StdEncoding.EncodeToString(keyB)

		b.link.encryption.Store(deaf)
		type outcome struct {
			r   *KeyResult
			err error
		}
		done := make(chan outcome, 1)
		go func() {
			r, err := a.Keyring("install", b64B, 0)
			done <- outcome{r, err}
		}()
		expect.Eventually(t, "the query to be lost", func() bool {
			_, got := pools["c"].Fingerprints()
			return len(got) == 1 && a.Stats()["query_queue"] == "0" && pools["c"].Stats()["query_queue"] == "0"
		})
		b.link.encryption.Store(hears)
		if got := <-done; got.err != nil || got.r.NumResp != 3 || got.r.NumNodes != 3 {
			t.Errorf("%+v, %v", got.r, got.err)
		}

		b.link.encryption.Store(deaf)
		r, err := a.Keyring("list", "", 0)
		if err == nil || err.Error() != "2/3 nodes reported success" || r.Keys[b64B] != 2 || len(r.Messages) != 1 || !strings.Contains(r.Messages["b"], "no answer") {
			t.Errorf("%+v, %v", r, err)
		}
	})
}

// A plaintext pool answers queries about keys with Consul's errors. It takes no key and
// writes no keyring file.
func TestKeyQueriesWithoutAKey(t *testing.T) {
	simulate(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "serf", "local.keyring")
		ca, _ := config("a", nil)
		cb, _ := config("b", nil)
		cb.Keyring.Path = file
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		for op, want := range map[string]string{
			"list": "Keyring is empty (encryption not enabled)", "install": "No keyring to modify (encryption not enabled)",
			"use": "No keyring to modify (encryption not enabled)", "remove": "No keyring to modify (encryption not enabled)",
		} {
			r, err := a.askKeyrings(op, keyB, 0)
			if err == nil || r.NumErr != 2 || r.Messages["a"] != want || r.Messages["b"] != want || len(r.Keys) > 0 {
				t.Errorf("%s: %+v, %v", op, r, err)
			}
		}
		if b.Encrypted() {
			t.Error("b has taken a key")
		}
		if _, err := os.Stat(file); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("a keyring file: %v", err)
		}
	})
}

// If not all keys fit into an answer, the answer says so, and contains the primary key.
func TestKeyQueryWithManyKeys(t *testing.T) {
	t.Parallel()
	c, _ := config("a", keyA)
	p := open(t, c)
	for i := range byte(60) {
		if err := p.changeKeys(func(k *keys) (*keys, error) { return k.withKey(bytes.Repeat([]byte{i + 1}, 32)) }); err != nil {
			t.Fatal(err)
		}
	}
	r, err := p.Keyring("list", "", 0)
	if err != nil || len(r.Keys) < 10 || len(r.Keys) >= 61 || r.PrimaryKeys[base64.StdEncoding.EncodeToString(keyA)] != 1 {
		t.Errorf("%d keys, %+v, %v", len(r.Keys), r.PrimaryKeys, err)
	}
	if !strings.Contains(r.Messages["a"], "truncated key list response") || !strings.Contains(r.Messages["a"], "of 61 keys") {
		t.Errorf("messages: %v", r.Messages)
	}
}

// keyQuery returns a query about keys. from is the name that the sender gives itself.
func keyQuery(id uint32, from, op string, key []byte) any {
	return struct {
		LTime      uint64
		ID         uint32
		Addr       []byte
		Port       uint16
		SourceNode string
		Timeout    time.Duration
		Name       string
		Payload    []byte
	}{10, id, net.IPv4(127, 0, 0, 1).To4(), 9, from, time.Minute, serf.InternalQueryPrefix + keyQueries[op], message(msgKeyRequest, struct{ Key []byte }{key})}
}

// A flood of queries about keys causes few log lines, and they are lines.
func TestKeyQueriesFillNoLog(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for name, key := range map[string][]byte{"plain": nil, "strict": keyA} {
			c, log := config("a", key)
			p := open(t, c)
			for i := range uint32(400) {
				hears(p, serfQuery, keyQuery(i, fmt.Sprintf("evil%d\n%s", i, strings.Repeat("x", 1000)), []string{"list", "install", "use", "remove"}[i%4], []byte{byte(i)}))
			}
			time.Sleep(500 * time.Millisecond)
			lines := 0
			for line := range strings.Lines(log.String()) {
				if !strings.Contains(line, "[DEBUG]") {
					lines++
				}
				if len(line) > 1000 {
					t.Errorf("%s: a line of %d bytes", name, len(line))
				}
			}
			if lines > 50 {
				t.Errorf("%s: %d lines", name, lines)
			}
		}
	})
}

// A flood of queries about keys takes few goroutines, and does not hold up a reload.
func TestKeyQueriesHoldUpNothing(t *testing.T) {
	c, _ := config("a", keyA)
	c.Keyring.Path = filepath.Join(t.TempDir(), "serf", "local.keyring")
	p := open(t, c)
	before, err := os.Stat(c.Keyring.Path)
	if err != nil {
		t.Fatal(err)
	}
	goroutines, most := expect.Goroutines(t), 0
	for i := range uint32(5000) {
		hears(p, serfQuery, keyQuery(i, "x", "install", keyA))
		runtime.Gosched() // those that only have to end do so
		most = max(most, runtime.NumGoroutine())
	}
	start := time.Now()
	if _, err := change(p, rungs["sending"]); err != nil {
		t.Error(err)
	}
	t.Logf("the change took %v, %d goroutines", time.Since(start), most-goroutines)
	if most > goroutines+2500 { // Serf itself starts one for each query, which ends at once
		t.Errorf("%d goroutines, %d before", most, goroutines)
	}
	// The pool answers queries about keys in order, and drops them while its queue is full.
	expect.Eventually(t, "the pool answers a query that follows the flood", func() bool {
		q, err := p.Query(serf.InternalQueryPrefix+keyQueries["list"], nil, &serf.QueryParam{Timeout: 50 * time.Millisecond})
		if err != nil {
			t.Fatal(err)
		}
		_, answered := <-q.ResponseCh()
		return answered
	})
	if after, err := os.Stat(c.Keyring.Path); err != nil || !os.SameFile(before, after) {
		t.Errorf("the keyring file was written again without a new key: %v", err)
	}
}

// Whatever keys others install, the pool can start again with its keyring file.
func TestKeyringFileStaysReadable(t *testing.T) {
	t.Parallel()
	c, _ := config("a", keyA)
	c.Keyring.Path = filepath.Join(t.TempDir(), "local.keyring")
	var all [][]byte
	for i := range uint32(1500) {
		all = append(all, binary.BigEndian.AppendUint32(bytes.Repeat([]byte{7}, 28), i))
	}
	p := open(t, c)
	// Almost all at once, because each one is written to the disk.
	if err := p.changeKeys(func(k *keys) (*keys, error) {
		for _, key := range all {
			next, err := k.withKey(key)
			if err != nil {
				return k, nil
			}
			k = next
		}
		return k, nil
	}); err != nil {
		t.Fatal(err)
	}
	p.Shutdown()
	open(t, c)
}

// A configured key that waits to be used is forgotten when it is removed.
func TestRemovePendingKey(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		a, b := open(t, ca), open(t, cb)
		join(t, a, b)
		configureKeyB := func() {
			t.Helper()
			if _, err := change(a, KeyringConfig{Key: keyB, VerifyIncoming: true, VerifyOutgoing: true}); err != nil {
				t.Fatal(err)
			}
		}
		wantKeys := func(when string, waiting ...string) {
			t.Helper()
			if primary, others := a.Fingerprints(); primary != Fingerprint(keyA) || !slices.Equal(others, waiting) {
				t.Errorf("%s: the keys are %s and %v, want %s and %v", when, primary, others, Fingerprint(keyA), waiting)
			}
		}
		configureKeyB()
		wantKeys("before the removal", Fingerprint(keyB))
		if r, err := b.Keyring("remove", base64.StdEncoding.EncodeToString(keyB), 0); err != nil {
			t.Fatal(r, err)
		}
		wantKeys("after the removal")
		if err := b.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * silentProbes * maintainInterval) // a member that is alone could change its key at once
		configureKeyB()
		wantKeys("alone, and after a reload")
	})
}

// A key that stands twice in the keyring file is gone after it was removed.
func TestRemoveKeyThatStandsTwice(t *testing.T) {
	t.Parallel()
	c, _ := config("a", keyA)
	c.Keyring.Path = filepath.Join(t.TempDir(), "local.keyring")
	a, b := base64.StdEncoding.EncodeToString(keyA), base64.StdEncoding.EncodeToString(keyB)
	if err := os.WriteFile(c.Keyring.Path, fmt.Appendf(nil, "[%q, %q, %q]", a, b, b), 0o600); err != nil {
		t.Fatal(err)
	}
	p := open(t, c)
	if _, err := p.Keyring("remove", b, 0); err != nil {
		t.Fatal(err)
	}
	if p.link.encryption.Load().keys.has(keyB) {
		t.Error("the pool still decrypts with the key that was removed")
	}
}

// A key that was installed between Apply and Undo stays.
func TestUndoKeepsInstalledKeys(t *testing.T) {
	t.Parallel()
	for name, to := range map[string]KeyringConfig{"settings": rungs["sending"], "key": {Key: keyB, VerifyIncoming: true, VerifyOutgoing: true}} {
		c, _ := config("a", keyA)
		c.Keyring.Path = filepath.Join(t.TempDir(), "local.keyring")
		p := open(t, c)
		change, err := change(p, to)
		if err != nil {
			t.Fatal(err)
		}
		installed := bytes.Repeat([]byte{0xc3}, 32)
		if r, err := p.Keyring("install", base64.StdEncoding.EncodeToString(installed), 0); err != nil {
			t.Fatal(r, err)
		}
		if err := change.Undo(); (err != nil) != (name == "key") {
			t.Errorf("%s: %v", name, err)
		}
		if e := p.link.encryption.Load(); !e.keys.has(installed) || !e.refusesPlaintext() {
			t.Errorf("%s: the key is lost, or plaintext is accepted", name)
		}
		if stored, err := p.cfg.Keyring.stored(); err != nil || !stored.has(installed) {
			t.Errorf("%s: the keyring file has lost the key: %v", name, err)
		}
	}
}

// An outsider who joins a pool that accepts plaintext can neither read nor change its keys.
// Members with the key can, also before they encrypt everything.
func TestOutsiderGetsNoKeys(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b64 := func(key []byte) string { return base64.StdEncoding.EncodeToString(key) }
		for _, posture := range []string{"ready", "sending"} {
			ca, _ := config("a", keyA)
			cb, _ := config("b", keyA)
			ca.Keyring, cb.Keyring = rungs[posture], rungs[posture]
			cs, _ := config("outsider", nil)
			a, b, outsider := open(t, ca), open(t, cb), open(t, cs)
			join(t, b, a)
			own := bytes.Repeat([]byte{0xe5}, 32)
			if r, err := b.Keyring("install", b64(keyB), 0); err != nil || r.NumResp != 2 {
				t.Errorf("%s: install: %+v, %v", posture, r, err)
			}
			if r, err := b.Keyring("list", "", 0); err != nil || r.Keys[b64(keyA)] != 2 || r.Keys[b64(keyB)] != 2 {
				t.Errorf("%s: list: %+v, %v", posture, r, err)
			}
			outsider.Join(t.Context(), []string{ca.Bind.String(), cb.Bind.String()})
			for _, op := range []string{"install", "use", "list"} {
				r, _ := outsider.askKeyrings(op, own, 1)
				for key := range r.Keys {
					t.Errorf("%s: %s: the outsider has the key %s", posture, op, key)
				}
			}
			query := append([]byte{msgUser}, message(serfQuery, keyQuery(7, "outsider", "install", own))...)
			relay := message(serfRelay, struct {
				DestAddr net.UDPAddr
				DestName string
			}{*net.UDPAddrFromAddrPort(cb.Bind), "b"})
			relay = append(append([]byte{msgUser}, relay...), query[1:]...)
			for _, msg := range [][]byte{query, compressed(query), relay} {
				if _, err := outsider.link.WriteTo(msg, ca.Bind.String()); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(200 * time.Millisecond)
			for _, p := range []*Pool{a, b} {
				if p.link.encryption.Load().keys.has(own) {
					t.Errorf("%s: %s has taken the outsider's key", posture, p.cfg.Node)
				}
			}
		}
	})
}

// A query about keys that was answered before a restart is not answered again after it.
func TestOldKeyQueryAfterRestart(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := config("a", keyA)
		c.SnapshotPath = filepath.Join(t.TempDir(), "local.snapshot")
		p := open(t, c)
		has := func() bool { return p.link.encryption.Load().keys.has(keyB) }
		hears(p, serfQuery, keyQuery(1, "b", "install", keyB))
		expect.Eventually(t, "the key to be installed", has)
		time.Sleep(200 * time.Millisecond) // until the snapshot has the time of the query
		p.Shutdown()
		p = open(t, c)
		hears(p, serfQuery, keyQuery(1, "b", "install", keyB))
		time.Sleep(200 * time.Millisecond)
		if has() {
			t.Error("the old query installed its key again")
		}
	})
}

// Gossip hands a query on at each interval. An operator does not wait for that, because this node also
// sends it to the others itself.
func TestQueriesDoNotWaitForGossip(t *testing.T) {
	simulate(t, func(t *testing.T) {
		var pools []*Pool
		for _, name := range []string{"a", "b", "c"} {
			c, _ := config(name, keyA)
			c.Timers.GossipInterval = time.Hour
			pools = append(pools, open(t, c))
		}
		a := pools[0]
		join(t, a, pools[1])
		join(t, a, pools[2])
		done := make(chan *KeyResult, 1)
		go func() {
			r, err := a.Keyring("install", base64.StdEncoding.EncodeToString(keyB), 0)
			if err != nil {
				t.Error(err)
			}
			done <- r
		}()
		select {
		case r := <-done:
			if r.NumResp != 3 {
				t.Errorf("%+v", r)
			}
		case <-time.After(patience):
			t.Error("the query waits for gossip")
		}
	})
}

package gossip

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"lictor/test/harness/expect"

	"github.com/hashicorp/serf/serf"
)

// onDisk gives a pool files in dir.
func onDisk(c Config, dir string) Config {
	c.SnapshotPath, c.Keyring.Path = filepath.Join(dir, "local.snapshot"), filepath.Join(dir, "local.keyring")
	return c
}

func write(t *testing.T, path string, text []byte, mode os.FileMode) {
	t.Helper()
	if err := os.WriteFile(path, text, mode); err != nil {
		t.Fatal(err)
	}
}

// A pool without a configured key has the keys of its keyring file, whoever has written it.
func TestStartWithKeysOnDisk(t *testing.T) {
	for name, row := range map[string]struct {
		file string
		keys *keys
		mode os.FileMode
	}{
		"one key":                         {"local.keyring", newKeys(keyA), 0o600},
		"several keys":                    {"local.keyring", newKeys(keyB, keyA), 0o600},
		"copied with another mode":        {"local.keyring", newKeys(keyA), 0o644},
		"only the file of the other pool": {"other.keyring", newKeys(keyB, keyA), 0o600},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			c, _ := config("a", nil)
			c = onDisk(c, dir)
			c.Keyring.Others = []string{filepath.Join(dir, "missing"), filepath.Join(dir, "other.keyring")}
			write(t, filepath.Join(dir, row.file), encodeKeyring(row.keys), row.mode)
			for range 2 {
				p := open(t, c)
				primary, others := p.Fingerprints()
				if primary != Fingerprint(row.keys.primary()) || len(others) != len(row.keys.raw)-1 || p.Posture().String() != "strict" {
					t.Errorf("it has the keys %s and %s, and is %s", primary, others, p.Posture())
				}
				if st, err := os.Stat(c.Keyring.Path); err != nil || st.Mode().Perm() != 0o600 {
					t.Errorf("the keyring file: %v, %v", st.Mode(), err)
				}
				p.Shutdown()
			}
		})
	}
}

// A reload without a configured key keeps the keys if the next start finds them on disk.
func TestReconfigureWithKeysOnDisk(t *testing.T) {
	c, _ := config("a", keyA)
	c = onDisk(c, t.TempDir())
	p := open(t, c)
	without := KeyringConfig{VerifyIncoming: true, VerifyOutgoing: true}
	for range 2 {
		if ch, err := change(p, without); err != nil || ch.To.String() != "strict" || p.Posture().String() != "strict" {
			t.Errorf("%+v, %v, posture %s", ch, err, p.Posture())
		}
	}
	without.VerifyIncoming = false
	ch, err := p.Prepare(without)
	if err != nil || ch.To.String() != "sending" || len(ch.Weakens()) != 1 {
		t.Errorf("%+v, %v", ch, err)
	}
	without.AllowPlaintext = true
	if ch, err := change(p, without); err != nil || ch.To.String() != "plain" || p.Encrypted() {
		t.Errorf("%+v, %v, posture %s", ch, err, p.Posture())
	}
}

// An agent begins with a wrong key. It has to join when the right one is configured, after a
// restart and after a reload. Its own queries and tests are no use of the key by others.
func TestWrongKeyIsCorrected(t *testing.T) {
	for _, how := range []string{"restart", "reload"} {
		t.Run(how, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				first, _ := config("first", keyA)
				cluster := open(t, first)
				c, _ := config(how, keyB)
				c = onDisk(c, t.TempDir())
				p := open(t, c)
				if n, _ := p.Join(t.Context(), []string{cluster.cfg.Bind.String(), c.Bind.String()}); n != 1 {
					t.Fatalf("%d joins with the wrong key, and with itself", n)
				}
				if r, err := p.Keyring("list", "", 0); err != nil || r.NumResp != 1 {
					t.Fatalf("%+v, %v", r, err)
				}
				p.Probe(t.Context(), p.LocalMember())
				if how == "restart" {
					p.Shutdown()
					c.Keyring.Key = keyA
					p = open(t, c)
				} else if _, err := change(p, KeyringConfig{Key: keyA, VerifyIncoming: true, VerifyOutgoing: true}); err != nil {
					t.Fatal(err)
				}
				if primary, _ := p.Fingerprints(); primary != Fingerprint(keyA) {
					t.Fatalf("it still encrypts with %s", primary)
				}
				join(t, p, cluster)
			})
		})
	}
}

// meets waits until p is a member of to's pool. It tries to join again and again, as an agent does.
func meets(t *testing.T, p, to *Pool) {
	t.Helper()
	expect.Eventually(t, "it to join", func() bool {
		n, _ := p.Join(t.Context(), []string{to.cfg.Bind.String()})
		return n == 1 && status(p, to.cfg.name()) == serf.StatusAlive && status(to, p.cfg.name()) == serf.StatusAlive
	})
}

// An agent was away while an operator changed the key: it has the new key already, but still
// encrypts with the old one, which the others have removed.
func TestAwayWhileTheKeyChanged(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", nil)
		cb, _ := config("b", keyB)
		ca = onDisk(ca, t.TempDir())
		write(t, ca.Keyring.Path, encodeKeyring(newKeys(keyA, keyB)), 0o600)
		a, b := open(t, ca), open(t, cb)
		meets(t, a, b)
		if primary, others := a.Fingerprints(); primary != Fingerprint(keyB) || len(others) != 1 {
			t.Errorf("it has the keys %s and %s", primary, others)
		}
	})
}

// An agent that nobody has ever joined keeps the key that an operator has given it, and no other.
func TestRotationOfALonelyAgent(t *testing.T) {
	for _, change := range []func(p *Pool, key []byte) error{(*Pool).InstallKey, (*Pool).UseKey, (*Pool).OnlyKey} {
		c, _ := config("a", keyA)
		c = onDisk(c, t.TempDir())
		p := open(t, c)
		if err := errors.Join(change(p, keyB), p.OnlyKey(keyB)); err != nil {
			t.Fatal(err)
		}
		p.Shutdown()
		if primary, others := open(t, c).Fingerprints(); primary != Fingerprint(keyB) || len(others) > 0 {
			t.Errorf("it has the keys %s and %s, want only %s", primary, others, Fingerprint(keyB))
		}
	}
}

// A cluster went back to plaintext, and begins again with another key. The agents still have the
// old key on disk.
func TestAnotherKeyAfterPlaintext(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		ca = onDisk(ca, t.TempDir())
		a, b := open(t, ca), open(t, cb)
		join(t, a, b)
		a.Shutdown()
		ca.Keyring.Key, ca.Keyring.AllowPlaintext = nil, true
		open(t, ca).Shutdown()
		ca.Keyring.Key, ca.Keyring.AllowPlaintext = keyB, false
		if primary, others := open(t, ca).Fingerprints(); primary != Fingerprint(keyB) || len(others) > 0 {
			t.Errorf("it has the keys %s and %s", primary, others)
		}
	})
}

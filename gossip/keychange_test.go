package gossip

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/test/harness/expect"
)

// This file tests what a changed encrypt does. Each cluster begins with keyA.

var (
	keyC    = bytes.Repeat([]byte{0xc3}, 32)
	keyTypo = bytes.Repeat([]byte{0x77}, 32)
)

// machine is a pool that can be stopped and started on its files.
type machine struct {
	*Pool
	t      *testing.T
	config Config
	logged *expect.Log
}

func newMachine(t *testing.T, name string, isServer bool, key []byte, adjust ...func(*Config)) *machine {
	c, log := config(name, key)
	for _, f := range adjust {
		f(&c)
	}
	c.Timers = Timers{} // the defaults, with which a simulated minute costs little
	if c.Server = isServer; isServer {
		c.Tags["role"] = "consul"
	}
	m := &machine{t: t, config: onDisk(c, t.TempDir()), logged: log}
	m.start(key)
	return m
}

func (m *machine) start(key []byte) {
	m.config.Keyring.Key = key
	m.Pool = open(m.t, m.config)
}

// configure changes encrypt by a "start" or a "reload". It returns what the operator is told.
func (m *machine) configure(how string, key []byte) string {
	m.t.Helper()
	if how == "start" {
		m.Shutdown()
		before := len(m.logged.String())
		m.start(key)
		return m.logged.String()[before:]
	}
	m.config.Keyring.Key = key
	c, err := change(m.Pool, m.config.Keyring)
	if err != nil {
		m.t.Fatal(err)
	}
	return strings.Join(c.Notes(), "\n")
}

// writtenBy turns the files of a stopped machine into those of another program.
func (m *machine) writtenBy(program string) {
	history := strings.Replace(m.config.Keyring.Path, ".keyring", ".key-history", 1)
	for _, path := range map[string][]string{"a build without a history": {history}, "Consul": {history, m.config.markerPath()}}[program] {
		if err := removeFile(path); err != nil {
			m.t.Fatal(err)
		}
	}
}

// awaitKeys waits until the keyring has exactly these keys.
func (m *machine) awaitKeys(want ...[]byte) {
	m.t.Helper()
	expect.Eventually(m.t, fmt.Sprintf("%s to have %d keys, and to encrypt with %s", m.config.Node, len(want), Fingerprint(want[0])), func() bool {
		return slices.EqualFunc(m.rawKeys(), want, bytes.Equal)
	})
}

// awaitNewKey waits until a machine encrypts with the key from encrypt, and has no other. Without a history, it cannot know that its other keys
// are older, so an operator must remove them.
func (m *machine) awaitNewKey(key []byte, program string) {
	m.t.Helper()
	if program != "this release" {
		expect.Eventually(m.t, "the new primary key", func() bool { return bytes.Equal(m.rawKeys()[0], key) })
		if err := m.OnlyKey(key); err != nil {
			m.t.Fatal(err)
		}
	}
	m.awaitKeys(key)
}

// keepsKeys checks that the keyring has exactly these keys, now and after all timers of the pool.
func (m *machine) keepsKeys(want ...[]byte) {
	m.t.Helper()
	for range 3 {
		if primary, others := m.Fingerprints(); !slices.EqualFunc(m.rawKeys(), want, bytes.Equal) {
			m.t.Fatalf("%s has the keys %s and %s, want %d keys and %s first", m.config.Node, primary, others, len(want), Fingerprint(want[0]))
		}
		time.Sleep(35 * time.Second) // simulated
	}
}

// refuses checks that an outsider with a key cannot join through m.
func (m *machine) refuses(key []byte) {
	m.t.Helper()
	thief := newMachine(m.t, "thief", true, key)
	defer thief.Shutdown()
	for range 6 { // for longer than it takes to follow other members
		if n, _ := thief.Join(m.t.Context(), []string{m.config.Bind.String()}); n > 0 || status(m.Pool, "thief") != serf.StatusNone {
			m.t.Fatalf("%s has accepted the key %s", m.config.Node, Fingerprint(key))
		}
		time.Sleep(time.Second) // simulated
	}
}

// keyCluster starts servers, and a machine m that has joined them.
func keyCluster(t *testing.T, numServers int, isServer bool) (servers []*machine, m *machine) {
	for i := range numServers {
		servers = append(servers, newMachine(t, fmt.Sprintf("s%d", i), true, keyA))
	}
	m = newMachine(t, "m", isServer, keyA)
	for _, other := range append(slices.Clone(servers[1:]), m) {
		join(t, other.Pool, servers[0].Pool)
	}
	time.Sleep(2 * maintainInterval) // simulated
	return servers, m
}

// rotate changes the key of some machines, in the three steps of a rotation.
func rotate(t *testing.T, key []byte, machines ...*machine) {
	for _, step := range []func(*Pool, []byte) error{(*Pool).InstallKey, (*Pool).UseKey, (*Pool).OnlyKey} {
		for _, m := range machines {
			if err := step(m.Pool, key); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// forEachWay runs a test for clients and servers, for a start and a reload, and for the files of each program.
func forEachWay(t *testing.T, test func(t *testing.T, isServer bool, how, program string)) {
	t.Parallel()
	for _, role := range []string{"client", "server"} {
		for _, how := range []string{"start", "reload"} {
			for _, program := range []string{"this release", "a build without a history", "Consul"} {
				isSample := role == "client" && program == "this release" || role == "server" && how == "start" && program == "Consul"
				if testing.Short() && !isSample {
					continue
				}
				t.Run(role+"/"+how+"/"+program, func(t *testing.T) {
					simulate(t, func(t *testing.T) { test(t, role == "server", how, program) })
				})
			}
		}
	}
}

// A machine misses rotations, or a part of one. With the cluster's key in encrypt, its first join succeeds, and it drops the old keys.
func TestNewKeyAfterMissedRotations(t *testing.T) {
	for name, row := range map[string]struct {
		installed []byte // before the machine goes down
		missed    [][]byte
	}{
		"one":              {nil, [][]byte{keyB}},
		"two":              {nil, [][]byte{keyB, keyC}},
		"one and the half": {keyB, [][]byte{keyB, keyC}},
	} {
		t.Run(name, func(t *testing.T) {
			forEachWay(t, func(t *testing.T, isServer bool, how, program string) {
				servers, m := keyCluster(t, 2, isServer)
				if row.installed != nil {
					m.InstallKey(row.installed)
				}
				m.Shutdown()
				m.writtenBy(program)
				for _, key := range row.missed {
					rotate(t, key, servers...)
				}
				if how == "reload" {
					m.start(keyA)
				}
				newest := row.missed[len(row.missed)-1]
				m.configure(how, newest)
				join(t, m.Pool, servers[0].Pool)
				m.awaitNewKey(newest, program)
				m.refuses(keyA)
				m.configure(how, keyA)
				m.keepsKeys(newest)
			})
		})
	}
}

// The key in encrypt is removed by a rotation. It never comes back, whether it stays in the file or is put back.
func TestRemovedKeyInEncrypt(t *testing.T) {
	forEachWay(t, func(t *testing.T, isServer bool, how, program string) {
		servers, m := keyCluster(t, 2, isServer)
		rotate(t, keyB, append(servers, m)...)
		m.Shutdown()
		m.writtenBy(program)
		for _, s := range servers {
			s.Shutdown()
		}
		m.start(keyA)
		m.refuses(keyA) // while it is alone
		for _, s := range servers {
			s.start(keyA)
			join(t, m.Pool, s.Pool)
		}
		m.keepsKeys(keyB)

		m.configure(how, keyB)
		told := m.configure(how, keyA)
		for _, want := range []string{"encrypt is ignored", Fingerprint(keyA), Fingerprint(keyB), m.config.Keyring.Path} {
			if !strings.Contains(told, want) {
				t.Errorf("no %q in %q", want, told)
			}
		}
		m.refuses(keyA)

		// It is alone, and reaches only a server that still has the old key.
		for _, s := range servers {
			s.Shutdown()
		}
		m.configure("start", keyA)
		if n, _ := m.Join(t.Context(), []string{newMachine(t, "stale", true, keyA).config.Bind.String()}); n > 0 {
			t.Error("it has joined with the removed key")
		}
		m.keepsKeys(keyB)
	})
}

// The new key is in the files before the rotation. The machine stays a member, and may then miss the rotation.
func TestFilesBeforeTheRotation(t *testing.T) {
	forEachWay(t, func(t *testing.T, isServer bool, how, program string) {
		servers, m := keyCluster(t, 2, isServer)
		m.Shutdown()
		m.writtenBy(program)
		m.start(keyA)
		join(t, m.Pool, servers[0].Pool)
		if told := m.configure(how, keyB); !strings.Contains(told, "lictor keyring -install KEY") {
			t.Errorf("no advice in %q", told)
		}
		join(t, m.Pool, servers[0].Pool)
		// A new server has only the new key.
		m.Join(t.Context(), []string{newMachine(t, "new", true, keyB).config.Bind.String()})
		m.keepsKeys(map[string][][]byte{"start": {keyA}, "reload": {keyA, keyB}}[how]...)

		m.Shutdown()
		rotate(t, keyB, servers...)
		m.start(keyB)
		join(t, m.Pool, servers[0].Pool)
		m.awaitKeys(keyB)
	})
}

// A key that nobody has cuts no member off, and the operator is told. The right key works afterwards.
func TestMistypedKey(t *testing.T) {
	forEachWay(t, func(t *testing.T, isServer bool, how, program string) {
		servers, m := keyCluster(t, 2, isServer)
		if told := m.configure(how, keyTypo); !strings.Contains(told, Fingerprint(keyTypo)) || !strings.Contains(told, "encrypts with "+Fingerprint(keyA)) {
			t.Errorf("it says %q", told)
		}
		join(t, m.Pool, servers[0].Pool)
		m.configure(how, keyA)

		// It misses a rotation, and the new key is mistyped, too.
		m.Shutdown()
		m.writtenBy(program)
		rotate(t, keyB, servers...)
		m.start(keyA)
		m.configure(how, keyC)
		if n, _ := m.Join(t.Context(), []string{servers[0].config.Bind.String()}); n > 0 {
			t.Fatal("it has joined with a wrong key")
		}
		m.configure(how, keyB)
		join(t, m.Pool, servers[0].Pool)
		m.awaitNewKey(keyB, program)
	})
}

// Two machines have missed the same rotation, and find each other first. They still follow the three servers that refuse them.
func TestMachinesThatMissedTheSameRotation(t *testing.T) {
	forEachWay(t, func(t *testing.T, isServer bool, how, program string) {
		servers, m := keyCluster(t, 3, isServer)
		other := newMachine(t, "other", isServer, keyA)
		join(t, other.Pool, m.Pool)
		both := []*machine{m, other}
		for _, m := range both {
			m.Shutdown()
			m.writtenBy(program)
			if err := os.Remove(m.config.SnapshotPath); err != nil {
				t.Fatal(err)
			}
		}
		rotate(t, keyB, servers...)
		var addrs []string
		for _, s := range servers {
			addrs = append(addrs, s.config.Bind.String())
		}
		for _, m := range both {
			m.start(map[string][]byte{"start": keyB, "reload": keyA}[how])
		}
		join(t, m.Pool, other.Pool)
		for _, m := range both {
			m.configure("reload", keyB)
		}
		for _, m := range both {
			if n, failed := m.Join(t.Context(), addrs); n != len(addrs) {
				t.Errorf("%s: %v", m.config.Node, failed)
			}
			m.awaitNewKey(keyB, program)
		}
	})
}

// A machine first meets only a server that has missed the end of the same rotation. It asks again when it meets the other servers.
func TestOldKeyIsDroppedAfterAServerThatIsBehind(t *testing.T) {
	simulate(t, func(t *testing.T) {
		behind, m := keyCluster(t, 1, false)
		for _, step := range []func(*Pool, []byte) error{(*Pool).InstallKey, (*Pool).UseKey} {
			if err := errors.Join(step(behind[0].Pool, keyB), step(m.Pool, keyB)); err != nil {
				t.Fatal(err)
			}
		}
		m.configure("start", keyB)
		join(t, m.Pool, behind[0].Pool)
		m.keepsKeys(keyB, keyA)
		for _, name := range []string{"s1", "s2"} {
			join(t, m.Pool, newMachine(t, name, true, keyB).Pool)
		}
		m.awaitKeys(keyB)
	})
}

// A machine without addresses to join comes back through its snapshot, although the servers have forgotten it.
func TestNewKeyAndOnlyASnapshot(t *testing.T) {
	simulate(t, func(t *testing.T) {
		servers, m := keyCluster(t, 1, false)
		m.Shutdown()
		servers[0].Shutdown()
		if err := os.Remove(servers[0].config.SnapshotPath); err != nil {
			t.Fatal(err)
		}
		servers[0].start(keyA)
		rotate(t, keyB, servers...)
		m.start(keyB)
		expect.Eventually(t, "it to be back", func() bool { return status(servers[0].Pool, "m") == serf.StatusAlive })
		m.awaitKeys(keyB)
	})
}

// A machine has missed the last steps of a rotation. It needs no change of encrypt.
func TestMissedEndOfARotation(t *testing.T) {
	for name, step := range map[string]func(*Pool, []byte) error{"after install": (*Pool).InstallKey, "after use": (*Pool).UseKey} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				servers, m := keyCluster(t, 2, false)
				if err := step(m.Pool, keyB); err != nil {
					t.Fatal(err)
				}
				m.Shutdown()
				rotate(t, keyB, servers...)
				m.start(keyA)
				join(t, m.Pool, servers[0].Pool)
				m.awaitKeys(keyB)
			})
		})
	}
}

// A machine restarts in the middle of a rotation. It loses neither a key that the servers still have, nor the newer key to a server
// that is behind.
func TestRestartDuringARotation(t *testing.T) {
	simulate(t, func(t *testing.T) {
		servers, m := keyCluster(t, 1, false)
		if err := errors.Join(m.InstallKey(keyB), servers[0].UseKey(keyB), m.UseKey(keyB)); err != nil {
			t.Fatal(err)
		}
		m.configure("start", keyA)
		join(t, m.Pool, servers[0].Pool)
		m.keepsKeys(keyB, keyA)

		servers[0].Shutdown()
		m.configure("start", keyA)
		stale := newMachine(t, "stale", true, keyA)
		join(t, m.Pool, stale.Pool)
		m.keepsKeys(keyA, keyB)
		stale.Shutdown()
		servers[0].start(keyA)
		if err := servers[0].OnlyKey(keyB); err != nil {
			t.Fatal(err)
		}
		meets(t, m.Pool, servers[0].Pool)
		m.awaitKeys(keyB)
	})
}

// The old key is put back after "keyring -use", while the machine is alone.
func TestOldKeyBeforeItsRemoval(t *testing.T) {
	simulate(t, func(t *testing.T) {
		m := newMachine(t, "m", true, keyA)
		if err := m.UseKey(keyB); err != nil {
			t.Fatal(err)
		}
		for _, how := range []string{"reload", "start"} {
			m.configure(how, keyB)
			m.configure(how, keyA)
			m.keepsKeys(keyB, keyA)
		}
	})
}

// A machine that was added after a rotation gets the removed key, which it has never had.
func TestRemovedKeyOnANewMachine(t *testing.T) {
	for how, replaced := range map[string][]string{"start": nil, "reload": {Fingerprint(keyA)}} {
		t.Run(how, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				server, m := newMachine(t, "s", true, keyB), newMachine(t, "m", false, keyB)
				join(t, m.Pool, server.Pool)
				time.Sleep(2 * maintainInterval) // simulated
				m.config.Keyring.Replaced = replaced
				m.configure(how, keyA)
				join(t, m.Pool, server.Pool)
				m.refuses(keyA)
				m.keepsKeys(keyB)
			})
		})
	}
}

// Without a keyring file, a start uses encrypt, and a reload remembers the keys of this run.
func TestChangedKeyWithoutKeyringFile(t *testing.T) {
	simulate(t, func(t *testing.T) {
		servers, m := keyCluster(t, 1, false)
		m.config.Keyring.Path = ""
		m.configure("start", keyA)
		join(t, m.Pool, servers[0].Pool)
		rotate(t, keyB, servers[0], m)
		m.configure("reload", keyB)
		m.configure("reload", keyA)
		m.keepsKeys(keyB)
		m.configure("start", keyC)
		m.keepsKeys(keyC)
		m.configure("reload", keyB)
		join(t, m.Pool, servers[0].Pool)
	})
}

// A key from a reload that was undone has never been in use, so the next reload installs it.
func TestUndoneKeyIsNotRemoved(t *testing.T) {
	simulate(t, func(t *testing.T) {
		_, m := keyCluster(t, 1, false)
		c, err := change(m.Pool, KeyringConfig{Key: keyB, VerifyIncoming: true, VerifyOutgoing: true})
		if err != nil || c.Undo() != nil {
			t.Fatal(err)
		}
		m.configure("start", keyA)
		m.configure("reload", keyB)
		m.awaitKeys(keyA, keyB)
	})
}

// The history has only fingerprints, survives damage, and keeps the configured key when it is full.
func TestKeyHistory(t *testing.T) {
	simulate(t, func(t *testing.T) {
		m := newMachine(t, "m", true, keyA)
		path := m.config.Keyring.historyPath()
		write(t, path, []byte("\x00\x00"), 0o600)
		m.configure("start", keyA)
		rotate(t, keyB, m)
		if b, err := os.ReadFile(path); string(b) != Fingerprint(keyA)+"\n"+Fingerprint(keyB)+"\n" {
			t.Errorf("%q, %v", b, err)
		}
		h := keyHistory{Fingerprint(keyA)}
		for i := range maxKeyHistory - 1 {
			h = append(h, fmt.Sprintf("%016x", i))
		}
		if h = h.with(newKeys(keyC, keyB), keyA); len(h) != maxKeyHistory || h[0] != Fingerprint(keyA) || h[len(h)-1] != Fingerprint(keyB) {
			t.Errorf("%d keys, from %s to %s", len(h), h[0], h[len(h)-1])
		}
	})
}

// A member has a removed key in encrypt, which it has never had. Whoever has that key cannot make it switch while the others are away.
func TestRemovedKeyOnAMemberThatIsLeftAlone(t *testing.T) {
	simulate(t, func(t *testing.T) {
		server, m := newMachine(t, "s", true, keyB), newMachine(t, "m", false, keyB)
		join(t, m.Pool, server.Pool)
		time.Sleep(2 * maintainInterval) // simulated
		m.configure("start", keyA)
		join(t, m.Pool, server.Pool)
		time.Sleep(2 * maintainInterval) // simulated
		server.Shutdown()
		m.refuses(keyA)
		m.keepsKeys(keyB)
	})
}

// A member has the next key in encrypt, and is cut off while the servers switch to it. It follows them without another start.
func TestNewKeyOnAMemberThatMissesTheRotation(t *testing.T) {
	simulate(t, func(t *testing.T) {
		servers, m := keyCluster(t, 2, false)
		m.configure("start", keyB)
		join(t, m.Pool, servers[0].Pool)
		time.Sleep(2 * maintainInterval) // simulated
		rotate(t, keyB, servers...)
		time.Sleep(2 * refusalLifetime) // simulated
		m.awaitKeys(keyB)
	})
}

// After an upgrade, a machine with a removed key in encrypt reaches only a server that has missed the rotation. It returns to the others.
func TestStaleServerAfterAnUpgrade(t *testing.T) {
	simulate(t, func(t *testing.T) {
		servers, m := keyCluster(t, 2, true)
		rotate(t, keyB, append(servers, m)...)
		m.configure("start", keyA)
		m.Shutdown()
		m.writtenBy("a build without a history")
		for _, s := range servers {
			s.Shutdown()
		}
		stale := newMachine(t, "stale", true, keyA)
		m.start(keyA)
		m.Join(t.Context(), []string{stale.config.Bind.String()})
		m.keepsKeys(keyA, keyB)

		stale.Shutdown()
		for _, s := range servers {
			s.start(keyA)
			meets(t, m.Pool, s.Pool)
		}
		m.awaitKeys(keyB)
	})
}

// A machine starts alone with a removed key in encrypt, which it has never had. A peer that calls it under that key changes nothing.
func TestCallerCannotSpeakForAKey(t *testing.T) {
	simulate(t, func(t *testing.T) {
		server, m := newMachine(t, "s", true, keyB), newMachine(t, "m", false, keyB)
		join(t, m.Pool, server.Pool)
		time.Sleep(2 * maintainInterval) // simulated
		server.Shutdown()
		m.configure("start", keyA)
		m.refuses(keyA)
		m.keepsKeys(keyB)
	})
}

// A machine is upgraded with the next key in its keyring. It keeps that key before the servers have it, and drops the old one after them.
func TestUpgradeDuringARotation(t *testing.T) {
	simulate(t, func(t *testing.T) {
		servers, m := keyCluster(t, 2, false)
		m.configure("reload", keyB)
		m.Shutdown()
		m.writtenBy("a build without a history")
		m.start(keyB)
		join(t, m.Pool, servers[0].Pool)
		m.keepsKeys(keyA, keyB)

		m.Shutdown()
		rotate(t, keyB, servers...)
		m.start(keyB)
		join(t, m.Pool, servers[0].Pool)
		m.awaitKeys(keyB)
	})
}

// wanServers starts the servers of a datacenter in the WAN pool.
func wanServers(t *testing.T, dc string, n int, key []byte) (servers []*machine) {
	for i := range n {
		inWAN := func(c *Config) { c.Kind, c.Datacenter, c.Tags["dc"], c.Tags["port"] = WAN, dc, dc, "8300" }
		servers = append(servers, newMachine(t, fmt.Sprint(dc, "-s", i), true, key, inWAN))
		if i > 0 {
			join(t, servers[i].Pool, servers[0].Pool)
		}
	}
	return servers
}

// All servers of a datacenter have missed a rotation, and hear each other. With the new key in encrypt, they follow a smaller datacenter.
func TestDatacenterThatMissedARotation(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"start", "reload"} {
		t.Run(how, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				near, far := wanServers(t, "dc1", 1, keyB)[0], wanServers(t, "dc2", 3, keyA)
				time.Sleep(2 * maintainInterval) // simulated
				for i, m := range far {
					m.configure(how, keyB)
					join(t, m.Pool, far[(i+1)%len(far)].Pool)
				}
				for _, m := range far {
					join(t, m.Pool, near.Pool)
				}
				for _, m := range append(far, near) {
					expect.Eventually(t, m.config.Node+" to gossip with all", func() bool { return bytes.Equal(m.rawKeys()[0], keyB) && m.NumAlive() == 4 })
				}
			})
		})
	}
}

// A datacenter that still accepts an old key does not go back to it for a smaller one.
func TestDatacenterDoesNotFollowAnOlderKey(t *testing.T) {
	simulate(t, func(t *testing.T) {
		stale, servers := wanServers(t, "dc1", 1, keyA)[0], wanServers(t, "dc2", 3, keyA)
		for _, step := range []func(*Pool, []byte) error{(*Pool).InstallKey, (*Pool).UseKey} {
			for _, m := range servers {
				if err := step(m.Pool, keyB); err != nil {
					t.Fatal(err)
				}
			}
		}
		time.Sleep(2 * maintainInterval) // simulated
		m := servers[0]
		m.configure("start", keyB)
		join(t, m.Pool, servers[1].Pool)
		m.Join(t.Context(), []string{stale.config.Bind.String()})
		m.keepsKeys(keyB, keyA)
	})
}

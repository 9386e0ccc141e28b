package encryption

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// A key is rotated on six agents under load while one of them is down. The one
// that was down is told what is wrong with it, and one step brings it back; an
// agent started with another key in its configuration keeps the ring's and says
// so.
func TestKeyRotationUnderLoad(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	for i := range 6 {
		a := c.AddClient(fmt.Sprintf("c%d", i))
		if i < 3 {
			a.Server = true
			a.Set(harness.Keys{"bootstrap_expect": 3})
		}
		a.DefaultTimers = true
		// With the default, gossip itself misses one member in fifty.
		harness.Configure(t, a, harness.Keys{"encrypt": harness.GossipKey, "gossip_lan": harness.Keys{"retransmit_mult": 10}})
	}
	harness.Must(t, c.StartAll())
	all := c.Agents()
	first, away := all[0], all[5]

	// One goes down, and the others notice.
	away.Kill()
	for _, a := range c.Running() {
		harness.Await(t, "the dead agent to be noticed", func() error {
			members, err := a.Members(false)
			if err == nil && members[away.Name] != "failed" {
				err = fmt.Errorf("%s sees it as %q", a.Name, members[away.Name])
			}
			return err
		})
	}

	observer := c.StartObserver()
	programs := load.Start(t, all[1], all[3])
	stopEvents, events := fireEvents(all[1:5])
	keyring := func(flag, key string) {
		t.Helper()
		r, err := all[3].CLI(c.Dir, "keyring", flag, key)
		harness.Must(t, err)
		if r.Code != 0 {
			t.Errorf("keyring %s: exit %d: %s", flag, r.Code, r.Stderr)
		}
	}
	list := func(want ...string) {
		t.Helper()
		r, err := all[4].CLI(c.Dir, "keyring", "-list", "-show-keys")
		harness.Must(t, err)
		for _, w := range want {
			if !strings.Contains(r.Stdout, w) {
				t.Errorf("keyring -list has no %q:\n%s%s", w, r.Stdout, r.Stderr)
			}
		}
	}
	keyring("-install", harness.OtherGossipKey)
	list(harness.GossipKey+" [5/5]", harness.OtherGossipKey+" [5/5]")
	keyring("-use", harness.OtherGossipKey)
	keyring("-remove", harness.GossipKey)
	keyring("-remove", harness.GossipKey) // removing what is not there is a success
	list(harness.OtherGossipKey + " [5/5]")
	r, err := all[3].CLI(c.Dir, "keyring", "-list", "-show-keys")
	harness.Must(t, err)
	if strings.Contains(r.Stdout, harness.GossipKey) {
		t.Errorf("the old key is still there:\n%s", r.Stdout)
	}
	for _, bad := range [][]string{{"-remove", harness.OtherGossipKey}, {"-use", harness.ThirdGossipKey}, {"-install", "not base64"},
		{"-install", "c2hvcnQ="}} {
		r, err := all[3].CLI(c.Dir, append([]string{"keyring"}, bad...)...)
		harness.Must(t, err)
		if r.Code != 1 || r.Stderr == "" {
			t.Errorf("keyring %v: exit %d, %q", bad, r.Code, r.Stderr)
		}
	}
	list(harness.OtherGossipKey + " [5/5]") // and nothing has changed
	harness.Await(t, "load, and samples", func() error {
		if events.Load() == 0 {
			return errors.New("no event yet")
		}
		return observer.HasSamples()
	})
	stopEvents()
	programs.Stop()
	if err := observer.Stop(); err != nil {
		t.Error(err)
	}

	t.Run("the agent that was down", func(t *testing.T) {
		mark, serverMark := away.Log().Mark(), first.Log().Mark()
		harness.Must(t, away.Start())
		harness.WantLog(t, away, mark, `(?i)(no installed keys|decrypt|key)`)
		r, err := away.CLI(c.Dir, "join", first.IP)
		harness.Must(t, err)
		if r.Code == 0 {
			t.Error("it joined with the old key")
		}
		harness.WantMatch(t, "what it is told", r.Stderr, `(?i)key`)
		harness.WantLog(t, first, serverMark, `(?i)(no installed keys|decrypt|key)`)

		// The one step: give it the new key.
		away.Kill()
		harness.Configure(t, away, harness.Keys{"encrypt": harness.OtherGossipKey})
		harness.Must(t, away.Start())
		harness.Must(t, c.WaitMembers())
	})

	t.Run("a wrong encrypt afterwards", func(t *testing.T) {
		a := all[4]
		a.Kill() // a client that leaves takes four seconds
		harness.Configure(t, a, harness.Keys{"encrypt": harness.ThirdGossipKey})
		mark := a.Log().Mark()
		harness.Must(t, a.Start())
		harness.Must(t, c.WaitMembers())
		line, err := a.Log().Wait(mark, `\[WARN\].*(?i)keyring.*`)
		harness.Must(t, err)
		for _, key := range []string{harness.ThirdGossipKey, harness.OtherGossipKey, harness.GossipKey} {
			if strings.Contains(a.Log().String(), key) {
				t.Error("a key is in the log")
			}
		}
		if n := len(fingerprints(line)); n < 2 {
			t.Errorf("the warning names %d fingerprints, want both: %s", n, line)
		}
		list(harness.OtherGossipKey + " [6/6]")
	})
}

// fireEvents has agents fire events until it is stopped.
func fireEvents(agents []*harness.Agent) (stop func(), fired *atomic.Int64) {
	fired = &atomic.Int64{}
	done := make(chan struct{})
	var wg sync.WaitGroup
	for _, a := range agents[:2] {
		wg.Go(func() {
			tick := time.NewTicker(250 * time.Millisecond) // each event makes every agent send it to many others
			defer tick.Stop()
			for {
				select {
				case <-done:
					return
				case <-tick.C:
					if _, err := a.Do("PUT", "/v1/event/fire/load", []byte("x")); err == nil {
						fired.Add(1)
					}
				}
			}
		})
	}
	return func() { close(done); wg.Wait() }, fired
}

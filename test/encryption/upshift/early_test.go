package upshift

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// broken waits until an agent says that something is broken, at an agent of this
// name, and why.
func broken(t testing.TB, from *harness.Agent, name, why string) {
	t.Helper()
	harness.Must(t, harness.Poll(fmt.Sprintf("%s to say of %s: %s", from.Name, name, why), func() error {
		s, code, err := status(from)
		if err != nil {
			return err
		}
		if code != 2 || !slices.ContainsFunc(s.Verdict.Damage, func(f wire.EncryptionFinding) bool {
			return f.Node == name && strings.Contains(f.Why, why)
		}) {
			return fmt.Errorf("exit %d, and what is broken: %+v", code, s.Verdict.Damage)
		}
		return nil
	}))
}

// ladder is one of a status: "gossip" is the LAN pool, "rpc" is RPC.
func ladder(t testing.TB, s wire.EncryptionStatus, traffic string) wire.EncryptionLadder {
	t.Helper()
	i := slices.IndexFunc(s.Verdict.Ladders, func(l wire.EncryptionLadder) bool { return l.Traffic == traffic && l.Pool != "WAN" })
	if i < 0 {
		t.Fatalf("no ladder of %s in %+v", traffic, s.Verdict.Ladders)
	}
	return s.Verdict.Ladders[i]
}

// unsafe checks that a status allows no step but next, and that behind is who is
// not there yet.
func unsafe(t testing.TB, s wire.EncryptionStatus, traffic, next string, behind *harness.Agent) {
	t.Helper()
	l := ladder(t, s, traffic)
	if l.Next != next || l.SafeTo != next {
		t.Errorf("%s: it says that %s is next and %q safe, and %q is", traffic, l.Next, l.SafeTo, next)
	}
	if !strings.HasPrefix(s.Verdict.Weakest, behind.Name+": ") {
		t.Errorf("%s holds %s back, and not %q", behind.Name, traffic, s.Verdict.Weakest)
	}
}

// healed waits until all see each other, a call of every agent works and the
// status is right.
func (f *fleet) healed(from *harness.Agent) wire.EncryptionStatus {
	f.t.Helper()
	harness.Must(f.t, f.WaitMembers())
	for _, a := range f.Agents() {
		harness.Must(f.t, harness.Poll(a.Name+"'s RPC", a.RPC))
	}
	return f.told(from)
}

// early checks what the answer to a reload says of a step that was too early.
func early(t testing.TB, said, want string) {
	t.Helper()
	if !strings.Contains(said, "this step was too early: "+want) {
		t.Errorf("the answer does not say %q:\n%s", want, said)
	}
}

// Every step that can be taken too early: it is said to be unsafe before, with who
// holds it back; said to be what is broken after, by name; and a reload puts it
// right.
func TestStepsTakenTooEarly(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	f := newFleet(t)
	s1 := f.add("s1", "dc1", true, keys{"bootstrap": true})
	c1, c2 := f.add("c1", "dc1", false, nil), f.add("c2", "dc1", false, nil)
	for _, a := range f.Agents() {
		a.Set(keys{
			"performance": keys{"rpc_hold_timeout": "500ms", "leave_drain_time": "100ms"},
			// This test stops agents. Short times let the others notice it soon.
			"gossip_lan": keys{"retransmit_mult": 10, "gossip_interval": "50ms", "probe_interval": "500ms", "probe_timeout": "300ms", "suspicion_mult": 4},
		})
	}
	harness.Must(t, f.StartAll())
	f.settled()
	ca, err := harness.NewCA("CA")
	harness.Must(t, err)
	f.issue(ca, f.Agents()...)

	run := func(name string, part func(t *testing.T)) {
		t.Run(name, func(t *testing.T) {
			whole := f.t
			f.t = t
			defer func() { f.t = whole }()
			part(t)
		})
	}
	run("strict beside plain", func(t *testing.T) {
		f.to(s1, rungs{"ready", "plain"}, false, ready)
		unsafe(t, f.told(s1), "gossip", "ready", c1)
		w := f.watchIdle()
		early(t, f.to(c2, rungs{"strict", "plain"}, false, strict), c1.Name+": it has no key, and cannot read the encrypted gossip of "+c2.Name)
		broken(t, s1, c2.Name, "perhaps because it refuses plaintext, which "+c1.Name+" and "+s1.Name+" send")
		broken(t, c1, c2.Name, " send; if it is running, bring "+c1.Name)
		// The observer of the other tests would see such a fault.
		harness.Must(t, harness.Poll("the observer to see "+c2.Name+" as failed", func() error {
			if seen := w.observer.Faults(); !strings.Contains(strings.Join(seen, "\n"), "sees "+c2.Name+" as failed") {
				return fmt.Errorf("it has seen %q", seen)
			}
			return nil
		}))
		w.observer.Cancel()
		f.to(c2, rungs{"ready", "plain"}, true, ready)
		unsafe(t, f.healed(c2), "gossip", "ready", c1)
	})
	run("refusing plaintext before others send encrypted", func(t *testing.T) {
		f.to(c2, rungs{"ready", "plain"}, false, gossipKeys(true, false))
		broken(t, s1, c2.Name, "perhaps because it refuses plaintext, which "+c1.Name+" and "+s1.Name+" send")
		f.to(c2, rungs{"ready", "plain"}, true, ready)
		f.healed(c2)
	})
	run("sending beside one without a key", func(t *testing.T) {
		f.to(c2, rungs{"sending", "plain"}, false, sending)
		broken(t, s1, c1.Name, "it has no key, and cannot read the encrypted gossip of "+c2.Name)
		f.to(c1, rungs{"ready", "plain"}, false, ready)
		safe(t, f.healed(s1))
	})
	run("another key", func(t *testing.T) {
		f.to(c2, rungs{"ready", "plain"}, true, ready)
		f.to(c1, rungs{"plain", "plain"}, true, keys{"encrypt_allow_plaintext": true})
		harness.Must(t, c1.RemoveKeyrings())
		f.to(c1, rungs{"ready", "plain"}, false, ready, keys{"encrypt": otherKey})
		l := ladder(t, f.told(s1), "gossip")
		if l.Next != "sending" || l.Safe || !slices.ContainsFunc(l.Blocks, func(b wire.EncryptionFinding) bool {
			return b.Node == c1.Name && strings.Contains(b.Why, "it has key ") && strings.Contains(b.Why, c2.Name+" and "+s1.Name+" have")
		}) {
			t.Errorf("another key on %s, and it says %+v", c1.Name, l)
		}
		f.to(c2, rungs{"sending", "plain"}, false, sending)
		broken(t, s1, c1.Name, "it does not have the key that "+c2.Name+" encrypts with")
		f.to(c1, rungs{"ready", "plain"}, false, ready)
		safe(t, f.healed(c1))
	})
	run("RPC that is strict beside one without a certificate", func(t *testing.T) {
		f.to(c1, rungs{"ready", "ready"}, false, ready, tlsOff)
		f.to(s1, rungs{"ready", "ready"}, false, ready, tlsOff)
		unsafe(t, f.told(c1), "rpc", "ready", c2)
		early(t, f.to(s1, rungs{"ready", "strict"}, false, ready, tlsOn), c2.Name+": it has no certificate, and "+s1.Name+" refuses its RPC")
		broken(t, s1, c2.Name, "it has no certificate, and "+s1.Name+" refuses its RPC")
		if err := c2.RPC(); err == nil {
			t.Error("its RPC works")
		}
		if err := c1.RPC(); err != nil {
			t.Errorf("who has a certificate, and was not told to use it: %v", err)
		}
		f.to(c2, rungs{"sending", "ready"}, false, sending, tlsOff)
		safe(t, f.healed(c2))
	})
}

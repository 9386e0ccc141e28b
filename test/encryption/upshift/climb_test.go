package upshift

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// settled waits until agents that were just started know all that the watch asks.
func (f *fleet) settled() {
	f.t.Helper()
	agents := f.Agents()
	w := &watch{f: f}
	for _, a := range agents {
		harness.Must(f.t, harness.Poll(a.Name+" to reach everybody", func() error {
			var errs []error
			for _, o := range agents {
				if o.Datacenter == a.Datacenter && o == a || o.Server {
					errs = append(errs, w.call(a, o))
				}
			}
			if a.Server {
				errs = append(errs, w.wan(a))
			}
			return errors.Join(errs...)
		}))
	}
}

// Both upshifts of the guide, on three servers and three clients in two
// datacenters, by reload alone. After each round, and in the middle of each, every
// agent's word is right.
func TestClimbByReload(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	f := newFleet(t)
	// The servers' other datacenter is joined over the WAN.
	s1 := f.add("s1", "dc1", true, keys{"bootstrap_expect": 2})
	agents := []*harness.Agent{
		s1, f.add("s2", "dc1", true, keys{"bootstrap_expect": 2}),
		f.add("s3", "dc2", true, keys{"bootstrap": true, "retry_join_wan": []string{s1.IP}, "retry_interval_wan": "500ms"}),
		f.add("c1", "dc1", false, nil), f.add("c2", "dc1", false, nil), f.add("c3", "dc2", false, nil),
	}
	capture, noCapture := startCapture(t, f.Cluster)
	harness.Must(t, f.StartAll())
	f.settled()
	ca, err := harness.NewCA("CA")
	harness.Must(t, err)
	f.issue(ca, agents...)
	w := f.watch()

	round := 0
	compare := func(s wire.EncryptionStatus) {
		safe(t, s)
		t.Run(fmt.Sprintf("on the wire after round %d", round), func(t *testing.T) {
			if noCapture != "" {
				t.Skip(noCapture)
			}
			onWire(t, capture, agents, s)
		})
	}
	compare(f.told(s1))
	for _, r := range []struct {
		rungs
		gossip, tls keys
	}{
		{rungs{"ready", "plain"}, ready, noTLS},
		{rungs{"sending", "plain"}, sending, noTLS},
		{rungs{"strict", "plain"}, strict, noTLS},
		{rungs{"strict", "ready"}, strict, tlsOff},
		{rungs{"strict", "strict"}, strict, tlsOn},
	} {
		if *patient && r.rungs.gossip == "strict" && r.rpc == "plain" {
			wait(t, s1)
		}
		f.heard(agents...) // a reload judges by the tags whether its step is too early
		round++
		// Clients first and servers first, in turn.
		halves := [][]*harness.Agent{agents[:3], agents[3:]}
		if round%2 == 0 {
			slices.Reverse(halves)
		}
		for i, half := range halves {
			for _, said := range f.together(half, r.rungs, false, r.gossip, r.tls) {
				if strings.Contains(said, "too early") {
					t.Errorf("a step in its time: %s", said)
				}
			}
			w.fire(t, half[round%len(half)])
			if i == 0 {
				safe(t, f.told(agents[(i+round)%len(agents)]))
			}
		}
		compare(f.told(agents[round%len(agents)]))
	}
	if _, code, err := status(s1); err != nil || code != 0 {
		t.Errorf("exit %d: %v", code, err)
	}
	w.stop(t)
}

// wait waits until every next step of gossip is called safe.
func wait(t testing.TB, a *harness.Agent) {
	t.Helper()
	for range 2 { // a minute, which is all the patience of one
		err := harness.Poll("the next step to be safe", func() error {
			s, _, err := status(a)
			for _, l := range s.Verdict.Ladders {
				if err == nil && l.Traffic == "gossip" && l.Next != "" && !l.Safe {
					err = fmt.Errorf("it is not: %+v", l.Blocks)
				}
			}
			return err
		})
		if err == nil {
			return
		}
		if !strings.Contains(err.Error(), "plaintext gossip") {
			t.Fatal(err)
		}
	}
	t.Error("it was never safe")
}

package proof

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/gossip"
	rpcprobe "lictor/rpc/probe"
	"lictor/rpc/wire"
)

// The agent gets only some answers a second, and the other pings time out. That must not keep a strict cluster from being proven.
// But a second pass must not hide a weakness that the first one saw, or go on for members that never answer.
func TestOverloadedAgentProbesAgain(t *testing.T) {
	const size = 2000
	for name, row := range map[string]struct {
		capacity    int // answers a second
		unreachable int // the members with the lowest numbers never answer
		weakOnce    bool
		wantStrict  int
		maxProbes   int
	}{
		"enough capacity":         {capacity: size, wantStrict: size, maxProbes: size},
		"slightly overloaded":     {capacity: 430, wantStrict: size, maxProbes: size * 5 / 4},
		"heavily overloaded":      {capacity: 150, wantStrict: size, maxProbes: size * 5 / 2},
		"some are unreachable":    {capacity: 430, unreachable: 100, wantStrict: size - 100, maxProbes: size * 3 / 2},
		"all are unreachable":     {capacity: size, unreachable: size, maxProbes: size},
		"a weakness is seen once": {capacity: size, weakOnce: true, wantStrict: size - 1, maxProbes: size},
	} {
		synctest.Test(t, func(t *testing.T) {
			lan := &pool{}
			for i := range size {
				lan.members = append(lan.members, member(fmt.Sprintf("c%04d", i), "10.0.0.9", false, serf.StatusAlive))
			}
			var mu sync.Mutex // guards the variables below
			probes, inSecond := 0, map[int64]int{}
			lan.probe = func(m gossip.Member) gossip.ProbeResult {
				time.Sleep(time.Second)
				mu.Lock()
				defer mu.Unlock()
				probes++
				inSecond[time.Now().Unix()]++
				r := *strictGossip()
				switch {
				case row.weakOnce && probes == 1:
					r.UDP.Key, r.TCP.Plain = gossip.Ignored, gossip.AnsweredPlain
				case inSecond[time.Now().Unix()] > row.capacity, m.Name < fmt.Sprintf("c%04d", row.unreachable):
					r.UDP.Key = gossip.Ignored
				}
				return r
			}
			r, err := Run(t.Context(), Config{Node: "c0000", Datacenter: "dc1", Key: "key", LAN: lan, Says: saysStrict}, LANOnly)
			if err != nil {
				t.Fatal(err)
			}
			strict := slices.DeleteFunc(r.Members, func(m Member) bool { return !m.Strict })
			if len(strict) != row.wantStrict || probes > row.maxProbes {
				t.Errorf("%s: %d members are strict after %d probes, want %d after at most %d",
					name, len(strict), probes, row.wantStrict, row.maxProbes)
			}
		})
	}
}

// The probes and self-reports of thousands of members can make a server answer late. Its RPC port is then probed again.
func TestBusyServerIsProbedAgain(t *testing.T) {
	weak := strictRPC()
	weak.AcceptsPlaintext = true
	for name, row := range map[string]struct {
		first      *rpcprobe.Result
		wantStrict bool
	}{
		"it does not answer":       {behind("10.0.0.1:8300", rpcprobe.BehindSilence), true},
		"it accepts no connection": {behind("10.0.0.1:8300", rpcprobe.BehindNobody), true},
		"it accepts plaintext":     {weak, false},
	} {
		lan := &pool{probe: func(gossip.Member) gossip.ProbeResult { return *strictGossip() }}
		lan.members = append(lan.members, member("s1", "10.0.0.1", true, serf.StatusAlive))
		for i := range 200 {
			lan.members = append(lan.members, member(fmt.Sprint("c", i), "10.0.0.9", false, serf.StatusAlive))
		}
		next := row.first
		probe := func(context.Context, rpcprobe.Config) (r rpcprobe.Result) {
			r, next = *next, strictRPC()
			return r
		}
		r, err := Run(t.Context(), Config{Node: "c0", Datacenter: "dc1", Key: "key", LAN: lan, Says: saysStrict, Probe: probe}, LANOnly)
		if err != nil {
			t.Fatal(err)
		}
		if server := r.Members[0]; server.Strict != row.wantStrict {
			t.Errorf("at first %s: %s is strict: %t %v", name, server.Name, server.Strict, server.Why)
		}
	}
}

// The self-reports of a large cluster take seconds. The probes do not wait for them.
func TestProbesRunWhileSelfReportsArrive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const collection = 2 * batches * time.Second
		lan := &pool{probe: func(gossip.Member) gossip.ProbeResult {
			time.Sleep(time.Second) // simulated
			return *strictGossip()
		}}
		for i := range 200 {
			lan.members = append(lan.members, member(fmt.Sprint("c", i), "10.0.0.9", false, serf.StatusAlive))
		}
		start := time.Now()
		says := func(ctx context.Context, m gossip.Member) ([]wire.EncryptionReport, error) {
			time.Sleep(time.Until(start.Add(collection))) // simulated
			return saysStrict(ctx, m)
		}
		r, err := Run(t.Context(), Config{Node: "c0", Datacenter: "dc1", Key: "key", LAN: lan, Says: says}, LANOnly)
		if err != nil {
			t.Fatal(err)
		}
		if took := time.Since(start); !r.Strict || took != collection {
			t.Errorf("strict: %t after %s, want true after %s", r.Strict, took, collection)
		}
	})
}

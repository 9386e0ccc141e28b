package encryption

import (
	"fmt"
	"sync"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// All servers take over other TLS settings, another posture of gossip and other limits at
// the same time, while Raft hands the leadership on again and again. No acknowledged write
// is lost, no read fails, every server has a leader in the end, and each has all of its new settings.
func TestReloadWhileLeadershipMoves(t *testing.T) {
	t.Parallel()
	ca := harness.MustCA(t, "CA")
	c := harness.NewChecked(t)
	servers := []*harness.Agent{c.AddServer("s1"), c.AddServer("s2"), c.AddServer("s3")}
	client := c.AddClient("c1")
	give(t, c, ca)
	states := []struct {
		keys        []harness.Keys
		rpc, gossip string // as info has them
	}{
		{[]harness.Keys{harness.VerifyKeys(false, true, true), {"encrypt_verify_incoming": false, "raft_trailing_logs": 10000,
			"limits": harness.Keys{"rpc_max_conns_per_client": 90}}}, "sending", "sending"},
		{[]harness.Keys{harness.VerifyKeys(true, true, true), {"encrypt_verify_incoming": true, "raft_trailing_logs": 20000,
			"limits": harness.Keys{"rpc_max_conns_per_client": 110}}}, "strict", "strict"},
	}
	base := harness.Keys{"encrypt": harness.GossipKey, "reload_allow_lower_security": true}
	configure := func(state int) {
		for _, a := range c.Agents() {
			own := harness.Keys{}
			if a.Server {
				own["bootstrap_expect"] = 3
			}
			harness.Configure(t, a, append([]harness.Keys{base, harness.TLSFiles, own}, states[state].keys...)...)
		}
	}
	configure(0)
	harness.Must(t, c.StartAll())

	programs := load.StartWith(t, load.Options{Excused: load.WritesMayFail}, client)
	for round := 1; round <= 2; round++ {
		want := states[round%2]
		configure(round % 2)
		reloaded := make(chan struct{})
		var moves sync.WaitGroup
		moved := 0
		var failed error
		moves.Go(func() { // until the reloads are done and the leadership has moved
			failed = harness.Poll("the leadership to move", func() error {
				if _, err := servers[0].Do("POST", "/v1/operator/raft/transfer-leader", nil); err != nil {
					return err
				}
				moved++
				select {
				case <-reloaded:
					return nil
				default:
					return fmt.Errorf("it has moved %d times, and the reloads still run", moved)
				}
			})
		})
		var reloads sync.WaitGroup
		for _, s := range servers {
			reloads.Go(func() {
				if r, err := s.CLI(s.Dir, "reload"); err != nil || r.Code != 0 {
					t.Errorf("%s: reload: %v, exit %d: %s", s.Name, err, r.Code, r.Stderr)
				}
			})
		}
		reloads.Wait()
		close(reloaded)
		moves.Wait()
		if failed != nil {
			t.Error(failed)
		}
		for _, s := range servers {
			harness.Await(t, s.Name+" to know a leader", func() error {
				var leader string
				if err := s.GetJSON("/v1/status/leader", &leader); err != nil || leader == "" {
					return fmt.Errorf("it knows %q: %v", leader, err)
				}
				return nil
			})
			r, err := s.CLI(s.Dir, "info")
			harness.Must(t, err)
			harness.WantMatch(t, s.Name+"'s info", r.Stdout, `rpc = `+want.rpc)
			harness.WantMatch(t, s.Name+"'s info", r.Stdout, `gossip_lan = `+want.gossip)
		}
	}
	programs.Stop()
}

package upshift

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// Up by reloads of some agents and restarts of others, and down again to plaintext
// by reload alone: refused without words, done with them, and nobody seen failed.
func TestUpWithRestartsAndBack(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	f := newFleet(t)
	s1 := f.add("s1", "dc1", true, keys{"bootstrap_expect": 2})
	s2 := f.add("s2", "dc1", true, keys{"bootstrap_expect": 2})
	c1, c2 := f.add("c1", "dc1", false, nil), f.add("c2", "dc1", false, nil)
	agents := []*harness.Agent{s1, c1, s2, c2}
	harness.Must(t, f.StartAll())
	f.settled()
	ca, err := harness.NewCA("CA")
	harness.Must(t, err)
	f.issue(ca, agents...)
	// Two servers have no quorum while one restarts, and that one has no data for DNS until they have a leader again.
	w := f.watchWith(load.Options{Excused: func(method string, _ time.Time, _ error) bool { return method != http.MethodGet }})

	type round struct {
		rungs
		gossip, tls keys
	}
	rounds := []round{
		{rungs{"plain", "plain"}, with(plain, keys{"encrypt_allow_plaintext": true}), noTLS},
		{rungs{"ready", "plain"}, ready, noTLS},
		{rungs{"sending", "ready"}, sending, tlsOff},
		{rungs{"strict", "strict"}, strict, tlsOn},
	}
	for i, r := range rounds[1:] {
		for j, a := range agents {
			// A server and a client by restart, others in the next round.
			if restart := j == i || j == (i+1)%4; restart {
				f.config(a, r.gossip, r.tls)
				harness.Must(t, a.Restart())
				f.rungs[a] = r.rungs
			} else {
				f.to(a, r.rungs, false, r.gossip, r.tls)
			}
			// Who has had its turn: a server that is stopped at once sends no more.
			w.fire(t, agents[(j+3)%4])
		}
		safe(t, f.told(agents[i]))
	}
	for i := len(rounds) - 2; i >= 0; i-- {
		r := rounds[i]
		for j, a := range agents {
			// In the files alone, encrypt_allow_plaintext is word enough to give up the
			// key, and for nothing else.
			if i > 0 {
				f.config(a, r.gossip, r.tls)
				said, err := ways[(i+j)%len(ways)](a, false)
				if err == nil || !strings.Contains(err.Error(), "lower security") {
					t.Errorf("%s went down to %v without a word: %v %s", a.Name, r.rungs, err, said)
				}
			}
			f.to(a, r.rungs, true, r.gossip, r.tls)
			w.fire(t, agents[(j+3)%4])
		}
		f.told(agents[i])
	}
	w.stop(t)
	for _, a := range agents {
		if !strings.Contains(a.Log().String(), "SECURITY WAS LOWERED") {
			t.Errorf("%s did not log that its security was lowered", a.Name)
		}
	}
}

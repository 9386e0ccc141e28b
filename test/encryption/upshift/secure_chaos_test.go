package upshift

import (
	"encoding/json"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"lictor/test/harness"
)

// kill kills n agents at random moments. Each comes back a while later. state says how far the cluster
// is, for the log.
func (f *fleet) kill(random *rand.Rand, n int, state func() error) {
	f.t.Helper()
	var back sync.WaitGroup
	defer back.Wait()
	for range n {
		time.Sleep(time.Duration(random.IntN(400)) * time.Millisecond) // real time: the fault comes at a random moment
		up := f.Running()
		if len(up) == 0 {
			continue
		}
		a := up[random.IntN(len(up))]
		a.Kill()
		f.t.Logf("killed %s: %v", a.Name, state())
		away := time.Duration(random.IntN(3000)) * time.Millisecond
		back.Go(func() {
			time.Sleep(away) // real time: the length of the fault
			if err := errors.Join(a.Launch(), a.Ready()); err != nil {
				f.t.Error(err)
			}
		})
	}
}

// Agents are killed at random moments while the cluster goes up to strict and down to plaintext, again and
// again. It always arrives by itself, and then all agents hear each other.
func TestSecureRandomKills(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	f := newFleet(t)
	servers, _ := f.small(2)
	random := rand.New(rand.NewPCG(1, 2))
	for turn := range *turns {
		step, path := "strict", "/v1/operator/secure"
		if turn%2 == 1 {
			step, path = "plain", "/v1/operator/secure/lower"
		}
		body, err := json.Marshal(keys{"Target": step})
		harness.Must(t, err)
		harness.Must(t, harness.Poll("the command for "+step, func() error {
			_, err := servers[turn%3].Do("PUT", path, body)
			return err
		}))
		arrived := func() error { return secured(servers[0], step, 1) }
		f.kill(random, 3, arrived)
		harness.Must(t, harness.Poll("the cluster to be "+step, arrived))
		for _, a := range f.Agents() {
			f.rungs[a] = rungs{step, step}
		}
		f.healed(servers[0])
		t.Logf("turn %d: all are %s", turn+1, step)
	}
}

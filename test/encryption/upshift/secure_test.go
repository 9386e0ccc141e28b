package upshift

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"lictor/agent/httpapi/trust"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// secure asks a cluster for a step of encryption.
func secure(t testing.TB, a *harness.Agent, step string, except ...string) {
	t.Helper()
	body, err := json.Marshal(keys{"Target": step, "Except": except})
	harness.Must(t, err)
	_, err = a.Do("PUT", "/v1/operator/secure", body)
	harness.Must(t, err)
}

// secured returns an error unless all datacenters have reached a step.
func secured(a *harness.Agent, step string, datacenters int) error {
	var s trust.SecureStatus
	err := a.GetJSON("/v1/operator/secure", &s)
	if err == nil && len(s.Datacenters) != datacenters {
		err = fmt.Errorf("%d datacenters", len(s.Datacenters))
	}
	for _, dc := range s.Datacenters {
		if !dc.Done || dc.Step != step {
			err = errors.Join(err, fmt.Errorf("got %+v, want it to be done with the step %s", dc, step))
		}
	}
	return err
}

// The headline: servers and clients of two datacenters go from plaintext to strict with one command,
// while services and locks are in use. With default timers, no member is seen failed, and no call fails.
// On the wire, there is no name in clear afterwards.
func TestSecureTwoDatacenters(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	f := newFleet(t)
	var agents []*harness.Agent
	var first [2]*harness.Agent
	for i, dc := range []string{"dc1", "dc2"} {
		count := []int{3, 1}[i]
		for n := range count {
			more := keys{"bootstrap_expect": count}
			if i > 0 {
				more["retry_join_wan"] = []string{first[0].IP}
			}
			s := f.add(fmt.Sprintf("s%d%d", i+1, n+1), dc, true, more)
			if agents = append(agents, s); n == 0 {
				first[i] = s
			}
		}
	}
	for i := range 4 {
		agents = append(agents, f.add(fmt.Sprintf("c%d", i+1), []string{"dc1", "dc2"}[i%2], false, nil))
	}
	// Its calls come from another address than the one that gossip knows, as behind NAT.
	behind := f.add("nat", "dc1", false, keys{"serf_lan": f.IP(200), "advertise_addr": f.IP(200)})
	harness.UseDefaultTimers(f.Agents()...)
	capture, noCapture := startCapture(t, f.Cluster)
	harness.Must(t, f.StartAll())
	f.settled()
	w := f.watch()
	begin := time.Now()
	secure(t, agents[len(agents)-1], "strict")
	harness.Must(t, harness.Poll("the cluster to be strict", func() error { return secured(first[0], "strict", 2) }))
	t.Logf("strict after %s", time.Since(begin))
	for _, a := range append(agents, behind) {
		f.rungs[a] = rungs{"strict", "strict"}
	}
	s := f.told(first[1])
	t.Run("on the wire", func(t *testing.T) { // while the watch makes calls: there would be few without it
		if noCapture != "" {
			t.Skip(noCapture)
		}
		// The capture does not know the second address of the agent behind NAT.
		s.Rows = slices.DeleteFunc(s.Rows, func(r wire.EncryptionRow) bool { return r.Node == behind.Name })
		onWire(t, capture, agents, s)
	})
	w.stop(t)
}

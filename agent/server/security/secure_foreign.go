package security

import (
	"context"
	"sync"
	"time"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file is for agents that cannot be told what to do: those of another program, and of versions that do
// not know the plan. The leader tests with gossip pings how far they encrypt, and the cluster waits until an
// operator has configured them.

// foreignEvery is how often such an agent is tested while the cluster waits for it.
const foreignEvery = 5 * time.Second

// foreignAgent is the result of a test.
type foreignAgent struct {
	gossip tlsutil.Posture
	tested time.Time
}

// testForeign tests the agents that do not follow the plan, if the next step depends on them.
func (e *Enforcer) testForeign(ctx context.Context, plan *wire.SecurePlan) {
	if max(plan.Step, plan.Step.Towards(plan.Target)) < wire.SecureSending {
		return
	}
	var tests sync.WaitGroup
	for _, m := range members.Live(e.cfg.Members()) {
		known := e.securing.foreignAgent(m.Name)
		if members.ParseTags(m.Tags).Encryption.Known() || plan.Excepts(m.Name) || time.Since(known.tested) < foreignEvery {
			continue
		}
		tests.Go(func() {
			posture := encryption.ProbedPosture(e.cfg.LAN.Probe(ctx, m))
			e.securing.mu.Lock()
			defer e.securing.mu.Unlock()
			e.securing.foreign[wire.Fold(m.Name)] = foreignAgent{posture, time.Now()}
		})
	}
	tests.Wait()
}

func (s *securing) foreignAgent(node string) foreignAgent {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.foreign[wire.Fold(node)]
}

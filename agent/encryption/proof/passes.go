package proof

import (
	"context"
	"slices"
	"sync"

	"github.com/hashicorp/serf/serf"

	"lictor/gossip"
	rpcprobe "lictor/rpc/probe"
)

// This file decides how many members are probed at the same time, and which members are probed again.

// The probes of one member mostly wait, for a third of a second, and need up to five sockets. So a fixed share of the members, 1/batches, is
// probed at the same time, and a larger cluster takes no longer. That holds up to maxParallel members at a time, which limits the
// number of open sockets.
const (
	minParallel = 16
	maxParallel = 512
	batches     = 4
)

// parallel returns how many members are probed at the same time.
func parallel(members int) int { return min(max(members/batches, minParallel), maxParallel) }

// A job is the test of one member in one pool.
type job struct {
	pool   Pool // nil for a member of a network area, whose gossip has no port
	member gossip.Member
	m      Member // the result
	// inconclusive means that the member has shown no weakness, but an answer is missing: to a ping with our gossip key, or on its RPC port.
	inconclusive bool
}

// probeAll probes the live members among jobs, until ctx ends.
//
// Hundreds of probes at once can overload this agent or its network, and pings to healthy members then time out. So members with an
// inconclusive result are probed again, at most half as many at a time. That ends at minParallel, or when fewer than a quarter of the
// members in a pass have answered: the others are then probably unreachable.
func (cfg Config) probeAll(ctx context.Context, jobs []*job) {
	pending := slices.DeleteFunc(slices.Clone(jobs), func(j *job) bool { return j.member.Status != serf.StatusAlive })
	for concurrency := parallel(len(pending)); ; {
		cfg.probePass(ctx, pending, concurrency)
		probed := len(pending)
		pending = slices.DeleteFunc(pending, func(j *job) bool { return !j.inconclusive })
		fewHaveAnswered := probed-len(pending) < probed/4
		if len(pending) == 0 || concurrency == minParallel || fewHaveAnswered {
			return
		}
		concurrency = max(min(parallel(len(pending)), concurrency/2), minParallel)
	}
}

// probePass probes each member once, with the given concurrency. The result replaces that of an earlier pass.
func (cfg Config) probePass(ctx context.Context, jobs []*job, concurrency int) {
	semaphore := make(chan struct{}, concurrency)
	var running sync.WaitGroup
	defer running.Wait()
	for _, j := range jobs {
		select {
		case semaphore <- struct{}{}:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return
		}
		running.Go(func() {
			seen := cfg.probe(ctx, j.pool, j.member, j.m, func() { <-semaphore })
			j.m.Checks, j.m.Why = nil, nil
			j.m.judge(seen)
			missesAnswer := seen.missesKeyedAnswer() || seen.missesRPCAnswer()
			j.inconclusive = missesAnswer && !slices.ContainsFunc(j.m.Checks, Check.Disproves)
		})
	}
}

// missesRPCAnswer reports whether the RPC port of a server gave no answer. Behind says what the probe has found at the port.
func (s evidence) missesRPCAnswer() bool {
	return s.rpc != nil && slices.Contains([]rpcprobe.Behind{rpcprobe.BehindSilence, rpcprobe.BehindNobody}, s.rpc.Behind)
}

// missesKeyedAnswer reports whether a ping with this agent's key got no reaction, over UDP or over TCP.
func (s evidence) missesKeyedAnswer() bool {
	isSilent := func(o gossip.Outcome) bool { return o == gossip.Ignored || o == gossip.Unreachable }
	return s.gossip != nil && slices.ContainsFunc([]gossip.Outcome{s.gossip.UDP.Key, s.gossip.TCP.Key}, isSilent)
}

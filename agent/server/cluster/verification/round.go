package verification

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"lictor/agent/members"
	"lictor/rpc/wire"
	"lictor/version"
)

const (
	beginTimeout   = 2 * time.Second // short, because the servers that have answered keep a state for each log entry meanwhile
	digestsTimeout = 5 * time.Minute
)

var errOtherRelease = errors.New("the server runs another release")

// participant is a server in a round.
type participant struct {
	*wire.RaftServer
	start   wire.VerificationStart
	digests wire.Digests
	err     error // why it has dropped out
}

// round is the result of one comparison.
type round struct {
	servers  []*wire.RaftServer // the Raft configuration
	compared []*participant     // the servers that have sent their digests
	index    uint64
	complete bool // every server that can be compared was compared
}

// compare gets the digests that the servers have at one index. That takes two calls. With the first, each server begins to keep its
// state after each log entry, and replies from which index on. The second asks for the digests at the highest of these indexes.
func (v *Verifier) compare(ctx context.Context) round {
	var raft wire.RaftConfiguration
	if err := v.cfg.Raft.RaftGetConfiguration(ctx, &wire.DCSpecificRequest{}, &raft); err != nil {
		return round{}
	}
	participants := v.participants(raft.Servers)
	if len(participants) < 2 {
		return round{servers: raft.Servers, complete: true}
	}
	begun := v.askEach(ctx, slices.Clone(participants), beginTimeout, func(ctx context.Context, p *participant) error {
		if err := v.call(ctx, p, wire.MethodVerificationBegin, &wire.Empty{}, &p.start); err != nil {
			return err
		}
		if p.start.Build != version.Tag() { // the server runs another release than gossip has said
			return errOtherRelease
		}
		return nil
	})
	req := wire.DigestsRequest{Applied: v.cfg.AppliedIndex()}
	for _, p := range begun {
		req.Index = max(req.Index, p.start.Index)
	}
	compared := v.askEach(ctx, begun, digestsTimeout, func(ctx context.Context, p *participant) error {
		return v.call(ctx, p, wire.MethodVerificationDigests, &req, &p.digests)
	})
	return round{servers: raft.Servers, compared: compared, index: req.Index, complete: len(compared) == len(participants)}
}

// participants returns the servers that announce this release in gossip.
func (v *Verifier) participants(servers []*wire.RaftServer) (list []*participant) {
	known := members.Servers(v.cfg.ServerMembers())
	for _, s := range servers {
		if slices.ContainsFunc(known, func(m members.Member) bool { return m.ID == s.ID && m.Build == version.Tag() }) {
			list = append(list, &participant{RaftServer: s})
		}
	}
	return list
}

// askEach calls ask for all servers at the same time, and returns the servers for which ask has succeeded. It modifies list.
func (v *Verifier) askEach(
	ctx context.Context, list []*participant, timeout time.Duration, ask func(context.Context, *participant) error,
) []*participant {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var calls sync.WaitGroup
	for _, p := range list {
		calls.Go(func() {
			p.err = ask(ctx, p)
			if p.err != nil {
				v.cfg.Log.Debug("could not compare the data of a server", "server", p.Node, "error", p.err)
			}
		})
	}
	calls.Wait()
	return slices.DeleteFunc(list, func(p *participant) bool { return p.err != nil })
}

func (v *Verifier) call(ctx context.Context, p *participant, method string, args, reply any) error {
	if p.ID == v.cfg.NodeID {
		return v.calls.Call(ctx, method, args, reply)
	}
	return v.cfg.Router.CallServer(ctx, v.cfg.Datacenter, p.Address, method, args, reply)
}

// took returns the longest time that a server needed to compute its digests.
func (r round) took() (longest time.Duration) {
	for _, p := range r.compared {
		longest = max(longest, p.digests.Took)
	}
	return longest
}

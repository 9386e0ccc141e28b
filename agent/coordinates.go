package agent

import (
	"context"
	"math/rand/v2"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// firstCoordinateDelay is the shortest delay before an agent first reports its coordinate.
const firstCoordinateDelay = time.Second

// sendCoordinates sends this agent's network coordinate to the servers until ctx ends. It
// does so at the configured interval, or less often in a large cluster, so that the whole
// cluster keeps to the configured rate. It does not retry a failed report, because the
// next one follows soon.
func (a *Agent) sendCoordinates(ctx context.Context) error {
	httpCfg, warnedOfACLs := a.cfg.Load().HTTP, false
	for minInterval := firstCoordinateDelay; ; minInterval = httpCfg.CoordinateInterval {
		if !awaitNextUpdate(ctx, minInterval, httpCfg.CoordinateRate, a.lan.NumAlive) {
			return nil
		}
		cfg := a.cfg.Load()
		coord, ok := a.lan.Coordinate(cfg.Node.Name)
		if !ok {
			continue
		}
		req := &wire.CoordinateUpdateRequest{Datacenter: cfg.Node.Datacenter, Node: cfg.Node.Name, Coord: coord}
		req.Token, req.MemberKey = registryTokens{a}.ForNode(), registryTokens{a}.MemberKey()
		err := a.RPC(ctx, wire.MethodCoordinateUpdate, req, &wire.Empty{})
		denied := wire.RefusedByACLs(err)
		switch {
		case err == nil:
			warnedOfACLs = false
		case ctx.Err() != nil:
		case denied && !warnedOfACLs:
			warnedOfACLs = true
			a.log.Warn("Coordinate update blocked by ACLs", "accessorID", registryTokens{a}.Accessor(ctx, req.Token), "error", err)
		default:
			a.log.Debug("could not send this node's coordinate to the servers", "error", err)
		}
	}
}

// awaitNextUpdate waits for one to two intervals, and returns false if ctx ends first. The interval is countAgents()/rate seconds,
// so that the whole cluster sends at most rate reports per second, but not shorter than minInterval. It is recomputed after
// each wait, because an agent that has just started knows no other members yet.
func awaitNextUpdate(ctx context.Context, minInterval time.Duration, rate float64, countAgents func() int) bool {
	begun, intervals := time.Now(), 1+rand.Float64()
	for {
		interval := max(minInterval.Seconds(), float64(countAgents())/rate)
		remaining := time.Duration(intervals*interval*float64(time.Second)) - time.Since(begun)
		if remaining <= 0 {
			return true
		}
		if !sleep.For(ctx, remaining) {
			return false
		}
	}
}

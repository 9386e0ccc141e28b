package agent

import (
	"context"
	"math/rand/v2"
	"time"

	"lictor/agent/acl/tokens"
	"lictor/rpc/wire"
)

// coordinateFirst is the shortest delay before an agent first reports its coordinate.
const coordinateFirst = time.Second

// sendCoordinates sends this agent's network coordinate to the servers until ctx ends. It
// does so at the configured interval, or less often in a large cluster, so that the whole
// cluster keeps to the configured rate. It does not retry a failed report, because the
// next one follows soon.
func (a *Agent) sendCoordinates(ctx context.Context) error {
	h, blocked := a.cfg.Load().HTTP, false // blocked: the log says that the token does not permit it
	for least := coordinateFirst; ; least = h.CoordinateInterval {
		interval := max(least, time.Duration(float64(a.lan.NumAlive())/h.CoordinateRate*float64(time.Second)))
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(interval + rand.N(interval)):
		}
		cfg := a.cfg.Load()
		c, ok := a.lan.Coordinate(cfg.Node.Name)
		if !ok {
			continue
		}
		req := &wire.CoordinateUpdateRequest{Datacenter: cfg.Node.Datacenter, Node: cfg.Node.Name, Coord: c}
		req.Token, _ = a.TokenFor(tokens.Agent)
		err := a.RPC(ctx, wire.MethodCoordinateUpdate, req, &wire.Empty{})
		denied := wire.RefusedByACLs(err)
		switch {
		case err == nil:
			blocked = false
		case ctx.Err() != nil:
		case denied && !blocked:
			blocked = true
			a.log.Warn("Coordinate update blocked by ACLs", "accessorID", registryTokens{a}.Accessor(ctx, req.Token), "error", err)
		default:
			a.log.Debug("could not send this node's coordinate to the servers", "error", err)
		}
	}
}

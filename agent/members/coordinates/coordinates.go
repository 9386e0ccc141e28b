// Package coordinates sends this agent's network coordinate, which gossip measures, to the servers.
package coordinates

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/gossip"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// Config configures Send.
type Config struct {
	Node, Datacenter string
	Interval         time.Duration // the shortest time between two updates of this agent
	Rate             float64       // updates per second, of all agents together
	LAN              *gossip.Pool
	Call             func(ctx context.Context, method string, args, reply any) error // calls a server
	Tokens           Tokens
	Log              hclog.Logger
}

// Tokens supplies the credentials with which the agent writes its own node. registry.Tokens describes the methods.
type Tokens interface {
	ForNode() string
	MemberKey() string
	Accessor(ctx context.Context, token string) string
}

// firstCoordinateDelay is the shortest delay before an agent first reports its coordinate.
const firstCoordinateDelay = time.Second

// Send sends this agent's network coordinate to the servers until ctx ends. It
// does so at the configured interval, or less often in a large cluster, so that the whole
// cluster keeps to the configured rate. It does not retry a failed report, because the
// next one follows soon.
func Send(ctx context.Context, cfg Config) error {
	warnedOfACLs := false
	for minInterval := firstCoordinateDelay; ; minInterval = cfg.Interval {
		if !awaitNextUpdate(ctx, minInterval, cfg.Rate, cfg.LAN.NumAlive) {
			return nil
		}
		coord, ok := cfg.LAN.Coordinate(cfg.Node)
		if !ok {
			continue
		}
		req := &wire.CoordinateUpdateRequest{Datacenter: cfg.Datacenter, Node: cfg.Node, Coord: coord}
		req.Token, req.MemberKey = cfg.Tokens.ForNode(), cfg.Tokens.MemberKey()
		err := cfg.Call(ctx, wire.MethodCoordinateUpdate, req, &wire.Empty{})
		denied := wire.RefusedByACLs(err)
		switch {
		case err == nil:
			warnedOfACLs = false
		case ctx.Err() != nil:
		case denied && !warnedOfACLs:
			warnedOfACLs = true
			cfg.Log.Warn("Coordinate update blocked by ACLs", "accessorID", cfg.Tokens.Accessor(ctx, req.Token), "error", err)
		default:
			cfg.Log.Debug("could not send this node's coordinate to the servers", "error", err)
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

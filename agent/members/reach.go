package members

import (
	"context"
	"time"

	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// askServerTimeout is how long AskForLeader waits for each server.
const askServerTimeout = 2 * time.Second

// AskForLeader tests the way to a datacenter. It asks one server after the other, the one in use first, until one has a leader. The
// error is wire.ErrNoLeader if any server has answered, and wire.ErrNoServers if gossip has none. The calls count for no rate limit.
func AskForLeader(ctx context.Context, router *rpcroute.Router, dc string) error {
	req := &wire.DCSpecificRequest{Datacenter: dc}
	req.AllowStale = true
	failure := error(wire.ErrNoServers)
	for _, server := range router.Servers(dc) {
		var leader string
		callCtx, cancel := context.WithTimeout(ctx, askServerTimeout)
		err := router.CallServer(callCtx, dc, server.Addr, wire.MethodStatusLeader, req, &leader)
		cancel()
		switch {
		case err == nil && leader != "":
			return nil
		case err == nil:
			failure = wire.ErrNoLeader
		case failure != wire.ErrNoLeader:
			failure = err
		}
	}
	return failure
}

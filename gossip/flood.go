package gossip

import (
	"context"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/internal/limit/loglimit"
)

// This file adds the servers of a datacenter to the WAN pool and to the pools of its network areas. An operator joins one
// server to such a pool, and that server brings in the other servers of its datacenter.

// floodInterval is how often Flood looks for servers that are missing in the other pool.
const floodInterval = time.Minute

// Flood adds the servers of the LAN pool to the target pool, which is the WAN pool or the pool of a network area. It does
// so when a server joins the LAN pool, and every minute. It returns when ctx ends.
func Flood(ctx context.Context, lan, target *Pool) error {
	sub := lan.Subscribe(eventBuffer)
	defer sub.Close()
	tick := time.NewTicker(floodInterval)
	defer tick.Stop()
	var failureStreak loglimit.Streak // lowers the log level of the first failures, because a server may be restarting
	for {
		if flood(ctx, lan, target, &failureStreak) {
			failureStreak.End()
		}
		// Wait for the next tick, or for a server to join the LAN pool.
		for isDue := false; !isDue; {
			select {
			case <-ctx.Done():
				return nil
			case <-tick.C:
				isDue = true
			case ev, ok := <-sub.C:
				if !ok {
					return nil
				}
				e, isAboutMembers := ev.(serf.MemberEvent)
				isDue = isAboutMembers && e.Type == serf.EventMemberJoin && slices.ContainsFunc(e.Members, isServer)
			}
		}
	}
}

// flood joins each live server of the LAN pool to the target pool, unless the server is already alive there. It reports
// whether all these joins have succeeded.
func flood(ctx context.Context, lan, target *Pool, failureStreak *loglimit.Streak) (complete bool) {
	complete = true
	portTag := "wan_join_port"
	if target.cfg.Kind == Area {
		portTag = "port" // an area gossips over the RPC port
	}
	aliveInTarget := map[string]bool{}
	for _, m := range target.ServerMembers() {
		aliveInTarget[m.Name] = m.Status == serf.StatusAlive
	}
	for _, m := range lan.ServerMembers() {
		name := m.Name + "." + lan.cfg.Datacenter
		if m.Status != serf.StatusAlive || aliveInTarget[name] || m.Name == lan.cfg.Node {
			continue
		}
		port := target.LocalMember().Port // for a server that announces no port
		if v, err := strconv.ParseUint(m.Tags[portTag], 10, 16); err == nil && v > 0 {
			port = uint16(v)
		}
		addr := name + "/" + net.JoinHostPort(m.Addr.String(), strconv.Itoa(int(port)))
		if _, failed := target.Join(ctx, []string{addr}); len(failed) > 0 && ctx.Err() == nil {
			complete = false
			level := joinLevel(failed[0].Err, failureStreak.Failed())
			target.log.Log(level, "could not bring a server of this datacenter into the pool",
				"pool", target.cfg.Kind.String(), "server", m.Name, "error", failed[0].Err)
		}
	}
	return complete
}

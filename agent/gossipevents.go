package agent

import (
	"context"
	"errors"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/members/userevents"
	"lictor/rpc/wire"
)

// watchBuffer is how many events may wait. A lost member event does no harm, because
// the directory reads the whole member list at the next one.
const watchBuffer = 2048

// errPoolStopped is the reason to stop the agent if a gossip pool has stopped by itself.
var errPoolStopped = errors.New("the pool stopped by itself: most members say that this node's name belongs to another one")

// watchPools passes the events of both pools to handleEvent.
func (a *Agent) watchPools() {
	for _, pool := range a.pools() {
		sub := pool.Subscribe(watchBuffer)
		a.life.Go("gossip pool", func(ctx context.Context) error {
			defer sub.Close()
			for events := sub.C; ; {
				select {
				case <-ctx.Done():
					return nil
				case <-pool.Done():
					return errPoolStopped
				case ev, ok := <-events:
					if ok {
						a.handleEvent(ev)
					} else {
						events = nil // the pool is about to stop
					}
				}
			}
		})
	}
	a.directory.Refresh()
}

// handleEvent acts on an event of a pool. A member event updates the directory of servers. A user event is
// stored for the API, unless it announces a new leader or an eviction.
func (a *Agent) handleEvent(ev serf.Event) {
	switch e := ev.(type) {
	case serf.MemberEvent:
		a.directory.Refresh()
		a.servers.Notice(e)
		if e.Type == serf.EventMemberJoin && len(members.Servers(e.Members)) > 0 {
			a.registry.SyncNow() // the new server may have another catalog
		}
	case *serf.Query:
		if !a.gatherer.Answer(e.Name, e.Respond) {
			a.servers.Notice(e)
		}
	case serf.UserEvent:
		if e.Name == wire.ElectedEvent {
			a.router.SetLeader(string(e.Payload))
			return
		}
		if e.Name == wire.EvictedEvent {
			a.life.tasks.Go(func() { a.membership.CheckEviction(a.life.run, string(e.Payload)) })
			return
		}
		name, ok := strings.CutPrefix(e.Name, wire.EventPrefix)
		if !ok {
			return
		}
		u, err := userevents.Decode(e.Payload)
		if err != nil {
			a.log.Warn("ignoring a malformed user event", "event", name, "error", err)
			return
		}
		u.Name = name // a server has compared this name with the rights of the caller, and not the one in the payload
		u.LTime = uint64(e.LTime)
		if userevents.IsFor(u, a.cfg.Load().Node.Name, a.registry.Services()) {
			a.events.Add(u)
		}
	}
}

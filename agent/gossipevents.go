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

// watchBuffer is how many gossip events may be queued. Dropping a member event does not make the directory of servers stale,
// because the directory is refreshed whenever the pool's counter of server changes has moved.
const watchBuffer = 2048

// errPoolStopped is the reason to stop the agent if a gossip pool has stopped by itself.
var errPoolStopped = errors.New("the pool shut down: most members report that this agent's name belongs to another agent")

// watchPools passes the events of both pools to handleEvent. If a server has changed, it refreshes the directory of servers
// before it passes the event on. The agent stops if a pool stops by itself.
func (a *Agent) watchPools() {
	for _, pool := range a.pools() {
		sub := pool.Subscribe(watchBuffer)
		a.lifecycle.Go("gossip pool", func(ctx context.Context) error {
			defer sub.Close()
			var changesAtLastRefresh uint64
			for events := sub.C; ; {
				select {
				case <-ctx.Done():
					return nil
				case <-pool.Done():
					return errPoolStopped
				case ev, ok := <-events:
					if !ok {
						events = nil // the pool is about to stop
						continue
					}
					if changes := pool.ServerChanges(); changes != changesAtLastRefresh {
						changesAtLastRefresh = changes
						a.directory.Refresh()
					}
					a.handleEvent(ev)
				}
			}
		})
	}
	a.directory.Refresh()
}

// handleEvent acts on an event of a pool. Two user events are internal: they announce a new leader, and the eviction of a node.
// Other user events are stored for the API, if their filters match this agent.
func (a *Agent) handleEvent(ev serf.Event) {
	switch e := ev.(type) {
	case serf.MemberEvent:
		a.role.Notice(e)
		if e.Type == serf.EventMemberJoin && len(members.Servers(e.Members)) > 0 {
			a.registry.SyncSoon() // the catalog may be from a backup, or have lost this node while the node was cut off
			a.trust.CheckNow()    // a member stores the server's address
			// The server may be at an address of retry_join that has not answered, and the creation of the cluster may wait for that answer.
			if isNewServer := a.cfg.Load().Node.Server && a.cluster() == wire.NoCluster; isNewServer && a.lan.NumAlive() > 1 {
				a.joiner.RetryMissing()
			}
		}
	case *serf.Query:
		if e.Name == wire.ACLNeedsQuery {
			if answer := a.access.AcceptNeedsQuery(e.Payload, a.registry.Needs, a.servers.Call); answer != nil {
				a.lifecycle.tasks.Go(func() { answer(a.lifecycle.ctx) })
			}
		} else if isEncryptionQuery := a.gatherer.Answer(e.Name, e.Payload, e.Respond); !isEncryptionQuery {
			a.role.Notice(e)
		}
	case serf.UserEvent:
		if e.Name == wire.ElectedEvent {
			a.router.SetLeader(string(e.Payload))
			a.registry.SyncSoon() // the leader may have restored a snapshot, or the cluster may have been without a leader
			return
		}
		if e.Name == wire.EvictedEvent {
			a.lifecycle.tasks.Go(func() { a.trust.CheckEviction(a.lifecycle.ctx, string(e.Payload)) })
			return
		}
		name, ok := strings.CutPrefix(e.Name, wire.EventPrefix)
		if !ok {
			return
		}
		userEvent, err := userevents.Decode(e.Payload)
		if err != nil {
			a.log.Warn("ignoring a malformed user event", "event", name, "error", err)
			return
		}
		userEvent.Name = name // use the name that a server authorized, not the name in the payload
		userEvent.LTime = uint64(e.LTime)
		if userevents.IsFor(userEvent, a.cfg.Load().Node.Name, a.registry.Services()) {
			a.events.Add(userEvent)
		}
	}
}

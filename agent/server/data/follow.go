package data

import (
	"context"
	"slices"
	"sync"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// topic is a service that one or more streams follow. The streams share the changes that are
// computed and encoded for them.
type topic struct {
	streams int // number of streams; guarded by Subscriptions.mu

	mu     sync.Mutex // guards latest
	latest *revision
}

// revision has the instances of a service as they are between two changes.
type revision struct {
	store <-chan struct{} // identifies the store that they are from: its AbandonCh
	index uint64
	nodes []wire.CheckServiceNode // in the order of subscribe.Compare
	// partial means that instances are missing that a client may not see.
	partial bool

	mu      sync.Mutex // guards the fields below
	from    uint64     // index of the older revision to which changes refers
	changes []byte     // encoded message with the changes since then
}

func (s *Subscriptions) join(service string) (t *topic, leave func()) {
	name := wire.Fold(service)
	s.mu.Lock()
	defer s.mu.Unlock()
	if t = s.topics[name]; t == nil {
		t = &topic{}
		s.topics[name] = t
	}
	t.streams++
	return t, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if t.streams--; t.streams == 0 {
			delete(s.topics, name)
		}
	}
}

// read returns the current instances of the service. It adds a channel to ws that is closed
// at their next change.
func (t *topic) read(s *state.Store, ws state.WatchSet, service string) *revision {
	t.mu.Lock()
	defer t.mu.Unlock()
	idx := max(s.HealthIndex(ws, service), 1)
	if t.latest != nil && t.latest.store == s.AbandonCh() && t.latest.index == idx {
		return t.latest
	}
	idx, nodes := s.CheckServiceNodes(nil, service, nil, nil) // at least as new as the index that ws watches
	t.latest = &revision{store: s.AbandonCh(), index: max(idx, 1), nodes: nodes}
	return t.latest
}

// follower is a client that follows a service.
type follower struct {
	out         *eventWriter
	allow       func() error // returns an error if the client may no longer follow; called before each message
	token       string
	needsLeader bool // end the stream if this server loses contact with the leader
}

// A server has lost the leader if it has not heard from it for leaderLost. Streams check
// that every contactEvery.
const (
	leaderLost   = 10 * time.Second
	contactEvery = 5 * time.Second
)

// errLeaderLost makes a client subscribe to another server.
var errLeaderLost = subscribe.Status(subscribe.Unavailable, "No cluster leader: this server has heard nothing of it for %s", leaderLost)

func (f *follower) send(b []byte) error {
	if err := f.allow(); err != nil {
		return err
	}
	return f.out.send(b)
}

// follow sends the instances of a service and then their changes, until ctx ends or the
// state is replaced.
func (s *Subscriptions) follow(ctx context.Context, req *subscribe.Request, f *follower) error {
	// Before the log is applied, clients would hear that existing services are gone.
	if s.e.calls.AwaitLog(ctx) != nil {
		return subscribe.Status(subscribe.Unavailable, "this server has just started and does not know the catalog yet")
	}
	t, leave := s.join(req.Key)
	defer leave()
	store := s.e.cfg.State()
	var sent *revision
	var rights *acl.Rules // of the client when sent was sent
	for {
		ws := state.NewWatchSet()
		ws.Add(store.AbandonCh())
		now := t.read(store, ws, req.Key)
		caller, err := s.e.cfg.Access.Caller(ctx, ws, f.token)
		if err != nil {
			return subscribe.Status(subscribe.Unknown, "%s", err)
		}
		if sent != nil && !caller.Rules().Equal(rights) {
			return errNewRights
		}
		rights = caller.Rules()
		now = now.seenBy(&call.Asker{Caller: caller, State: store}, req.Key)
		if req.Topic != subscribe.ServiceHealth || req.Peer != "" {
			// The request is for mesh proxies or for a peer cluster. There are none.
			now = &revision{store: now.store, index: now.index}
		}
		switch {
		case f.needsLeader && !s.e.cfg.Consensus.IsLeader() && s.e.cfg.Consensus.LastContact() > leaderLost:
			return errLeaderLost
		case sent == nil:
			err = f.sendAll(now, req.Index > 0)
		case now.index > sent.index:
			if changes := now.since(sent); changes != nil {
				err = f.send(changes)
			} else {
				err = f.sendAll(now, true)
			}
		}
		if err != nil {
			return err
		}
		sent = now
		if err := f.wait(ctx, ws); err != nil {
			return err
		}
		select {
		case <-store.AbandonCh():
			return subscribe.Status(subscribe.Aborted, "the state of this server was replaced by a snapshot: subscribe again")
		default:
		}
	}
}

// errNewRights makes a client forget what it has, and subscribe again.
var errNewRights = subscribe.Status(subscribe.Aborted, "the rights of the token have changed: subscribe again")

// seenBy returns the revision without the instances that a client may not see.
func (r *revision) seenBy(a *call.Asker, service string) *revision {
	if seesAllInstances(a, service) {
		return r
	}
	if !seesInstancesOf(a, &wire.ServiceSpecificRequest{ServiceName: service}) {
		return &revision{store: r.store, index: 1}
	}
	nodes, hid := call.Keep(a, r.nodes, seesInstance)
	if !hid {
		return r
	}
	return &revision{store: r.store, index: r.index, nodes: nodes, partial: true}
}

// wait waits until a channel of ws is closed, or until it is time to check the contact with
// the leader, or to use the token again: it counts as unused otherwise. It returns an error if ctx has
// ended.
func (f *follower) wait(ctx context.Context, ws state.WatchSet) error {
	next := access.UseStep
	if f.needsLeader {
		next = contactEvery
	}
	timed, cancel := context.WithTimeout(ctx, next)
	defer cancel()
	ws.WatchCtx(timed) // the error only says that ctx or timed has ended
	return ctx.Err()
}

// Several messages are written at once, until they have sendBytes. If the message with the
// changes would be larger than maxChanges, a new snapshot is sent instead.
const (
	sendBytes  = 32 << 10
	maxChanges = subscribe.MaxMessage / 2
)

// sendAll sends all instances as a snapshot. replace means that the client already has
// instances, which the snapshot replaces.
func (f *follower) sendAll(r *revision, replace bool) error {
	var b []byte
	if replace {
		b = subscribe.AppendEvent(b, &subscribe.Event{NewSnapshotToFollow: true})
	}
	for i := range r.nodes {
		event := changed(r.index, &r.nodes[i])
		if b = subscribe.AppendEvent(b, &event); len(b) >= sendBytes {
			if err := f.send(b); err != nil {
				return err
			}
			b = b[:0]
		}
	}
	return f.send(subscribe.AppendEvent(b, &subscribe.Event{Index: r.index, EndOfSnapshot: true}))
}

func changed(index uint64, i *wire.CheckServiceNode) subscribe.Event {
	return subscribe.Event{Index: index, Health: &subscribe.InstanceChange{Instance: *i}}
}

func gone(index uint64, i *wire.CheckServiceNode) subscribe.Event {
	return subscribe.Event{Index: index, Health: &subscribe.InstanceChange{Gone: true, Instance: wire.CheckServiceNode{
		Node: &wire.Node{Node: i.Node.Node}, Service: &wire.NodeService{ID: i.Service.ID, Service: i.Service.Service},
	}}}
}

// since returns the message with all changes since an older revision, or nil if it would be
// too large. Most streams have the same older revision and share the message. If the older revision
// was partial, the stream has a message of its own: the shared one may have instances that its client may
// not see.
func (r *revision) since(old *revision) []byte {
	if old.partial {
		return (&revision{index: r.index, nodes: r.nodes}).since(&revision{index: old.index, nodes: old.nodes})
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.from == old.index {
		return r.changes
	}
	events := r.compare(old)
	switch {
	case len(events) == 0 && len(r.nodes) > 0:
		events = append(events, changed(r.index, &r.nodes[0])) // tells the client the new index
	case len(events) == 0:
		return []byte{}
	}
	event := &events[0]
	if len(events) > 1 {
		event = &subscribe.Event{Index: r.index, Batch: events}
	}
	r.from, r.changes = old.index, subscribe.AppendEvent(nil, event)
	if len(r.changes) > maxChanges {
		r.changes = nil
	}
	return r.changes
}

// compare returns the changes from old to r. The state store never changes an object, but
// replaces it. The same pointer therefore means the same content.
func (r *revision) compare(old *revision) (events []subscribe.Event) {
	was, is := old.nodes, r.nodes
	for len(was) > 0 || len(is) > 0 {
		order := 0
		switch {
		case len(was) == 0:
			order = 1
		case len(is) == 0:
			order = -1
		default:
			order = subscribe.Compare(&was[0], &is[0])
		}
		switch {
		case order < 0:
			events = append(events, gone(r.index, &was[0]))
			was = was[1:]
		case order > 0:
			events = append(events, changed(r.index, &is[0]))
			is = is[1:]
		default:
			if was[0].Node != is[0].Node || was[0].Service != is[0].Service || !slices.Equal(was[0].Checks, is[0].Checks) {
				events = append(events, changed(r.index, &is[0]))
			}
			was, is = was[1:], is[1:]
		}
	}
	return events
}

package data

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// This file serves one stream in which a client follows the instances of a service. The client first gets all instances (a
// "snapshot", which has nothing to do with Raft's), and then their changes. subscriptions.go accepts the streams.

// topic is a service that one or more streams follow. The streams share the changes that are
// computed and encoded for them.
type topic struct {
	streams atomic.Int64 // number of streams; changed while Subscriptions.mu is held

	mu       sync.Mutex // guards the fields below
	latest   *revision
	pauseEnd time.Time // latest is not replaced before this time
}

// Each revision costs a pass over all instances, and a message in each stream. So each revision is followed by a pause
// that grows with the numbers of instances and streams. All changes during the pause share the next revision. A change
// after a quiet period is sent at once.
const (
	pausePerInstance = 10 * time.Microsecond
	pausePerStream   = 100 * time.Microsecond
	maxRevisionPause = 150 * time.Millisecond // DNS on a client agent waits 250 ms for a stream, and then reads all instances
)

// revision has the instances of a service as they are between two changes.
type revision struct {
	store <-chan struct{} // identifies the store that the instances are from: each store has its own AbandonCh
	index uint64
	nodes []wire.CheckServiceNode // in the order of subscribe.Compare
	// partial means that some instances were removed because the client may not see them, or has not asked for them.
	partial bool

	mu          sync.Mutex // guards the fields below
	changesBase uint64     // index of the older revision to which changes refers
	changes     []byte     // encoded message with the changes since then
}

// join returns the topic of a service, and counts one more stream in it until leave is called.
func (s *Subscriptions) join(service string) (t *topic, leave func()) {
	name := wire.Fold(service)
	s.mu.Lock()
	defer s.mu.Unlock()
	t = s.topics[name]
	if t == nil {
		t = &topic{}
		s.topics[name] = t
	}
	t.streams.Add(1)
	return t, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if t.streams.Add(-1) == 0 {
			delete(s.topics, name)
		}
	}
}

// read returns the revision that a stream sends next. previous is the result of the stream's previous call, or nil for a new stream.
// If the service has not changed since t.latest, that is the result. Otherwise there are three cases:
//
//   - The pause after t.latest is over. read makes a new revision, which becomes t.latest and starts a new pause.
//   - During the pause, a new stream gets a new revision of its own, so that it need not wait.
//   - During the pause, any other stream gets an outdated revision: the newer of previous and t.latest. It must call read again
//     after pauseLeft.
//
// Except in the last case, pauseLeft is 0, and read adds a watch for the next change of the service to ws.
func (t *topic) read(s *state.Store, ws state.WatchSet, service string, previous *revision) (_ *revision, pauseLeft time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	hasLatest := t.latest != nil && t.latest.store == s.AbandonCh()
	isLatest := func(idx uint64) bool { return hasLatest && t.latest.index == max(idx, 1) }
	pauseLeft = time.Until(t.pauseEnd)
	inPause := hasLatest && pauseLeft > 0
	if inPause && previous != nil && !isLatest(s.HealthIndex(nil, service)) {
		if previous.index >= t.latest.index {
			return previous, pauseLeft
		}
		return t.latest, pauseLeft
	}
	if isLatest(s.HealthIndex(ws, service)) {
		return t.latest, 0
	}
	idx, nodes := s.CheckServiceNodes(nil, service, nil, nil) // at least as new as the index that ws watches
	current := &revision{store: s.AbandonCh(), index: max(idx, 1), nodes: nodes}
	if !inPause { // during a pause, the other streams keep using latest
		pause := time.Duration(len(nodes))*pausePerInstance + time.Duration(t.streams.Load())*pausePerStream
		t.latest, t.pauseEnd = current, time.Now().Add(min(pause, maxRevisionPause))
	}
	return current, 0
}

// subscriber is a client that follows a service.
type subscriber struct {
	addr       netip.Addr
	out        *eventWriter
	allow      func() error // returns an error if the client may no longer follow; called before each message
	token      string
	rights     uint64 // identifies the rights by which the instances were filtered (see call.Asker.Stamp)
	restoredAt uint64 // RestoredAt of the store that the instances are from
	canMove    bool   // the client runs Lictor, and tries another server if this one ends the stream
}

// Errors that make a client of Lictor subscribe to another server.
var (
	errOutdated = subscribe.Status(subscribe.Unavailable, "No cluster leader: this server is not up to date: subscribe to another server")
	errBehind   = subscribe.Status(subscribe.Unavailable, "this server is behind the leader: subscribe to another server")
)

// errNewSource makes a client subscribe again, to any server.
var errNewSource = subscribe.Status(subscribe.Aborted, "this server has fallen behind the leader, or has caught up: subscribe again")

func (client *subscriber) send(b []byte) error {
	if err := client.allow(); err != nil {
		return err
	}
	return client.out.send(b)
}

// followHere serves a stream for a service of this datacenter. If this server is behind the leader, it sends the client
// to another server. A client of Consul would not go there (see canMove), so for that client this server subscribes to another
// server, and relays the events.
func (s *Subscriptions) followHere(ctx context.Context, req *subscribe.Request, client *subscriber) error {
	relay, untilRelayChanges := s.e.calls.Relay()
	if relay == "" { // this server's own state is recent enough
		return s.follow(ctx, untilRelayChanges, req, client)
	}
	if client.canMove {
		return errBehind
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(untilRelayChanges, cancel)()
	req.Datacenter = s.e.cfg.Datacenter
	err := s.forward(ctx, req, client) // a server that is also behind refuses, so the relay cannot loop
	if untilRelayChanges.Err() != nil {
		return errNewSource
	}
	return err
}

// follow sends the instances of a service and then their changes, until ctx ends or the state is replaced. untilBehind ends when
// this server falls behind the leader.
func (s *Subscriptions) follow(ctx, untilBehind context.Context, req *subscribe.Request, client *subscriber) error {
	// Until the log is applied, the state would tell clients that existing services are gone.
	if s.e.calls.AwaitLog(ctx) != nil {
		return subscribe.Status(subscribe.Unavailable, "this server has just started and does not know the catalog yet")
	}
	t, leave := s.join(req.Key)
	defer leave()
	store := s.e.cfg.State()
	client.restoredAt = store.RestoredAt
	lookup := func(ctx context.Context) (*acl.Caller, error) { return s.e.cfg.Access.Authorize(ctx, client.token) }
	var lastRead, lastSent *revision // lastSent is the part of lastRead that the client may see
	for {
		ws := state.NewWatchSet()
		ws.Add(store.AbandonCh())
		if err := s.checkFresh(untilBehind, ws, client); err != nil {
			return err
		}
		current, pauseLeft := t.read(store, ws, req.Key, lastRead)
		lastRead = current
		caller, err := s.e.cfg.Access.Caller(ctx, ws, client.token)
		if err != nil {
			return subscribe.Status(subscribe.Unknown, "%s", err)
		}
		a := &call.Asker{Caller: caller, State: store, Scope: serviceScope(req.Key)}
		if lastSent != nil && a.Stamp() != client.rights {
			return errNewRights
		}
		client.rights = a.Stamp()
		if caller.Observe != nil { // in report mode, no other request shares the Caller
			caller.From = "agent " + client.addr.String()
		}
		visible := current.seenBy(a, req.Key)
		switch {
		case req.Peer != "": // there are no peer clusters
			visible = &revision{store: visible.store, index: visible.index}
		case req.Topic == subscribe.ServiceHealthConnect:
			visible = &revision{store: visible.store, index: visible.index, nodes: wire.NativeInstances(visible.nodes), partial: true}
		}
		switch {
		case lastSent == nil:
			send := client.sendAll
			if req.Index > 0 { // a client that names an index has instances from an earlier stream
				send = client.replaceAll
			}
			err = send(visible)
		case visible.index > lastSent.index:
			err = client.sendUpdate(lastSent, visible)
		}
		if err != nil {
			return err
		}
		lastSent = visible

		// If a change awaits the end of a pause, wake up then. Otherwise wake up after UseStep at the latest, so that Access.Caller
		// resolves the token again, and the token does not count as unused.
		if err := client.wait(ctx, cmp.Or(pauseLeft, access.UseStep), ws, a, lookup); err != nil {
			return err
		}
		select {
		case <-store.AbandonCh():
			return subscribe.Status(subscribe.Aborted, "the state of this server was replaced by a snapshot: subscribe again")
		default:
		}
	}
}

// sendUpdate takes the client from the revision old to the newer revision current.
func (client *subscriber) sendUpdate(old, current *revision) error {
	// If both revisions are empty, an instance may have come and gone between them. A program may have seen that instance on another
	// server, and waits for a higher index. A message with changes needs an instance, so only a snapshot can carry the new index.
	// Clients of Consul (without canMove) get no such snapshot, because they might wake all their blocking queries for it.
	bothEmpty := len(old.nodes) == 0 && len(current.nodes) == 0
	if bothEmpty && client.canMove {
		return client.replaceAll(current)
	}
	changes := current.changesSince(old)
	if changes == nil { // the changes are too large for one message
		return client.replaceAll(current)
	}
	return client.send(changes)
}

// checkFresh returns an error if the state of this server is too old for a stream. It adds watches to ws that fire when
// the answer may have changed.
//
// If this server is behind the leader, and knows a better server, all streams end. If it knows none, but has lost the leader or has an
// old state (see call.Methods.Outdated), only the streams of clients that can move to another server end.
func (s *Subscriptions) checkFresh(untilBehind context.Context, ws state.WatchSet, client *subscriber) error {
	ws.Add(untilBehind.Done())
	switch behind := untilBehind.Err() != nil; {
	case behind && client.canMove:
		return errBehind
	case behind:
		return errNewSource
	case !client.canMove:
		return nil
	}
	outdated, changed := s.e.calls.Outdated()
	if outdated {
		return errOutdated
	}
	ws.Add(changed)
	return nil
}

// errNewRights makes a client discard its instances, and subscribe again.
var errNewRights = subscribe.Status(subscribe.Aborted, "the rights of the token have changed: subscribe again")

// seenBy returns the revision without the instances that a client may not see.
func (r *revision) seenBy(a *call.Asker, service string) *revision {
	if seesAllInstances(a, service) {
		return r
	}
	if !seesInstancesOf(a, &wire.ServiceSpecificRequest{ServiceName: service}) {
		// The index is constant, so that the client does not learn when the service changes.
		return &revision{store: r.store, index: 1}
	}
	nodes, hidSome := call.Keep(a, r.nodes, seesInstance)
	if !hidSome {
		return r
	}
	return &revision{store: r.store, index: r.index, nodes: nodes, partial: true}
}

// wait blocks until a watch in ws fires, the caller's rights change, or d has passed. It returns an error if ctx has ended.
func (client *subscriber) wait(ctx context.Context, d time.Duration, ws state.WatchSet, a *call.Asker,
	lookup func(context.Context) (*acl.Caller, error)) error {
	waitCtx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	call.Watch(waitCtx, ws, a, lookup)
	return ctx.Err()
}

// Messages are batched into writes of about sendBytes. If the message with the changes would be larger than maxChangesBytes,
// a new snapshot is sent instead.
const (
	sendBytes       = 32 << 10
	maxChangesBytes = subscribe.MaxMessage / 2
)

// sendAll sends all instances as a snapshot to a client that has none.
func (client *subscriber) sendAll(r *revision) error { return client.sendSnapshot(nil, r) }

// replaceAll is like sendAll, for a client that must drop the instances that it has.
func (client *subscriber) replaceAll(r *revision) error {
	return client.sendSnapshot(subscribe.AppendEvent(nil, &subscribe.Event{NewSnapshotToFollow: true}), r)
}

// sendSnapshot sends the events in b, followed by all instances.
func (client *subscriber) sendSnapshot(b []byte, r *revision) error {
	for i := range r.nodes {
		event := changedEvent(r.index, &r.nodes[i])
		b = subscribe.AppendEvent(b, &event)
		if len(b) >= sendBytes {
			if err := client.send(b); err != nil {
				return err
			}
			b = b[:0]
		}
	}
	return client.send(subscribe.AppendEvent(b,
		&subscribe.Event{Index: r.index, EndOfSnapshot: true, Rights: client.rights, RestoredAt: client.restoredAt}))
}

func changedEvent(index uint64, i *wire.CheckServiceNode) subscribe.Event {
	return subscribe.Event{Index: index, Health: &subscribe.InstanceChange{Instance: *i}}
}

func goneEvent(index uint64, i *wire.CheckServiceNode) subscribe.Event {
	return subscribe.Event{Index: index, Health: &subscribe.InstanceChange{Gone: true, Instance: wire.CheckServiceNode{
		Node: &wire.Node{Node: i.Node.Node}, Service: &wire.NodeService{ID: i.Service.ID, Service: i.Service.Service},
	}}}
}

// changesSince returns the message with all changes since an older revision, or nil if that message would be too large. Most
// streams have the same older revision, and share a cached message. If the older revision was partial, the stream gets
// a message of its own: the shared message may have instances that the stream's client may not see.
func (r *revision) changesSince(old *revision) []byte {
	if old.partial {
		withOwnCache := &revision{index: r.index, nodes: r.nodes}
		unmarkedOld := &revision{index: old.index, nodes: old.nodes} // partial is false here, so the recursion ends
		return withOwnCache.changesSince(unmarkedOld)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.changesBase == old.index {
		return r.changes
	}
	events := r.compare(old)
	switch {
	case len(events) == 0 && len(r.nodes) > 0:
		events = append(events, changedEvent(r.index, &r.nodes[0])) // tells the client the new index
	case len(events) == 0:
		return []byte{} // there is nothing to send; nil would mean "too large"
	}
	event := &events[0]
	if len(events) > 1 {
		event = &subscribe.Event{Index: r.index, Batch: events}
	}
	r.changesBase, r.changes = old.index, nil
	if fitOneMessage(events) {
		r.changes = subscribe.AppendEvent(nil, event)
	}
	return r.changes
}

// fitOneMessage reports whether events have at most maxChangesBytes. It encodes them one at a time, because each repeats its node:
// together they can be much larger than the stored data.
func fitOneMessage(events []subscribe.Event) bool {
	var encoded []byte
	for i, size := 0, 0; i < len(events); i++ {
		encoded = subscribe.AppendEvent(encoded[:0], &events[i])
		if size += len(encoded); size > maxChangesBytes {
			return false
		}
	}
	return true
}

// compare returns the changes from old to r. The state store never changes an object, but
// replaces it. The same pointer therefore means the same content.
func (r *revision) compare(old *revision) (events []subscribe.Event) {
	before, after := old.nodes, r.nodes
	for len(before) > 0 || len(after) > 0 {
		order := 0
		switch {
		case len(before) == 0:
			order = 1
		case len(after) == 0:
			order = -1
		default:
			order = subscribe.Compare(&before[0], &after[0])
		}
		switch {
		case order < 0:
			events = append(events, goneEvent(r.index, &before[0]))
			before = before[1:]
		case order > 0:
			events = append(events, changedEvent(r.index, &after[0]))
			after = after[1:]
		default:
			if before[0].Node != after[0].Node || before[0].Service != after[0].Service || !slices.Equal(before[0].Checks, after[0].Checks) {
				events = append(events, changedEvent(r.index, &after[0]))
			}
			before, after = before[1:], after[1:]
		}
	}
	return events
}

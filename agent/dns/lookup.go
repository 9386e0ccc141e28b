package dns

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"lictor/internal/memory"
	"lictor/rpc/wire"
)

// This file reads nodes and services from the catalog. It has three sources: the cache (cache.go), a server's own state, and calls to
// the servers. Only the calls wait. They wait for their turn (waiting.go), and identical lookups share one call.

// errNoDatacenter is returned if the servers do not know the datacenter of a name.
var errNoDatacenter = errors.New("dns: no such datacenter")

// lookup identifies a call to the servers. Many clients may ask at the same time for a big
// service, or for one that does not exist. They share one call.
type lookup struct {
	key
	settings *generation
}

// result is the result of a lookup.
type result struct {
	data        *data
	lastContact time.Duration // age of the state of the server that sent or confirmed the data
}

// find looks up a node or a service: in the cache, in this server's own state, or by a call to the servers. If the node
// or service does not exist, it returns empty data and no error.
//
// If the servers must be asked and q may not wait, find returns errWouldBlock.
func (s *Server) find(ctx context.Context, q *query, k key) (*data, error) {
	if k.dc == s.cfg.Datacenter {
		k.dc = ""
	}
	g := q.settings
	cached, isRefreshed := s.cache.get(q, k)
	// First try the ways that need no wait.
	ownState := s.cfg.Source.State()
	isServerOfDC := ownState != nil && k.dc == "" // false on a client agent, and for a name in another datacenter
	if isServerOfDC {
		if s.canUseState(g, ownState) {
			fromOwnState := cached != nil && cached.watch != nil
			if fromOwnState && cached.rights == ownState.Rights() && !cached.changed() {
				return cached, nil
			}
			return s.findInState(g, ownState, k)
		}
	} else if isRefreshed && s.canUseCached(g, cached) {
		return cached, nil
	} else if g.UseCache {
		return s.liveOrKept(ctx, q, k, cached, func(ctx context.Context, q *query) (*data, error) { return s.askServers(ctx, q, k, nil) })
	}
	return s.askServers(ctx, q, k, cached)
}

// askServers is the part of find that calls the servers. cached may be nil.
func (s *Server) askServers(ctx context.Context, q *query, k key, cached *data) (*data, error) {
	g, isServerOfDC := q.settings, s.cfg.Source.State() != nil && k.dc == ""
	if err := q.waitFor(destination{kind: toServers, dc: k.dc}); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	fetch := func() (result, error) {
		if err := q.place.takeTurn(ctx); err != nil {
			return result{}, err
		}
		defer q.place.endTurn()
		if g.UseCache && !isServerOfDC {
			return s.fetchAndKeepFresh(ctx, g, k)
		}
		return s.updateAndCache(ctx, g, k, cached)
	}
	var found result
	var err error
	if g.AllowStale {
		found, err = s.lookups.Do(ctx, lookup{k, g}, fetch)
	} else { // a call that began before this query arrived may return stale data
		found, err = s.lookups.DoFresh(ctx, lookup{k, g}, fetch)
	}
	s.counters.countIfStale(found.lastContact)
	return found.data, err
}

// fetchAndKeepFresh asks the servers for k, and caches the result. If k exists, a background task keeps the entry up to date.
func (s *Server) fetchAndKeepFresh(ctx context.Context, g *generation, k key) (result, error) {
	found, err := s.update(ctx, g, k, nil)
	if err != nil {
		return found, err
	}
	if entry := s.cache.put(k, found.data); found.data.exists() {
		s.keepFresh(entry)
	}
	return found, nil
}

// updateAndCache calls update, and caches new data without a background task. Such an entry is useful only if the next query can
// ask a server to confirm that it is still current. Data that cannot be confirmed is stored only to replace an outdated entry.
func (s *Server) updateAndCache(ctx context.Context, g *generation, k key, cached *data) (result, error) {
	found, err := s.update(ctx, g, k, cached)
	if err != nil || found.data == cached {
		return found, err
	}
	if cached != nil || found.data.confirmable() {
		s.cache.put(k, found.data)
	}
	return found, nil
}

// beginLookup waits for the turn of q at a destination, for calls that q does not share with other queries. It returns the context for
// the calls, and a function that ends the turn. It returns errWouldBlock if q may not wait.
func beginLookup(ctx context.Context, q *query, to destination) (_ context.Context, done func(), err error) {
	if err := q.waitFor(to); err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	if err := q.place.takeTurn(ctx); err != nil {
		cancel()
		return nil, nil, err
	}
	return ctx, func() { cancel(); q.place.endTurn() }, nil
}

// tooStale reports whether the leader has to be asked, because a server's state is older than max_stale. If so, it logs a warning.
func (s *Server) tooStale(g *generation, lastContact time.Duration) bool {
	if !g.AllowStale || lastContact <= g.MaxStale {
		return false
	}
	s.log.warnLimited("Query results too stale, re-requesting", "last_contact", lastContact)
	return true
}

// findService is like find, for the service that n names.
func (s *Server) findService(ctx context.Context, q *query, n name) (*data, error) {
	d, err := s.find(ctx, q, key{form: formService, dc: n.dc, text: n.text, tag: n.tag})
	if err != nil {
		return nil, err
	}
	if n.nativeOnly {
		d = d.native.get(func() *data { return d.derive(wire.NativeInstances(d.instances)) })
	}
	return d.withPort(n.port), nil
}

// A service with at least largeService instances is updated from a stream of its changes. If the stream does not
// deliver a known change within streamWait, the servers are asked for all instances.
const (
	largeService = 256
	streamWait   = 250 * time.Millisecond
)

// update returns the servers' current data for k. cached is the result of an earlier lookup, or nil. If cached is
// confirmable, update first asks only for the index. So the lookup of an unchanged service costs the same for any
// number of instances.
//
// Two indexes can be compared only within one epoch, which identifies the server's state store and this agent's ACL
// permissions. A server without epochs, such as Consul's, replies with epoch 0 and always sends the instances.
func (s *Server) update(ctx context.Context, g *generation, k key, cached *data) (result, error) {
	r := readOptions{indexOnly: cached != nil && cached.confirmable()}
	latest, err := s.fetch(ctx, g, k, r)
	switch {
	case err != nil:
		return result{}, err
	case !r.indexOnly || latest.epoch == 0: // the server has sent all instances
		return result{latest, latest.lastContact}, nil
	case latest.epoch == cached.epoch && latest.index == cached.index: // nothing has changed
		return result{cached, latest.lastContact}, nil
	case latest.epoch == cached.epoch && latest.index > cached.index && len(cached.registered) >= largeService:
		// A large service has changed. Wait for latest.index with a blocking query, because the Source answers such queries
		// from its stream of changes if it can. A stale read is fresh enough once it has reached that index.
		d, err := s.call(ctx, g, k, readOptions{minIndex: latest.index - 1, wait: streamWait, allowStale: true})
		if err == nil && d.index >= latest.index {
			d.epoch, d.index = latest.epoch, latest.index
			return result{d, latest.lastContact}, nil
		}
	}
	return s.update(ctx, g, k, nil) // the cached data is outdated, so ask for all instances
}

// hasDatacenter reports whether the servers know the datacenter dc. "" is this agent's own.
func (s *Server) hasDatacenter(ctx context.Context, q *query, dc string) (bool, error) {
	if dc == "" || dc == s.cfg.Datacenter {
		return true, nil
	}
	known, err := s.datacentersOrRecall(ctx, q)
	return err == nil && slices.Contains(*known, dc), err
}

// datacenters asks the servers which datacenters they know.
func (s *Server) datacenters(ctx context.Context, q *query) (known []string, err error) {
	ctx, done, err := beginLookup(ctx, q, destination{kind: toServers})
	if err != nil {
		return nil, err
	}
	defer done()
	err = s.cfg.Source.RPC(ctx, wire.MethodCatalogListDatacenters, &wire.DatacentersRequest{}, &known)
	return known, err
}

// canUseState reports whether this server's own state may be used for an answer. If that
// state is old, the answer is counted as stale.
func (s *Server) canUseState(g *generation, ownState State) bool {
	if ownState.Rights() == 0 { // other servers must be asked: see State.Rights
		return false
	}
	if !g.AllowStale {
		return ownState.ReadyForConsistentReads()
	}
	contact := ownState.LastContact()
	if s.tooStale(g, contact) {
		return false
	}
	s.counters.countIfStale(contact)
	return true
}

// canUseCached reports whether cached data from the servers may be used for an answer. If
// it is old, the answer is counted as stale.
func (s *Server) canUseCached(g *generation, d *data) bool {
	if !g.UseCache {
		return false
	}
	now := s.now()
	// cache_max_age limits the lag of the server when it answered, plus the time since that answer.
	if g.CacheMaxAge > 0 && d.lastContact > g.CacheMaxAge-now.Sub(time.Unix(0, d.confirmedAt.Load())) {
		return false // too old, even if no change was reported: the server may hang
	}
	// For the metric, the time since the answer counts only while the servers are unreachable.
	staleness := d.lastContact
	if since := d.unreachableSince.Load(); since != 0 {
		staleness += now.Sub(time.Unix(0, since))
	}
	s.counters.countIfStale(staleness)
	return true
}

// findInState reads this server's own state.
func (s *Server) findInState(g *generation, ownState State, k key) (*data, error) {
	d := &data{settings: g, rights: ownState.Rights()}
	var err error
	switch k.form {
	case formNode:
		d.node, d.watch, err = ownState.Node(k.text)
		if d.node == nil && err == nil {
			d.hasNodesBelow = ownState.HasNodesBelow(k.text)
		}
	default:
		var all []wire.CheckServiceNode
		all, d.watch, err = ownState.Service(k.text, k.tag)
		d.instances, d.registered = healthy(all, g.OnlyPassing), all
	}
	if err != nil {
		return nil, err
	}
	if d.exists() {
		s.cache.put(k, d)
	}
	return d, nil
}

// readOptions has the options of a call to the servers.
type readOptions struct {
	minIndex   uint64 // makes it a blocking query, which returns when there is a higher index or the wait time is over
	rights     uint64 // see wire.QueryOptions.KnownRights
	wait       time.Duration
	indexOnly  bool // see wire.ServiceSpecificRequest
	allowStale bool // any server may answer; otherwise the leader does
}

// fetch asks the servers. It asks the leader if allow_stale is off, or if the first answer is older than max_stale.
func (s *Server) fetch(ctx context.Context, g *generation, k key, r readOptions) (*data, error) {
	r.allowStale = g.AllowStale
	d, err := s.call(ctx, g, k, r)
	if err == nil && s.tooStale(g, d.lastContact) {
		d, err = s.call(ctx, g, k, readOptions{indexOnly: r.indexOnly})
	}
	return d, translateNoPath(err)
}

// call makes one RPC call for the node or the service k.
func (s *Server) call(ctx context.Context, g *generation, k key, r readOptions) (*data, error) {
	o := wire.QueryOptions{AllowStale: r.allowStale, MinQueryIndex: r.minIndex, KnownRights: r.rights, MaxQueryTime: r.wait}
	d := &data{settings: g}
	meta := &wire.QueryMeta{}
	switch k.form {
	case formNode:
		var reply wire.IndexedNodeServices
		req := &wire.NodeSpecificRequest{Datacenter: k.dc, Node: k.text, NodeOnly: true, QueryOptions: o}
		if err := s.cfg.Source.RPC(ctx, wire.MethodCatalogNodeServices, req, &reply); err != nil {
			return nil, err
		}
		if reply.NodeServices != nil {
			d.node = reply.NodeServices.Node
		}
		d.hasNodesBelow = len(reply.Below) > 0
		meta = &reply.QueryMeta
	default:
		var reply wire.IndexedCheckServiceNodes
		req := &wire.ServiceSpecificRequest{Datacenter: k.dc, ServiceName: k.text, IndexOnly: r.indexOnly, QueryOptions: o}
		if k.tag != "" {
			req.TagFilter, req.ServiceTags, req.ServiceTag = true, []string{k.tag}, k.tag
		}
		if err := s.cfg.Source.RPC(ctx, wire.MethodHealthServiceNodes, req, &reply); err != nil {
			return nil, err
		}
		d.instances, d.registered, d.epoch = healthy(reply.Nodes, g.OnlyPassing), reply.Nodes, reply.Epoch
		meta = &reply.QueryMeta
	}
	d.lastContact, d.index, d.rights = meta.LastContact, max(meta.Index, 1), meta.Rights
	d.confirmedAt.Store(s.now().UnixNano())
	return d, nil
}

// translateNoPath returns errNoDatacenter if err means that the datacenter is unknown, and
// err otherwise.
func translateNoPath(err error) error {
	if errors.Is(err, wire.ErrNoPath) {
		return errNoDatacenter
	}
	return err
}

// withPort returns the instances that have a port with this name, each with that port as its main port. For the name ""
// it returns d.
func (d *data) withPort(name string) *data {
	if name == "" {
		return d
	}
	return cmp.Or(d.ports.get(d.byPort)[name], &data{settings: d.settings})
}

// byPort returns the results of withPort for all names.
func (d *data) byPort() map[string]*data {
	byName := map[string]*data{}
	for _, instance := range d.instances {
		for i, port := range instance.Service.Ports {
			name := lower(port.Name)
			if slices.ContainsFunc(instance.Service.Ports[:i], func(p wire.ServicePort) bool { return lower(p.Name) == name }) {
				continue // an earlier port of this instance has the same name
			}
			s := *instance.Service
			s.Port = port.Port
			// Copy the tagged addresses without their ports. Those ports are alternatives to the main port, not to a named port.
			s.TaggedAddresses = make(map[string]wire.ServiceAddress, len(s.TaggedAddresses))
			for tag, a := range instance.Service.TaggedAddresses {
				s.TaggedAddresses[tag] = wire.ServiceAddress{Address: a.Address}
			}
			if byName[name] == nil {
				byName[name] = d.derive(nil)
			}
			byName[name].instances = append(byName[name].instances, wire.CheckServiceNode{Node: instance.Node, Service: &s, Checks: instance.Checks})
		}
	}
	for _, port := range byName {
		d.usage.add(memory.SizeOfList(port.instances)) // a little too much, because the nodes are shared
	}
	return byName
}

// hasTagBelow reports whether an instance has a tag that ends in "." + tag.
func (d *data) hasTagBelow(tag string) bool {
	return d.tagSuffixes.get(func() map[string]bool {
		suffixes := map[string]bool{}
		for _, instance := range d.instances {
			for _, t := range instance.Service.Tags {
				for _, suffix, ok := strings.Cut(lower(t), "."); ok; _, suffix, ok = strings.Cut(suffix, ".") {
					suffixes[suffix] = true
				}
			}
		}
		d.usage.add(memory.SizeOf(suffixes))
		return suffixes
	})[tag]
}

// healthy returns the instances without a critical check, or, with onlyPassing, those
// whose checks all pass. It does not change the list.
func healthy(all []wire.CheckServiceNode, onlyPassing bool) []wire.CheckServiceNode {
	out := make([]wire.CheckServiceNode, 0, len(all))
	for _, instance := range all {
		status := worstStatus(instance.Checks)
		toleratedWarning := status == wire.HealthWarning && !onlyPassing
		usable := status == wire.HealthPassing || toleratedWarning
		if instance.Node != nil && instance.Service != nil && usable {
			out = append(out, instance)
		}
	}
	return out
}

// worstStatus returns the worst status of the checks.
func worstStatus(checks []*wire.HealthCheck) string {
	status := wire.HealthPassing
	for _, c := range checks {
		switch c.Status {
		case wire.HealthPassing:
		case wire.HealthWarning:
			status = wire.HealthWarning
		default:
			return wire.HealthCritical
		}
	}
	return status
}

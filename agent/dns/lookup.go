package dns

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"lictor/rpc/wire"
)

// errNoDatacenter is returned if the servers do not know the datacenter of a name.
var errNoDatacenter = errors.New("dns: no such datacenter")

// lookup identifies a call to the servers. Many clients may ask at the same time for a big
// service, or for one that does not exist, which is not cached. They share one call.
type lookup struct {
	key
	gen *generation
}

// result is the result of a lookup.
type result struct {
	data        *data
	lastContact time.Duration // age of the state of the server that has sent or confirmed it
}

// find looks up a node or a service: in the cache, in this server's own state, or
// by a call to the servers. For one that does not exist it returns empty
// data and no error.
func (s *Server) find(ctx context.Context, q *query, k key) (*data, error) {
	if k.dc == s.cfg.Datacenter {
		k.dc = ""
	}
	g := q.gen
	cached := s.cache.get(k, q.start)
	if cached != nil && cached.gen != g {
		cached = nil
	}
	local := s.cfg.Source.State()
	if local != nil && k.dc == "" {
		if s.canUseState(g, local) {
			if cached != nil && cached.watch != nil && cached.rights == local.Rights() && !cached.changed() {
				return cached, nil
			}
			return s.findInState(g, local, k, q.start)
		}
	} else if cached != nil && s.canUseCached(g, cached) {
		return cached, nil
	}
	var also *sharedLimit
	if k.dc != "" {
		also = &s.remoteLookups
	}
	ctx, done, err := s.beginLookup(ctx, q, also)
	if err != nil {
		return nil, err
	}
	defer done()
	found, err := s.lookups.Do(ctx, lookup{k, g}, !g.AllowStale, func() (result, error) {
		if g.UseCache && (local == nil || k.dc != "") {
			found, err := s.update(ctx, g, k, nil)
			if err == nil && found.data.exists() {
				s.cache.put(k, found.data, q.start, s.keepFresh)
			}
			return found, err
		}
		found, err := s.update(ctx, g, k, cached)
		if err == nil && found.data != cached && (cached != nil || found.data.confirmable()) {
			s.cache.put(k, found.data, q.start, nil)
		}
		return found, err
	})
	s.counters.answeredFrom(found.lastContact)
	return found.data, err
}

// beginLookup takes a place for q among the questions that wait for servers, and one in also, which may be
// nil. It returns the context for the calls, and the function that gives the places back.
func (s *Server) beginLookup(ctx context.Context, q *query, also *sharedLimit) (_ context.Context, done func(), err error) {
	from := q.from.Addr()
	switch {
	case !q.mayWait:
		return nil, nil, errWouldBlock
	case !s.serverLookups.acquire(from):
		return nil, nil, errBusy
	case also != nil && !also.acquire(from):
		s.serverLookups.release(from)
		return nil, nil, errBusy
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	return ctx, func() {
		cancel()
		if also != nil {
			also.release(from)
		}
		s.serverLookups.release(from)
	}, nil
}

// tooStale reports whether the leader has to be asked, because a server's state is older than max_stale.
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
	return d.withPort(n.port), nil
}

// A service with largeService instances or more is worth a stream of its changes. If that has not brought a change
// after streamWait, the servers are asked for all instances.
const (
	largeService = 256
	streamWait   = 250 * time.Millisecond
)

// update returns what the servers have for k now. cached is the result of an earlier lookup, or nil. If a server confirms
// that it has not changed, the lookup costs the same for any number of instances.
func (s *Server) update(ctx context.Context, g *generation, k key, cached *data) (result, error) {
	r := read{indexOnly: cached != nil && cached.confirmable()}
	now, err := s.fetch(ctx, g, k, r)
	switch {
	case err != nil:
		return result{}, err
	case !r.indexOnly || now.epoch == 0: // the server has sent all instances
		return result{now, now.lastContact}, nil
	case now.epoch == cached.epoch && now.index == cached.index:
		return result{cached, now.lastContact}, nil
	case now.epoch == cached.epoch && now.index > cached.index && cached.registered >= largeService:
		// The source answers a blocking query from a stream if it can. Whatever has reached this index is fresh enough.
		d, err := s.call(ctx, g, k, read{after: now.index - 1, wait: streamWait}, true)
		if err == nil && d.index >= now.index {
			d.epoch, d.index = now.epoch, now.index
			return result{d, now.lastContact}, nil
		}
	}
	return s.update(ctx, g, k, nil)
}

// hasDatacenter reports whether the servers know the datacenter dc. "" is this agent's own.
func (s *Server) hasDatacenter(ctx context.Context, q *query, dc string) (bool, error) {
	if dc == "" || dc == s.cfg.Datacenter {
		return true, nil
	}
	ctx, done, err := s.beginLookup(ctx, q, nil)
	if err != nil {
		return false, err
	}
	defer done()
	var known []string
	err = s.cfg.Source.RPC(ctx, wire.MethodCatalogListDatacenters, &wire.DatacentersRequest{}, &known)
	return slices.Contains(known, dc), err
}

// canUseState reports whether this server's own state may be used for an answer. If that
// state is old, the answer is counted as stale.
func (s *Server) canUseState(g *generation, local State) bool {
	if local.Rights() == nil {
		return false
	}
	if !g.AllowStale {
		return local.ReadyForConsistentReads()
	}
	contact := local.LastContact()
	if s.tooStale(g, contact) {
		return false
	}
	s.counters.answeredFrom(contact)
	return true
}

// canUseCached reports whether cached data from the servers may be used for an answer. If
// it is old, the answer is counted as stale.
func (s *Server) canUseCached(g *generation, d *data) bool {
	if !g.UseCache || d.watch != nil {
		return false
	}
	now := s.now()
	if g.CacheMaxAge > 0 && d.lastContact > g.CacheMaxAge-now.Sub(time.Unix(0, d.confirmedAt.Load())) {
		return false // too old, even if no change was reported: the server may hang
	}
	age := d.lastContact
	if lost := d.unreachableSince.Load(); lost != 0 {
		age += now.Sub(time.Unix(0, lost))
	}
	s.counters.answeredFrom(age)
	return true
}

// findInState reads this server's own state.
func (s *Server) findInState(g *generation, local State, k key, now time.Time) (*data, error) {
	d := &data{gen: g, rights: local.Rights()}
	var err error
	switch k.form {
	case formNode:
		if d.node, d.watch, err = local.Node(k.text); d.node == nil && err == nil {
			d.below = local.HasNodesBelow(k.text)
		}
	default:
		var all []wire.CheckServiceNode
		all, d.watch, err = local.Service(k.text, k.tag)
		d.instances, d.registered = healthy(all, g.OnlyPassing), len(all)
	}
	if err != nil {
		return nil, err
	}
	if d.exists() {
		s.cache.put(k, d, now, nil)
	}
	return d, nil
}

// read has the options of a call to the servers.
type read struct {
	after     uint64 // makes it a blocking query, which returns when there is a higher index or after wait
	wait      time.Duration
	indexOnly bool // see wire.ServiceSpecificRequest
}

// fetch asks the servers. It asks the leader if the settings do not permit a stale answer, or none as old as the first.
func (s *Server) fetch(ctx context.Context, g *generation, k key, r read) (*data, error) {
	d, err := s.call(ctx, g, k, r, g.AllowStale)
	if err == nil && s.tooStale(g, d.lastContact) {
		d, err = s.call(ctx, g, k, read{indexOnly: r.indexOnly}, false)
	}
	return d, noDatacenter(err)
}

func (s *Server) call(ctx context.Context, g *generation, k key, r read, stale bool) (*data, error) {
	o := wire.QueryOptions{AllowStale: stale, MinQueryIndex: r.after, MaxQueryTime: r.wait}
	d := &data{gen: g}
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
		d.below = len(reply.Below) > 0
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
		d.instances, d.registered, d.epoch = healthy(reply.Nodes, g.OnlyPassing), len(reply.Nodes), reply.Epoch
		meta = &reply.QueryMeta
	}
	d.lastContact, d.index = meta.LastContact, max(meta.Index, 1)
	d.confirmedAt.Store(s.now().UnixNano())
	return d, nil
}

// noDatacenter returns errNoDatacenter if err means that the datacenter is unknown, and
// err otherwise.
func noDatacenter(err error) error {
	if errors.Is(err, wire.ErrNoPath) {
		return errNoDatacenter
	}
	return err
}

// withPort returns the instances that have a port of this name, with that as their only port. It returns
// all of them for the name "".
func (d *data) withPort(name string) *data {
	if name == "" {
		return d
	}
	return cmp.Or(d.ports.get(d.byPort)[name], &data{gen: d.gen})
}

// byPort returns the results of withPort for all names.
func (d *data) byPort() map[string]*data {
	all := map[string]*data{}
	for _, in := range d.instances {
		for i, port := range in.Service.Ports {
			name := lower(port.Name)
			if slices.ContainsFunc(in.Service.Ports[:i], func(p wire.ServicePort) bool { return lower(p.Name) == name }) {
				continue
			}
			s := *in.Service
			s.Port, s.TaggedAddresses = port.Port, make(map[string]wire.ServiceAddress, len(s.TaggedAddresses))
			for tag, a := range in.Service.TaggedAddresses { // their ports stand for the main one
				s.TaggedAddresses[tag] = wire.ServiceAddress{Address: a.Address}
			}
			if all[name] == nil {
				all[name] = &data{gen: d.gen}
			}
			all[name].instances = append(all[name].instances, wire.CheckServiceNode{Node: in.Node, Service: &s, Checks: in.Checks})
		}
	}
	return all
}

// hasTagBelow reports whether an instance has a tag that ends in a dot and tag.
func (d *data) hasTagBelow(tag string) bool {
	return d.tagEnds.get(func() map[string]bool {
		ends := map[string]bool{}
		for _, in := range d.instances {
			for _, t := range in.Service.Tags {
				for _, end, ok := strings.Cut(lower(t), "."); ok; _, end, ok = strings.Cut(end, ".") {
					ends[end] = true
				}
			}
		}
		return ends
	})[tag]
}

// healthy returns the instances without a critical check, or, with onlyPassing, those
// whose checks all pass. It does not change the list.
func healthy(all []wire.CheckServiceNode, onlyPassing bool) []wire.CheckServiceNode {
	out := make([]wire.CheckServiceNode, 0, len(all))
	for _, in := range all {
		status := worstStatus(in.Checks)
		if in.Node != nil && in.Service != nil && (status == wire.HealthPassing || status == wire.HealthWarning && !onlyPassing) {
			out = append(out, in)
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

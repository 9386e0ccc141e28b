package dns

import (
	"context"
	"errors"
	"slices"
	"time"

	"lictor/rpc/wire"
)

// staleAfter is the age from which an answer counts as stale in the metrics.
const staleAfter = 5 * time.Second

// errNoDatacenter is returned if the servers do not know the datacenter of a name.
var errNoDatacenter = errors.New("dns: no such datacenter")

// lookup identifies a call to the servers. Many clients may ask at the same time for a big
// service, or for one that does not exist, which is not cached. They share one call.
type lookup struct {
	key
	gen *generation
}

// find looks up a node or a service: in the cache, in this server's own state, and, if
// wait is true, by a call to the servers. For one that does not exist it returns empty
// data and no error.
func (s *Server) find(ctx context.Context, q *query, k key, wait bool) (*data, error) {
	if k.dc == s.cfg.Datacenter {
		k.dc = ""
	}
	g := q.gen
	kept := s.cache.get(k, q.start)
	if kept != nil && kept.gen != g {
		kept = nil
	}
	local := s.cfg.Source.State()
	if local != nil && k.dc == "" {
		if s.canUseState(g, local) {
			if kept != nil && kept.watch != nil && kept.rights == local.Rights() && !kept.changed() {
				return kept, nil
			}
			return s.findInState(g, local, k, q.start)
		}
	} else if kept != nil && s.canUseCached(g, kept) {
		return kept, nil
	}
	if !wait {
		return nil, errWouldBlock
	}
	if !s.serverLookups.acquire(q.from.Addr()) {
		return nil, errBusy
	}
	defer s.serverLookups.release(q.from.Addr())
	if k.dc != "" {
		if !s.remoteLookups.acquire(q.from.Addr()) {
			return nil, errBusy
		}
		defer s.remoteLookups.release(q.from.Addr())
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	d, err := s.lookups.Do(ctx, lookup{k, g}, !g.AllowStale, func() (*data, error) {
		d, err := s.fetch(ctx, g, k, g.AllowStale, 0)
		if err == nil && g.UseCache && !d.empty() && (local == nil || k.dc != "") {
			s.cache.put(k, d, q.start, s.keepFresh)
		}
		return d, err
	})
	if err != nil {
		return nil, err
	}
	if d.lastContact > staleAfter {
		s.counters.stale.Add(1)
	}
	return d, nil
}

// hasDatacenter reports whether the servers know the datacenter dc. "" is this agent's own.
func (s *Server) hasDatacenter(ctx context.Context, q *query, dc string, wait bool) (bool, error) {
	if dc == "" || dc == s.cfg.Datacenter {
		return true, nil
	}
	if !wait {
		return false, errWouldBlock
	}
	if !s.serverLookups.acquire(q.from.Addr()) {
		return false, errBusy
	}
	defer s.serverLookups.release(q.from.Addr())
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	var known []string
	err := s.cfg.Source.RPC(ctx, "Catalog.ListDatacenters", &wire.DatacentersRequest{}, &known)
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
	if contact > g.MaxStale {
		s.log.warnLimited("Query results too stale, re-requesting", "last_contact", contact)
		return false
	}
	if contact > staleAfter {
		s.counters.stale.Add(1)
	}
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
	if age > staleAfter {
		s.counters.stale.Add(1)
	}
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
		d.instances = withPort(healthy(all, g.OnlyPassing), k.port)
	}
	if err != nil {
		return nil, err
	}
	if !d.empty() {
		s.cache.put(k, d, now, nil)
	}
	return d, nil
}

// fetch asks the servers. With an index it makes a blocking query, which returns when
// there is a higher index or after refreshWait.
func (s *Server) fetch(ctx context.Context, g *generation, k key, stale bool, index uint64) (*data, error) {
	o := wire.QueryOptions{AllowStale: stale, MinQueryIndex: index}
	if index > 0 {
		o.MaxQueryTime = refreshWait
	}
	for {
		d, err := s.call(ctx, g, k, o)
		if err != nil {
			return nil, noDatacenter(err)
		}
		if o.AllowStale && d.lastContact > g.MaxStale {
			s.log.warnLimited("Query results too stale, re-requesting", "last_contact", d.lastContact)
			o.AllowStale, o.MinQueryIndex = false, 0
			continue
		}
		return d, nil
	}
}

func (s *Server) call(ctx context.Context, g *generation, k key, o wire.QueryOptions) (*data, error) {
	d := &data{gen: g}
	meta := &wire.QueryMeta{}
	switch k.form {
	case formNode:
		var reply wire.IndexedNodeServices
		req := &wire.NodeSpecificRequest{Datacenter: k.dc, Node: k.text, QueryOptions: o}
		if err := s.cfg.Source.RPC(ctx, "Catalog.NodeServices", req, &reply); err != nil {
			return nil, err
		}
		if reply.NodeServices != nil {
			d.node = reply.NodeServices.Node
		}
		d.below = len(reply.Below) > 0
		meta = &reply.QueryMeta
	default:
		var reply wire.IndexedCheckServiceNodes
		req := &wire.ServiceSpecificRequest{Datacenter: k.dc, ServiceName: k.text, QueryOptions: o}
		if k.tag != "" {
			req.TagFilter, req.ServiceTags, req.ServiceTag = true, []string{k.tag}, k.tag
		}
		if err := s.cfg.Source.RPC(ctx, "Health.ServiceNodes", req, &reply); err != nil {
			return nil, err
		}
		d.instances, meta = withPort(healthy(reply.Nodes, g.OnlyPassing), k.port), &reply.QueryMeta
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
// all of them for the name "". It reuses the list, but does not change the services.
func withPort(all []wire.CheckServiceNode, name string) []wire.CheckServiceNode {
	if name == "" {
		return all
	}
	out := all[:0]
	for _, in := range all {
		i := slices.IndexFunc(in.Service.Ports, func(p wire.ServicePort) bool { return lower(p.Name) == name })
		if i < 0 {
			continue
		}
		s := *in.Service
		s.Port, s.TaggedAddresses = s.Ports[i].Port, make(map[string]wire.ServiceAddress, len(s.TaggedAddresses))
		for tag, a := range in.Service.TaggedAddresses { // their ports stand for the main one
			s.TaggedAddresses[tag] = wire.ServiceAddress{Address: a.Address}
		}
		in.Service = &s
		out = append(out, in)
	}
	return out
}

// healthy returns the instances without a critical check, or, with onlyPassing, those
// whose checks all pass. It does not change the list.
func healthy(all []wire.CheckServiceNode, onlyPassing bool) []wire.CheckServiceNode {
	out := make([]wire.CheckServiceNode, 0, len(all))
	for _, in := range all {
		if in.Node == nil || in.Service == nil {
			continue
		}
		switch worstStatus(in.Checks) {
		case wire.HealthPassing:
		case wire.HealthWarning:
			if onlyPassing {
				continue
			}
		default:
			continue
		}
		out = append(out, in)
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

package dns

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"lictor/internal/refresh"
	"lictor/rpc/wire"
)

// This file lets use_cache carry a site through an outage. The cache keeps the last result of every kind of lookup. If no blocking query
// keeps that result up to date, a question asks the servers, and gets the old result only if none of them answers (package refresh).

// liveLookup asks the servers, and stores the result in the cache.
type liveLookup func(context.Context, *query) (*data, error)

// liveOrKept returns the result of a lookup, or kept if no server answers. kept may be nil.
func (s *Server) liveOrKept(ctx context.Context, q *query, k key, kept *data, lookup liveLookup) (*data, error) {
	if kept == nil {
		d, err := lookup(ctx, q)
		s.dropIfRefused(k, err)
		return d, err
	}
	to := destination{kind: toServers, dc: k.dc}
	if k.form == formQuery { // a prepared query may hang by itself, if it fails over to another datacenter
		to.kind, to.query = toPreparedQuery, k.text
	}
	var fresh *data
	background := *q // the lookup may outlast the question, so it needs a query and a place of its own
	read := func(ctx context.Context) (err error) {
		background.waitsFor = to
		ctx, leave, ok := s.admit(ctx, &background)
		if !ok {
			return refresh.ErrNoServer // too many questions wait for these servers
		}
		defer leave()
		fresh, err = lookup(ctx, &background)
		s.dropIfRefused(k, err)
		return err
	}
	// In an outage, questions for names that are not cached may take all places. This question then does without one.
	servers := to.dc + "/" + to.query
	answersAtOnce := s.waiting.isHalfFull() && s.cache.entries.TryLiveIfSilent(servers, read)
	if !answersAtOnce {
		if err := q.waitFor(to); err != nil {
			return nil, err
		}
		switch err := s.cache.entries.TryLive(ctx, servers, read); {
		case err == nil:
			return fresh, nil
		case !errors.Is(err, refresh.ErrNoServer):
			return nil, err
		}
	}
	s.counters.countIfStale(kept.lastContact + s.now().Sub(time.Unix(0, kept.confirmedAt.Load())))
	return kept, nil
}

// dropIfRefused drops what the servers do not let this agent's token read, if that is what err means.
func (s *Server) dropIfRefused(k key, err error) {
	switch {
	case !refresh.Refused(err):
	case k.dc == "" && errors.Is(err, wire.ErrACLNotFound): // another datacenter does not know the local tokens of this one
		s.cache.entries.Clear()
	default:
		if entry := s.cache.entries.Get(k, s.now()); entry != nil {
			s.cache.entries.Drop(entry, err)
		}
	}
}

// readOrRecall returns the result of read. With use_cache, it returns the last result for k if no server answers. read also gets that
// last result, or nil.
func readOrRecall[T any](ctx context.Context, s *Server, q *query, k key, read func(context.Context, *query, *T) (*T, error)) (*T, error) {
	if !q.settings.UseCache {
		return read(ctx, q, nil)
	}
	var last *T
	kept, _ := s.cache.get(q, k)
	if kept != nil {
		last = kept.reply.(*T)
	}
	d, err := s.liveOrKept(ctx, q, k, kept, func(ctx context.Context, q *query) (*data, error) {
		reply, err := read(ctx, q, last)
		if err != nil {
			return nil, err
		}
		d := &data{settings: q.settings, reply: reply}
		d.confirmedAt.Store(s.now().UnixNano())
		s.cache.put(k, d)
		return d, nil
	})
	if err != nil {
		return nil, err
	}
	return d.reply.(*T), nil
}

// executed is the result of a prepared query that was asked for at most limit instances.
type executed struct {
	*wire.PreparedQueryExecuteResponse
	limit int
}

// executeOrRecall is like execute. In an outage, all clients get the result of the last one, so that result has to be long enough for each.
func (s *Server) executeOrRecall(ctx context.Context, q *query, n name, limit int) (*wire.PreparedQueryExecuteResponse, error) {
	k := key{form: formQuery, text: n.text}
	if n.dc != s.cfg.Datacenter {
		k.dc = n.dc
	}
	result, err := readOrRecall(ctx, s, q, k, func(ctx context.Context, q *query, last *executed) (*executed, error) {
		largest := limit
		if last != nil {
			largest = max(limit, last.limit)
		}
		reply, err := s.execute(ctx, q, n, largest)
		return &executed{reply, largest}, err
	})
	if err != nil {
		return nil, err
	}
	return result.PreparedQueryExecuteResponse, nil
}

// ownersOrRecall is like ownersFromServers.
func (s *Server) ownersOrRecall(ctx context.Context, q *query, addr netip.Addr) (*wire.AddressOwners, error) {
	k := key{form: formAddr, text: addr.String()}
	return readOrRecall(ctx, s, q, k, func(ctx context.Context, q *query, _ *wire.AddressOwners) (*wire.AddressOwners, error) {
		return s.ownersFromServers(ctx, q, addr)
	})
}

// datacentersOrRecall is like datacenters.
func (s *Server) datacentersOrRecall(ctx context.Context, q *query) (*[]string, error) {
	return readOrRecall(ctx, s, q, key{form: formSuffix}, func(ctx context.Context, q *query, _ *[]string) (*[]string, error) {
		known, err := s.datacenters(ctx, q)
		return &known, err
	})
}

// isFound reports whether a reply for readOrRecall says more than that a name does not exist.
func isFound(reply any) bool {
	switch r := reply.(type) {
	case *executed:
		return len(r.Nodes) > 0
	case *wire.AddressOwners:
		return r.Node != "" || len(r.Services) > 0
	}
	return true
}

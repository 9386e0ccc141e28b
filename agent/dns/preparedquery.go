package dns

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"github.com/miekg/dns"

	"lictor/rpc/wire"
)

// respondQuery answers with the instances that a prepared query finds. They may depend on
// the client's network, so a resolver may cache the answer for that network only.
func (s *Server) respondQuery(ctx context.Context, q *query, z zone, n name) (*dns.Msg, error) {
	d, n, ttl, err := s.runQuery(ctx, q, z, n, q.Qtype)
	if err != nil {
		return nil, err
	}
	q.perClient = !d.empty()
	return s.respondInstances(ctx, q, z, n, d, ttl)
}

// runQuery runs the prepared query n and returns the instances that it finds, with their
// TTL. They may be in another datacenter; the returned name has that datacenter. The
// instances stay in the order that the servers gave them.
//
// It first asks for a few instances. If they do not fill the answer to a question of type qtype, it asks again with a
// higher limit.
func (s *Server) runQuery(ctx context.Context, q *query, z zone, n name, qtype uint16) (*data, name, uint32, error) {
	// The records go into a direct answer, or at the end of a CNAME chain, which takes up to maxChainNoEDNS of them. sizeA is the
	// size of the smallest record. One record more shows whether the answer is incomplete.
	wanted := max(q.maxRecords(sizeA), maxChainNoEDNS) + 1
	firstLimit := wanted + wanted/4 // a quarter more, because some instances may give no record
	secondLimit := max(manyInstances, 1+q.maxSize()/sizeA)
	if firstLimit < secondLimit {
		d, resultName, ttl, err := s.queryInstances(ctx, q, n, firstLimit)
		// The first result is enough if the query has no more instances, or if they give enough records.
		if err != nil || len(d.instances) < firstLimit || len(s.recordSet(d, z, resultName, kindOf(qtype), ttl).candidates) >= wanted {
			return d, resultName, ttl, err
		}
	}
	return s.queryInstances(ctx, q, n, secondLimit)
}

// queryInstances is like runQuery, but asks with one fixed limit on the number of instances.
func (s *Server) queryInstances(ctx context.Context, q *query, n name, limit int) (*data, name, uint32, error) {
	reply, err := s.executeOrRecall(ctx, q, n, limit)
	if err != nil {
		return nil, n, 0, err
	}
	d := &data{settings: q.settings, sorted: true}
	for _, instance := range reply.Nodes {
		if instance.Node != nil && instance.Service != nil {
			d.instances = append(d.instances, instance)
		}
	}
	if reply.Datacenter != "" {
		n.dc = reply.Datacenter
	}
	ttl := q.settings.ttlOf(lower(reply.Service))
	if queryTTL, err := time.ParseDuration(reply.DNS.TTL); err == nil {
		ttl = ttlSeconds(queryTTL)
	}
	return d, n, ttl, nil
}

// manyInstances is the smallest limit with which a prepared query is run again. It is higher
// than the number of records in an answer, because some instances may have the same
// address or none of the type that was asked for.
const manyInstances = 512

// execute asks the servers to run a prepared query. Except in an outage, the result is not
// shared with other clients, because it depends on the client and on chance.
func (s *Server) execute(ctx context.Context, q *query, n name, limit int) (*wire.PreparedQueryExecuteResponse, error) {
	ctx, done, err := beginLookup(ctx, q, destination{kind: toPreparedQuery, dc: n.dc, query: n.text})
	if err != nil {
		return nil, err
	}
	defer done()
	agent := wire.QuerySource{Datacenter: s.cfg.Datacenter, Node: s.cfg.Node}
	req := &wire.PreparedQueryExecuteRequest{
		Datacenter: n.dc, QueryIDOrName: n.text, Agent: agent,
		Source: wire.QuerySource{Datacenter: s.cfg.Datacenter, Ip: q.clientAddr().String()},
		Limit:  limit, QueryOptions: wire.QueryOptions{AllowStale: q.settings.AllowStale},
	}
	for {
		reply := &wire.PreparedQueryExecuteResponse{}
		err := s.cfg.Source.RPC(ctx, wire.MethodPreparedQueryExecute, req, reply)
		switch {
		case errors.Is(err, wire.ErrQueryNotFound):
			return reply, nil // an unknown query is answered like a query without instances
		case err != nil:
			return nil, translateNoPath(err)
		case req.AllowStale && s.tooStale(q.settings, reply.LastContact):
			toLeader := *req
			toLeader.AllowStale = false
			req = &toLeader
			continue
		}
		s.counters.countIfStale(reply.LastContact)
		return reply, nil
	}
}

// clientAddr returns the address in the client subnet option (RFC 7871), with which a resolver names its client.
// Without that option it returns the address of the sender.
func (q *query) clientAddr() netip.Addr {
	if q.opt != nil {
		for _, o := range q.opt.Option {
			if subnet, ok := o.(*dns.EDNS0_SUBNET); ok {
				if addr, ok := netip.AddrFromSlice(subnet.Address); ok && subnet.SourceNetmask > 0 {
					return addr.Unmap()
				}
			}
		}
	}
	return q.from.Addr().Unmap().WithZone("")
}

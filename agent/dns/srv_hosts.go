package dns

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/miekg/dns"

	"lictor/internal/limit"
)

// This file answers SRV questions about services whose instances have host names. The addresses of those names have to be looked up for
// each answer, so the dns library packs it. The rules for what fits are those of wire.go.

// chooseHosts is like choose, for SRV records whose targets may be host names.
func (s *Server) chooseHosts(ctx context.Context, q *query, p *packedAnswer, ttl uint32) (*dns.Msg, error) {
	var hosts []string
	hostIndex := map[string]int{}
	for _, index := range p.picked {
		host := p.set.candidates[index].host
		if _, seen := hostIndex[host]; host != "" && !seen {
			hostIndex[host] = len(hosts)
			hosts = append(hosts, host)
		}
	}
	chains, err := s.chaseAll(ctx, q, hosts, ttl)
	if err != nil {
		return nil, err
	}
	records := srvAnswer{answers: withOwners(p.set.candidates, p.picked, q.Name)}
	hasMetadata := map[*extra]bool{}
	for _, index := range p.picked {
		c := &p.set.candidates[index]
		if c.host != "" {
			records.addresses = append(records.addresses, chains[hostIndex[c.host]])
		} else {
			records.addresses = append(records.addresses, c.addrs.records())
		}
		if !hasMetadata[c.txt] {
			hasMetadata[c.txt] = true
			records.metadata = append(records.metadata, c.txt.records()...)
		}
	}
	m := q.authoritative()
	records.fill(m, q.maxSize()-q.optSize(), q.tcp)
	m.Truncated = s.omits(q, len(m.Answer), p.eligible)
	return m, nil
}

// srvAnswer has the records that an answer would have if its size had no limit.
type srvAnswer struct {
	answers   []dns.RR
	addresses [][]dns.RR // for each of answers, the records that its target leads to
	metadata  []dns.RR
}

// fill gives m the records that fit into sizeLimit bytes. See writer.plan and writer.writeAdditional for the rules.
func (r *srvAnswer) fill(m *dns.Msg, sizeLimit int, overTCP bool) {
	perRecord := slices.Concat(r.addresses...)
	m.Answer = r.answers
	if m.Extra = slices.Concat(perRecord, r.metadata); fits(m, sizeLimit) {
		return
	}
	if m.Extra = perRecord; fits(m, sizeLimit) {
		return
	}
	// try gives m some answers, and the addresses for the first withAddress of them.
	try := func(answers, withAddress int) bool {
		m.Answer, m.Extra = r.answers[:answers], r.perTarget(withAddress)
		return fits(m, sizeLimit)
	}
	count := largest(len(r.answers), func(n int) bool { return try(n, n) })
	withAddress := count
	if overTCP || count == 0 {
		count = largest(len(r.answers), func(n int) bool { return try(n, 0) })
		if !overTCP {
			count = min(count, 1)
		}
		withAddress = largest(count, func(n int) bool { return try(count, n) })
	}
	try(count, withAddress)
}

// perTarget returns the addresses for the first count answers, once for each target.
func (r *srvAnswer) perTarget(count int) (addresses []dns.RR) {
	seen := map[string]bool{}
	for i, rr := range r.answers[:count] {
		if target := rr.(*dns.SRV).Target; !seen[target] {
			seen[target] = true
			addresses = append(addresses, r.addresses[i]...)
		}
	}
	return addresses
}

// chaseAll returns the records that each of the host names leads to. It gives up after chaseTimeout, because clients can ask for missing
// addresses themselves. A failed lookup is only logged. The only error is errWouldBlock.
//
// While the agent has memory to spare, each name gets a goroutine, so that a name that hangs costs only its own address.
func (s *Server) chaseAll(ctx context.Context, q *query, hosts []string, ttl uint32) ([][]dns.RR, error) {
	ctx, cancel := context.WithTimeout(ctx, chaseTimeout)
	defer cancel()
	chains := make([][]dns.RR, len(hosts))
	var taken atomic.Int64 // the number of hosts that a goroutine has begun with
	work := func(q *query) error {
		for i := int(taken.Add(1)) - 1; i < len(hosts) && ctx.Err() == nil; i = int(taken.Add(1)) - 1 {
			const depth = 1 // the chain has gone through the name of the service
			chain, err := s.chase(ctx, q, hosts[i], dns.TypeANY, ttl, depth)
			if errors.Is(err, errWouldBlock) {
				return err
			}
			if err != nil {
				s.log.warnLimited("cannot resolve the target of an SRV record, answering without its address", "error", err)
			}
			chains[i] = withoutLoop(chain)
		}
		return nil
	}
	var helpers sync.WaitGroup
	for n := 1; n < len(hosts) && q.place != nil; n++ {
		helper := *q
		if helper.place = s.waiting.enterIfIdle(q.waitsFor, placeBytes, cancel); helper.place == nil {
			break
		}
		helpers.Go(func() {
			defer helper.place.leave()
			work(&helper) // cannot fail with a place
		})
	}
	err := work(q)
	helpers.Wait()
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		s.cfg.Limits.Refused(limit.DNSTargetTime, nil)
	}
	return chains, err
}

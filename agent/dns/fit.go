package dns

import (
	"cmp"
	"context"
	"errors"
	"sort"
	"sync"

	"github.com/miekg/dns"
)

// This file chooses the records of an answer about a service, and makes answers fit into the size that the client accepts. A service
// may have far more instances than one message can hold. A candidate is one record that the answer could have (records.go).

// Maximum numbers of answer records in one message, whatever its size.
const (
	maxSmallUDPAnswers = 8 // over UDP without EDNS, even if udp_answer_limit is higher
	maxAnswers         = 4096
	maxSRVAnswers      = 1024
)

// maxHostLookups is the maximum number of host names that are looked up for one answer with
// SRV records.
const maxHostLookups = 5

// maxRecords returns the maximum number of records in the answer to q, if each record has size bytes.
func (q *query) maxRecords(size int) int {
	maxCount := maxAnswers
	switch {
	case q.smallUDP():
		maxCount = min(maxSmallUDPAnswers, cmp.Or(q.settings.UDPAnswerLimit, maxSmallUDPAnswers))
	case q.Qtype == dns.TypeSRV:
		maxCount = maxSRVAnswers
	}
	return min(maxCount, 1+q.maxSize()/size) // more cannot fit
}

// choose answers q with records from a set: as many as the limits and the size of the
// message allow. If no host names have to be looked up, it returns no message, and the
// answer is in q.packed.
func (s *Server) choose(ctx context.Context, q *query, set *recordSet, ttl uint32) (*dns.Msg, error) {
	// An answer with fewer than the eligible records counts as incomplete. Records beyond a_record_limit are not eligible.
	eligible := len(set.candidates)
	if limit := q.settings.ARecordLimit; limit > 0 && q.Qtype != dns.TypeSRV {
		eligible = min(eligible, limit)
	}
	count := min(eligible, q.maxRecords(set.minSize))
	p := &packedAnswer{set: set, eligible: eligible, picked: set.pick(len(set.candidates), count)}
	if !set.hasHosts {
		q.packed = p
		return nil, nil
	}
	return s.chooseHosts(ctx, q, p, ttl)
}

// chooseHosts is like choose, but for SRV records whose targets are host names, so that
// their addresses have to be looked up.
func (s *Server) chooseHosts(ctx context.Context, q *query, p *packedAnswer, ttl uint32) (*dns.Msg, error) {
	m := q.authoritative()
	m.Answer = withOwners(p.set.candidates, p.picked, q.Name)
	// Add the addresses of the targets to the additional section: first the known ones, then those that have to be looked up.
	seen := map[string]bool{}
	var hosts []string
	for _, index := range p.picked {
		c := &p.set.candidates[index]
		target := c.host
		if srv, ok := c.rr.(*dns.SRV); ok {
			target = srv.Target
		}
		if seen[target] {
			continue
		}
		seen[target] = true
		if c.host == "" {
			m.Extra = append(m.Extra, c.addrs.records()...)
			continue
		}
		if len(hosts) < maxHostLookups {
			hosts = append(hosts, c.host)
		}
	}
	chains, err := s.chaseAll(ctx, q, hosts, ttl)
	if err != nil {
		return nil, err
	}
	m.Extra = append(m.Extra, chains...)
	// Add the metadata of the nodes, but only if all of it fits.
	addedTXT := map[*extra]bool{}
	lenWithoutTXT := len(m.Extra)
	for _, index := range p.picked {
		if t := p.set.candidates[index].txt; t != nil && !addedTXT[t] {
			addedTXT[t] = true
			m.Extra = append(m.Extra, t.records()...)
		}
	}
	if sizeLimit := q.maxSize() - q.optSize(); !fits(m, sizeLimit) {
		m.Extra = m.Extra[:lenWithoutTXT]
	}
	droppedAnswers := s.dropUntilFits(q, m)
	incomplete := droppedAnswers || len(p.picked) < p.eligible
	reportsIncomplete := incomplete && q.settings.EnableTruncate
	m.Truncated = len(m.Answer) == 0 || reportsIncomplete
	return m, nil
}

// chaseAll returns the records that host names lead to. It gives up after
// chaseTimeout, because clients can ask for missing addresses themselves. A failed lookup is only logged.
// The only error is errWouldBlock: a lookup would have to wait, and q.mayWait forbids that.
func (s *Server) chaseAll(ctx context.Context, q *query, hosts []string, ttl uint32) ([]dns.RR, error) {
	ctx, cancel := context.WithTimeout(ctx, chaseTimeout)
	defer cancel()
	chains, errs := make([][]dns.RR, len(hosts)), make([]error, len(hosts))
	const depth = 1 // the chain has gone through the name of the service
	var tasks sync.WaitGroup
	for i, host := range hosts {
		tasks.Go(func() { chains[i], errs[i] = s.chase(ctx, q, host, dns.TypeANY, ttl, depth) })
	}
	tasks.Wait()
	var all []dns.RR
	for i, err := range errs {
		if errors.Is(err, errWouldBlock) {
			return nil, err
		}
		if err != nil {
			s.log.warnLimited("cannot resolve the target of an SRV record, answering without its address", "error", err)
		}
		all = append(all, withoutLoop(chains[i])...)
	}
	return dns.Dedup(all, nil), nil // two chains may end at the same name
}

// withOwners returns the records of the candidates at the given indexes, with owner as their
// owner name.
func withOwners(candidates []candidate, indexes []int, owner string) []dns.RR {
	out := make([]dns.RR, len(indexes))
	for i, index := range indexes {
		out[i] = withOwner(candidates[index].rr, owner)
	}
	return out
}

// withOwner returns a copy of rr with another owner name.
func withOwner(rr dns.RR, owner string) dns.RR {
	c := dns.Copy(rr)
	c.Header().Name = owner
	return c
}

// fits reports whether m has at most sizeLimit bytes. It tries the uncompressed length first,
// which is faster to compute.
func fits(m *dns.Msg, sizeLimit int) bool {
	if !m.Compress {
		return m.Len() <= sizeLimit
	}
	m.Compress = false
	n := m.Len()
	m.Compress = true
	return n <= sizeLimit || m.Len() <= sizeLimit
}

// dropUntilFits removes records from m until it fits: first the additional and authority sections,
// then answers from the end. It reports whether it removed answers.
func (s *Server) dropUntilFits(q *query, m *dns.Msg) (droppedAnswers bool) {
	sizeLimit := q.maxSize() - q.optSize()
	if fits(m, sizeLimit) {
		return false
	}
	if len(m.Answer) > 0 {
		m.Ns = nil
	}
	m.Extra = nil
	if fits(m, sizeLimit) {
		return false
	}
	answers := m.Answer
	n := sort.Search(len(answers), func(n int) bool {
		m.Answer = answers[:n+1]
		return !fits(m, sizeLimit)
	})
	m.Answer = answers[:n]
	return true
}

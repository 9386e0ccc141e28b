package dns

import (
	"cmp"
	"context"
	"sort"

	"github.com/miekg/dns"

	"lictor/internal/limit"
)

// This file chooses the records of an answer about a service, and makes answers fit into the size that the client accepts. A service
// may have far more instances than one message can hold. A candidate is one record that the answer could have (records.go).

// Maximum numbers of answer records in one message, whatever its size.
const (
	maxSmallUDPAnswers = 8 // over UDP without EDNS, even if udp_answer_limit is higher
	maxAnswers         = 4096
	maxSRVAnswers      = 1024
)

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

// omits is called for an answer that has count of the eligible records of a service, and reports whether it gets the TC flag. As in Consul,
// a client learns of missing instances only with enable_truncate. If a larger size would not help the client, omits tells the operator.
func (s *Server) omits(q *query, count, eligible int) (setsTC bool) {
	if count == eligible {
		return false
	}
	if q.tcp || q.Qtype == dns.TypeSRV && count == maxSRVAnswers {
		s.cfg.Limits.Refused(limit.DNSRecords, nil)
	}
	return count == 0 || q.settings.EnableTruncate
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
	n := largest(len(answers), func(n int) bool {
		m.Answer = answers[:n]
		return fits(m, sizeLimit)
	})
	m.Answer = answers[:n]
	return true
}

// largest returns the largest number from 1 to n that is small enough, or 0 if there is none.
func largest(n int, isSmallEnough func(int) bool) int {
	return sort.Search(n, func(i int) bool { return !isSmallEnough(i + 1) })
}

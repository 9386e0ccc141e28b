package dns

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"lictor/internal/limit"
)

// This file forwards questions about other domains to the recursors. It also resolves the host names that the catalog has in place of
// IP addresses. Such a name is answered with a CNAME record, followed by the records that the name leads to.

// Limits on a chain of CNAME records.
const (
	maxZoneNames   = 3   // names in our zones
	maxChainNoEDNS = 5   // records from a recursor, for a client without EDNS; also records of a service, for every client
	maxChainEDNS   = 256 // records from a recursor, for a client with EDNS
)

// chainStart is the depth of a CNAME chain that has gone through no name yet: see chase.
const chainStart = 0

// forward sends the question to the recursors and relays the answer. If q must not wait, forward returns errWouldBlock, and the
// listener tries again in a goroutine that may wait.
func (s *Server) forward(ctx context.Context, q *query) (*dns.Msg, error) {
	question := &dns.Msg{Question: q.msg.Question}
	question.RecursionDesired, question.CheckingDisabled, question.AuthenticatedData =
		q.msg.RecursionDesired, q.msg.CheckingDisabled, q.msg.AuthenticatedData
	if q.opt != nil {
		opt := &dns.OPT{Hdr: q.opt.Hdr}
		opt.SetUDPSize(uint16(min(q.maxSize(), maxUDP)))
		opt.SetDo(q.opt.Do())
		// A cookie is meant for this server only.
		opt.Option = slices.DeleteFunc(slices.Clone(q.opt.Option), func(o dns.EDNS0) bool { return o.Option() == dns.EDNS0COOKIE })
		question.Extra = []dns.RR{opt}
	}
	network := "udp"
	if q.tcp {
		network = "tcp"
	}
	sharedAnswer, err := s.askRecursors(ctx, q, question, network)
	if err != nil {
		return nil, err
	}
	return s.relay(q, sharedAnswer), nil
}

// relay turns a recursor's answer into the answer to q. It does not change sharedAnswer, because
// other clients that asked the same question get it, too.
func (s *Server) relay(q *query, sharedAnswer *dns.Msg) *dns.Msg {
	m := *sharedAnswer                    // a copy that shares its records
	m.SetRcode(q.msg, sharedAnswer.Rcode) // also copies the ID, the question, and the RD and CD bits
	m.RecursionAvailable = true
	m.Compress = !q.settings.DisableCompression
	q.relayed = m.IsEdns0()
	m.Extra = slices.DeleteFunc(slices.Clone(m.Extra), func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeOPT })
	if m.Rcode > 0xf && q.opt == nil { // a code of more than four bits needs an OPT record, which this client cannot read
		m.Rcode = dns.RcodeServerFailure
	}
	droppedAnswers := s.dropUntilFits(q, &m)
	if droppedAnswers {
		m.Truncated = true
	}
	return &m
}

// alias returns the CNAME record of owner, and the records that its target host leads to. An alias applies to
// every type of question (RFC 1034, section 3.6.2). The other arguments are those of chase.
func (s *Server) alias(ctx context.Context, q *query, owner, host string, qtype uint16, ttl uint32, depth int) ([]dns.RR, error) {
	records := []dns.RR{&dns.CNAME{Hdr: header(owner, dns.TypeCNAME, ttl), Target: host}}
	if qtype == dns.TypeCNAME {
		return records, nil
	}
	chain, err := s.chase(ctx, q, host, qtype, ttl, depth+1)
	return withoutLoop(append(records, chain...)), err
}

// chase returns the records that a host name leads to: from the catalog if the name is in
// our zones, and from the recursors otherwise. If no recursor answers, it returns none for
// names outside our zones, which the client's resolver may still know. ttl replaces the TTLs of a recursor's records. depth is the
// number of names in our zones that the chain has already gone through.
func (s *Server) chase(ctx context.Context, q *query, host string, qtype uint16, ttl uint32, depth int) ([]dns.RR, error) {
	if z, n, ok := s.nameInZone(lower(host)); ok {
		return s.chaseInZone(ctx, q, z, n, host, qtype, depth)
	}
	if len(q.settings.recursors) == 0 {
		return nil, nil
	}
	question := new(dns.Msg)
	question.SetQuestion(host, qtype)
	if qtype == dns.TypeANY { // the caller wants an address of the host
		question.Question[0].Qtype = dns.TypeA
	}
	answer, err := s.askRecursors(ctx, q, question, "udp")
	if err == nil && answer.Truncated {
		var whole *dns.Msg
		if whole, err = s.askRecursors(ctx, q, question, "tcp"); err == nil {
			answer = whole
		}
	}
	if errors.Is(err, errWouldBlock) || limit.Of(err) == limit.Connections {
		return nil, err
	}
	if answer == nil {
		s.log.warnLimited("cannot resolve a host name in the catalog, answering without its address", "host", host, "error", err)
		return nil, nil
	}
	return s.follow(ctx, q, answer, qtype, ttl, depth)
}

// follow returns the CNAME chain in a recursor's answer, from the name in the question to its records. It ignores all
// other records, because a malicious server could add forged records for names in our zones. If the chain leads into
// our zones, follow continues with the catalog.
func (s *Server) follow(ctx context.Context, q *query, answer *dns.Msg, qtype uint16, ttl uint32, depth int) ([]dns.RR, error) {
	maxRecords := maxChainNoEDNS
	if q.opt != nil {
		maxRecords = maxChainEDNS
	}
	var out []dns.RR
	question := answer.Question[0]
	seen := map[string]bool{}
	for name := question.Name; !seen[lower(name)] && len(out) < maxRecords; {
		seen[lower(name)] = true
		target := "" // of the CNAME record of name
		for _, rr := range answer.Answer {
			cname, isCNAME := rr.(*dns.CNAME)
			wantedType := isCNAME || rr.Header().Rrtype == question.Qtype
			if !strings.EqualFold(rr.Header().Name, name) || !wantedType {
				continue
			}
			rr = dns.Copy(rr)
			rr.Header().Ttl = ttl
			out = append(out, rr)
			if isCNAME {
				target = cname.Target
			}
			if isCNAME || len(out) == maxRecords {
				break
			}
		}
		if target == "" {
			break
		}
		if _, _, inOurZones := s.nameInZone(lower(target)); inOurZones {
			rest, err := s.chase(ctx, q, target, qtype, ttl, depth+1)
			return append(out, rest...), err
		}
		if name = target; len(out) == maxRecords {
			s.cfg.Limits.Refused(limit.DNSChain, nil)
		}
	}
	return out, nil
}

// chaseInZone is like chase for a host name that is the name n in the zone z. The records have the TTL that is configured for n.
func (s *Server) chaseInZone(ctx context.Context, q *query, z zone, n name, host string, qtype uint16, depth int) ([]dns.RR, error) {
	if depth > maxZoneNames {
		s.cfg.Limits.Refused(limit.DNSChain, nil)
		s.log.warnLimited("Infinite recursion detected", "name", host) // the text that Consul logs
		return nil, nil
	}
	switch n.form {
	case formAddr:
		return s.chaseAddress(ctx, q, host, address{addr: n.addr}, qtype, q.settings.nodeTTL, depth)
	case formNode:
		d, err := s.find(ctx, q, key{form: formNode, dc: n.dc, text: n.text})
		if err != nil || d.node == nil {
			return nil, chainError(err)
		}
		if qtype == dns.TypeTXT && len(d.node.Meta) > 0 {
			return metaTXT(host, d.node.Meta, q.settings.nodeTTL), nil
		}
		a := nodeAddress(d.node, s.translatesWAN(n.dc), kindOf(qtype))
		return s.chaseAddress(ctx, q, host, a, qtype, q.settings.nodeTTL, depth)
	case formService, formQuery:
		var d *data
		var ttl uint32
		var err error
		if n.form == formQuery {
			d, n, ttl, err = s.runQuery(ctx, q, z, n, qtype) // n gets the datacenter in which the instances were found
		} else {
			d, err = s.findService(ctx, q, n)
			ttl = q.settings.ttlOf(n.text)
		}
		if err != nil || d.empty() {
			return nil, chainError(err)
		}
		set := s.recordSet(d, z, n, kindOf(qtype), ttl)
		if len(set.candidates) > 0 && serviceHasType(qtype) {
			return withOwners(set.candidates, set.pick(len(set.candidates), maxChainNoEDNS), host), nil
		}
		return s.chaseAddress(ctx, q, host, address{host: set.host()}, qtype, ttl, depth)
	}
	return nil, nil
}

// chaseAddress returns the records of the name owner, which has the address a in the catalog. An IP address ends the chain, and a
// host name continues it.
func (s *Server) chaseAddress(ctx context.Context, q *query, owner string, a address, qtype uint16, ttl uint32, depth int) ([]dns.RR, error) {
	switch {
	case a.addr.IsValid():
		rr := addressRR(owner, a.addr, ttl)
		if t := rr.Header().Rrtype; qtype != dns.TypeANY && qtype != t {
			return nil, nil
		}
		return []dns.RR{rr}, nil
	case a.host != "":
		return s.alias(ctx, q, owner, a.host, qtype, ttl, depth)
	}
	return nil, nil
}

// withoutLoop returns the records of a CNAME chain up to where it returns to an earlier
// name.
func withoutLoop(chain []dns.RR) []dns.RR {
	seen := map[string]bool{}
	for i, rr := range chain {
		if rr.Header().Rrtype != dns.TypeCNAME {
			continue
		}
		owner := lower(rr.Header().Name)
		if seen[owner] {
			return chain[:i]
		}
		seen[owner] = true
	}
	return chain
}

// chainError returns the error of a lookup within a CNAME chain. An unknown datacenter is
// not an error there: the chain ends.
func chainError(err error) error {
	if errors.Is(err, errNoDatacenter) {
		return nil
	}
	return err
}

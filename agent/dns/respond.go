package dns

import (
	"cmp"
	"context"
	"errors"
	"regexp"

	"github.com/miekg/dns"

	"lictor/rpc/wire"
)

// This file decides what the answer to a question says. name.go parses the name, lookup.go reads the catalog, and fit.go limits the
// size. A lookup returns errWouldBlock if it would have to wait and its goroutine must not. Every function must pass that error on, so
// that the query starts over in a goroutine that may wait.
//
// There are two negative answers. NODATA (RcodeSuccess without answer records) says that the name has no record of the type. NXDOMAIN
// (RcodeNameError) says that neither the name nor any name below it exists (RFC 8020). So service.consul must get NODATA, because
// web.service.consul is below it.

// respond returns the answer to q without its OPT record. If the message is nil, the
// answer is in q.packed.
func (s *Server) respond(ctx context.Context, q *query) (*dns.Msg, error) {
	switch {
	case q.opt != nil && q.opt.Version() != 0:
		return q.errorReply(dns.RcodeBadVers), nil
	case q.Qtype == dns.TypeAXFR || q.Qtype == dns.TypeIXFR:
		return q.errorReply(dns.RcodeNotImplemented), nil
	}
	if z, n, ok := s.nameInZone(q.lower); ok {
		return s.respondInZone(ctx, q, z, n)
	}
	if addr, ok := reverseAddr(q.lower); ok {
		q.timer = &s.counters.ptr
		return s.respondReverse(ctx, q, addr)
	}
	if len(q.settings.recursors) == 0 {
		return q.errorReply(dns.RcodeRefused), nil
	}
	return s.forward(ctx, q)
}

// errorReply returns an answer without records and with the given response code.
func (q *query) errorReply(rcode int) *dns.Msg {
	m := q.reply()
	m.Rcode = rcode
	return m
}

// authoritative returns an answer without records for a name in our zones.
func (q *query) authoritative() *dns.Msg {
	m := q.reply()
	m.Authoritative = true
	return m
}

// negative answers that a name does not exist or has no record of the type. The SOA
// record tells resolvers how long they may cache that (RFC 2308).
func (s *Server) negative(q *query, z zone, rcode int) *dns.Msg {
	m := q.authoritative()
	m.Rcode = rcode
	m.Ns = []dns.RR{s.soa(q.settings, z)}
	return m
}

// notInCatalog answers for a name that is not in the catalog: NODATA if there are names below it, and otherwise NXDOMAIN.
func (s *Server) notInCatalog(q *query, z zone, hasNamesBelow bool) *dns.Msg {
	if hasNamesBelow {
		return s.negative(q, z, dns.RcodeSuccess)
	}
	return s.negative(q, z, dns.RcodeNameError)
}

func (s *Server) soa(g *generation, z zone) dns.RR {
	return &dns.SOA{
		Hdr: header(z.name, dns.TypeSOA, g.SOA.MinTTL), Ns: "ns." + z.name, Mbox: "hostmaster." + z.name,
		Serial:  uint32(s.now().Unix()),
		Refresh: g.SOA.Refresh, Retry: g.SOA.Retry, Expire: g.SOA.Expire, Minttl: g.SOA.MinTTL,
	}
}

// respondInZone answers a question for the name n in the zone z. Most questions go to respondName. The exceptions are those for SOA and
// NS records, which are answered with the records of the zone.
func (s *Server) respondInZone(ctx context.Context, q *query, z zone, n name) (*dns.Msg, error) {
	if n.form == formSuffix { // such as service.dc2.consul, which exists only if its datacenter does
		exists, err := s.hasDatacenter(ctx, q, n.dc)
		if err != nil {
			return nil, err
		}
		if !exists {
			n = name{} // the name of an unknown datacenter does not exist
		}
	}
	// Empty non-terminals, which exist only because of the names below them, have no records. As in Consul, all other
	// names answer with the zone's SOA and NS records, unless they are aliases.
	emptyNonTerminal := n.form == formSuffix || n.mayHaveNamesBelow
	hasZoneRecords := q.lower == z.name || !emptyNonTerminal
	asksForZoneRecords := q.Qtype == dns.TypeSOA || q.Qtype == dns.TypeNS
	if !hasZoneRecords || !asksForZoneRecords {
		return s.respondName(ctx, q, z, n)
	}
	// The name may be an alias. Its CNAME record then answers every type of question.
	if n.form == formNode || n.form == formService || n.form == formQuery {
		if m, err := s.respondName(ctx, q, z, n); err != nil || len(m.Answer) > 0 {
			return m, err
		}
	}
	if q.Qtype == dns.TypeSOA {
		return s.respondSOA(ctx, q, z)
	}
	return s.respondNS(ctx, q, z)
}

// respondName answers with the records that the name n has itself.
func (s *Server) respondName(ctx context.Context, q *query, z zone, n name) (m *dns.Msg, err error) {
	switch n.form {
	case formNode:
		m, err = s.respondNode(ctx, q, z, n)
	case formService:
		m, err = s.respondService(ctx, q, z, n)
	case formAddr:
		m = s.respondAddr(q, z, n)
	case formVirtual, formSuffix:
		return s.negative(q, z, dns.RcodeSuccess), nil
	case formQuery:
		m, err = s.respondQuery(ctx, q, z, n)
	case formIngress:
		return s.negative(q, z, dns.RcodeNameError), nil
	default:
		s.log.warnLimited("QName invalid", "name", q.Name)
		return s.negative(q, z, dns.RcodeNameError), nil
	}
	if errors.Is(err, errNoDatacenter) {
		return s.negative(q, z, dns.RcodeNameError), nil
	}
	return m, err
}

// respondSOA answers with the SOA record of the zone.
func (s *Server) respondSOA(ctx context.Context, q *query, z zone) (*dns.Msg, error) {
	m := q.authoritative()
	ns, glue, err := s.nameservers(ctx, q, z)
	if errors.Is(err, errWouldBlock) {
		return nil, err
	}
	// Other errors are ignored, because the SOA record alone is an answer.
	m.Answer, m.Ns, m.Extra = []dns.RR{s.soa(q.settings, z)}, ns, glue
	s.dropUntilFits(q, m)
	return m, nil
}

// respondNS answers with the NS records of the zone.
func (s *Server) respondNS(ctx context.Context, q *query, z zone) (*dns.Msg, error) {
	m := q.authoritative()
	var err error
	m.Answer, m.Extra, err = s.nameservers(ctx, q, z)
	if err != nil {
		return nil, err
	}
	if len(m.Answer) == 0 {
		return s.negative(q, z, dns.RcodeSuccess), nil
	}
	s.dropUntilFits(q, m)
	return m, nil
}

// respondAddr answers a question about an .addr name, which contains its address.
func (s *Server) respondAddr(q *query, z zone, n name) *dns.Msg {
	m, rr := q.authoritative(), addressRR(q.Name, n.addr, q.settings.nodeTTL)
	if q.Qtype == dns.TypeANY || q.Qtype == rr.Header().Rrtype {
		m.Answer = []dns.RR{rr}
	} else {
		m.Ns, m.Extra = []dns.RR{s.soa(q.settings, z)}, []dns.RR{rr}
	}
	return m
}

// translatesWAN reports whether addresses in dc have to be translated to WAN addresses.
func (s *Server) translatesWAN(dc string) bool {
	return s.cfg.TranslateWAN && dc != "" && dc != s.cfg.Datacenter
}

// targetNames returns the names below z that answers about the datacenter dc point at.
func (s *Server) targetNames(z zone, dc string) targetNames {
	return targetNames{z.name, cmp.Or(dc, s.cfg.Datacenter)}
}

// kindOf returns the kind of records that answers a question of type qtype.
func kindOf(qtype uint16) recordKind {
	switch qtype {
	case dns.TypeA:
		return kindA
	case dns.TypeAAAA:
		return kindAAAA
	case dns.TypeSRV:
		return kindSRV
	default:
		return kindANY
	}
}

// asksForAddresses reports whether address records can answer a question of type qtype.
func asksForAddresses(qtype uint16) bool {
	return qtype == dns.TypeA || qtype == dns.TypeAAAA || qtype == dns.TypeANY
}

// serviceHasType reports whether services have records of the type qtype.
func serviceHasType(qtype uint16) bool { return asksForAddresses(qtype) || qtype == dns.TypeSRV }

func (s *Server) respondNode(ctx context.Context, q *query, z zone, n name) (*dns.Msg, error) {
	d, err := s.find(ctx, q, key{form: formNode, dc: n.dc, text: n.text})
	if err != nil {
		return nil, err
	}
	if d.node == nil {
		if !asksForAddresses(q.Qtype) && q.Qtype != dns.TypeTXT {
			// As in Consul, a question for a type that nodes never have gets NODATA, and not NXDOMAIN.
			return s.negative(q, z, dns.RcodeSuccess), nil
		}
		return s.notInCatalog(q, z, d.hasNodesBelow), nil
	}
	m := q.authoritative()
	ttl := q.settings.nodeTTL
	switch a := nodeAddress(d.node, s.translatesWAN(n.dc), kindOf(q.Qtype)); {
	case q.Qtype == dns.TypeTXT && len(d.node.Meta) > 0: // the metadata is the answer, even if the node is an alias
	case a.host != "":
		m.Answer, err = s.alias(ctx, q, q.Name, a.host, q.Qtype, ttl, chainStart)
		if err != nil {
			return nil, err
		}
	case a.addr.IsValid() && asksForAddresses(q.Qtype):
		m.Answer = []dns.RR{addressRR(q.Name, a.addr, ttl)}
	}
	switch {
	case q.Qtype == dns.TypeTXT || q.Qtype == dns.TypeANY:
		m.Answer = append(m.Answer, metaTXT(q.Name, d.node.Meta, ttl)...)
	case q.settings.NodeMetaTXT && asksForAddresses(q.Qtype):
		m.Extra = metaTXT(q.Name, d.node.Meta, ttl)
	}
	if len(m.Answer) == 0 {
		m.Ns = []dns.RR{s.soa(q.settings, z)}
	}
	// Set TC if records were dropped: a partial TXT set or CNAME chain is not a valid answer.
	droppedAnswers := s.dropUntilFits(q, m)
	m.Truncated = droppedAnswers
	return m, nil
}

func (s *Server) respondService(ctx context.Context, q *query, z zone, n name) (*dns.Msg, error) {
	d, err := s.findService(ctx, q, n)
	if err != nil {
		return nil, err
	}
	if d.empty() && n.tag != "" {
		// A tag may have dots. If an instance has the tag "a.b", then b.web.service has a name below it, and must not get NXDOMAIN.
		allInstances, err := s.find(ctx, q, key{form: formService, dc: n.dc, text: n.text})
		if err != nil {
			return nil, err
		}
		n.mayHaveNamesBelow = n.mayHaveNamesBelow || allInstances.hasTagBelow(n.tag)
	}
	return s.respondInstances(ctx, q, z, n, d, q.settings.ttlOf(n.text))
}

// respondInstances answers a question about the service n with the instances in d.
func (s *Server) respondInstances(ctx context.Context, q *query, z zone, n name, d *data, ttl uint32) (*dns.Msg, error) {
	if d.empty() {
		return s.notInCatalog(q, z, n.mayHaveNamesBelow), nil
	}
	if n.srvOnly && q.Qtype != dns.TypeSRV {
		return s.negative(q, z, dns.RcodeSuccess), nil
	}
	set := s.recordSet(d, z, n, kindOf(q.Qtype), ttl)
	if len(set.candidates) > 0 && serviceHasType(q.Qtype) {
		return s.choose(ctx, q, set, ttl)
	}
	// No record of the service answers this type. If its instances have only host names, the service is an alias of one of them.
	host := set.host()
	if host == "" {
		return s.negative(q, z, dns.RcodeSuccess), nil
	}
	chain, err := s.alias(ctx, q, q.Name, host, q.Qtype, ttl, chainStart)
	if err != nil {
		return nil, err
	}
	m := q.authoritative()
	m.Answer = chain
	droppedAnswers := s.dropUntilFits(q, m)
	m.Truncated = droppedAnswers
	return m, nil
}

// maxNameservers is the maximum number of NS records in an answer.
const maxNameservers = 3

var validLabel = regexp.MustCompile(`^[A-Za-z0-9-]+$`)

// nameservers returns NS records for some of the servers, and the address records of
// those servers.
func (s *Server) nameservers(ctx context.Context, q *query, z zone) (ns, glue []dns.RR, err error) {
	d, err := s.find(ctx, q, key{form: formService, text: wire.ConsulService})
	if err != nil {
		return nil, nil, err
	}
	names, ttl := s.targetNames(z, ""), q.settings.nodeTTL
	for _, i := range shuffled(len(d.instances), len(d.instances)) {
		n := d.instances[i].Node
		a := nodeAddress(n, false, kindANY) // these servers are in our datacenter, so no WAN address
		switch {
		case len(n.Node) > 63 || !validLabel.MatchString(n.Node):
			s.log.warnLimited("leaving a server out of the NS records, its node name is not a valid DNS label", "node", n.Node)
			continue
		case !a.addr.IsValid():
			continue
		}
		target := names.node(n.Node)
		ns = append(ns, &dns.NS{Hdr: header(z.name, dns.TypeNS, ttl), Ns: target})
		glue = append(glue, addressRR(target, a.addr, ttl))
		if len(ns) == maxNameservers {
			break
		}
	}
	return ns, glue, nil
}

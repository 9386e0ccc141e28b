package dns

import (
	"cmp"
	"context"
	"errors"
	"regexp"

	"github.com/miekg/dns"

	"lictor/rpc/wire"
)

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
	if len(q.gen.recursors) == 0 {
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
	m.Ns = []dns.RR{s.soa(q.gen, z)}
	return m
}

// missing answers for a name that is not in the catalog. If there are names below it, the answer is NODATA and not
// NXDOMAIN, because resolvers take NXDOMAIN to mean that no name below exists either (RFC 8020).
func (s *Server) missing(q *query, z zone, hasNamesBelow bool) *dns.Msg {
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
	if n.form == formParent {
		exists, err := s.hasDatacenter(ctx, q, n.dc)
		if err != nil {
			return nil, err
		}
		if !exists {
			n = name{} // the name of an unknown datacenter does not exist
		}
	}
	// Empty non-terminals, which exist only because of the names below them, have no records. All other names have the
	// zone's SOA and NS records, as in Consul, unless they are aliases.
	emptyNonTerminal := n.form == formParent || n.parent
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
	case formVirtual, formParent:
		return s.negative(q, z, dns.RcodeSuccess), nil
	case formQuery:
		m, err = s.respondQuery(ctx, q, z, n)
	case formMesh:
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
	m.Answer, m.Ns, m.Extra = []dns.RR{s.soa(q.gen, z)}, ns, glue
	s.fit(q, m)
	return m, nil
}

// respondNS answers with the NS records of the zone.
func (s *Server) respondNS(ctx context.Context, q *query, z zone) (*dns.Msg, error) {
	m := q.authoritative()
	var err error
	if m.Answer, m.Extra, err = s.nameservers(ctx, q, z); err != nil {
		return nil, err
	}
	if len(m.Answer) == 0 {
		return s.negative(q, z, dns.RcodeSuccess), nil
	}
	s.fit(q, m)
	return m, nil
}

// respondAddr answers a question about an .addr name, which contains its address.
func (s *Server) respondAddr(q *query, z zone, n name) *dns.Msg {
	m, rr := q.authoritative(), addressRR(q.Name, n.addr, q.gen.nodeTTL)
	if q.Qtype == dns.TypeANY || q.Qtype == rr.Header().Rrtype {
		m.Answer = []dns.RR{rr}
	} else {
		m.Ns, m.Extra = []dns.RR{s.soa(q.gen, z)}, []dns.RR{rr}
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

// serviceHas reports whether the choices of a service can answer a question of type qtype.
func serviceHas(qtype uint16) bool { return asksForAddresses(qtype) || qtype == dns.TypeSRV }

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
		return s.missing(q, z, d.below), nil
	}
	m := q.authoritative()
	ttl := q.gen.nodeTTL
	switch a := nodeAddress(d.node, s.translatesWAN(n.dc), kindOf(q.Qtype)); {
	case q.Qtype == dns.TypeTXT && len(d.node.Meta) > 0: // the metadata below is the answer, even if the node is an alias
	case a.host != "":
		if m.Answer, err = s.alias(ctx, q, q.Name, a.host, q.Qtype, ttl, 0); err != nil {
			return nil, err
		}
	case a.addr.IsValid() && asksForAddresses(q.Qtype):
		m.Answer = []dns.RR{addressRR(q.Name, a.addr, ttl)}
	}
	switch {
	case q.Qtype == dns.TypeTXT || q.Qtype == dns.TypeANY:
		m.Answer = append(m.Answer, metaTXT(q.Name, d.node.Meta, ttl)...)
	case q.gen.NodeMetaTXT && asksForAddresses(q.Qtype):
		m.Extra = metaTXT(q.Name, d.node.Meta, ttl)
	}
	if len(m.Answer) == 0 {
		m.Ns = []dns.RR{s.soa(q.gen, z)}
	}
	// Set TC if records were dropped: a partial TXT set or CNAME chain is not a valid answer.
	m.Truncated = s.fit(q, m)
	return m, nil
}

func (s *Server) respondService(ctx context.Context, q *query, z zone, n name) (*dns.Msg, error) {
	d, err := s.findService(ctx, q, n)
	if err != nil {
		return nil, err
	}
	if d.empty() && n.tag != "" {
		// A tag may have dots. If an instance has the tag "a.b", then b.web.service has a name below it, and must not get NXDOMAIN.
		allTags, err := s.find(ctx, q, key{form: formService, dc: n.dc, text: n.text})
		if err != nil {
			return nil, err
		}
		n.parent = n.parent || allTags.hasTagBelow(n.tag)
	}
	return s.respondInstances(ctx, q, z, n, d, q.gen.ttlOf(n.text))
}

// respondInstances answers a question about the service n with the instances in d.
func (s *Server) respondInstances(ctx context.Context, q *query, z zone, n name, d *data, ttl uint32) (*dns.Msg, error) {
	if d.empty() {
		return s.missing(q, z, n.parent), nil
	}
	if n.srvOnly && q.Qtype != dns.TypeSRV {
		return s.negative(q, z, dns.RcodeSuccess), nil
	}
	set := s.recordSet(d, z, n, kindOf(q.Qtype), ttl)
	if len(set.choices) > 0 && serviceHas(q.Qtype) {
		return s.choose(ctx, q, set, ttl)
	}
	// No record of the service answers this type. If its instances have only host names, the service is an alias of one of them.
	host := set.host()
	if host == "" {
		return s.negative(q, z, dns.RcodeSuccess), nil
	}
	chain, err := s.alias(ctx, q, q.Name, host, q.Qtype, ttl, 0)
	if err != nil {
		return nil, err
	}
	m := q.authoritative()
	m.Answer = chain
	m.Truncated = s.fit(q, m)
	return m, nil
}

// recordSet returns the records for one kind of question about d. The first such question
// creates them.
func (s *Server) recordSet(d *data, z zone, n name, kind recordKind, ttl uint32) *recordSet {
	return d.sets[z.index][kind].get(func() (made *recordSet) {
		wan := s.translatesWAN(n.dc)
		if kind == kindSRV {
			made = s.srvRecords(d, n, s.targetNames(z, n.dc), wan, ttl)
		} else {
			made = s.addressRecords(d, n, kind, wan, ttl)
		}
		made.sorted = d.sorted
		return made
	})
}

// Sizes in bytes of address records with a compressed owner name.
const (
	sizeA    = 16
	sizeAAAA = 28
)

// addressRecords returns the A, AAAA or CNAME records of the service n.
func (s *Server) addressRecords(d *data, n name, kind recordKind, wan bool, ttl uint32) *recordSet {
	out := &recordSet{minSize: sizeA}
	if kind == kindAAAA {
		out.minSize = sizeAAAA
	}
	seen := map[address]bool{}
	for i := range d.instances {
		a := s.address(&d.instances[i], n, wan, kind)
		a.isNode = false // so that equal addresses are equal keys in seen
		switch {
		case seen[a]:
		case a.host != "":
			out.aliases = append(out.aliases, a.host)
		case a.addr.IsValid():
			rr := addressRR("", a.addr, ttl)
			out.choices = append(out.choices, choice{rr: rr, body: packRR(rr)})
		}
		seen[a] = true
	}
	return out
}

// address returns the address of an instance of the service n. If that address is a DNS
// name of the same service, it returns the address of the node, because the name would
// lead back to the service.
func (s *Server) address(in *wire.CheckServiceNode, n name, wan bool, kind recordKind) address {
	a := instanceAddress(in, wan, kind)
	if a.host != "" && s.isNameOf(a.host, n) {
		return nodeAddress(in.Node, wan, kind)
	}
	return a
}

// srvRecords returns the SRV records of the service n. The target of a record is the instance's host name if it has one. Otherwise it
// is the name of the node if the instance has the node's address, and else an .addr name.
func (s *Server) srvRecords(d *data, n name, names targetNames, wan bool, ttl uint32) *recordSet {
	out := &recordSet{minSize: 1 << 16, zone: names.zone()} // each choice lowers minSize
	type endpoint struct {
		target string
		port   uint16
	}
	seen := map[endpoint]bool{}
	made := map[string]*extra{} // groups of additional records by kind and owner name, so that choices share equal ones
	share := func(what, owner string, rrs func() []dns.RR) *extra {
		if made[what+owner] == nil {
			made[what+owner] = newExtra(len(made), owner, rrs())
		}
		return made[what+owner]
	}
	for i := range d.instances {
		in := &d.instances[i]
		a, port := s.address(in, n, wan, kindSRV), instancePort(in.Service, wan)
		nodeName := names.node(in.Node.Node)
		c := choice{host: a.host}
		target := a.host
		if a.addr.IsValid() {
			target = nodeName
			if !a.isNode || nodeName == "" {
				target = names.addr(a.addr)
			}
		}
		p := endpoint{target, port}
		if seen[p] {
			continue // a second equal record adds nothing
		}
		seen[p] = true
		if a.addr.IsValid() {
			c.addrs = share("address ", target, func() []dns.RR { return []dns.RR{addressRR(target, a.addr, ttl)} })
		}
		c.rr = &dns.SRV{Hdr: header("", dns.TypeSRV, ttl), Priority: 1, Weight: weight(in), Port: port, Target: target}
		if c.body = packRR(c.rr); target == "" || c.body == nil {
			continue // the target is not a valid domain name
		}
		if nodeName != "" && d.gen.NodeMetaTXT && len(in.Node.Meta) > 0 {
			c.txtOnTarget = nodeName == target
			c.txt = share("text ", nodeName, func() []dns.RR { return metaTXT(nodeName, in.Node.Meta, ttl) })
		}
		out.hasHosts = out.hasHosts || c.host != ""
		out.minSize = min(out.minSize, pointerSize+len(c.body))
		out.choices = append(out.choices, c)
	}
	out.extraCount = len(made)
	return out
}

// isNameOf reports whether host is a DNS name of the service that n asks for.
func (s *Server) isNameOf(host string, n name) bool {
	z, other, ok := s.nameInZone(lower(host))
	return ok && other.form == n.form && other.text == n.text && s.targetNames(z, other.dc) == s.targetNames(z, n.dc)
}

// maxNameservers is the maximum number of NS records in an answer.
const maxNameservers = 3

var label = regexp.MustCompile(`^[A-Za-z0-9-]+$`)

// nameservers returns NS records for some of the servers, and the address records of
// those servers.
func (s *Server) nameservers(ctx context.Context, q *query, z zone) (ns, glue []dns.RR, err error) {
	d, err := s.find(ctx, q, key{form: formService, text: wire.ConsulService})
	if err != nil {
		return nil, nil, err
	}
	names, ttl := s.targetNames(z, ""), q.gen.nodeTTL
	for _, i := range shuffled(len(d.instances), len(d.instances)) {
		n := d.instances[i].Node
		a := nodeAddress(n, false, kindANY)
		switch {
		case len(n.Node) > 63 || !label.MatchString(n.Node):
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

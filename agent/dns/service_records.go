package dns

import (
	"github.com/miekg/dns"

	"lictor/internal/memory"
	"lictor/rpc/wire"
)

// This file turns the instances of a service into a recordSet. The set has one candidate for each record that an answer could have. It
// is built once for each result of a lookup, and every answer picks some of its candidates (fit.go).

// recordSet returns the records for one kind of question about the name n, whose lookup has the result d. The first such question
// creates the records, and d keeps them for later questions.
func (s *Server) recordSet(d *data, z zone, n name, kind recordKind, ttl uint32) *recordSet {
	return d.sets[z.index][kind].get(func() (set *recordSet) {
		wan := s.translatesWAN(n.dc)
		if kind == kindSRV {
			set = s.srvRecords(d, n, s.targetNames(z, n.dc), wan, ttl)
		} else {
			set = s.addressRecords(d, n, kind, wan, ttl)
		}
		set.sorted = d.sorted
		if d.usage != nil {
			d.usage.add(memory.SizeOfList(set.candidates) + memory.SizeOfList(set.aliases))
		}
		return set
	})
}

// Sizes in bytes of address records with a compressed owner name.
const (
	sizeA    = 16
	sizeAAAA = 28
)

// addressRecords returns the A, AAAA or CNAME records of the service n.
func (s *Server) addressRecords(d *data, n name, kind recordKind, wan bool, ttl uint32) *recordSet {
	set := &recordSet{minSize: sizeA}
	if kind == kindAAAA {
		set.minSize = sizeAAAA
	}
	seen := map[address]bool{}
	for i := range d.instances {
		a := s.address(&d.instances[i], n, wan, kind)
		a.isNode = false // so that equal addresses are equal keys in seen
		switch {
		case seen[a]:
		case a.host != "":
			set.aliases = append(set.aliases, a.host)
		case a.addr.IsValid():
			rr := addressRR("", a.addr, ttl)
			set.candidates = append(set.candidates, candidate{rr: rr, body: packRR(rr)})
		}
		seen[a] = true
	}
	return set
}

// address returns the address of an instance of the service n. If that address is a DNS
// name of the same service, it returns the address of the node, because the name would
// lead back to the service.
func (s *Server) address(instance *wire.CheckServiceNode, n name, wan bool, kind recordKind) address {
	a := instanceAddress(instance, wan, kind)
	if a.host != "" && s.isNameOf(a.host, n) {
		return nodeAddress(instance.Node, wan, kind)
	}
	return a
}

// srvRecords returns the SRV records of the service n. The target of a record is the instance's host name if it has one. Otherwise it
// is the name of the node if the instance has the node's address, and else an .addr name.
func (s *Server) srvRecords(d *data, n name, names targetNames, wan bool, ttl uint32) *recordSet {
	set := &recordSet{minSize: 1 << 16, zone: names.zone()} // each candidate lowers minSize
	type endpoint struct {
		target string
		port   uint16
	}
	seen := map[endpoint]bool{}
	extras := map[string]*extra{} // groups of additional records by kind and owner name, so that candidates share equal ones
	share := func(kind, owner string, rrs func() []dns.RR) *extra {
		if extras[kind+owner] == nil {
			extras[kind+owner] = newExtra(len(extras), owner, rrs())
		}
		return extras[kind+owner]
	}
	for i := range d.instances {
		instance := &d.instances[i]
		a, port := s.address(instance, n, wan, kindSRV), instancePort(instance.Service, wan)
		nodeName := names.node(instance.Node.Node)
		c := candidate{host: a.host}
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
		c.rr = &dns.SRV{Hdr: header("", dns.TypeSRV, ttl), Priority: 1, Weight: weight(instance), Port: port, Target: target}
		c.body = packRR(c.rr)
		if target == "" || c.body == nil {
			continue // the target is not a valid domain name
		}
		if nodeName != "" && d.settings.NodeMetaTXT && len(instance.Node.Meta) > 0 {
			c.txtOnTarget = nodeName == target
			c.txt = share("text ", nodeName, func() []dns.RR { return metaTXT(nodeName, instance.Node.Meta, ttl) })
		}
		set.hasHosts = set.hasHosts || c.host != ""
		set.minSize = min(set.minSize, pointerSize+len(c.body))
		set.candidates = append(set.candidates, c)
	}
	set.extraCount = len(extras)
	return set
}

// isNameOf reports whether host is a DNS name of the service that n asks for.
func (s *Server) isNameOf(host string, n name) bool {
	z, other, ok := s.nameInZone(lower(host))
	return ok && other.form == n.form && other.text == n.text && s.targetNames(z, other.dc) == s.targetNames(z, n.dc)
}

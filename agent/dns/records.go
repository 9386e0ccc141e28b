package dns

import (
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"

	"github.com/miekg/dns"

	"lictor/rpc/wire"
)

// This file has the records that answer questions about the catalog, and chooses the weight of an instance.
// All possible answer records of a service are made once, as the candidates of a recordSet. Each answer then picks some of them.

// recordKind is the kind of a recordSet. Questions of different types about a service are
// answered from different sets.
type recordKind uint8

const (
	kindA recordKind = iota
	kindAAAA
	kindANY
	kindSRV
	kindCount
)

// recordSet has all records that can answer one kind of question about a service. It and
// its records are immutable.
type recordSet struct {
	candidates []candidate
	aliases    []string // addresses of instances that are host names; one may become a CNAME record: see host
	minSize    int      // size in bytes that even the shortest candidate adds to an answer
	extraCount int      // number of different groups of additional records: see extra
	zone       []byte   // for SRV only: the suffix of the .node and .addr names in the set, such as dc1.consul, in wire format
	hasHosts   bool     // some targets are host names whose addresses have to be looked up
	sorted     bool     // answers keep the order of the candidates, and do not shuffle them
}

// pick returns the indexes of count records out of n: the first ones if the set is sorted,
// and random ones otherwise.
func (s *recordSet) pick(n, count int) []int {
	if !s.sorted {
		return shuffled(n, count)
	}
	out := make([]int, min(n, count))
	for i := range out {
		out[i] = i
	}
	return out
}

// host returns the host name for the service's CNAME record, or "". A service is an alias only if it has no candidates.
func (s *recordSet) host() string {
	if len(s.candidates) > 0 || len(s.aliases) == 0 {
		return ""
	}
	return s.aliases[s.pick(len(s.aliases), 1)[0]]
}

// candidate is one answer record, with its records for the additional section.
type candidate struct {
	rr   dns.RR   // without owner name
	body packedRR // rr in wire format
	host string   // target of rr if it is a host name whose address has to be looked up
	// addrs has the addresses of the target and txt the metadata of the node. Each is nil
	// if there is none. txtOnTarget means that both have the target as owner name.
	addrs, txt  *extra
	txtOnTarget bool
}

// weight returns the weight of an instance in its SRV record.
func weight(instance *wire.CheckServiceNode) uint16 {
	w := instance.Service.Weights
	if w == nil {
		return 1
	}
	n := w.Passing
	if worstStatus(instance.Checks) == wire.HealthWarning {
		n = w.Warning
	}
	return uint16(min(max(n, 0), 65535))
}

func header(name string, t uint16, ttl uint32) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: t, Class: dns.ClassINET, Ttl: ttl}
}

// addressRR returns the A or AAAA record of an address.
func addressRR(name string, a netip.Addr, ttl uint32) dns.RR {
	if a.Is4() {
		return &dns.A{Hdr: header(name, dns.TypeA, ttl), A: net.IP(a.AsSlice())}
	}
	return &dns.AAAA{Hdr: header(name, dns.TypeAAAA, ttl), AAAA: net.IP(a.AsSlice())}
}

// targetNames makes the names that records point at, such as db1.node.dc1.consul. They
// belong to one domain and one datacenter.
type targetNames struct{ domain, dc string }

// node returns the domain name of a node, or "" if its name cannot be part of one.
func (n targetNames) node(node string) string { return n.build(node, "node") }

func (n targetNames) service(service string) string { return n.build(service, "service") }

func (n targetNames) build(name, keyword string) string {
	out := presentation(lower(name)) + "." + keyword + "." + presentation(n.dc) + "." + n.domain
	if _, ok := dns.IsDomainName(out); !ok || name == "" {
		return ""
	}
	return out
}

// zone returns the common suffix of these names in wire format.
func (n targetNames) zone() []byte { return packName(presentation(n.dc) + "." + n.domain) }

// addr returns the .addr name of an address.
func (n targetNames) addr(a netip.Addr) string {
	return hex.EncodeToString(a.AsSlice()) + ".addr." + presentation(n.dc) + "." + n.domain
}

// presentation escapes the characters that a name in the catalog may have and a domain
// name may not. It does not escape dots, because they separate labels.
func presentation(s string) string {
	var b strings.Builder
	b.Grow(len(s))
	for _, c := range []byte(s) {
		isLower, isUpper, isDigit := 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9'
		if isLower || isUpper || isDigit || c == '-' || c == '_' || c == '.' {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, `\%03d`, c)
		}
	}
	return b.String()
}

// metaTXT returns the metadata of a node as TXT records, one for each key.
func metaTXT(owner string, meta map[string]string, ttl uint32) []dns.RR {
	out := make([]dns.RR, 0, len(meta))
	for k, v := range meta {
		text := v
		if len(k) < len(rawMeta) || !strings.EqualFold(k[:len(rawMeta)], rawMeta) {
			text = rfc1464(k, v)
		}
		out = append(out, &dns.TXT{Hdr: header(owner, dns.TypeTXT, ttl), Txt: txtStrings(text)})
	}
	return out
}

// rawMeta is a prefix for keys of node metadata. The TXT record for such a key contains
// only the value, without the key.
const rawMeta = "rfc1035-"

// rfc1464 returns an attribute in the format of RFC 1464, section 2.
func rfc1464(key, value string) string {
	quote := func(s string) string { return strings.ReplaceAll(s, "`", "``") }
	inner := strings.Trim(key, " ")
	// Spaces at both ends of the key are escaped, and so is "=" in the key. The escape character is the backquote.
	lead := len(key) - len(strings.TrimLeft(key, " "))
	trail := len(key) - lead - len(inner)
	if inner == "" {
		trail = 0
	}
	return strings.Repeat("` ", lead) + strings.ReplaceAll(quote(inner), "=", "`=") + strings.Repeat("` ", trail) + "=" + quote(value)
}

// txtStrings splits a text into the strings of a TXT record. A string has at most 255
// bytes (RFC 1035, section 3.3). Backslashes are escaped.
func txtStrings(text string) []string {
	const maxLen = 255
	out := make([]string, 0, 1)
	for len(text) > maxLen {
		out, text = append(out, strings.ReplaceAll(text[:maxLen], `\`, `\\`)), text[maxLen:]
	}
	return append(out, strings.ReplaceAll(text, `\`, `\\`))
}

// shuffled returns count different random numbers from 0 to n-1, in random order. If n is
// smaller than count, it returns all n numbers.
func shuffled(n, count int) []int {
	count = min(count, n)
	if count < n/4 { // few out of many: most draws are new, and no list of n numbers is needed
		var buf [64]uint64
		out, drawn := make([]int, 0, count), newBitset(n, buf[:])
		for len(out) < count {
			if i := rand.IntN(n); drawn.add(i) {
				out = append(out, i)
			}
		}
		return out
	}
	out := make([]int, n)
	for i := range out {
		out[i] = i
	}
	for i := range count {
		j := i + rand.IntN(n-i)
		out[i], out[j] = out[j], out[i]
	}
	return out[:count]
}

package random_test

import (
	"encoding/hex"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"lictor/test/consul"
	"lictor/test/harness"
)

// TestNames asks DNS questions about random catalogs, with the default settings and with others.
func TestNames(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"defaults", "settings"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			z := &zone{domains: []string{"consul."}, limit: 3}
			var config object
			if name == "settings" {
				z.domains, z.limit = []string{"consul.", "consul.", "alt.test."}, 2
				config = object{"alt_domain": "alt.test", "recursors": []string{startRecursor(t)}, "dns_config": object{
					"only_passing": true, "enable_truncate": true, "udp_answer_limit": z.limit, "node_ttl": "7s",
					"service_ttl": object{"*": "5s", "web*": "9s", "sql": "11s"}, "soa": object{"min_ttl": 13},
				}}
			}
			z.pair = newPair(t, config, nameReasons)
			z.rounds(10, func() {
				z.fill()
				for i := 0; i < 200; i++ {
					z.ask()
				}
			})
			z.tally.need(t, "records", 1.0/4)
		})
	}
}

// startRecursor starts a DNS server in which each name has an IPv4 address and nothing else. It returns its address.
func startRecursor(t *testing.T) string {
	answer := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		if m.RecursionAvailable = true; q.Question[0].Qtype == dns.TypeA {
			m.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 60}, A: net.IPv4(203, 0, 113, 1)}}
		}
		w.WriteMsg(m)
	})
	addr := net.JoinHostPort(harness.New(t, t.TempDir()).IP(100), "8053")
	udp, err := net.ListenPacket("udp", addr)
	harness.Must(t, err)
	t.Cleanup(func() { udp.Close() })
	tcp, err := net.Listen("tcp", addr)
	harness.Must(t, err)
	t.Cleanup(func() { tcp.Close() })
	go dns.ActivateAndServe(nil, udp, answer)
	go dns.ActivateAndServe(tcp, nil, answer)
	return addr
}

// zone is a pair that is asked for names.
type zone struct {
	*pair
	domains []string
	limit   int // udp_answer_limit

	addresses []string // the IP addresses in the catalog
}

var (
	hostNames   = []string{"n1", "n2", "n3", "N4", "rack.n5", "ext"}
	dnsServices = []string{"web", "web-2", "sql", "Mail", "node", "far", "near"}
	tags        = []string{"blue", "V1", "v1.2", "udp"}
)

// nearHost is a host name in the zone itself.
const nearHost = "n1.node.consul."

// address returns a new IP address.
func (z *zone) address(v6 bool) string {
	format := "192.0.2.%d"
	if v6 {
		format = "2001:db8::%d"
	}
	z.addresses = append(z.addresses, fmt.Sprintf(format, 1+len(z.addresses)))
	return z.addresses[len(z.addresses)-1]
}

// fill replaces the catalog and the prepared queries. Each service has one host name at most, because a server may answer with
// any of them.
func (z *zone) fill() {
	z.addresses = nil
	for i, name := range hostNames {
		z.prepare(put("/v1/catalog/deregister", object{"Node": name}))
		node := object{"Node": name, "Address": z.address(z.oneIn(4))}
		services := some(z.dice, dnsServices...)
		if name == "ext" {
			node["Address"], services = "ext.example.test", some(z.dice, "web", "sql")
		} else if z.oneIn(3) {
			node["TaggedAddresses"] = z.nodeTags(some(z.dice, addressTags...))
		}
		if z.oneIn(2) {
			node["NodeMeta"] = pick(z.dice, object{"rack": "r1"}, object{"rfc1035-note": "plain", "a": "b=c"})
		}
		if z.oneIn(3) {
			node["Check"] = object{"CheckID": "disk", "Name": "disk", "Status": pick(z.dice, statuses...)}
		}
		z.prepare(put("/v1/catalog/register", node))
		for _, service := range services {
			z.prepare(put("/v1/catalog/register", object{
				"Node": name, "SkipNodeUpdate": true, "Service": z.instance(service, 8000+i),
				"Check": object{"CheckID": service, "Name": service, "ServiceID": service, "Status": pick(z.dice, statuses...)},
			}))
		}
	}
	for _, side := range z.sides {
		var old []struct{ ID string }
		harness.Must(z.t, side.GetJSON("/v1/query", &old))
		for _, q := range old {
			_, err := side.must(del("/v1/query/" + q.ID))
			harness.Must(z.t, err)
		}
	}
	for _, query := range []object{
		{"Name": "find", "Service": object{"Service": pick(z.dice, dnsServices...), "OnlyPassing": z.oneIn(2), "Tags": some(z.dice, "!udp", "blue")}, "DNS": object{"TTL": pick(z.dice, "", "30s")}},
		{"Name": "any-", "Template": object{"Type": "name_prefix_match"}, "Service": object{"Service": "${name.suffix}"}},
	} {
		z.prepare(request{method: http.MethodPost, path: "/v1/query", body: query})
	}
}

// instance returns an instance of a service. Each has a port of its own, or Lictor would merge equal SRV records.
func (z *zone) instance(service string, port int) object {
	v := object{"Service": service, "Tags": some(z.dice, tags...), "Port": port}
	switch {
	case service == "far":
		v["Address"] = "far.example.test"
	case service == "near":
		v["Address"] = strings.TrimSuffix(nearHost, ".")
	case z.oneIn(3):
		v["Address"] = z.address(z.oneIn(3))
	}
	if service != "far" && service != "near" && z.oneIn(3) {
		v["TaggedAddresses"] = z.serviceTags(some(z.dice, addressTags...))
	}
	if z.oneIn(2) {
		v["Weights"] = randomWeights(z.dice)
	}
	return v
}

// name returns a name to ask for, the form that it has, and the type of question that is usual for it.
func (z *zone) name() (form, name string, usual uint16) {
	domain := pick(z.dice, z.domains...)
	end := pick(z.dice, "", "", "dc1.") + domain
	if z.oneIn(25) {
		end = "dc9." + domain
	}
	service, tag := pick(z.dice, dnsServices...), pick(z.dice, tags...)
	if z.oneIn(15) {
		service = "unknown"
	}
	address := netip.MustParseAddr(pick(z.dice, z.addresses...))
	usual = pick(z.dice, dns.TypeA, dns.TypeA, dns.TypeAAAA, dns.TypeSRV, dns.TypeANY)
	switch z.IntN(20) {
	case 0, 1, 2:
		return "node", pick(z.dice, append([]string{"unknown", "n5"}, hostNames...)...) + ".node." + end, pick(z.dice, dns.TypeA, dns.TypeAAAA, dns.TypeTXT, dns.TypeANY)
	case 3, 4, 5:
		return "tag", pick(z.dice, tag, tag, tag, "2", "unknown") + "." + service + ".service." + end, usual
	case 6, 7:
		return "rfc2782", "_" + service + "._" + pick(z.dice, "tcp", "tcp", "udp", "blue") + pick(z.dice, ".service.", ".service.", ".") + end, dns.TypeSRV
	case 8, 9:
		return "query", pick(z.dice, "find", "_find._tcp", "any-"+service, "any-"+service, "unknown") + ".query." + end, usual
	case 10:
		return "addr", hex.EncodeToString(address.AsSlice()) + ".addr." + end, usual
	case 11:
		name, _ = dns.ReverseAddr(pick(z.dice, address.String(), address.String(), "192.0.2.255"))
		return "reverse", name, dns.TypePTR
	case 12:
		return "other", pick(z.dice, domain, "service."+end, "node."+end, "_tcp.service."+end, "unknown."+end, "web.connect."+end, "c000.addr."+end, "www.example.test."),
			pick(z.dice, dns.TypeSOA, dns.TypeNS, dns.TypeA)
	}
	return "service", service + ".service." + end, usual
}

// reply is what is compared of an answer. Its records are sorted, and their names are in lower case.
type reply struct {
	Kind, Flags           string
	Answer                string // the records of the name in the question
	Chain, ChainTTL       string // those that a host name leads to
	Authority, Additional string
}

// ask sends both servers a random question.
func (z *zone) ask() {
	z.t.Helper()
	form, name, qtype := z.name()
	if z.oneIn(4) {
		qtype = pick(z.dice, dns.TypeA, dns.TypeAAAA, dns.TypeSRV, dns.TypeTXT, dns.TypeANY, dns.TypeMX, dns.TypeHTTPS, dns.TypeCNAME, dns.TypePTR, dns.TypeNS, dns.TypeSOA)
	}
	if z.oneIn(8) {
		name = strings.ToUpper(name)
	}
	transport := pick(z.dice, "udp", "edns", "tcp")
	consul, lictor := both(z.pair, func(s *side) (reply, error) { return z.resolve(s, name, qtype, transport) })
	// Questions change nothing, so they are not part of the history.
	question := fmt.Sprintf("%s %s %s over %s", form, dns.Type(qtype), name, transport)
	if consul.Kind == lictor.Kind {
		z.compare(question+" ("+lictor.Kind+")", consul, lictor)
	} else { // one difference, which has the answers
		z.compare(question, object{"Kind": consul.Kind + ": " + consul.Answer}, object{"Kind": lictor.Kind + ": " + lictor.Answer})
	}
	z.tally.add(form, lictor.Kind)
}

// resolve asks one server. If it has chosen some of many records, the reply has their number and all that it chose from.
func (z *zone) resolve(s *side, name string, qtype uint16, transport string) (reply, error) {
	m, err := s.exchange(name, qtype, transport)
	if err != nil {
		return reply{}, err
	}
	r := z.replyFrom(s, m)
	// Consul may send fewer SRV records than the limit permits, because it measures them without compression.
	srv := qtype == dns.TypeSRV && len(m.Answer) > 1
	if transport != "udp" || len(m.Answer) < z.limit && !srv {
		return r, nil
	}
	whole, err := s.exchange(name, qtype, "tcp")
	if err != nil || len(whole.Answer) == len(m.Answer) && !srv {
		return r, err
	}
	all := z.replyFrom(s, whole).Answer
	if !slices.ContainsFunc(strings.Split(r.Answer, "; "), func(record string) bool { return !slices.Contains(strings.Split(all, "; "), record) }) {
		r.Answer, r.Additional = fmt.Sprintf("%d of %s", len(m.Answer), all), ""
		if srv {
			r.Answer = "some of " + all
		}
	}
	return r, nil
}

func (z *zone) replyFrom(s *side, m *dns.Msg) reply {
	r := reply{Kind: "records", Flags: fmt.Sprintf("aa=%t ra=%t tc=%t", m.Authoritative, m.RecursionAvailable, m.Truncated)}
	for _, rr := range m.Extra {
		if h := rr.Header(); h.Name == nearHost {
			r.ChainTTL, h.Ttl = fmt.Sprint(h.Ttl), 0
		}
	}
	r.Authority, r.Additional = z.records(s, m.Ns), z.records(s, m.Extra)
	var own, chain []dns.RR
	for _, rr := range m.Answer {
		if h := rr.Header(); r.Kind == "alias" && !strings.EqualFold(h.Name, m.Question[0].Name) {
			r.ChainTTL, h.Ttl = fmt.Sprint(h.Ttl), 0
			chain = append(chain, rr)
		} else if own = append(own, rr); h.Rrtype == dns.TypeCNAME {
			r.Kind = "alias"
		}
	}
	r.Answer, r.Chain = z.records(s, own), z.records(s, chain)
	if m.Rcode != dns.RcodeSuccess {
		r.Kind = dns.RcodeToString[m.Rcode]
	} else if len(own) == 0 {
		r.Kind = "no data"
	}
	return r
}

func (s *side) exchange(name string, qtype uint16, transport string) (*dns.Msg, error) {
	q := new(dns.Msg).SetQuestion(name, qtype)
	client := &dns.Client{Timeout: 10 * time.Second}
	switch transport {
	case "edns":
		q.SetEdns0(4096, false)
	case "tcp":
		client.Net = "tcp"
	}
	var m *dns.Msg
	// On a busy machine, a server may close a connection before the question is sent.
	err := harness.Poll("an answer for "+name, func() (err error) {
		m, _, err = client.Exchange(q, s.Addr("8600"))
		return err
	})
	return m, err
}

// records returns a section as text, without what is peculiar to the server: its address and its clock.
func (z *zone) records(s *side, section []dns.RR) string {
	var lines []string
	for _, rr := range section {
		h := rr.Header()
		if soa, ok := rr.(*dns.SOA); ok {
			soa.Serial = 0
		}
		data := strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(rr.String(), h.String()), s.IP, "server"))
		line := fmt.Sprint(strings.ToLower(h.Name), " ", h.Ttl, " ", dns.Type(h.Rrtype), " ", data)
		if z.release.Before(described) { // old releases put the main domain into answers for the other one
			line = strings.ReplaceAll(line, "alt.test.", "consul.")
		}
		if h.Rrtype != dns.TypeOPT {
			lines = append(lines, line)
		}
	}
	slices.Sort(lines)
	return strings.Join(slices.Compact(lines), "; ") // Consul repeats the address of a host name for each SRV record
}

// above matches the names that exist only because there are others below them.
const above = `(?i:(n5\.node\.|2\.[^. ]+\.service\.|_tcp\.service\.|service\.|node\.|)(dc1\.)?(consul|alt\.test)\.)`

var nameReasons = []consul.Reason{
	{
		Request: `\w+ \w+ ` + above + ` .*`, Where: "Kind", Consul: `"NXDOMAIN: "|"records: \S+ \d+ (SOA|NS) .*`, Lictor: `"no data: "`,
		Why: "a name above others exists and has no data (RFC 8020)",
	},
	{
		Request: `rfc2782 \w+ _[^.]+\._[^.]+\.(?i:(dc1\.)?(consul|alt\.test))\. .*`, Where: "Kind", Consul: `"NXDOMAIN: "`, Lictor: `"no data: "`,
		Why: "a name with SRV records exists for other types, too",
	},
	{
		Request: `(node|addr) .* \(no data\)`, Where: "Authority", Consul: `""`, Lictor: `"\S+ \d+ SOA [^;]*"`,
		Why: "an answer without data has the SOA record (RFC 2308)",
	},
	{
		Request: `(service|tag|query|rfc2782) TXT .*`, Where: "Kind", Consul: `"records: (\d of )?\S+ \d+ (A|AAAA) .*`, Lictor: `"no data: "`,
		Why: "Consul answers a question for the TXT records of a service with addresses",
	},
	{
		Request: `(service|tag|query|rfc2782) (MX|HTTPS|CNAME|PTR) .*`, Where: "Kind", Consul: `"alias: \S+ \d+ CNAME ext.example.test."`, Lictor: `"no data: "`,
		Why: "a service that has instances with IP addresses is no alias of the host name of another instance",
	},
	{
		Request: `node (TXT|SRV|MX|HTTPS|CNAME|PTR) (?i:ext)\..*`, Where: "Kind", Consul: `"no data: "`, Lictor: `"alias: .*`,
		Why: "a node with a host name is an alias for every type (RFC 1034)",
	},
	{
		Request: `(node|service|tag|query|rfc2782) (SOA|NS) .*`, Where: "Kind", Consul: `"records: \S+ \d+ (SOA|NS) .*`, Lictor: `"alias: .*`,
		Why: "an alias is one also for the types of the zone's own records (RFC 1034)",
	},
	{
		Request: `\w+ (A|TXT|SRV|MX|HTTPS|CNAME|PTR) .*`, Where: "Chain", Consul: `"\S+ 0 AAAA [^;]*"`, Lictor: `""|"\S+ 0 (A|TXT) .*`,
		Why: "Consul follows an alias to addresses, whatever the type of the question",
	},
	{
		Request: `\w+ (AAAA|TXT|SRV|MX|HTTPS|CNAME|PTR) .*`, Where: "Chain", Consul: `"\S+ 0 A [^;]*"`, Lictor: `""|"\S+ 0 (AAAA|TXT) .*`,
		Why: "Consul follows an alias to addresses, whatever the type of the question",
	},
	{
		Request: `node (SRV|MX|HTTPS|CNAME|PTR) \S*(?i:dc9)\..*`, Where: "Kind", Consul: `"no data: "`, Lictor: `"NXDOMAIN: "`,
		Why: "for these types, Consul does not look whether the datacenter of a node exists",
	},
	{
		Request: `\w+ (SOA|NS) \S*(?i:dc9)\..*`, Where: "Kind", Consul: `"records: \S+ \d+ (SOA|NS) .*`, Lictor: `"NXDOMAIN: "`,
		Why: "Consul has the SOA and NS records of the zone also for names above others in an unknown datacenter",
	},
	{
		Request: "reverse SOA .*", Where: "Authority", Consul: `"\S+ \d+ SOA [^;]*"`, Lictor: `""`,
		Why: "the SOA record of the zone has no place in an answer for an address",
	},
	{
		Request: `other \w+ (?i:c000.addr).*`, Where: "Kind", Consul: `"no data: "`, Lictor: `"NXDOMAIN: "`, Before: described,
		Why: "in old releases, a name exists also if its digits are no address",
	},
	{
		Where: "ChainTTL",
		Why:   "behind a host name, a name of the zone has its own TTL in Lictor, and a record of a recursor has that of the alias",
	},
	{
		Request: `.* \S*(?i:dc9)\..*`, Where: "Kind", Consul: `"SERVFAIL: "`, Lictor: `"(NXDOMAIN|no data): "`, Before: described,
		Why: "old releases take an unknown datacenter for a failure",
	},
	{
		Request: `reverse .*|other \w+ (?i:www.example.test). .*`, Where: "Kind", Consul: `"SERVFAIL: "`, Lictor: `"(NXDOMAIN|REFUSED): "`, Before: described,
		Why: "without recursors, old releases take each name that they would pass on for a failure",
	},
	{
		Request: `addr .*`, Where: "Kind", Consul: `"records: \S+ \d+ (A|AAAA) .*`, Lictor: `"no data: "`, Before: described,
		Why: "old releases answer every type of question for such a name with the address",
	},
	{
		Request: `query \w+ (?i:_find._tcp).*`, Where: "Kind", Consul: `"NXDOMAIN: "`, Before: described,
		Why: "old releases do not have the form of RFC 2782 for prepared queries",
	},
}

package dns

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"lictor/rpc/wire"
)

func TestChains(t *testing.T) {
	t.Parallel()
	u := startRecursor(t, func(network string, m *dns.Msg) *dns.Msg {
		name := m.Question[0].Name
		switch {
		case name == "long.example.net." && network == "udp":
			out := replying(dns.RcodeSuccess)(network, m)
			out.Truncated = true
			return out
		case m.Question[0].Qtype == dns.TypeAAAA:
			return replying(dns.RcodeSuccess, name+" 60 IN AAAA 2001:db8::1")(network, m)
		}
		return replying(dns.RcodeSuccess, name+" 60 IN CNAME real.example.net.", "real.example.net. 60 IN A 192.0.2.1",
			"real.example.net. 60 IN TXT x", "real.example.net. 60 IN A 192.0.2.2", "real.example.net. 60 IN A 192.0.2.3",
			"real.example.net. 60 IN A 192.0.2.4", "real.example.net. 60 IN A 192.0.2.5")(network, m)
	})
	c := filled(true)
	c.service("w9", "long", 1, withAddress("long.example.net"))
	r := start(t, c, func(c *Config) {
		c.Settings.Recursors, c.Settings.ServiceTTL = []netip.AddrPort{u.addr}, map[string]time.Duration{"ext": 5 * time.Second}
	})
	m := r.get("ext.service.consul.", dns.TypeA)
	if got := strings.Join(texts(m.Answer), "|"); got != "ext.service.consul. CNAME db.example.net.|db.example.net. CNAME real.example.net.|"+
		"real.example.net. A 192.0.2.1|real.example.net. A 192.0.2.2|real.example.net. A 192.0.2.3|real.example.net. A 192.0.2.4" {
		t.Errorf("%s", got)
	}
	for _, rr := range m.Answer {
		if rr.Header().Ttl != 5 {
			t.Errorf("%v", rr)
		}
	}
	if m := r.ask(withEDNS(question("ext.service.consul.", dns.TypeA), 1232), "udp"); len(m.Answer) != 7 {
		t.Errorf("with EDNS: %v", m)
	}
	if got := texts(r.get("ext.service.consul.", dns.TypeAAAA).Answer); !slices.Equal(got, []string{"ext.service.consul. CNAME db.example.net.", "db.example.net. AAAA 2001:db8::1"}) {
		t.Errorf("%q", got)
	}
	if got := strings.Join(texts(r.get("ext.service.consul.", dns.TypeTXT).Answer), "|"); got != "ext.service.consul. CNAME db.example.net.|db.example.net. CNAME real.example.net.|"+
		`real.example.net. TXT "x"` {
		t.Errorf("%s", got)
	}
	if m := r.get("long.service.consul.", dns.TypeA); len(m.Answer) != 6 {
		t.Errorf("over TCP: %v", m)
	}
	if m := r.ask(withEDNS(question("ext.service.consul.", dns.TypeSRV), 1232), "udp"); len(m.Answer) != 1 || len(m.Extra) != 8 {
		t.Errorf("%v", m)
	}
	if got := texts(r.get("host.node.consul.", dns.TypeA).Answer); len(got) != 6 {
		t.Errorf("%q", got)
	}
}

// Records of a recursor's answer that do not belong to the CNAME chain of the question are
// ignored. Names in our zones are looked up in the catalog.
func TestChainIgnoresForeignRecords(t *testing.T) {
	t.Parallel()
	const forged = "svcip.service.consul. 60 IN A 192.0.2.66"
	u := startRecursor(t, func(network string, m *dns.Msg) *dns.Msg {
		name := m.Question[0].Name
		if strings.HasPrefix(name, "back.") {
			return replying(dns.RcodeSuccess, name+" 60 IN CNAME Svcip.service.consul.", forged)(network, m)
		}
		return replying(dns.RcodeSuccess, forged, "other.example.net. 60 IN A 192.0.2.67", "real.example.net. 60 IN A 192.0.2.1",
			strings.ToUpper(name)+" 60 IN CNAME real.example.net.")(network, m)
	})
	c := filled(true)
	c.service("w9", "back", 1, withAddress("back.example.net"))
	r := start(t, c, func(c *Config) { c.Settings.Recursors = []netip.AddrPort{u.addr} })
	for name, want := range map[string]string{
		"ext.service.consul.":  "ext.service.consul. CNAME db.example.net.|DB.EXAMPLE.NET. CNAME real.example.net.|real.example.net. A 192.0.2.1",
		"back.service.consul.": "back.service.consul. CNAME back.example.net.|back.example.net. CNAME Svcip.service.consul.|Svcip.service.consul. A 10.9.9.9",
	} {
		if got := strings.Join(texts(r.get(name, dns.TypeA).Answer), "|"); got != want {
			t.Errorf("%s: %s", name, got)
		}
	}
}

// A chain of CNAME records ends when it returns to a name, or at a maximum length.
func TestChainsEnd(t *testing.T) {
	t.Parallel()
	u := startRecursor(t, func(network string, m *dns.Msg) *dns.Msg {
		name := m.Question[0].Name
		switch {
		case name == "db.example.net.":
			return replying(dns.RcodeSuccess, name+" 60 IN A 192.0.2.1", name+" 60 IN A 192.0.2.2", name+" 60 IN CNAME DB.example.net.")(network, m)
		case network == "udp":
			out := replying(dns.RcodeSuccess)(network, m)
			out.Truncated = true
			return out
		}
		var many []string
		for i := range 2 * maxChainEDNS {
			many = append(many, fmt.Sprintf("%s 60 IN A 192.0.%d.%d", name, i/256, i%256))
		}
		return replying(dns.RcodeSuccess, many...)(network, m)
	})
	c := filled(true)
	c.service("w9", "many", 1, withAddress("many.example.net"))
	r := start(t, c, func(c *Config) { // on a busy machine, the recursor needs seconds for its long answer
		c.Settings.Recursors, c.Settings.RecursorTimeout = []netip.AddrPort{u.addr}, time.Minute
	})
	for name, want := range map[string]int{"ext.service.consul.": 1 + 3, "many.service.consul.": 1 + maxChainEDNS} {
		if m := r.ask(withEDNS(question(name, dns.TypeA), 1232), "tcp"); len(m.Answer) != want {
			t.Errorf("%s: %d records, want %d", name, len(m.Answer), want)
		}
	}
}

// If the recursors cannot resolve the host name of a service, the answer has its CNAME record, as in Consul. The resolver that asked may
// know the name.
func TestUnresolvableAddress(t *testing.T) {
	t.Parallel()
	u := startRecursor(t, replying(dns.RcodeServerFailure))
	r := start(t, filled(true), func(c *Config) { c.Settings.Recursors = []netip.AddrPort{u.addr} })
	for _, name := range []string{"ext.service.consul.", "host.node.consul."} {
		for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
			if m := r.get(name, qtype); m.Rcode != dns.RcodeSuccess || len(m.Answer) != 1 || m.Answer[0].Header().Rrtype != dns.TypeCNAME {
				t.Errorf("%v", m)
			}
		}
	}
	if m := r.get("ext.service.consul.", dns.TypeSRV); m.Rcode != dns.RcodeSuccess || len(m.Answer) != 1 {
		t.Errorf("%v", m)
	}
}

// An SRV answer does not wait long for the addresses of its targets, and looks them up at
// the same time.
func TestSRVWithSlowTargets(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex // guards asked
	asked := map[string]bool{}
	u := startRecursor(t, func(_ string, m *dns.Msg) *dns.Msg {
		mu.Lock()
		defer mu.Unlock()
		asked[m.Question[0].Name] = true
		return nil
	})
	c := newCatalog(true)
	for _, host := range []string{"a.example.", "b.example.", "c.example.", "d.example."} {
		c.service("server-1", "far", 1, withAddress(host))
	}
	r := start(t, c, func(c *Config) {
		c.Settings.Recursors, c.Settings.RecursorTimeout = []netip.AddrPort{u.addr}, time.Hour
	})
	if m := r.ask(question("far.service.consul.", dns.TypeSRV), "tcp"); len(m.Answer) != 4 || len(m.Extra) != 0 {
		t.Errorf("%v", m)
	}
	mu.Lock()
	defer mu.Unlock()
	if len(asked) != 4 {
		t.Errorf("asked for %v", asked)
	}
}

// A name whose address is a host name is an alias for every type, wherever that address comes from.
func TestAliasForEveryType(t *testing.T) {
	t.Parallel()
	const host = "db.example.net"
	tagged := func(tag string) func(*wire.CheckServiceNode) {
		return func(in *wire.CheckServiceNode) {
			in.Service.Address, in.Service.TaggedAddresses = "10.1.1.1", map[string]wire.ServiceAddress{tag: {Address: host}}
		}
	}
	c := newCatalog(false)
	c.node("named", host, nil)
	c.node("lan", "10.0.0.2", nil, "lan_ipv4", host)
	c.node("six", "2001:db8::2", nil, "lan_ipv6", host)
	c.node("wan", "10.0.0.3", nil, "wan", host)
	c.service("named", "onnamed", 1)
	c.service("lan", "onlan", 1)
	c.service("server-1", "named", 1, withAddress(host), withTags("v1"))
	for _, tag := range []string{"lan_ipv4", "wan", "wan_ipv4"} {
		c.service("server-1", tag, 1, tagged(tag))
	}
	c.queries = map[string]*wire.PreparedQueryExecuteResponse{"named": {Nodes: []wire.CheckServiceNode{instance("n", host)}}}
	r := start(t, c, func(c *Config) { c.TranslateWAN = true })
	for _, name := range []string{
		"named.node", "lan.node", "six.node", "wan.node.dc2", "onnamed.service", "onlan.service", "named.service", "v1.named.service",
		"lan_ipv4.service", "wan.service.dc2", "wan_ipv4.service.dc2", "named.query",
	} {
		name += ".consul."
		for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeANY, dns.TypeCNAME, dns.TypeHTTPS, dns.TypeMX, dns.TypeTXT, dns.TypeNS, dns.TypeSOA} {
			if got := texts(r.get(name, qtype).Answer); !slices.Equal(got, []string{name + " CNAME " + host + "."}) {
				t.Errorf("%s %s: %q", name, dns.Type(qtype), got)
			}
		}
	}
}

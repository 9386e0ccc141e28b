package dns

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"lictor/rpc/wire"
)

func instance(node, addr string) wire.CheckServiceNode {
	return wire.CheckServiceNode{Node: &wire.Node{Node: node, Address: addr}, Service: &wire.NodeService{Service: "web", Port: 80}}
}

func TestPreparedQueries(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"server", "client"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			c := newCatalog(kind == "server")
			geo := &wire.PreparedQueryExecuteResponse{Service: "Web", Datacenter: "dc2", Failovers: 1, DNS: wire.QueryDNS{TTL: "10s"}}
			var want []string
			for i := range 10 {
				addr := fmt.Sprintf("10.2.0.%d", i+1)
				geo.Nodes, want = append(geo.Nodes, instance(fmt.Sprint("n", i), addr)), append(want, addr)
			}
			plain, none := *geo, *geo
			plain.Nodes, plain.DNS.TTL, plain.Datacenter = geo.Nodes[:1], "", "dc1"
			none.Nodes = nil
			host := plain
			host.Nodes = []wire.CheckServiceNode{instance("n1", "10.2.0.1")}
			host.Nodes[0].Service = &wire.NodeService{Service: "web", Address: "host.query.consul"} // refers to the query itself
			c.queries = map[string]*wire.PreparedQueryExecuteResponse{"geo.db": geo, "plain": &plain, "none": &none, "host": &host}
			r := start(t, c, func(c *Config) {
				c.Node = "agent-1"
				c.Settings.ServiceTTL = map[string]time.Duration{"web": 7 * time.Second}
			})
			addrs := func(m *dns.Msg) (list []string) {
				for _, rr := range m.Answer {
					list = append(list, rr.(*dns.A).A.String())
				}
				return list
			}
			// The answer has the order of the servers, and is shortened at its end.
			m := r.ask(withEDNS(question("Geo.DB.query.consul.", dns.TypeA), 4096), "udp")
			if !slices.Equal(addrs(m), want) || m.Answer[0].Header().Ttl != 10 {
				t.Errorf("%s", m)
			}
			if m = r.ask(question("geo.db.query.consul.", dns.TypeA), "udp"); !slices.Equal(addrs(m), want[:3]) {
				t.Errorf("%s", m)
			}
			m = r.ask(withEDNS(question("_plain._tcp.query.consul.", dns.TypeSRV), 4096), "udp")
			check(t, m, "_plain._tcp.query.consul.", dns.TypeSRV, 0, "_plain._tcp.query.consul. SRV 1 1 80 n0.node.dc1.consul.", "n0.node.dc1.consul. A 10.2.0.1", false)
			if len(m.Answer) == 1 && m.Answer[0].Header().Ttl != 7 {
				t.Errorf("not the TTL of the service: %s", m)
			}
			if m = r.ask(withEDNS(question("geo.db.query.consul.", dns.TypeSRV), 4096), "tcp"); len(m.Answer) != 10 || m.Answer[0].(*dns.SRV).Target != "n0.node.dc2.consul." {
				t.Errorf("%s", m)
			}
			for name, rcode := range map[string]int{"none.query": dns.RcodeNameError, "nobody.query": dns.RcodeNameError, "plain.query.dc9": dns.RcodeNameError, "plain.query.dc1.dc": dns.RcodeNameError} {
				check(t, r.ask(withEDNS(question(name+".consul.", dns.TypeA), 4096), "udp"), name, dns.TypeA, rcode, "", "", true)
			}
			check(t, r.ask(withEDNS(question("host.query.consul.", dns.TypeA), 4096), "udp"), "host", dns.TypeA, 0, "host.query.consul. A 10.2.0.1", "", false)
			c.service("server-1", "alias", 1, withAddress("plain.query.consul"))
			check(t, r.ask(withEDNS(question("alias.service.consul.", dns.TypeA), 4096), "udp"), "alias", dns.TypeA, 0,
				"alias.service.consul. CNAME plain.query.consul.|plain.query.consul. A 10.2.0.1", "", false)
			check(t, r.ask(withEDNS(question("plain.query.consul.", dns.TypeMX), 4096), "udp"), "plain", dns.TypeMX, 0, "", "", true)

			r.ask(question("plain.query.dc2.consul.", dns.TypeA), "udp")
			c.locked(func() {
				req := c.executed
				if req.Datacenter != "dc2" || req.QueryIDOrName != "plain" || req.Agent.Node != "agent-1" || req.Source.Ip != "127.0.0.1" || req.Source.Node != "" || !req.AllowStale || req.Limit > 10 {
					t.Errorf("%+v", req)
				}
			})
		})
	}
}

// The client subnet option decides where the question comes from, and the answer is valid
// for this network only.
func TestPreparedQueryWithClientSubnet(t *testing.T) {
	t.Parallel()
	c := newCatalog(true)
	c.queries = map[string]*wire.PreparedQueryExecuteResponse{"geo": {Nodes: []wire.CheckServiceNode{instance("n", "10.0.0.1")}}}
	r := start(t, c, nil)
	for name, scope := range map[string]uint8{"geo.query.consul.": 24, "nobody.query.consul.": 0, "consul.service.consul.": 0} {
		m := withEDNS(question(name, dns.TypeA), 4096)
		m.IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, Address: net.IPv4(10, 7, 7, 0)}}
		opt := r.ask(m, "udp").IsEdns0()
		if opt == nil || len(opt.Option) == 0 || opt.Option[0].(*dns.EDNS0_SUBNET).SourceScope != scope {
			t.Errorf("%s: %v, want a scope of %d", name, opt, scope)
		}
		if strings.Contains(name, "query") {
			c.locked(func() {
				if c.executed.Source.Ip != "10.7.7.0" {
					t.Errorf("%+v", c.executed.Source)
				}
			})
		}
	}
}

// A result older than max_stale is read again from the leader.
func TestPreparedQueryTooStale(t *testing.T) {
	t.Parallel()
	c := newCatalog(false)
	c.queries = map[string]*wire.PreparedQueryExecuteResponse{"geo": {Nodes: []wire.CheckServiceNode{instance("n", "10.0.0.1")}}}
	c.lastContact = time.Minute
	r := start(t, c, func(c *Config) { c.Settings.MaxStale = time.Second })
	if m := r.ask(question("geo.query.consul.", dns.TypeA), "udp"); len(m.Answer) != 1 {
		t.Errorf("%s", m)
	}
	c.locked(func() {
		if c.executed.AllowStale {
			t.Error("an answer of a minute ago was good enough")
		}
	})
}

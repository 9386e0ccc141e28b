// Package dns_test asks whole agents for names: one server, three servers by way
// of a client agent, another datacenter, and a client agent that has no servers.
// All have gossip encryption and verified TLS. The clusters are few and are
// shared, because starting one costs more than most of the tests.
package dns_test

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/miekg/dns"

	"lictor/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

type keys = map[string]any

const dnsPort = "8600"

// patience is how long a test waits for one answer. A resolver would have given
// up by then; a machine under load needs it.
const patience = harness.Patience

// place is where tests run: an agent that is asked, and the datacenter that it is
// asked about.
type place struct {
	*api.Client
	agent   *harness.Agent
	cluster *harness.Cluster
	dc      string
	suffix  string // of names in dc, as asked: ".consul." or ".dc2.consul."
}

func (p *place) q() *api.QueryOptions { return &api.QueryOptions{Datacenter: p.dc} }

// full expands the short forms that the tables use: "~" is the suffix of the
// datacenter as asked, "%" the one that names it, "!" the explicit one.
func (p *place) full(s string) string {
	return strings.NewReplacer("~", p.suffix, "%", "."+p.dc+".consul.", "!", "."+p.dc+".dc.consul.").Replace(s)
}

func connect(t testing.TB, a *harness.Agent) *api.Client {
	t.Helper()
	c, err := api.NewClient(&api.Config{Address: a.Addr(harness.HTTPPort)})
	harness.Must(t, err)
	return c
}

// start sets a cluster up and starts it. No agent may race or panic.
func start(t *testing.T, c *harness.Cluster, more keys) {
	t.Helper()
	c.CheckAtEnd()
	for _, a := range c.Agents() {
		a.Set(keys{"performance": keys{"raft_multiplier": 2, "leave_drain_time": "100ms"}})
	}
	ca, err := harness.NewCA("CA")
	harness.Must(t, err)
	harness.Must(t, c.Strict(ca, more))
	harness.Must(t, c.StartAll())
}

// ready waits until the agents' DNS answers for the servers of the datacenter.
func (p *place) ready(t testing.TB, nodes int) {
	t.Helper()
	harness.Must(t, harness.Poll("the catalog to have every agent", func() error {
		list, _, err := p.Catalog().Nodes(p.q())
		if err == nil && len(list) != nodes {
			err = fmt.Errorf("it has %d nodes", len(list))
		}
		return err
	}))
	harness.Must(t, harness.Poll("DNS to answer", func() error {
		r, err := p.try("consul.service"+p.suffix, dns.TypeA)
		if err == nil && len(r.Answer) == 0 {
			err = fmt.Errorf("%s", r)
		}
		return err
	}))
}

func oneServer(t *testing.T, more keys) *place {
	t.Helper()
	c := harness.New(t, t.TempDir())
	s := c.AddServer("s1")
	conf := keys{"bootstrap": true}
	for k, v := range more {
		conf[k] = v
	}
	start(t, c, conf)
	p := &place{connect(t, s), s, c, "dc1", ".consul."}
	p.ready(t, 1)
	return p
}

func throughClient(t *testing.T) *place {
	t.Helper()
	c := harness.New(t, t.TempDir())
	for i := range 3 {
		c.AddServer(fmt.Sprintf("s%d", i+1))
	}
	a := c.AddClient("c1")
	// Servers are killed, and the others notice that soon.
	start(t, c, keys{"bootstrap_expect": 3, "gossip_lan": keys{"probe_interval": "500ms", "probe_timeout": "300ms"}})
	p := &place{connect(t, a), a, c, "dc1", ".consul."}
	p.ready(t, 4)
	return p
}

// otherDatacenter asks a server of dc1 about dc2.
func otherDatacenter(t *testing.T) *place {
	t.Helper()
	c := harness.New(t, t.TempDir())
	s1, s2 := c.AddServer("s1"), c.AddServer("s2")
	s2.Set(keys{"datacenter": "dc2", "translate_wan_addrs": false})
	start(t, c, keys{"bootstrap": true, "translate_wan_addrs": true})
	p := &place{connect(t, s1), s1, c, "dc2", ".dc2.consul."}
	harness.Must(t, p.Agent().Join(s2.IP, true))
	p.ready(t, 1)
	return p
}

// question makes a query as a stub resolver does: no EDNS, recursion desired.
func question(name string, qtype uint16) *dns.Msg { return new(dns.Msg).SetQuestion(name, qtype) }

// edns adds EDNS with the client's size.
func edns(m *dns.Msg, size uint16) *dns.Msg { return m.SetEdns0(size, false) }

// send asks the agent over network ("udp", "tcp").
func (p *place) send(network string, m *dns.Msg) (*dns.Msg, error) {
	return exchange(network, p.agent.Addr(dnsPort), m)
}

func exchange(network, addr string, m *dns.Msg) (*dns.Msg, error) {
	c := &dns.Client{Net: network, Timeout: patience, UDPSize: dns.MaxMsgSize}
	if m.IsEdns0() == nil {
		c.UDPSize = dns.MinMsgSize
	}
	r, _, err := c.Exchange(m, addr)
	return r, err
}

func (p *place) try(name string, qtype uint16) (*dns.Msg, error) {
	return p.send("udp", question(name, qtype))
}

// ask asks over UDP with room for everything.
func (p *place) ask(t testing.TB, name string, qtype uint16) *dns.Msg {
	t.Helper()
	return p.over(t, "udp", edns(question(name, qtype), 4096))
}

func (p *place) over(t testing.TB, network string, m *dns.Msg) *dns.Msg {
	t.Helper()
	r, err := p.send(network, m)
	if err != nil {
		t.Fatalf("%s %s over %s: %v", m.Question[0].Name, dns.TypeToString[m.Question[0].Qtype], network, err)
	}
	return r
}

// reload gives the agent another file of configuration and has it taken over.
func (p *place) reload(t testing.TB, conf keys) {
	t.Helper()
	harness.Must(t, p.reloadErr(t, conf))
}

// reloadErr is reload where that may be refused.
func (p *place) reloadErr(t testing.TB, conf keys) error {
	t.Helper()
	b, err := json.Marshal(conf)
	harness.Must(t, err)
	harness.Must(t, os.WriteFile(filepath.Join(p.agent.Dir, "consul.d", "test.json"), b, 0o600))
	_, err = p.agent.Do(http.MethodPut, "/v1/agent/reload", nil)
	return err
}

// short is a record without class and TTL: owner, type, data.
func short(rr dns.RR) string {
	h := rr.Header()
	data := strings.TrimPrefix(rr.String(), h.String())
	return h.Name + " " + dns.TypeToString[h.Rrtype] + " " + data
}

// shorts are all records of a section but OPT, in an order of their own.
func shorts(section []dns.RR) []string {
	list := []string{}
	for _, rr := range section {
		if rr.Header().Rrtype != dns.TypeOPT {
			list = append(list, short(rr))
		}
	}
	slices.Sort(list)
	return list
}

func typed(section []dns.RR, rrtype uint16) (list []dns.RR) {
	for _, rr := range section {
		if rr.Header().Rrtype == rrtype {
			list = append(list, rr)
		}
	}
	return list
}

// size is how long a message is on the wire, as the agent writes it.
func (p *place) size(t testing.TB, m *dns.Msg) int {
	t.Helper()
	conn, err := net.Dial("udp", p.agent.Addr(dnsPort))
	harness.Must(t, err)
	defer conn.Close()
	b, err := m.Pack()
	harness.Must(t, err)
	_, err = conn.Write(b)
	harness.Must(t, err)
	conn.SetReadDeadline(time.Now().Add(patience))
	buf := make([]byte, dns.MaxMsgSize)
	n, err := conn.Read(buf)
	harness.Must(t, err)
	return n
}

func TestOneServer(t *testing.T) {
	t.Parallel()
	p := oneServer(t, keys{"alt_domain": "alt.example"})
	p.fill(t)
	for _, test := range []struct {
		name string
		run  func(*testing.T, *place)
	}{
		{"answers", answers},
		{"apex", apex},
		{"reverse", reverse},
		{"metadata", metadata},
		{"changes", changes},
		{"header", header},
		{"options", options},
		{"sizes", sizes},
		{"thousand", thousand},
		{"shuffled", shuffled},
		{"reload", reloads},
		{"reload under load", reloadsUnderLoad},
		{"external names", externalNames},
		{"alternative domain", altDomain},
		{"dig", dig},
		{"forwarders", forwarders},
		{"connections", connections},
		{"malformed", malformed},
		{"outsiders", outsiders},
		{"slow clients", slowClients},
		{"metrics", metrics},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(t, p) })
	}
}

func TestThreeServersThroughAClient(t *testing.T) {
	t.Parallel()
	p := throughClient(t)
	p.fill(t)
	t.Run("answers", func(t *testing.T) { answers(t, p) })
	t.Run("reverse", func(t *testing.T) { reverse(t, p) })
	t.Run("cached", func(t *testing.T) { cached(t, p) })
	t.Run("server hangs", func(t *testing.T) { serverHangs(t, p) })
	t.Run("leader lost", func(t *testing.T) { leaderLost(t, p) })
	t.Run("rolling restart", func(t *testing.T) { rolling(t, p) })
	t.Run("servers lost", func(t *testing.T) { serversLost(t, p) })
}

func TestAnotherDatacenter(t *testing.T) {
	t.Parallel()
	p := otherDatacenter(t)
	p.fill(t)
	t.Run("answers", func(t *testing.T) { answers(t, p) })
	t.Run("translated", func(t *testing.T) { translated(t, p) })
	t.Run("not here", func(t *testing.T) { elsewhere(t, p) })
}

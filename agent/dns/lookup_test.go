package dns

import (
	"fmt"
	"testing"
	"time"

	"github.com/miekg/dns"

	"lictor/rpc/wire"
)

// large returns the catalog of a client agent. Its service "web" is large, and so is "down", which has no healthy instance.
func large() *catalog {
	c := newCatalog(false)
	for i := range largeService {
		addr := withAddress(fmt.Sprintf("10.1.%d.%d", i/250, i%250+1))
		c.service("server-1", "web", 80, addr, withTags("v1.2"), func(in *wire.CheckServiceNode) {
			in.Service.Ports = []wire.ServicePort{{Name: "admin", Port: 81}}
		})
		c.service("server-1", "down", 80, addr, withStatus(wire.HealthCritical))
	}
	return c
}

// takeSent returns how many instances the servers have sent since the last call.
func (c *catalog) takeSent() (n int) {
	c.locked(func() { n, c.sent = c.sent, 0 })
	return n
}

func TestInstancesAreFetchedOnce(t *testing.T) {
	t.Parallel()
	for _, stale := range []bool{true, false} {
		c := large()
		s := newServer(t, c)
		settings := defaults()
		settings.AllowStale = stale
		s.Reload(settings)
		for name, answers := range map[string]int{
			"web.service": 3, "v1.2.web.service": 3, "_web._tcp.service": 3, "web.service.dc2": 3, "web.service.admin.port": 3,
			"web.service.none.port": 0, "none.web.service": 0, "2.web.service": 0, "down.service": 0,
		} {
			for i, qtype := range []uint16{dns.TypeA, dns.TypeA, dns.TypeSRV} {
				m := handled(t, s, question(name+".consul.", qtype), outsider)
				if sent := c.takeSent(); len(m.Answer) != answers || i > 0 && sent > 0 {
					t.Errorf("allow_stale %t, question %d: the servers have sent %d instances for %v", stale, i, sent, m)
				}
			}
		}
	}
}

// Whatever happens after a service was cached, the next answer is the one that the servers would give.
func TestCachedServicesAreFresh(t *testing.T) {
	t.Parallel()
	const all = largeService
	add := func(c *catalog) { c.service("server-1", "web", 80, withAddress("10.2.0.1")) }
	for name, row := range map[string]struct {
		change               func(*catalog)
		rcode, answers, sent int
	}{
		"an instance is added": {add, dns.RcodeSuccess, all + 1, 0}, // it comes with a blocking query, which a stream can answer
		"the service is gone":  {func(c *catalog) { c.remove("web") }, dns.RcodeNameError, 0, 0},
		"no server answers":    {func(c *catalog) { c.fail = wire.ErrNoServers }, dns.RcodeServerFailure, 0, 0},
		"the token is deleted": {func(c *catalog) { c.fail = wire.ErrACLNotFound }, dns.RcodeServerFailure, 0, 0},
		"the rights are lost":  {func(c *catalog) { c.rights = "nothing" }, dns.RcodeNameError, 0, 0},
		"the index goes back":  {func(c *catalog) { add(c); c.index = 2 }, dns.RcodeSuccess, all + 1, all + 1},
		"Consul answers":       {func(c *catalog) { add(c); c.index--; c.consulServers = true }, dns.RcodeSuccess, all + 1, all + 1},
	} {
		c := large()
		s := newServer(t, c)
		get := func() *dns.Msg {
			return handled(t, s, withEDNS(question("web.service.consul.", dns.TypeA), 65000), "127.0.0.1:53")
		}
		get()
		c.takeSent()
		row.change(c)
		if m, sent := get(), c.takeSent(); m.Rcode != row.rcode || len(m.Answer) != row.answers || sent != row.sent {
			t.Errorf("%s: %s with %d records, after %d instances were sent", name, dns.RcodeToString[m.Rcode], len(m.Answer), sent)
		}
		if m, sent := get(), c.takeSent(); len(m.Answer) != row.answers || sent > 0 && !c.consulServers {
			t.Errorf("%s, second question: %d records, after %d instances were sent", name, len(m.Answer), sent)
		}
	}
}

// A server that is further behind than max_stale cannot confirm what is cached.
func TestConfirmationIsTooStale(t *testing.T) {
	t.Parallel()
	c := large()
	s := newServer(t, c)
	settings := defaults()
	settings.MaxStale = time.Second
	s.Reload(settings)
	handled(t, s, question("web.service.consul.", dns.TypeA), outsider)
	c.lastContact, c.calls, c.sent = time.Minute, nil, 0
	if m := handled(t, s, question("web.service.consul.", dns.TypeA), outsider); len(m.Answer) != 3 || len(c.calls) != 2 || c.sent > 0 {
		t.Errorf("%v after the calls %q with %d instances", m, c.calls, c.sent)
	}
}

// A prepared query asks for about as many instances as fit into the answer, and for more if they have the same address.
func TestPreparedQueryFetchesWhatFits(t *testing.T) {
	t.Parallel()
	c := newCatalog(false)
	c.queries = map[string]*wire.PreparedQueryExecuteResponse{"spread": {}, "packed": {}}
	for i := range 200 {
		c.queries["spread"].Nodes = append(c.queries["spread"].Nodes, instance("n", fmt.Sprintf("10.1.0.%d", i)))
		c.queries["packed"].Nodes = append(c.queries["packed"].Nodes, instance("n", fmt.Sprintf("10.1.0.%d", i/50)))
	}
	s := newServer(t, c)
	for name, most := range map[string]int{"spread": 10, "packed": 210} {
		if m, sent := handled(t, s, question(name+".query.consul.", dns.TypeA), outsider), c.takeSent(); len(m.Answer) != 3 || sent > most {
			t.Errorf("%v after %d instances were sent", m, sent)
		}
	}
}

package dns_test

import (
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/miekg/dns"

	"lictor/test/harness"
)

// leaderLost: while the leader is killed and another is found, every query to a
// client agent and to the other servers is answered, and answered right. What
// ran on the one that died vanishes.
func leaderLost(t *testing.T, p *place) {
	var addr, host string
	harness.Must(t, harness.Poll("a leader", func() (err error) { // it may have been stopped for a moment before
		if err = p.agent.GetJSON("/v1/status/leader", &addr); err == nil {
			host, _, err = net.SplitHostPort(addr)
		}
		return err
	}))
	var lead *harness.Agent
	var rest []*harness.Agent
	for _, a := range p.cluster.Agents() {
		if a.IP == host {
			lead = a
		} else {
			rest = append(rest, a)
		}
	}
	if lead == nil {
		t.Fatalf("nobody is %s", addr)
	}
	for _, a := range []*harness.Agent{lead, p.agent} {
		harness.Must(t, connect(t, a).Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "spread", Port: 1}))
	}
	spread := func(want ...string) func() error {
		return func() error {
			r, err := p.send("udp", edns(question("spread.service.consul.", dns.TypeA), 1232))
			if err == nil && len(shorts(r.Answer)) != len(want) {
				err = fmt.Errorf("%q", shorts(r.Answer))
			}
			return err
		}
	}
	harness.Must(t, harness.Poll("both instances", spread(lead.IP, p.agent.IP)))

	questions := []*dns.Msg{
		question("svcip.service.consul.", dns.TypeA), question("svcip.service.consul.", dns.TypeSRV),
		question("w9.node.consul.", dns.TypeA), question("9.0.0.10.in-addr.arpa.", dns.TypePTR),
	}
	var asked atomic.Int64
	stop := make(chan struct{})
	var askers sync.WaitGroup
	for _, a := range rest {
		for i := range 2 {
			askers.Go(func() {
				for n := i; ; n++ {
					select {
					case <-stop:
						return
					default:
					}
					m := questions[n%len(questions)].Copy()
					m.Id = dns.Id()
					r, err := exchange("udp", a.Addr(dnsPort), m)
					if err != nil || r.Rcode != dns.RcodeSuccess || len(r.Answer) != 1 {
						t.Errorf("%s, query %d: %v, %v", a.Name, asked.Load(), err, r)
						return
					}
					asked.Add(1)
					time.Sleep(harness.Pace) // real time: the pace of the load
				}
			})
		}
	}
	more := func(n int64) {
		from := asked.Load()
		harness.Must(t, harness.Poll("queries to go on", func() error {
			if t.Failed() || asked.Load() >= from+n {
				return nil
			}
			return fmt.Errorf("%d", asked.Load()-from)
		}))
	}
	more(200)
	lead.Kill()
	harness.Must(t, harness.Poll("another leader", func() error {
		for _, a := range rest {
			var now string
			if err := a.GetJSON("/v1/status/leader", &now); err != nil {
				return err
			}
			if now == "" || now == addr {
				return fmt.Errorf("%s says %q", a.Name, now)
			}
		}
		return nil
	}))
	more(200)
	harness.Must(t, harness.Poll("the instance of the dead server to go", spread(p.agent.IP)))
	more(200)
	close(stop)
	askers.Wait()
	t.Logf("%d queries", asked.Load())
}

// rolling: servers are restarted one after the other. A client agent answers right
// all the time. A server that has just started may not know yet what there is, and
// then does not say that it is not there.
func rolling(t *testing.T, p *place) {
	for _, a := range p.cluster.Agents() { // one was killed before
		if !a.Up() {
			harness.Must(t, a.Start())
		}
	}
	harness.Must(t, p.cluster.WaitMembers())
	stop := make(chan struct{})
	var askers sync.WaitGroup
	var asked, restarted atomic.Int64
	stream := func(a *harness.Agent, check func(*dns.Msg, error) bool) {
		askers.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-stop:
					return
				case <-time.After(harness.Pace):
				}
				name := []string{"svcip.service.consul.", "w9.node.consul."}[n%2]
				c := &dns.Client{Timeout: patience}
				if a != p.agent {
					c.Timeout = time.Second // it may be down
				}
				r, _, err := c.Exchange(question(name, dns.TypeA), a.Addr(dnsPort))
				if !check(r, err) {
					t.Errorf("%s, query %d: %v, %s", a.Name, n, err, r)
					return
				}
			}
		})
	}
	for _, a := range p.cluster.Agents() {
		if !a.Server {
			stream(a, func(r *dns.Msg, err error) bool {
				asked.Add(1)
				return err == nil && r.Rcode == dns.RcodeSuccess && len(r.Answer) == 1
			})
			continue
		}
		stream(a, func(r *dns.Msg, err error) bool {
			if err != nil {
				restarted.Add(1)
				return true
			}
			return r.Rcode == dns.RcodeServerFailure || r.Rcode == dns.RcodeSuccess && len(r.Answer) == 1
		})
	}
	for _, a := range p.cluster.Agents() {
		if a.Server {
			harness.Must(t, a.Restart())
			harness.Must(t, harness.Poll(a.Name+" to answer", func() error {
				r, err := exchange("udp", a.Addr(dnsPort), question("svcip.service.consul.", dns.TypeA))
				if err == nil && len(r.Answer) != 1 {
					err = fmt.Errorf("%s", r)
				}
				return err
			}))
		}
	}
	close(stop)
	askers.Wait()
	if restarted.Load() == 0 {
		t.Error("no server was seen to be down")
	}
	t.Logf("%d queries to the client agent", asked.Load())
}

// serversLost: with every server gone, a client agent that keeps answers goes on
// with what it has, and does not take what it cannot find out for what is not there.
func serversLost(t *testing.T, p *place) {
	p.reload(t, keys{"dns_config": keys{"use_cache": true}})
	kept := row{"svcip.service~", "A", "svcip.service~ A 10.9.9.9"}
	p.check(t, "udp", kept)
	for _, a := range p.cluster.Agents() {
		if a.Server {
			a.Kill()
		}
	}
	harness.Must(t, harness.Poll("the loss to show", func() error {
		r, err := p.try("nobody.service.consul.", dns.TypeA)
		if err == nil && r.Rcode != dns.RcodeServerFailure {
			err = fmt.Errorf("%s", r)
		}
		return err
	}))
	for range 20 {
		p.check(t, "udp", kept)
	}
	if r := p.ask(t, "nobody.node.consul.", dns.TypeA); r.Rcode != dns.RcodeServerFailure {
		t.Errorf("a node that cannot be asked for: %s", r)
	}
}

// serverHangs: the server that a client agent uses stops without a word. The first
// question takes a moment longer, and every one is answered.
func serverHangs(t *testing.T, p *place) {
	for _, a := range p.cluster.Agents() {
		if !a.Server {
			continue
		}
		harness.Must(t, a.Signal(syscall.SIGSTOP))
		for range 5 {
			p.check(t, "udp", row{"svcip.service~", "A", "svcip.service~ A 10.9.9.9"})
		}
		harness.Must(t, a.Signal(syscall.SIGCONT))
	}
}

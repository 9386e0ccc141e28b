package main

import (
	"cmp"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"lictor/test/harness/launch"
)

// lookup is a kind of DNS question about a service.
type lookup struct {
	what    string
	name    string // a format for the name of the service
	qtype   uint16
	changes bool // the service changes after every 100 questions
}

var lookupKinds = []lookup{
	{"A of a service", "%s.service.consul.", dns.TypeA, false},
	{"SRV of a tag that half of the instances have", "v1.%s.service.consul.", dns.TypeSRV, false},
	{"A of a prepared query", "%s.query.consul.", dns.TypeA, false},
	{"A of a service that changes after every 100 questions", "%s.service.consul.", dns.TypeA, true},
}

// lookups measures DNS questions about services of 500 and of 5000 instances, at a client agent with the default settings.
func lookups(dir, bin, key string) (rows []row, err error) {
	both, err := startPair(dir, bin, key)
	if err != nil {
		return nil, err
	}
	defer both[0].Kill()
	defer both[1].Kill()
	if err := cmp.Or(registerAll("few", 500), registerAll("many", 5000)); err != nil {
		return nil, err
	}
	// The client agent makes the template, so it knows its server afterwards.
	const template = `{"Template": {"Type": "name_prefix_match"}, "Service": {"Service": "${name.full}"}}`
	if _, err := ask("POST", "http://"+clientIP+":8500/v1/query", template); err != nil {
		return nil, err
	}
	for _, l := range lookupKinds {
		few, err := l.cost(both, "few")
		if err != nil {
			return nil, fmt.Errorf("%s: %w", l.what, err)
		}
		many, err := l.cost(both, "many")
		if err != nil {
			return nil, fmt.Errorf("%s: %w", l.what, err)
		}
		rows = append(rows, row{"DNS at a client agent, " + l.what + ", 5000 instances; floor: 500 instances (CPU of both agents)",
			"µs", many, few, many / few, growthAim})
	}
	return rows, nil
}

// cost returns the CPU time for one question in µs. One client asks, so that no two questions share a call to the server.
func (l lookup) cost(agents []*launch.Process, service string) (float64, error) {
	m := new(dns.Msg).SetQuestion(fmt.Sprintf(l.name, service), l.qtype).SetEdns0(ednsSize, false)
	addr := net.JoinHostPort(clientIP, dnsPort)
	if r, _, err := (&dns.Client{Timeout: dnsPatience}).Exchange(m, addr); err != nil || len(r.Answer) == 0 {
		return 0, cmp.Or(err, fmt.Errorf("no records for %s", m.Question[0].Name))
	}
	question, err := m.Pack()
	if err != nil {
		return 0, err
	}
	before, err := quiet(agents)
	if err != nil {
		return 0, err
	}
	var n atomic.Int64
	var failed error
	end := time.Now().Add(span)
	err = dnsClient(addr, func() []byte {
		if n.Load()%100 != 0 {
			return question
		}
		if time.Now().After(end) {
			return nil
		}
		if l.changes {
			failed = cmp.Or(failed, registerInstance(service, 0, time.Now().UnixNano()))
		}
		return question
	}, &n)
	if err := cmp.Or(err, failed); err != nil {
		return 0, err
	}
	after, err := cpu(agents)
	return float64((after - before).Microseconds()) / float64(n.Load()), err
}

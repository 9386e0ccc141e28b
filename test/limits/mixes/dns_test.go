//go:build linux && mixes

package mixes

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

const (
	// The recursor answers names in these domains at once, after slowDelay, and never. All other names do not exist.
	quickDomain, slowDomain, deadDomainName = "quick.test.", "slow.test.", "dead.test."
	slowDelay                               = 500 * time.Millisecond

	// resolverTimeout is how long the C library waits for an answer.
	resolverTimeout = 5 * time.Second
	// askingSeconds is the length of a load on the recursor.
	askingSeconds = 20
)

// startRecursor serves DNS until the run ends, and returns its address. The name N.DOMAIN has the address of caller N.
func (r *run) startRecursor() string {
	conn, err := net.ListenPacket("udp", net.JoinHostPort(r.cluster.IP(firstHost), "53"))
	harness.Must(r.t, err)
	context.AfterFunc(r.ctx, func() { conn.Close() })
	answer := func(w dns.ResponseWriter, query *dns.Msg) {
		name, reply := query.Question[0].Name, new(dns.Msg).SetReply(query)
		reply.RecursionAvailable = true
		var caller int
		var domain string
		fmt.Sscanf(name, "%d.%s", &caller, &domain) // other names leave domain empty
		switch domain {
		case deadDomainName:
			return
		case slowDomain:
			r.sleep(slowDelay)
			fallthrough
		case quickDomain:
			header := dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET}
			reply.Answer = []dns.RR{&dns.A{Hdr: header, A: net.ParseIP(address(caller, 0))}}
		default:
			reply.Rcode = dns.RcodeNameError
		}
		w.WriteMsg(reply)
	}
	r.background.Go(func() { dns.ActivateAndServe(nil, conn, dns.HandlerFunc(answer)) })
	return conn.LocalAddr().String()
}

// resolve asks the client agent over UDP. It returns the data of the records, or "" for NXDOMAIN.
func (r *run) resolve(name string, kind uint16) (string, error) {
	client := dns.Client{Timeout: resolverTimeout, Dialer: &net.Dialer{LocalAddr: &net.UDPAddr{IP: r.nextHost()}}}
	reply, _, err := client.ExchangeContext(r.ctx, new(dns.Msg).SetQuestion(name, kind), r.client.Addr("8600"))
	switch {
	case err != nil:
		return "", fmt.Errorf("resolve %s: %w", name, err)
	case reply.Rcode == dns.RcodeNameError:
		return "", nil
	case reply.Rcode != dns.RcodeSuccess || len(reply.Answer) == 0:
		return "", fmt.Errorf("resolve %s: %s without records", name, dns.RcodeToString[reply.Rcode])
	}
	var data string
	for _, record := range reply.Answer {
		data += dns.Field(record, 1)
	}
	return data, nil
}

func askSlowDomain(r *run, perSecond int) callers {
	t := newTally(perSecond * askingSeconds)
	var asking sync.WaitGroup
	return callers{tally: t, start: func() { r.askSteadily(&asking, slowDomain, perSecond, t) }, finish: asking.Wait}
}

// askDeadDomain counts only the names that the recursor answers, which must not wait for the others.
func askDeadDomain(r *run, perSecond int) callers {
	const quickPerSecond = 5
	t := newTally(quickPerSecond * askingSeconds)
	var asking sync.WaitGroup
	start := func() {
		r.askSteadily(&r.background, deadDomainName, perSecond, newTally(perSecond*askingSeconds))
		r.askSteadily(&asking, quickDomain, quickPerSecond, t)
	}
	return callers{tally: t, start: start, finish: asking.Wait}
}

// askSteadily asks for different names of a domain in the background, at a fixed rate.
func (r *run) askSteadily(asking *sync.WaitGroup, domain string, perSecond int, t *tally) {
	ask := func(caller int) {
		name := fmt.Sprintf("%d.%s", caller, domain)
		got, err := r.resolve(name, dns.TypeA)
		if err == nil && got != address(caller, 0) {
			err = fmt.Errorf("%w: %s has the address %q", errWrong, name, got)
		}
		t.record(caller, err)
	}
	asking.Go(func() {
		for caller := 0; caller < perSecond*askingSeconds && r.sleep(time.Second/time.Duration(perSecond)); caller++ {
			asking.Go(func() { ask(caller) })
		}
	})
}

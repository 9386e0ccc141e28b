//go:build linux && site

package site

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strconv"

	"github.com/miekg/dns"
)

// unboundBase lets unbound run in the foreground, and serve the other machines of the site.
const unboundBase = `
server:
  interface: 0.0.0.0
  access-control: 10.0.0.0/8 allow
  do-ip6: no
  username: ""
  chroot: ""
  directory: ""
  pidfile: ""
  use-syslog: no
  log-servfail: yes

`

// resolver is unbound, which forwards to the agent of its machine.
type resolver struct {
	address string
	user    *host
}

func (s *site) startResolver() {
	s.write(s.app, "unbound.conf", unboundBase+s.example("guides/dns.md", "unbound", "text"))
	s.startDaemon(s.app, "unbound", "-d", "-c", "unbound.conf")

	r := resolver{address: s.app.ip + ":53", user: s.workstation}
	s.watchInstances(resolverInstances, lookups, s.app, r.instances)
	reverse := func(ctx context.Context) error { return r.checkReverse(ctx, s.docker) }
	s.addJudge(lookups, reverse)
	s.addProbe(lookups, s.app, reverse)
}

// instances looks up the SRV records of the service, and the address of each target.
func (r resolver) instances(ctx context.Context) (addresses []string, err error) {
	records, err := lookUp[*dns.SRV](ctx, r, "web.service.consul.", dns.TypeSRV)
	if err != nil {
		return nil, err
	}
	ips := map[string]string{}
	for _, srv := range records {
		if ips[srv.Target] == "" {
			a, err := lookUp[*dns.A](ctx, r, srv.Target, dns.TypeA)
			if err != nil {
				return nil, err
			}
			ips[srv.Target] = a[0].A.String()
		}
		addresses = append(addresses, net.JoinHostPort(ips[srv.Target], strconv.Itoa(int(srv.Port))))
	}
	return addresses, nil
}

func (r resolver) checkReverse(ctx context.Context, h *host) error {
	name, err := dns.ReverseAddr(h.ip)
	if err != nil {
		return err
	}
	records, err := lookUp[*dns.PTR](ctx, r, name, dns.TypePTR)
	if err == nil && records[0].Ptr != h.name+".node.dc1.consul." {
		err = fmt.Errorf("%s is %s", h.ip, records[0].Ptr)
	}
	return err
}

// lookUp returns at least one record, or an error. Like a stub resolver, it repeats a question over TCP if the answer is truncated.
func lookUp[R dns.RR](ctx context.Context, r resolver, name string, qtype uint16) (records []R, err error) {
	question := new(dns.Msg).SetQuestion(name, qtype)
	reply, err := r.exchange(ctx, "udp", question)
	if err == nil && reply.Truncated {
		reply, err = r.exchange(ctx, "tcp", question)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, cmp.Or(ctx.Err(), err))
	}
	for _, answer := range reply.Answer {
		if record, ok := answer.(R); ok {
			records = append(records, record)
		}
	}
	if len(records) == 0 {
		return nil, fmt.Errorf("%s: %s, and no %s record", name, dns.RcodeToString[reply.Rcode], dns.TypeToString[qtype])
	}
	return records, nil
}

func (r resolver) exchange(ctx context.Context, network string, question *dns.Msg) (*dns.Msg, error) {
	conn, err := r.user.dial(ctx, network, r.address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })() // the library heeds only the deadline of ctx
	client := dns.Client{Net: network, Timeout: requestTimeout}
	reply, _, err := client.ExchangeWithConnContext(ctx, question, &dns.Conn{Conn: conn})
	return reply, err
}

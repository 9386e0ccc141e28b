package agent

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"lictor/agent/acl/tokens"
	"lictor/agent/config"
	"lictor/agent/dns"
	"lictor/rpc/wire"
)

// dnsPart is the DNS server with its listeners. The server is nil if there are no
// listeners.
type dnsPart struct {
	server    *dns.Server
	listeners []*dns.Listener
}

// bindDNS binds every DNS address in cfg. If it fails, nothing stays bound.
func bindDNS(ctx context.Context, cfg *config.Config) (_ []*dns.Listener, err error) {
	var out []*dns.Listener
	for _, addr := range cfg.Listeners.DNS {
		l, err := dns.Listen(ctx, addr)
		if err != nil {
			dnsPart{listeners: out}.close()
			return nil, fmt.Errorf("addresses.dns, ports.dns: %w", err)
		}
		out = append(out, l)
	}
	return out, nil
}

func (d dnsPart) close() {
	for _, l := range d.listeners {
		l.Close()
	}
}

// port returns the port of the first listener, or -1 if there is none.
func (d dnsPart) port() int {
	if len(d.listeners) == 0 {
		return -1
	}
	return int(d.listeners[0].Addr().Port())
}

// newDNS creates the DNS server, if there are listeners for it.
func (a *Agent) newDNS(cfg *config.Config) (err error) {
	if len(a.dns.listeners) == 0 {
		return nil
	}
	var listening []netip.AddrPort
	for _, l := range a.dns.listeners {
		listening = append(listening, l.Addr())
	}
	a.dns.server, err = dns.New(dns.Config{
		Source: dnsSource{a}, Datacenter: cfg.Node.Datacenter, Node: cfg.Node.Name,
		Domain: cfg.Node.Domain, AltDomain: cfg.Node.AltDomain, TranslateWAN: cfg.HTTP.TranslateWAN,
		Listening: listening, Log: a.log.Named("dns"), Settings: cfg.DNS,
	})
	return err
}

func (d dnsPart) serve(tasks *lifecycle) {
	if d.server == nil {
		return
	}
	tasks.Go("DNS cache", d.server.Run)
	for _, l := range d.listeners {
		tasks.Go("DNS", func(ctx context.Context) error { return d.server.Serve(ctx, l) })
	}
}

// dnsSource gives the DNS server its data.
type dnsSource struct{ a *Agent }

// joinWait is how long a DNS query waits while no server is known, which is about as long
// as joining takes. It does not wait longer, because the resolver that sent it has other agents to ask.
const joinWait = 500 * time.Millisecond

// headStart is how long a DNS query waits for one server before it is also sent to other servers. A server that hangs
// must not use up the whole timeout of the query.
const headStart = time.Second

// RPC implements dns.Source. All queries have the rights of this agent's token for DNS.
func (d dnsSource) RPC(ctx context.Context, method string, args, reply any) error {
	if r, ok := args.(wire.WithToken); ok {
		r.SetToken(d.a.access.token(tokens.DNS))
	}
	if answerDNSFromView(ctx, d.a.views, method, args, reply) {
		return nil
	}
	if d.a.servers.noneKnown() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, joinWait)
		defer cancel()
	}
	if r, ok := args.(wire.ReadRequest); ok {
		r.Options().HeadStart = headStart
	}
	return d.a.RPC(ctx, method, args, reply)
}

// State implements dns.Source.
func (d dnsSource) State() dns.State { return d.a.servers.stateFor(d.a.access.token(tokens.DNS)) }

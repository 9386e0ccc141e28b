package agent

import (
	"context"
	"net/netip"
	"time"

	"lictor/agent/acl/tokens"
	"lictor/agent/config"
	"lictor/agent/dns"
	"lictor/internal/refresh"
	"lictor/rpc/wire"
)

// newDNS creates the DNS server, if there are listeners for it.
func (a *Agent) newDNS(cfg *config.Config) (err error) {
	if len(a.listeners.DNS()) == 0 {
		return nil
	}
	var listening []netip.AddrPort
	for _, l := range a.listeners.DNS() {
		listening = append(listening, l.Addr())
	}
	a.dns, err = dns.New(dns.Config{
		Source: dnsSource{a}, Datacenter: cfg.Node.Datacenter, Node: cfg.Node.Name,
		Domain: cfg.Node.Domain, AltDomain: cfg.Node.AltDomain, TranslateWAN: cfg.HTTP.TranslateWAN,
		IsMember: func(addr netip.Addr) bool { return a.directory.Name(addr) != "" }, Limits: a.checkup.NoteLimit,
		Conns:     a.openConns,
		Rights:    a.dnsRights,
		Listening: listening, Log: a.log.Named("dns"), Settings: cfg.DNS,
	})
	if err == nil {
		a.dns.UseToken(a.access.Token(tokens.DNS))
	}
	return err
}

// dnsRights is dns.Config.Rights. While no server can resolve the token, acl.down_policy decides as it does for ?cached.
func (a *Agent) dnsRights(ctx context.Context) (uint64, error) {
	c, err := a.access.Authorize(ctx, a.access.Token(tokens.DNS))
	switch {
	case err != nil:
		return 0, err
	case !c.Unknown:
		return c.Stamp(), nil
	case a.AccessControl().AllowWhileDown:
		return 0, nil
	}
	return 0, wire.ErrPermissionDenied
}

func (a *Agent) serveDNS() {
	if a.dns == nil {
		return
	}
	a.lifecycle.Go("DNS cache", a.dns.Run)
	for _, l := range a.listeners.DNS() {
		a.lifecycle.Go("DNS", func(ctx context.Context) error { return a.dns.Serve(ctx, l) })
	}
}

// dnsSource gives the DNS server its data.
type dnsSource struct{ a *Agent }

// joinWait is how long a DNS query waits while no server is known, which is about as long
// as joining takes. It does not wait longer, because the resolver that sent it has other agents to ask.
const joinWait = 500 * time.Millisecond

// RPC implements dns.Source. All queries have the rights of this agent's token for DNS.
func (d dnsSource) RPC(ctx context.Context, method string, args, reply any) error {
	if r, ok := args.(wire.WithToken); ok {
		r.SetToken(d.a.access.Token(tokens.DNS))
	}
	if d.a.views.Answer(ctx, method, args, reply) {
		return nil
	}
	if d.a.servers.noneKnown() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, joinWait)
		defer cancel()
	}
	if r, ok := args.(wire.ReadRequest); ok {
		r.Options().HeadStart = refresh.HeadStart // a server that hangs must not use up the whole timeout of the query
	}
	return d.a.RPC(ctx, method, args, reply)
}

// State implements dns.Source.
func (d dnsSource) State() dns.State { return d.a.servers.stateFor(d.a.access.Token(tokens.DNS)) }

package agent

import (
	"context"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"time"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/agent/config"
	"lictor/agent/dns"
	"lictor/agent/server/state"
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
		Listening: listening, Log: a.log.Named("dns"), Settings: dnsSettings(cfg.DNS),
	})
	return err
}

func (a *Agent) serveDNS(ctx context.Context) {
	if a.dns.server == nil {
		return
	}
	a.serve(ctx, "DNS cache", a.dns.server.Run)
	for _, l := range a.dns.listeners {
		a.serve(ctx, "DNS", func(ctx context.Context) error { return a.dns.server.Serve(ctx, l) })
	}
}

func dnsSettings(c config.DNS) dns.Settings {
	return dns.Settings{
		AllowStale: c.AllowStale, MaxStale: c.MaxStale, NodeTTL: c.NodeTTL, ServiceTTL: c.ServiceTTL,
		EnableTruncate: c.EnableTruncate, OnlyPassing: c.OnlyPassing, DisableCompression: c.DisableCompression,
		UDPAnswerLimit: c.UDPAnswerLimit, ARecordLimit: c.ARecordLimit, NodeMetaTXT: c.NodeMetaTXT,
		SOA: dns.SOA(c.SOA), UseCache: c.UseCache, CacheMaxAge: c.CacheMaxAge,
		Recursors: slices.Clone(c.Recursors), RandomRecursor: c.RandomRecursor, RecursorTimeout: c.RecursorTimeout,
	}
}

// dnsSource gives the DNS server its data.
type dnsSource struct{ a *Agent }

// joinWait is how long a DNS query waits while no server is known, which is about as long
// as joining takes. The resolver that sent the query has other agents to ask.
const joinWait = 500 * time.Millisecond

// headStart is how long one server has to answer before others are asked too. A server
// that hangs must not use up the time in which others could answer.
const headStart = time.Second

// RPC implements dns.Source. All queries have the rights of this agent's token for DNS.
func (d dnsSource) RPC(ctx context.Context, method string, args, reply any) error {
	if r, ok := args.(wire.WithToken); ok {
		secret, _ := d.a.access.slots.For(tokens.DNS)
		r.SetToken(secret)
	}
	if d.a.viewedForDNS(ctx, method, args, reply) {
		return nil
	}
	if d.a.server == nil && len(d.a.router.Servers(d.a.cfg.Load().Node.Datacenter)) == 0 {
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
func (d dnsSource) State() dns.State {
	if d.a.server == nil {
		return nil
	}
	secret, _ := d.a.access.slots.For(tokens.DNS)
	return serverState{d.a.server, d.a.server.parts.Access.Known(secret)}
}

// serverState gives the DNS server direct access to this server's state, as far as the token for
// DNS permits it.
type serverState struct {
	s      *serverPart
	caller *acl.Caller // nil if other servers must be asked about the token
}

// Rights implements dns.State.
func (l serverState) Rights() any {
	if l.caller == nil {
		return nil
	}
	return l.caller.Rules()
}

func (l serverState) maySeeNode(name string) bool { return l.caller.May(acl.Node, name, acl.Read) }

func (l serverState) maySeeService(name string) bool {
	return l.caller.May(acl.Service, name, acl.Read)
}

// read runs a query of the store and returns the channels that signal a change of its
// result.
func read[T any](s *state.Store, query func(state.WatchSet) (uint64, T)) (T, []<-chan struct{}) {
	ws := state.NewWatchSet()
	ws.Add(s.AbandonCh())
	_, found := query(ws)
	return found, ws.Channels()
}

// LastContact implements dns.State. It returns the maximum until the state has caught up
// after a start, because its age is unknown.
func (l serverState) LastContact() time.Duration {
	if !l.s.raft.CaughtUp() {
		return math.MaxInt64
	}
	return l.s.raft.LastContact()
}

// ReadyForConsistentReads implements dns.State.
func (l serverState) ReadyForConsistentReads() bool { return l.s.raft.ReadyForConsistentReads() }

// Service implements dns.State.
func (l serverState) Service(name, tag string) ([]wire.CheckServiceNode, []<-chan struct{}, error) {
	s := l.s.state()
	var tags []string
	if tag != "" {
		tags = []string{tag}
	}
	found, watch := read(s, func(ws state.WatchSet) (uint64, []wire.CheckServiceNode) {
		return s.CheckServiceNodes(ws, name, tags, nil)
	})
	if l.caller.SeesAll(acl.Node, acl.Service) {
		return found, watch, nil
	}
	var seen []wire.CheckServiceNode // a new list, because the state may share found
	for _, in := range found {
		if l.maySeeNode(in.Node.Node) && l.maySeeService(in.Service.Service) {
			seen = append(seen, in)
		}
	}
	return seen, watch, nil
}

// Node implements dns.State.
func (l serverState) Node(name string) (*wire.Node, []<-chan struct{}, error) {
	s := l.s.state()
	node, watch := read(s, func(ws state.WatchSet) (uint64, *wire.Node) { return s.Node(ws, name) })
	if node != nil && !l.maySeeNode(node.Node) {
		node = nil
	}
	return node, watch, nil
}

// HasNodesBelow implements dns.State.
func (l serverState) HasNodesBelow(name string) bool {
	for node := range l.s.state().NodesBelow(name) {
		if l.maySeeNode(node) {
			return true
		}
	}
	return false
}

// Owners implements dns.State.
func (l serverState) Owners(addr netip.Addr) (node string, services []string, err error) {
	_, node, services = l.s.state().AddressOwners(nil, addr)
	if node != "" && !l.maySeeNode(node) {
		node = ""
	}
	return node, slices.DeleteFunc(slices.Clone(services), func(name string) bool { return !l.maySeeService(name) }), err
}

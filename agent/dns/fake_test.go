package dns

import (
	"context"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/miekg/dns"

	"lictor/rpc"
	"lictor/rpc/wire"
)

// catalog is a fake Source. It acts as that of a server agent or of a client agent.
type catalog struct {
	server bool

	mu            sync.Mutex // guards the fields below
	nodes         []*wire.Node
	instances     []wire.CheckServiceNode
	changed       chan struct{}
	index         uint64
	lastContact   time.Duration
	leading       bool
	fail          error
	rights        string // if it is "nothing", the state shows nothing; "" if the servers must be asked
	calls         []string
	lookups       int           // calls that do not block
	consulServers bool          // the servers have only the methods that Consul has
	sent          int           // instances in all replies to calls that do not block
	stall         chan struct{} // if not nil, calls wait until it is closed
	// queries has the results of prepared queries by name. executed is the last request.
	queries  map[string]*wire.PreparedQueryExecuteResponse
	executed *wire.PreparedQueryExecuteRequest
}

func newCatalog(server bool) *catalog {
	c := &catalog{server: server, changed: make(chan struct{}), index: 1, rights: "all"}
	c.node("server-1", "10.0.0.1", nil)
	c.service("server-1", "consul", 8300)
	return c
}

func (c *catalog) edit(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
	c.index++
	close(c.changed)
	c.changed = make(chan struct{})
}

func (c *catalog) node(name, addr string, meta map[string]string, tagged ...string) *wire.Node {
	n := &wire.Node{Node: name, Address: addr, Datacenter: "dc1", Meta: meta, TaggedAddresses: pairs(tagged)}
	c.edit(func() { c.nodes = append(c.nodes, n) })
	return n
}

func pairs(list []string) map[string]string {
	out := map[string]string{}
	for i := 0; i+1 < len(list); i += 2 {
		out[list[i]] = list[i+1]
	}
	return out
}

func (c *catalog) service(node, name string, port int, edits ...func(*wire.CheckServiceNode)) {
	c.edit(func() {
		for _, n := range c.nodes {
			if n.Node != node {
				continue
			}
			in := wire.CheckServiceNode{Node: n, Service: &wire.NodeService{ID: name, Service: name, Port: port}}
			for _, e := range edits {
				e(&in)
			}
			c.instances = append(c.instances, in)
			return
		}
		panic("no node " + node)
	})
}

func withAddress(addr string) func(*wire.CheckServiceNode) {
	return func(in *wire.CheckServiceNode) { in.Service.Address = addr }
}

func withTags(tags ...string) func(*wire.CheckServiceNode) {
	return func(in *wire.CheckServiceNode) { in.Service.Tags = tags }
}

func withStatus(status string) func(*wire.CheckServiceNode) {
	return func(in *wire.CheckServiceNode) { in.Checks = append(in.Checks, &wire.HealthCheck{Status: status}) }
}

func withWeights(passing, warning int) func(*wire.CheckServiceNode) {
	return func(in *wire.CheckServiceNode) {
		in.Service.Weights = &wire.Weights{Passing: passing, Warning: warning}
	}
}

func (c *catalog) remove(service string) {
	c.edit(func() {
		var kept []wire.CheckServiceNode
		for _, in := range c.instances {
			if in.Service.Service != service {
				kept = append(kept, in)
			}
		}
		c.instances = kept
	})
}

func (c *catalog) locked(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

func (c *catalog) calledMethods() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]string(nil), c.calls...)
}

// lookupCount leaves out blocking queries, which begin in the background at any time.
func (c *catalog) lookupCount() (n int) {
	c.locked(func() { n = c.lookups })
	return n
}

func (c *catalog) State() State {
	if !c.server {
		return nil
	}
	return c
}

// Rights implements State.
func (c *catalog) Rights() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return uint64(len(c.rights))
}

func (c *catalog) LastContact() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastContact
}

func (c *catalog) ReadyForConsistentReads() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leading
}

func (c *catalog) Service(name, tag string) ([]wire.CheckServiceNode, []<-chan struct{}, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.serviceLocked(name, tag), []<-chan struct{}{c.changed}, nil
}

func (c *catalog) serviceLocked(name, tag string) (out []wire.CheckServiceNode) {
	if c.rights == "nothing" {
		return nil
	}
	for _, in := range c.instances {
		fits := tag == ""
		for _, t := range in.Service.Tags {
			fits = fits || strings.EqualFold(t, tag)
		}
		if fits && strings.EqualFold(in.Service.Service, name) {
			out = append(out, in)
		}
	}
	return out
}

func (c *catalog) Node(name string) (*wire.Node, []<-chan struct{}, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodeLocked(name), []<-chan struct{}{c.changed}, nil
}

func (c *catalog) HasNodesBelow(name string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.belowLocked(name) != nil
}

func (c *catalog) belowLocked(name string) (found []string) {
	for _, n := range c.nodes {
		if strings.HasSuffix(strings.ToLower(n.Node), "."+name) {
			found = append(found, n.Node)
		}
	}
	return found
}

func (c *catalog) nodeLocked(name string) *wire.Node {
	for _, n := range c.nodes {
		if strings.EqualFold(n.Node, name) {
			return n
		}
	}
	return nil
}

func (c *catalog) Owners(addr netip.Addr) (node string, services []string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	node, services = c.ownersLocked(addr.String())
	return node, services, nil
}

func (c *catalog) ownersLocked(addr string) (node string, services []string) {
	for _, n := range c.nodes {
		if n.Address == addr {
			return n.Node, nil
		}
	}
	for _, in := range c.instances {
		if in.Service.Address == addr {
			services = append(services, in.Service.Service)
		}
	}
	return "", services
}

func (c *catalog) RPC(ctx context.Context, method string, args, reply any) error {
	req := args.(wire.ReadRequest)
	o := req.Options()
	c.mu.Lock()
	c.calls = append(c.calls, method)
	if o.MinQueryIndex == 0 {
		c.lookups++
	}
	stall := c.stall
	c.mu.Unlock()
	if stall != nil {
		select {
		case <-stall:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for {
		c.mu.Lock()
		changed, index := c.changed, c.index
		err := c.fail
		if c.consulServers && method == "Catalog.AddressOwners" {
			err = rpc.RemoteError("rpc error making call: rpc: can't find method " + method)
		}
		c.mu.Unlock()
		if err != nil {
			return err
		}
		if index > o.MinQueryIndex {
			break
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	dc := req.RequestDatacenter()
	c.mu.Lock()
	defer c.mu.Unlock()
	if dc != "" && dc != "dc1" && dc != "dc2" {
		return rpc.RemoteError("rpc error making call: No path to datacenter")
	}
	meta := wire.QueryMeta{Index: c.index, KnownLeader: true}
	if o.AllowStale {
		meta.LastContact = c.lastContact
	}
	switch r := reply.(type) {
	case *[]string:
		*r = []string{"dc1", "dc2"}
	case *wire.IndexedCheckServiceNodes:
		req := args.(*wire.ServiceSpecificRequest)
		tag := ""
		if req.TagFilter {
			tag = req.ServiceTags[0]
		}
		if r.QueryMeta = meta; !c.consulServers {
			r.Epoch = uint64(len(c.rights)) // differs with the rights
		}
		if c.consulServers || !req.IndexOnly {
			r.Nodes = c.serviceLocked(req.ServiceName, tag)
		}
		if o.MinQueryIndex == 0 {
			c.sent += len(r.Nodes)
		}
	case *wire.IndexedNodeServices:
		if n := c.nodeLocked(args.(*wire.NodeSpecificRequest).Node); n != nil {
			r.NodeServices = &wire.NodeServices{Node: n}
		} else if !c.consulServers {
			r.Below = c.belowLocked(args.(*wire.NodeSpecificRequest).Node)
		}
		r.QueryMeta = meta
	case *wire.IndexedNodes:
		addr := strings.Trim(strings.TrimPrefix(o.Filter, "Address == "), `"`)
		for _, n := range c.nodes {
			if n.Address == addr {
				r.Nodes = append(r.Nodes, n)
			}
		}
		r.QueryMeta = meta
	case *wire.PreparedQueryExecuteResponse:
		c.executed = args.(*wire.PreparedQueryExecuteRequest)
		found := c.queries[c.executed.QueryIDOrName]
		if found == nil {
			return rpc.RemoteError("rpc error making call: Query not found")
		}
		*r = *found
		r.Nodes = r.Nodes[:min(len(r.Nodes), c.executed.Limit)]
		c.sent += len(r.Nodes)
		r.QueryMeta = meta
	case *wire.AddressOwners:
		r.Node, r.Services = c.ownersLocked(args.(*wire.ServiceSpecificRequest).ServiceAddress)
		r.QueryMeta = meta
	case *wire.IndexedServiceNodes:
		for _, in := range c.instances {
			if in.Service.Address == args.(*wire.ServiceSpecificRequest).ServiceAddress {
				r.ServiceNodes = append(r.ServiceNodes, &wire.ServiceNode{ServiceName: in.Service.Service})
			}
		}
		r.QueryMeta = meta
	}
	return nil
}

// defaults returns the settings for an empty dns_config.
func defaults() Settings {
	return Settings{
		AllowStale: true, MaxStale: 87600 * time.Hour, UDPAnswerLimit: 3, NodeMetaTXT: true,
		SOA: SOA{3600, 600, 86400, 0}, RecursorTimeout: 2 * time.Second,
	}
}

// running is a server that listens on a free port.
type running struct {
	*Server
	t        testing.TB
	addr     string
	listener *Listener
}

// start runs a server until the test ends.
func start(t testing.TB, c *catalog, edit func(*Config)) *running {
	t.Helper()
	l, err := Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	cfg := Config{
		Source: c, Datacenter: "dc1", Domain: "consul.", Settings: defaults(),
		Listening: []netip.AddrPort{l.Addr()}, Log: hclog.New(&hclog.LoggerOptions{Output: testLog{t}}),
	}
	if edit != nil {
		edit(&cfg)
	}
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	tasks.Go(func() { s.Run(ctx) })
	tasks.Go(func() {
		if err := s.Serve(ctx, l); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() { cancel(); tasks.Wait() })
	return &running{s, t, l.Addr().String(), l}
}

type testLog struct{ t testing.TB }

func (l testLog) Write(b []byte) (int, error) {
	l.t.Logf("%s", strings.TrimSpace(string(b)))
	return len(b), nil
}

func question(name string, qtype uint16) *dns.Msg {
	m := new(dns.Msg)
	m.SetQuestion(name, qtype)
	return m
}

func withEDNS(m *dns.Msg, size uint16, options ...dns.EDNS0) *dns.Msg {
	m.SetEdns0(size, false)
	m.IsEdns0().Option = options
	return m
}

// ask sends a question and returns the answer.
func (r *running) ask(m *dns.Msg, network string) *dns.Msg {
	r.t.Helper()
	c := &dns.Client{Net: network, Timeout: 20 * time.Second}
	answer, _, err := c.Exchange(m, r.addr)
	if err != nil {
		r.t.Fatalf("%s: %v", m.Question[0].Name, err)
	}
	return answer
}

func (r *running) get(name string, qtype uint16) *dns.Msg {
	r.t.Helper()
	return r.ask(question(name, qtype), "udp")
}

// texts returns the records as text, without TTL and class. It leaves out the OPT record.
func texts(list []dns.RR) []string {
	var out []string
	for _, rr := range list {
		f := strings.Fields(rr.String())
		if rr.Header().Rrtype == dns.TypeOPT {
			continue
		}
		out = append(out, f[0]+" "+strings.Join(f[3:], " "))
	}
	return out
}

package server

import (
	"math"
	"net/netip"
	"slices"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// View gives the DNS server direct access to the state, as far as a token permits it. It implements dns.State.
type View struct {
	s      *Server
	caller *acl.Caller // nil if this server's state must not be used, or if only other servers can resolve the token
}

// ViewFor returns the view for the holder of a token. While another server (the relay) answers stale reads, because this one lags
// behind the leader or is cut off from it, the view's Rights are 0.
func (s *Server) ViewFor(secret string) View {
	if relayAddr, _ := s.calls.Relay(); relayAddr != "" {
		return View{s: s}
	}
	return View{s, s.Known(secret)}
}

// Rights implements dns.State. It returns a number that changes when the rights of the token do (acl.Caller.Stamp). 0 tells the DNS
// server to ask the servers instead of reading this view.
func (v View) Rights() uint64 {
	if v.caller == nil {
		return 0
	}
	return v.caller.Stamp()
}

func (v View) maySeeNode(name string) bool { return v.caller.May(acl.Node, name, acl.Read) }

func (v View) maySeeService(name string) bool {
	return v.caller.May(acl.Service, name, acl.Read)
}

// read runs a query of the store and returns the channels that signal a change of its
// result.
func read[T any](s *state.Store, query func(state.WatchSet) (uint64, T)) (T, []<-chan struct{}) {
	ws := state.NewWatchSet()
	ws.Add(s.AbandonCh())
	_, found := query(ws)
	return found, ws.Channels()
}

// LastContact implements dns.State. It returns the maximum duration until the state has caught up after a start,
// because the age of the state is unknown until then.
func (v View) LastContact() time.Duration {
	if !v.s.Raft.CaughtUp() {
		return math.MaxInt64
	}
	return v.s.Raft.Age()
}

// ReadyForConsistentReads implements dns.State.
func (v View) ReadyForConsistentReads() bool {
	return v.s.Raft.ReadyForConsistentReads() && v.s.Raft.HoldsLease()
}

// Service implements dns.State.
func (v View) Service(name, tag string) ([]wire.CheckServiceNode, []<-chan struct{}, error) {
	s := v.s.State()
	var tags []string
	if tag != "" {
		tags = []string{tag}
	}
	instances, watch := read(s, func(ws state.WatchSet) (uint64, []wire.CheckServiceNode) {
		return s.CheckServiceNodes(ws, name, tags, nil)
	})
	if v.caller.SeesAll(acl.Node, acl.Service) {
		return instances, watch, nil
	}
	var visible []wire.CheckServiceNode // a new list, because the state may share its list with other readers
	for _, instance := range instances {
		if v.maySeeNode(instance.Node.Node) && v.maySeeService(instance.Service.Service) {
			visible = append(visible, instance)
		}
	}
	return visible, watch, nil
}

// Node implements dns.State.
func (v View) Node(name string) (*wire.Node, []<-chan struct{}, error) {
	s := v.s.State()
	node, watch := read(s, func(ws state.WatchSet) (uint64, *wire.Node) { return s.Node(ws, name) })
	if node != nil && !v.maySeeNode(node.Node) {
		node = nil
	}
	return node, watch, nil
}

// HasNodesBelow implements dns.State.
func (v View) HasNodesBelow(name string) bool {
	for node := range v.s.State().NodesBelow(name) {
		if v.maySeeNode(node) {
			return true
		}
	}
	return false
}

// Owners implements dns.State.
func (v View) Owners(addr netip.Addr) (string, []string, error) {
	_, node, services := v.s.State().AddressOwners(nil, addr)
	if node != "" && !v.maySeeNode(node) {
		node = ""
	}
	return node, slices.DeleteFunc(slices.Clone(services), func(name string) bool { return !v.maySeeService(name) }), nil
}

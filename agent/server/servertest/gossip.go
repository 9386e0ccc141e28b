package servertest

import (
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/rpc/wire"
)

// GossipPool is a simulated gossip pool. The test sets its members.
type GossipPool struct {
	members.List

	Mu          sync.Mutex
	members     map[string]serf.Member
	subscribers []chan serf.Event
	Fired       []string // the user events that were sent, each as name=payload
	listReads   int      // how often the members were read
	Forced      []string // the nodes for which ForceLeave was called
}

func NewGossipPool() *GossipPool {
	p := &GossipPool{members: map[string]serf.Member{}}
	p.List = p.list
	return p
}

func (p *GossipPool) list() []serf.Member {
	p.Mu.Lock()
	defer p.Mu.Unlock()
	p.listReads++
	return slices.Collect(maps.Values(p.members))
}

// MembersNamed returns the members with this name, ignoring case. Passes does not count these calls, because the leader makes
// one for each member.
func (p *GossipPool) MembersNamed(name string) (found []serf.Member) {
	p.Mu.Lock()
	defer p.Mu.Unlock()
	for other := range p.members {
		if wire.SameName(other, name) {
			found = append(found, p.members[other])
		}
	}
	return found
}

func (p *GossipPool) ForceLeave(node string) error {
	p.Mu.Lock()
	m, ok := p.members[node]
	p.Forced = append(p.Forced, node)
	p.Mu.Unlock()
	if !ok {
		return errors.New("no such member")
	}
	m.Status = serf.StatusLeft
	p.Set(m, serf.EventMemberLeave)
	return nil
}

func (p *GossipPool) UserEvent(name string, payload []byte) error {
	p.Mu.Lock()
	defer p.Mu.Unlock()
	p.Fired = append(p.Fired, name+"="+string(payload))
	return nil
}

func (p *GossipPool) Subscribe() (<-chan serf.Event, func()) {
	ch := make(chan serf.Event, 100)
	p.Mu.Lock()
	defer p.Mu.Unlock()
	p.subscribers = append(p.subscribers, ch)
	return ch, func() {}
}

// Set adds or replaces the member m, and sends an event to the subscribers. The test may
// change m afterwards.
func (p *GossipPool) Set(m serf.Member, e serf.EventType) {
	m.Tags = maps.Clone(m.Tags)
	p.Know(m)
	p.Tell(m, e)
}

// Know adds or replaces a member without an event.
func (p *GossipPool) Know(m serf.Member) {
	p.Mu.Lock()
	defer p.Mu.Unlock()
	p.members[m.Name] = m
}

// Tell sends an event about m to the subscribers, without changing the members. A full subscriber loses the event.
func (p *GossipPool) Tell(m serf.Member, e serf.EventType) {
	p.Mu.Lock()
	defer p.Mu.Unlock()
	for _, ch := range p.subscribers {
		select {
		case ch <- serf.MemberEvent{Type: e, Members: []serf.Member{m}}:
		default:
		}
	}
}

// Forget removes a member without an event, as a restart does.
func (p *GossipPool) Forget(name string) {
	p.Mu.Lock()
	defer p.Mu.Unlock()
	delete(p.members, name)
}

// Reap removes a member with an event, as gossip does after the reconnect timeout.
func (p *GossipPool) Reap(m serf.Member) {
	p.Forget(m.Name)
	p.Tell(m, serf.EventMemberReap)
}

// Passes returns how often the list of all members was read.
func (p *GossipPool) Passes() int {
	p.Mu.Lock()
	defer p.Mu.Unlock()
	return p.listReads
}

// Client returns a live client agent of dc1, as a member of the LAN pool.
func Client(name, ip string) serf.Member {
	return serf.Member{Name: name, Addr: net.ParseIP(ip), Status: serf.StatusAlive, Tags: map[string]string{
		"role": "node", "dc": "dc1", "id": "id-of-" + name, "vsn": "2", "build": "1.2.3:abcd",
	}}
}

// ServerMember returns a live Lictor server of dc1, as a member of the LAN pool. addr is the address of its RPC port.
func ServerMember(name, id, addr string) serf.Member {
	ap := netip.MustParseAddrPort(addr)
	m := Client(name, ap.Addr().String())
	m.Tags["role"], m.Tags["id"], m.Tags["port"] = "consul", id, strconv.Itoa(int(ap.Port()))
	m.Tags["raft_vsn"], m.Tags["build"] = "3", "1.2.3:lictor-0.1.0"
	m.ProtocolMin, m.ProtocolMax, m.ProtocolCur = 1, 5, 2
	return m
}

// Consul returns a server of Consul with the ID of n, as a member of the LAN.
func Consul(n *Node) serf.Member {
	m := ServerMember(n.Raft.ID, n.Raft.ID, n.Raft.Addr)
	m.Tags["build"] = "1.21.4:deadbeef"
	return m
}

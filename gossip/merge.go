package gossip

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/internal/limit/loglimit"
	"lictor/tlsutil"
)

// mergeRules refuses members that do not belong in the pool. Serf calls it for every
// exchange of state during a join, and for every message that announces a member. Agents
// of Consul use the same error texts.
type mergeRules struct {
	kind     Kind
	dc       string
	peer     string         // the other datacenter, if the pool is a network area
	id, name string         // the node ID and the member name of this node
	addr     netip.AddrPort // the address that this node announces
	log      hclog.Logger
	limit    *loglimit.Limiter
	faults   *faultTable // records the last failure with each peer
	joining  func() bool // reports whether Join is running; its caller then reports the failures
	// membersWithID returns the members of the pool that have the given node ID.
	membersWithID func(id string) []serf.Member
}

// NotifyMerge implements serf.MergeDelegate.
func (r *mergeRules) NotifyMerge(members []*serf.Member) error {
	checkedByID := map[string]*serf.Member{}
	for _, m := range members {
		if m.Status == serf.StatusLeft {
			continue
		}
		if err := r.check(m, checkedByID); err != nil {
			r.faults.record(tlsutil.Incoming, addrPort(m).Addr(), m.Name, refusal{text: oneLine(err.Error()), unfit: true})
			if !r.joining() && r.limit.Allow("member", m.Addr.String()) {
				r.log.Warn("member refused", "member", m.Name, "addr", m.Addr.String(), "reason", err)
			}
			return err
		}
	}
	return nil
}

// check returns an error if m does not belong in the pool. checkedByID has the members of the same message that were
// checked before.
func (r *mergeRules) check(m *serf.Member, checkedByID map[string]*serf.Member) error {
	if err := r.checkRoleAndDatacenter(m); err != nil {
		return err
	}
	return r.checkNodeID(m, checkedByID)
}

// checkRoleAndDatacenter returns an error if the tags of m do not fit the kind of pool. As in Consul, the role of a server is
// "consul", and the role of a client is "node".
func (r *mergeRules) checkRoleAndDatacenter(m *serf.Member) error {
	role, dc := m.Tags["role"], m.Tags["dc"]
	if r.kind == LAN {
		if role != "consul" && role != "node" {
			return fmt.Errorf("Member '%.128s' is not an agent of this kind (role tag %.32q)", m.Name, role)
		}
		if dc != r.dc {
			return fmt.Errorf("Member '%.128s' part of wrong datacenter '%.128s'; expected '%s'", m.Name, dc, r.dc)
		}
		return nil
	}
	if role != "consul" || dc == "" || m.Tags["port"] == "" {
		return fmt.Errorf("Member '%.128s' is not a server", m.Name)
	}
	if r.kind == Area && !strings.EqualFold(dc, r.dc) && !strings.EqualFold(dc, r.peer) {
		return fmt.Errorf("Member '%.128s' is in datacenter '%.128s', but this network area links %s and %s", m.Name, dc, r.dc, r.peer)
	}
	return nil
}

// checkNodeID returns an error if another agent has the node ID of m. It also records m in checkedByID.
func (r *mergeRules) checkNodeID(m *serf.Member, checkedByID map[string]*serf.Member) error {
	id := m.Tags["id"]
	if id == "" {
		return nil
	}
	// Compare m with this agent, then with the other members of the same message, and then with the members of the pool.
	if id == r.id && m.Name != r.name && addrPort(m) != r.addr {
		return duplicateIDError(m, id, r.name, "this agent's ID")
	}
	if other, ok := checkedByID[id]; ok && areDifferentAgents(m, other) {
		return duplicateIDError(m, id, other.Name, fmt.Sprintf("member '%.128s'", other.Name))
	}
	checkedByID[id] = m
	for _, other := range r.membersWithID(id) {
		if other.Status == serf.StatusAlive && areDifferentAgents(m, &other) {
			return duplicateIDError(m, id, other.Name, fmt.Sprintf("member '%.128s'", other.Name))
		}
	}
	return nil
}

// conflictingID is a part of the text of duplicateIDError. memberlist keeps only the text of an error.
const conflictingID = "has conflicting node ID"

// duplicateIDError returns the error for a node ID that two agents have. That happens when a machine is cloned with its
// data directory. It also happens for a few seconds when an agent is killed, and returns with a new name and address.
func duplicateIDError(m *serf.Member, id, otherName, other string) error {
	// A server has one ID in both of its pools, and its name in the WAN pool ends with the datacenter.
	if suffix := "." + m.Tags["dc"]; isServer(*m) && (m.Name == otherName+suffix || m.Name+suffix == otherName) {
		return fmt.Errorf("Member '%.128s' is in the other pool of that server, so a join has mixed up LAN and WAN: %s", m.Name, adviceGossipPort)
	}
	return fmt.Errorf("Member '%.128s' %s '%.64s' with %s: a renamed agent joins once its old name has failed. "+
		"If both keep running, restart the copy with an empty data_dir and without node_id", m.Name, conflictingID, id, other)
}

// areDifferentAgents reports whether two members with the same node ID are different agents. At the
// same address they are one agent that was renamed.
func areDifferentAgents(a, b *serf.Member) bool {
	return a.Name != b.Name && addrPort(a) != addrPort(b)
}

func addrPort(m *serf.Member) netip.AddrPort {
	addr, _ := netip.AddrFromSlice(m.Addr)
	return netip.AddrPortFrom(addr.Unmap(), m.Port)
}

// acceptedCache remembers what each live member has announced. memberlist receives the same announcement many times.
// Without the cache, Serf would decode the same tags each time, and mergeRules would check them again. acceptedCache is
// memberlist's alive and merge delegate, and passes only changed announcements on to Serf's delegates.
//
// memberlist's events fill the cache: see indexingDelegate. A member that fails or leaves is removed, because another
// member may take its node ID.
type acceptedCache struct {
	alive memberlist.AliveDelegate
	merge memberlist.MergeDelegate

	mu    sync.Mutex              // guards nodes
	nodes map[string]announcement // by name
}

// announcement is everything about a member that mergeRules looks at.
type announcement struct {
	addr netip.AddrPort
	tags []byte // memberlist.Node.Meta, which memberlist never changes in place
}

// NotifyAlive implements memberlist.AliveDelegate.
func (a *acceptedCache) NotifyAlive(n *memberlist.Node) error {
	if a.isUnchanged(n) {
		return nil
	}
	return a.alive.NotifyAlive(n)
}

// NotifyMerge implements memberlist.MergeDelegate. A dead node is no reason to refuse a list, because memberlist does not add it. Serf
// does not tell mergeRules which nodes are dead, so they are left out here.
func (a *acceptedCache) NotifyMerge(nodes []*memberlist.Node) error {
	changed := slices.DeleteFunc(slices.Clone(nodes), func(n *memberlist.Node) bool { return n.State == memberlist.StateDead || a.isUnchanged(n) })
	if len(changed) == 0 {
		return nil
	}
	return a.merge.NotifyMerge(changed)
}

// isUnchanged reports whether n is a live member, and announces the same as before.
func (a *acceptedCache) isUnchanged(n *memberlist.Node) bool {
	last, isAlive := a.find(n.Name)
	return isAlive && last.addr == nodeAddr(n.Addr, n.Port) && bytes.Equal(last.tags, n.Meta)
}

func (a *acceptedCache) find(name string) (last announcement, isAlive bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	last, isAlive = a.nodes[name]
	return last, isAlive
}

func (a *acceptedCache) add(n *memberlist.Node) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.nodes == nil {
		a.nodes = map[string]announcement{}
	}
	a.nodes[n.Name] = announcement{nodeAddr(n.Addr, n.Port), n.Meta}
}

func (a *acceptedCache) remove(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.nodes, name)
}

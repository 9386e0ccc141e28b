package gossip

import (
	"fmt"
	"net/netip"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/loglimit"
)

// mergeRules refuses members that do not belong in the pool. Serf calls it for every
// exchange of state during a join, and for every message that announces a member. Agents
// of Consul use the same error texts.
type mergeRules struct {
	kind     Kind
	dc       string
	peer     string         // see Config.Peer
	id, name string         // this node's
	addr     netip.AddrPort // what this node announces
	log      hclog.Logger
	limit    *loglimit.Limiter
	troubles *troubles
	joining  func() bool // whether a Join runs, whose caller says what failed
	// known returns the members of the pool, nil while it starts.
	known func() []serf.Member

	accepted accepted

	mu     sync.Mutex       // guards owners
	owners map[string]owner // all members are in it
}

// owner is the member that was last accepted with a node ID. A member is compared with all others
// only if another one has owned its ID.
type owner struct {
	name string
	addr netip.AddrPort
}

// maxOwners limits how many IDs of former members are remembered, because members choose them themselves.
const maxOwners = 1 << 16

// NotifyMerge implements serf.MergeDelegate.
func (r *mergeRules) NotifyMerge(members []*serf.Member) error {
	ids := map[string]*serf.Member{}
	for _, m := range members {
		if m.Status == serf.StatusLeft {
			continue
		}
		if err := r.check(m, ids); err != nil {
			r.troubles.note(Trouble{Peer: addrPort(m).Addr(), Name: m.Name, Reason: oneLine(err.Error()), Unfit: true})
			if !r.joining() && r.limit.Allow("member", m.Addr.String()) {
				r.log.Warn("member refused", "member", m.Name, "addr", m.Addr.String(), "reason", err)
			}
			return err
		}
	}
	return nil
}

func (r *mergeRules) check(m *serf.Member, ids map[string]*serf.Member) error {
	role, dc, id := m.Tags["role"], m.Tags["dc"], m.Tags["id"]
	if r.kind != LAN {
		if role != "consul" || dc == "" || m.Tags["port"] == "" {
			return fmt.Errorf("Member '%.128s' is not a server", m.Name)
		}
		if r.kind == Area && !strings.EqualFold(dc, r.dc) && !strings.EqualFold(dc, r.peer) {
			return fmt.Errorf("Member '%.128s' is in datacenter '%.128s', but this network area links %s and %s", m.Name, dc, r.dc, r.peer)
		}
	} else {
		if role != "consul" && role != "node" {
			return fmt.Errorf("Member '%.128s' is not an agent of this kind (role tag %.32q)", m.Name, role)
		}
		if dc != r.dc {
			return fmt.Errorf("Member '%.128s' part of wrong datacenter '%.128s'; expected '%s'", m.Name, dc, r.dc)
		}
	}
	if id == "" {
		return nil
	}
	if id == r.id && m.Name != r.name && addrPort(m) != r.addr {
		return conflicting(m, id, "this agent's ID")
	}
	if other, ok := ids[id]; ok && conflict(m, other) {
		return conflicting(m, id, fmt.Sprintf("member '%.128s'", other.Name))
	}
	ids[id] = m
	now := owner{m.Name, addrPort(m)}
	r.mu.Lock()
	last, known := r.owners[id]
	r.mu.Unlock()
	if last == now {
		return nil
	}
	if known {
		for _, k := range r.known() {
			if k.Tags["id"] == id && k.Status == serf.StatusAlive && conflict(m, &k) {
				return conflicting(m, id, fmt.Sprintf("member '%.128s'", k.Name))
			}
		}
		r.accepted.forget() // the last owner must not come back
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.owners == nil || len(r.owners) >= maxOwners {
		r.owners = ownersOf(r.known())
		r.accepted.forget()
	}
	r.owners[id] = now
	return nil
}

// ownersOf returns the owner of each ID. If several members have the same ID, one that is alive owns it.
func ownersOf(members []serf.Member) map[string]owner {
	owners := map[string]owner{}
	for _, alive := range []bool{false, true} {
		for _, m := range members {
			if (m.Status == serf.StatusAlive) == alive {
				owners[m.Tags["id"]] = owner{m.Name, addrPort(&m)}
			}
		}
	}
	return owners
}

// conflicting is the error for a node ID that two agents have, which happens when a machine
// is copied with its data directory.
func conflicting(m *serf.Member, id, other string) error {
	return fmt.Errorf("Member '%.128s' has conflicting node ID '%.64s' with %s: delete data_dir/node-id on one of the two machines and restart its agent", m.Name, id, other)
}

// conflict reports whether two members with the same node ID are different agents. At the
// same address they are one agent that was renamed.
func conflict(a, b *serf.Member) bool { return a.Name != b.Name && addrPort(a) != addrPort(b) }

func addrPort(m *serf.Member) netip.AddrPort {
	addr, _ := netip.AddrFromSlice(m.Addr)
	return netip.AddrPortFrom(addr.Unmap(), m.Port)
}

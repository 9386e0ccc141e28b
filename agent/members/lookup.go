package members

import (
	"net/netip"
	"slices"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
)

// Lookup finds the members of a gossip pool, whatever their status. *gossip.Pool implements it. The caller may change
// the slices.
type Lookup interface {
	// Members returns a copy of all members, which can be thousands. Prefer the other methods: in a *gossip.Pool, their cost does not
	// grow with the number of members.
	Members() []serf.Member
	// ServerMembers returns the members whose gossip tags have the role of a server.
	ServerMembers() []serf.Member
	// MembersNamed returns the members that have the given name, ignoring case.
	MembersNamed(name string) []serf.Member
	// MembersAt returns the members whose advertised gossip address is addr.
	MembersAt(addr netip.Addr) []serf.Member
	// MembersCallingFrom returns the members that announce addr as a source address of their RPC calls. A member announces such an
	// address only if it differs from the advertised one, as it does behind NAT: see CallerAddrs.
	MembersCallingFrom(addr netip.Addr) []serf.Member
	// CountMembers returns how many members have one of the statuses.
	CountMembers(statuses ...serf.MemberStatus) int
}

// List turns a function that returns all members into a Lookup. Each method calls the function and scans the whole result, so
// List suits only small pools, such as those in tests.
type List func() []serf.Member

func (l List) where(matches func(serf.Member) bool) (found []serf.Member) {
	for _, m := range l() {
		if matches(m) {
			found = append(found, m)
		}
	}
	return found
}

// Members implements Lookup.
func (l List) Members() []serf.Member { return slices.Clone(l()) }

// ServerMembers implements Lookup.
func (l List) ServerMembers() []serf.Member {
	return l.where(func(m serf.Member) bool { return m.Tags["role"] == RoleServer })
}

// MembersNamed implements Lookup.
func (l List) MembersNamed(name string) []serf.Member {
	return l.where(func(m serf.Member) bool { return wire.SameName(m.Name, name) })
}

// MembersAt implements Lookup.
func (l List) MembersAt(addr netip.Addr) []serf.Member {
	return l.where(func(m serf.Member) bool { return HasAddr(&m, addr) })
}

// MembersCallingFrom implements Lookup.
func (l List) MembersCallingFrom(addr netip.Addr) []serf.Member {
	return l.where(func(m serf.Member) bool { return slices.Contains(CallerAddrs(m.Tags), addr.Unmap()) })
}

// CountMembers implements Lookup.
func (l List) CountMembers(statuses ...serf.MemberStatus) int {
	return len(l.where(func(m serf.Member) bool { return slices.Contains(statuses, m.Status) }))
}

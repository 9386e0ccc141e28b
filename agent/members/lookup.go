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
	// Members copies all members, which can be thousands. The cost of the other methods does not grow with the pool.
	Members() []serf.Member
	// ServerMembers returns the members that say that they are servers.
	ServerMembers() []serf.Member
	// MembersNamed returns the members with a name. Upper and lower case do not matter.
	MembersNamed(name string) []serf.Member
	// MembersAt returns the members that advertise an address.
	MembersAt(addr netip.Addr) []serf.Member
	// MembersCallingFrom returns the members that have an address among their CallerAddrs.
	MembersCallingFrom(addr netip.Addr) []serf.Member
	// CountMembers returns how many members have one of the statuses.
	CountMembers(statuses ...serf.MemberStatus) int
}

// List is a Lookup that searches all members which the function returns. It is for short lists, as tests have them.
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

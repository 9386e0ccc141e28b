package members

import (
	"net/netip"
	"slices"
	"strconv"

	"github.com/hashicorp/serf/serf"

	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/version"
)

// Member is a member of a gossip pool. In the WAN pool its name ends in ".DATACENTER".
type Member struct {
	serf.Member
	Tags // the parsed tags; the raw map is Member.Tags of the embedded serf.Member
	// RPCAddr is the address of a server's RPC port. It is zero for other members, and if a
	// tag that every server has is missing or invalid.
	RPCAddr netip.AddrPort
}

// Parse reads the tags of a member.
func Parse(m serf.Member) Member {
	return Member{Member: m, Tags: ParseTags(m.Tags), RPCAddr: rpcAddr(m)}
}

// rpcAddr returns the address of a server's RPC port. It returns the zero value if m lacks the tags of a server.
func rpcAddr(m serf.Member) netip.AddrPort {
	if m.Tags["role"] != RoleServer {
		return netip.AddrPort{}
	}
	addr, hasAddr := netip.AddrFromSlice(m.Addr)
	port := parsePort(m.Tags["port"])
	_, protocolErr := strconv.Atoi(m.Tags["vsn"])
	hasServerTags := protocolErr == nil && m.Tags["dc"] != "" && m.Tags["build"] != "" && port != 0
	if !hasAddr || !hasServerTags {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(addr.Unmap(), port)
}

// ServerAddr returns the RPC address of the server with this node ID, or "" unless it is alive or leaving. It runs for each Raft message,
// so it reads only the tags that it needs.
func ServerAddr(members []serf.Member, id string) string {
	for _, m := range members {
		if m.Tags["id"] != id || !answers(m.Status) {
			continue
		}
		if addr := rpcAddr(m); addr.IsValid() {
			return addr.String()
		}
	}
	return ""
}

// Servers returns the members that have an RPCAddr, in the same order.
func Servers(members []serf.Member) []Member {
	var out []Member
	for _, m := range members {
		if m.Tags["role"] != RoleServer {
			continue // saves time, because most members are clients
		}
		if s := Parse(m); s.RPCAddr.IsValid() {
			out = append(out, s)
		}
	}
	return out
}

// Live returns the members that are alive. It modifies list in place.
func Live(list []serf.Member) []serf.Member {
	return slices.DeleteFunc(list, func(m serf.Member) bool { return m.Status != serf.StatusAlive })
}

// Named returns the member with a name, or nil. Upper and lower case do not matter.
func Named(list []serf.Member, name string) *serf.Member {
	i := slices.IndexFunc(list, func(m serf.Member) bool { return wire.SameName(m.Name, name) })
	if i < 0 {
		return nil
	}
	return &list[i]
}

// HaveConsul reports whether a server among the members runs Consul.
func HaveConsul(members []serf.Member) bool {
	return slices.ContainsFunc(Servers(members), func(m Member) bool { return !m.IsLictor() })
}

// TakeWriteIDs reports whether all running servers of dc among the members know write IDs.
func TakeWriteIDs(members []serf.Member, dc string) bool {
	return !slices.ContainsFunc(members, func(m serf.Member) bool {
		lacksIDs := m.Tags[writeIDsTag] != "1" && answers(m.Status) && wire.SameName(m.Tags["dc"], dc)
		return lacksIDs && Parse(m).RPCAddr.IsValid() // Parse comes last, because it is slow
	})
}

// TakeExactChecks reports whether all these servers announce Tags.ExactChecks. A failed server counts, because it applies the log when
// it is back.
func TakeExactChecks(servers []serf.Member) bool {
	return !slices.ContainsFunc(servers, func(m serf.Member) bool { return m.Tags[exactChecksTag] != "1" && m.Status != serf.StatusLeft })
}

// HasAddr returns whether the member advertises ip.
func HasAddr(m *serf.Member, ip netip.Addr) bool {
	addr, ok := netip.AddrFromSlice(m.Addr)
	return ok && addr.Unmap() == ip.Unmap()
}

// CallsFrom reports whether ip is the member's advertised address, or another address that it announces as a source of its RPC calls.
func CallsFrom(m *serf.Member, ip netip.Addr) bool {
	return HasAddr(m, ip) || slices.Contains(CallerAddrs(m.Tags), ip.Unmap())
}

// IsLictor returns whether the member runs Lictor, and not Consul.
func (m Member) IsLictor() bool { return version.OfMember(m.Build) != "" }

// PreVote reports whether the server supports Raft's pre-vote. Consul's servers do from release 1.20 on.
func (m Member) PreVote() bool { return m.IsLictor() || m.hasReleaseAtLeast("1.20") }

// StreamsAll reports whether Lictor can decode everything that this server sends in a gRPC stream of service health. Consul has
// services with several ports from release 1.22 on, and their encoding in a stream is not documented.
func (m Member) StreamsAll() bool { return m.IsLictor() || !m.hasReleaseAtLeast("1.22") }

// hasReleaseAtLeast reports whether the member announces this release or a later one. An announced release that cannot be parsed
// counts as the latest.
func (m Member) hasReleaseAtLeast(release string) bool {
	return m.Release() == "" || version.Compare(m.Build, release) >= 0
}

// Alive returns whether the member is alive according to gossip.
func (m Member) Alive() bool { return m.Status == serf.StatusAlive }

// Answers returns whether the member can be called. One that is leaving still answers.
func (m Member) Answers() bool { return answers(m.Status) }

func answers(s serf.MemberStatus) bool { return s == serf.StatusAlive || s == serf.StatusLeaving }

// Target returns a server as the target of an RPC.
func (m Member) Target() rpcclient.Target {
	return rpcclient.Target{Addr: m.RPCAddr.String(), Datacenter: m.Datacenter, Name: m.Name}
}

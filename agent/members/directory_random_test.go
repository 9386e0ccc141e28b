package members_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/rpc"
	"lictor/tlsutil"
)

// caller is what a directory says about an address.
type caller struct {
	name    string
	role    tlsutil.Role
	expired bool // the role is that of a client which has left long ago
}

// allCallers builds the table of all addresses from all members. Later entries count more.
func allCallers(lan, wan []serf.Member, leftLongAgo func(name string) bool) map[netip.Addr]caller {
	local := members.Servers(lan)
	remote := slices.DeleteFunc(members.Servers(wan), func(s members.Member) bool {
		sameAddr := func(l members.Member) bool { return l.RPCAddr == s.RPCAddr && l.Answers() }
		return s.Datacenter == "dc1" || slices.ContainsFunc(local, sameAddr)
	})
	table := map[netip.Addr]caller{}
	for _, s := range remote {
		for _, from := range members.CallerAddrs(s.Member.Tags) {
			if s.Answers() {
				table[from] = caller{name: s.Name, role: tlsutil.RoleRemoteServer}
			}
		}
	}
	for _, s := range remote {
		at := caller{name: s.Name, role: table[s.RPCAddr.Addr()].role}
		if s.Answers() {
			at.role = tlsutil.RoleRemoteServer
		}
		table[s.RPCAddr.Addr()] = at
	}
	roles := map[string]tlsutil.Role{members.RoleServer: tlsutil.RoleServer, members.RoleClient: tlsutil.RoleClient}
	for _, m := range lan {
		for _, from := range members.CallerAddrs(m.Tags) {
			if members.Parse(m).Answers() && table[from].role != tlsutil.RoleServer {
				table[from] = caller{name: m.Name, role: roles[m.Tags["role"]]}
			}
		}
	}
	for _, m := range lan {
		addr := netip.MustParseAddr(m.Addr.String())
		at, isClient := table[addr], m.Tags["role"] == members.RoleClient
		at.name = m.Name
		switch {
		case isClient && members.Parse(m).Answers():
			at.role, at.expired = tlsutil.RoleClient, false
		case isClient && m.Status == serf.StatusLeft && at.role == tlsutil.RoleNone:
			at.role, at.expired = tlsutil.RoleClient, leftLongAgo(m.Name)
		}
		table[addr] = at
	}
	for _, s := range local {
		if s.Answers() {
			table[s.RPCAddr.Addr()] = caller{name: table[s.RPCAddr.Addr()].name, role: tlsutil.RoleServer}
		}
	}
	return table
}

// withoutCopies fails the test if all members are copied.
type withoutCopies struct {
	members.Lookup
	t *testing.T
}

func (l withoutCopies) Members() []serf.Member {
	l.t.Fatal("all members are copied")
	return nil
}

// Members share a few addresses at random. The directory is refreshed only when a server changes.
func TestDirectoryEqualsATableOfAllMembers(t *testing.T) {
	const addrs = 6
	r := rand.New(rand.NewPCG(1, 2))
	addr := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}) }
	random := func(name, role, dc string) serf.Member {
		tags := members.Tags{Role: role, Datacenter: dc, RPCPort: uint16(r.IntN(3))} // a server without a port cannot be called
		tags.SetCallerAddrs([]netip.Addr{addr(r.IntN(addrs)), addr(r.IntN(addrs))}[:r.IntN(3)])
		return member(name, addr(r.IntN(addrs)).String(), serf.StatusAlive+serf.MemberStatus(r.IntN(4)), tags)
	}
	leftLongAgo := func(name string) bool { return name < "lan-3" }
	lan, wan := make(pool, 6), make(pool, 3)
	for i := range lan {
		lan[i] = random(fmt.Sprint("lan-", i), members.RoleClient, "dc1")
	}
	conns := rpc.NewPool(rpc.PoolConfig{})
	defer conns.Close()
	d := members.NewDirectory(members.DirectoryConfig{
		Datacenter: "dc1", LAN: withoutCopies{lan.lookup(), t}, Remote: wan.Members,
		Router: rpc.NewRouter("dc1", conns, rpc.RouterOptions{}), Conns: conns,
		LeftAt: func(name string) time.Time {
			if leftLongAgo(name) {
				return time.Now().Add(-time.Hour)
			}
			return time.Now().Add(time.Hour)
		},
	})
	for step := range 3000 {
		list, prefix, dc, role := lan, "lan-", "dc1", []string{members.RoleServer, members.RoleClient, members.RoleClient}[r.IntN(3)]
		if r.IntN(4) == 0 {
			list, prefix, dc, role = wan, "wan-", fmt.Sprint("dc", 1+r.IntN(3)), members.RoleServer
		}
		i := r.IntN(len(list))
		wasServer := list[i].Tags["role"] == members.RoleServer
		list[i] = random(fmt.Sprint(prefix, i), role, dc)
		if wasServer || role == members.RoleServer {
			d.Refresh()
		}
		table := allCallers(lan, wan, leftLongAgo)
		for i := range addrs {
			want := table[addr(i)]
			if want.expired {
				want.role = tlsutil.RoleNone
			}
			if name, role := d.Name(addr(i)), d.Role(addr(i)); name != want.name || role != want.role {
				t.Fatalf("step %d: %s is %q, %s, want %+v\nLAN: %v\nWAN: %v", step, addr(i), name, role, want, lan, wan)
			}
		}
	}
}

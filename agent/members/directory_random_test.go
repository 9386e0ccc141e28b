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
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/tlsutil"
)

// caller is what a directory says about an address.
type caller struct {
	name  string
	roles tlsutil.Roles
}

// allCallers builds the table of all addresses from all members. An address has the roles of all its members, and the name of the last one.
func allCallers(lan, wan []serf.Member, leftLongAgo func(name string) bool) map[netip.Addr]caller {
	local := members.Servers(lan)
	remote := slices.DeleteFunc(members.Servers(wan), func(s members.Member) bool {
		sameAddr := func(l members.Member) bool { return l.RPCAddr == s.RPCAddr && l.Answers() }
		return s.Datacenter == "dc1" || slices.ContainsFunc(local, sameAddr)
	})
	table := map[netip.Addr]caller{}
	add := func(addr netip.Addr, name string, roles tlsutil.Roles, applies bool) {
		if !applies {
			roles = 0
		}
		table[addr] = caller{name, table[addr].roles | roles}
	}
	for _, s := range remote {
		for _, from := range members.CallerAddrs(s.Member.Tags) {
			if s.Answers() {
				add(from, s.Name, asRemote, true)
			}
		}
	}
	for _, s := range remote {
		add(s.RPCAddr.Addr(), s.Name, asRemote, s.Answers())
	}
	roles := map[string]tlsutil.Roles{members.RoleServer: asServer, members.RoleClient: asClient}
	mayCall := func(m serf.Member) bool {
		isGone := m.Status == serf.StatusLeft && leftLongAgo(m.Name)
		return members.Parse(m).Answers() || m.Tags["role"] == members.RoleClient && !isGone
	}
	for _, m := range lan {
		for _, from := range members.CallerAddrs(m.Tags) {
			name := m.Name
			if table[from].roles&asServer != 0 {
				name = table[from].name
			}
			if mayCall(m) {
				add(from, name, roles[m.Tags["role"]], true)
			}
		}
	}
	for _, m := range lan {
		add(netip.MustParseAddr(m.Addr.String()), m.Name, asClient, m.Tags["role"] == members.RoleClient && mayCall(m))
	}
	for _, s := range local {
		add(s.RPCAddr.Addr(), table[s.RPCAddr.Addr()].name, asServer, s.Answers())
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
	conns := rpcclient.NewPool(rpcclient.PoolConfig{})
	defer conns.Close()
	d := members.NewDirectory(members.DirectoryConfig{
		Datacenter: "dc1", LAN: withoutCopies{lan.lookup(), t}, Remote: wan.Members,
		Router: rpcroute.New("dc1", conns, rpcroute.Options{}), Conns: conns,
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
			if got, want := (caller{d.Name(addr(i)), d.Roles(addr(i))}), table[addr(i)]; got != want {
				t.Fatalf("step %d: %s is %+v, want %+v\nLAN: %v\nWAN: %v", step, addr(i), got, want, lan, wan)
			}
		}
	}
}

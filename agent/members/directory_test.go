package members_test

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/tlsutil"
)

type pool []serf.Member

func (p *pool) Members() []serf.Member { return *p }
func (p *pool) lookup() members.Lookup { return members.List(p.Members) }

func member(name, ip string, status serf.MemberStatus, t members.Tags) serf.Member {
	t.ID, t.Build, t.Protocol = "id-"+name, "1.21.4", "2"
	return serf.Member{Name: name, Addr: net.ParseIP(ip), Status: status, Tags: t.Map()}
}

var (
	asServer = tlsutil.RolesOf(tlsutil.RoleServer)
	asClient = tlsutil.RolesOf(tlsutil.RoleClient)
	asRemote = tlsutil.RolesOf(tlsutil.RoleRemoteServer)
)

func TestDirectory(t *testing.T) {
	server := func(dc string) members.Tags {
		return members.Tags{Role: members.RoleServer, Datacenter: dc, RPCPort: 8300}
	}
	client := members.Tags{Role: members.RoleClient, Datacenter: "dc1"}
	from := func(t members.Tags, ip string) members.Tags { t.CallsFrom = netip.MustParseAddr(ip); return t }
	lan := pool{
		member("me", "10.0.0.1", serf.StatusAlive, server("dc1")), member("s2", "10.0.0.2", serf.StatusLeaving, server("dc1")),
		member("s3", "10.0.0.3", serf.StatusFailed, server("dc1")), member("c4", "10.0.0.4", serf.StatusAlive, client),
		member("c5", "10.0.0.5", serf.StatusFailed, client), member("c11", "10.0.0.11", serf.StatusLeft, client), member("c12", "10.0.0.12", serf.StatusLeft, client),
		// Agents behind NAT, or with a second address. An address has the roles of all members that use it.
		member("c6", "10.0.0.6", serf.StatusAlive, from(client, "10.1.0.1")), member("c7", "10.0.0.7", serf.StatusAlive, from(client, "10.1.0.2")),
		member("s8", "10.0.0.8", serf.StatusFailed, from(server("dc1"), "10.1.0.3")), member("s9", "10.0.0.9", serf.StatusAlive, from(server("dc1"), "10.1.0.1")),
		member("c10", "10.0.0.10", serf.StatusAlive, from(client, "10.0.0.2")),
		{Name: "odd", Addr: []byte{1}, Status: serf.StatusAlive, Tags: client.Map()},
	}
	wan := pool{
		member("me.dc1", "10.0.0.1", serf.StatusAlive, server("dc1")), member("liar.dc2", "10.0.0.2", serf.StatusAlive, server("dc2")),
		member("s1.dc3", "10.3.0.1", serf.StatusAlive, server("dc3")), member("s2.dc3", "10.3.0.2", serf.StatusFailed, server("dc3")),
		member("s1.dc4", "10.4.0.1", serf.StatusFailed, from(server("dc4"), "10.4.1.1")), member("s1.dc5", "10.5.0.1", serf.StatusLeft, server("dc5")),
	}
	behindNAT := server("dc3") // one of its addresses is that of a gateway with a client agent
	behindNAT.SetCallerAddrs([]netip.Addr{netip.MustParseAddr("10.3.1.1"), netip.MustParseAddr("10.0.0.4"), netip.MustParseAddr("2001:db8::1")})
	wan[2].Tags = member("s1.dc3", "", 0, behindNAT).Tags
	conns := rpcclient.NewPool(rpcclient.PoolConfig{})
	t.Cleanup(func() { conns.Close() })
	router := rpcroute.New("dc1", conns, rpcroute.Options{})
	router.SetServers("dc9", []rpcclient.Target{{Addr: "10.9.0.1:8300", Datacenter: "dc9", Name: "s1.dc9"}})
	router.SetServers("dc8", nil)
	d := members.NewDirectory(members.DirectoryConfig{Datacenter: "dc1", NodeID: "id-me", LAN: lan.lookup(), Remote: wan.Members, Router: router, Conns: conns, LeftAt: func(name string) time.Time {
		return map[string]time.Time{"c11": time.Now(), "c12": time.Now().Add(-time.Hour)}[name]
	}})
	if d.Roles(netip.MustParseAddr("10.0.0.1")) != 0 {
		t.Error("it knows a server before the first refresh")
	}
	d.Refresh()
	if got := router.Datacenters(); !slices.Equal(got, []string{"dc1", "dc3"}) {
		t.Errorf("the datacenters are %v, want dc1 and dc3", got)
	}
	if got := router.KnownDatacenters(); !slices.Equal(got, []string{"dc1", "dc3", "dc4"}) {
		t.Errorf("the known datacenters are %v, want also dc4, which is down, but none that has left or was pruned", got)
	}
	for dc, want := range map[string][]rpcclient.Target{
		"dc1": {{Addr: "10.0.0.2:8300", Datacenter: "dc1", Name: "s2"}, {Addr: "10.0.0.9:8300", Datacenter: "dc1", Name: "s9"}},
		"dc3": {{Addr: "10.3.0.1:8300", Datacenter: "dc3", Name: "s1.dc3"}},
	} {
		got := slices.SortedFunc(slices.Values(router.Servers(dc)), func(a, b rpcclient.Target) int { return strings.Compare(a.Name, b.Name) })
		if !slices.Equal(got, want) {
			t.Errorf("servers of %s: %v, want %v", dc, got, want)
		}
	}
	for ip, want := range map[string]struct {
		name  string
		roles tlsutil.Roles
	}{
		"10.0.0.1": {"me", asServer}, "::ffff:10.0.0.2": {"s2", asServer | asClient}, "10.0.0.3": {"s3", 0},
		"10.0.0.4": {"c4", asClient | asRemote}, "10.0.0.5": {"c5", asClient},
		"10.3.0.1": {"s1.dc3", asRemote}, "10.3.0.2": {"s2.dc3", 0}, "10.0.0.99": {"", 0},
		"10.0.0.11": {"c11", asClient}, "10.0.0.12": {"c12", 0}, // they have left, one of them long ago

		"10.1.0.1": {"s9", asServer | asClient}, "10.1.0.2": {"c7", asClient}, "10.1.0.3": {"", 0},
		"10.3.1.1": {"s1.dc3", asRemote}, "2001:db8::1": {"s1.dc3", asRemote}, "10.4.1.1": {"", 0},
	} {
		addr := netip.MustParseAddr(ip)
		if name, roles := d.Name(addr), d.Roles(addr); name != want.name || roles != want.roles {
			t.Errorf("%s is %q, %b, want %q, %b", ip, name, roles, want.name, want.roles)
		}
	}
	if d.Roles(netip.Addr{}) != 0 {
		t.Error("no address has a role")
	}
}

func TestWhoMayRunConsul(t *testing.T) {
	built := func(build, ip string, tags members.Tags) serf.Member {
		m := member(ip, ip, serf.StatusAlive, tags)
		m.Tags["build"] = build
		return m
	}
	client, remote := members.Tags{Role: members.RoleClient, Datacenter: "dc1"}, members.Tags{Role: members.RoleServer, Datacenter: "dc2", RPCPort: 8300}
	lan := pool{built("1.21.4:abc", "10.0.0.1", client), built("0.1.0", "10.0.0.2", client)}
	wan := pool{built("1.21.4:abc", "10.2.0.1", remote), built("0.1.0", "10.2.0.2", remote)}
	conns := rpcclient.NewPool(rpcclient.PoolConfig{})
	t.Cleanup(func() { conns.Close() })
	d := members.NewDirectory(members.DirectoryConfig{
		Datacenter: "dc1", LAN: lan.lookup(), Remote: wan.Members, Router: rpcroute.New("dc1", conns, rpcroute.Options{}), Conns: conns,
	})
	d.Refresh()
	for ip, want := range map[string]bool{"10.0.0.1": true, "10.0.0.2": false, "10.2.0.1": true, "10.2.0.2": false, "10.9.9.9": true} {
		if got := d.MayRunConsul(netip.MustParseAddr(ip)); got != want {
			t.Errorf("%s may run Consul: %t, want %t", ip, got, want)
		}
	}
}

func TestStreamsReadable(t *testing.T) {
	conns := rpcclient.NewPool(rpcclient.PoolConfig{})
	t.Cleanup(func() { conns.Close() })
	lan := pool{member("s1", "10.0.0.1", serf.StatusAlive, members.Tags{Role: members.RoleServer, Datacenter: "dc1", RPCPort: 8300})}
	for tag := range lan[0].Tags { // a server of Consul
		if strings.HasPrefix(tag, "lictor") {
			delete(lan[0].Tags, tag)
		}
	}
	d := members.NewDirectory(members.DirectoryConfig{Datacenter: "dc1", LAN: lan.lookup(), Router: rpcroute.New("dc1", conns, rpcroute.Options{}), Conns: conns})
	for _, row := range []struct {
		build  string
		status serf.MemberStatus
		want   bool
	}{{"1.21.4:abc", serf.StatusAlive, true}, {"1.22.0:abc", serf.StatusAlive, false}, {"1.22.0:abc", serf.StatusFailed, true}} {
		lan[0].Tags["build"], lan[0].Status = row.build, row.status
		if d.Refresh(); d.StreamsReadable() != row.want {
			t.Errorf("%+v: StreamsReadable is %v, want %v", row, !row.want, row.want)
		}
	}
}

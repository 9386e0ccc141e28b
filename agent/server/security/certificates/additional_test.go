package certificates

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/identity/authority"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/tlsutil"
)

// The client agent web1 asks for additional names. It shares its machine with the member "neighbour".
func TestAdditionalNames(t *testing.T) {
	live := func(name, addr string) serf.Member {
		return serf.Member{Name: name, Addr: net.ParseIP(addr), Status: serf.StatusAlive}
	}
	gossip := []serf.Member{
		live("s1", "10.0.0.1"), live("db.example.com", "10.0.0.2"), live("web1", "10.0.0.3"), live("neighbour", "10.9.9.9"),
		live("local", "127.0.0.2"), {Name: "gone", Addr: net.ParseIP("10.0.0.4"), Status: serf.StatusLeft},
	}
	iss := &Issuer{log: hclog.NewNullLogger(), cfg: Config{
		Server:   call.Server{Datacenter: "dc1", Lookup: members.List(func() []serf.Member { return slices.Clone(gossip) })},
		Settings: Settings{Domain: "consul", AltDomain: "alt.example.com"},
	}}
	token := acl.NewCaller("t", acl.Merge(acl.Deny, []acl.Rule{
		{Resource: acl.Node, Name: "web1", Level: acl.Write}, {Resource: acl.Service, Name: "web", Level: acl.Write},
	}))
	const (
		always   = "given"
		ifOpen   = "given without access control"
		never    = "left out"
		refused  = "refused"
		nodeOnly = "given, even without a token"
	)
	for want, names := range map[string][]string{
		nodeOnly: {
			"web1.node.consul", "WEB1.Node.Consul.", "web1.node.dc1.consul", "web1.node.dc1.dc.consul", "web1.dc1.consul", "agent.consul",
			"web1", "web1.example.com", "api.example.com", "server.example.com", "gone.example.com", "neighbour.example.com",
			"10.0.0.3", "10.0.0.4", "10.9.9.9", "192.0.2.1", "127.0.0.2", "::1", "2001:db8::1",
		},
		always: {"web.service.consul", "web.service.dc1.consul", "v2.web.service.consul", "_web._tcp.web.service.consul", "web.virtual.consul"},
		ifOpen: {
			"consul.service.consul", "db.service.dc1.consul", "web.db.service.consul", "near.query.consul", "gone.node.consul",
			"db.service.alt.example.com",
		},
		never: {
			"s1", "S1.example.com", "s1.node.consul", "s1.node.dc1.consul", "s1.dc1.consul", "db.example.com", "db.example.com.node.consul",
			"10.0.0.1", "::ffff:10.0.0.1", "web1.node.dc2.consul", "web.service.dc2.consul",
			"server.dc2.consul", "cli.dc2.consul", "client.dc2.consul", "s1.client.dc1.consul", "s9.server.dc2.consul",
			"server.node.consul", "server.service.consul", "server.dc1.peering.id.consul",
			"*", "*.consul", "*.dc1.consul", "*.example.com", "a b", "", "\u017ferver.dc1.consul", "server.dc1.consul..",
		},
		refused: {"server.dc1.consul", "Server.DC1.consul.", "s1.server.dc1.consul", "cli.dc1.consul"},
	} {
		for _, name := range names {
			r := &tlsutil.NamedRequest{DNSNames: []string{name}}
			if ip := net.ParseIP(name); ip != nil {
				r = &tlsutil.NamedRequest{IPs: []net.IP{ip}}
			}
			gets := func(rights *acl.Caller) bool {
				var m authority.Member
				iss.addNames(&m, applicant{"web1", netip.MustParseAddr("10.9.9.9"), rights}, r.DNSNames, r.IPs)
				return len(m.DNSNames)+len(m.IPs) > 0
			}
			got := never
			switch {
			case gets(nil):
				got = nodeOnly
			case gets(token):
				got = always
			case gets(acl.Unrestricted()):
				got = ifOpen
			case iss.refuseRoleNames(r) != nil:
				got = refused
			}
			if got != want {
				t.Errorf("%q is %s, want %s", name, got, want)
			}
		}
	}
}

package certificates

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/trust/authority"
	rpcserver "lictor/rpc/server"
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

// web1 becomes a member, and shows a certificate. It keeps names only from a valid one of its own, and never those of others.
func TestKeepNames(t *testing.T) {
	must := func(p *tlsutil.Pair, err error) *tlsutil.Pair {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	ca := must(tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 1}))
	foreign := must(tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 1}))
	issue := func(ca *tlsutil.Pair, role tlsutil.Role, dc, node string, lifetime time.Duration) []byte {
		return must(tlsutil.IssueCertificate(ca, tlsutil.CertRequest{
			Kind: role, Datacenter: dc, Domain: "consul", Node: node, Lifetime: lifetime, Open: role == tlsutil.RoleClient,
			URI:      &url.URL{Scheme: "spiffe", Host: "id.consul", Path: "/agent/" + role.String() + "/dc/" + dc + "/id/" + node},
			DNSNames: []string{"api.example.com", "s1.example.com", "*.example.com"},
			IPs:      []net.IP{net.ParseIP("192.0.2.1"), net.ParseIP("10.0.0.1")},
		})).Cert
	}
	later := func() time.Time { return time.Now().Add(time.Hour) }
	conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: tlsutil.Stanza{CAPEM: ca.Cert}, Clock: later}, nil)
	if err != nil {
		t.Fatal(err)
	}
	s1 := serf.Member{Name: "s1", Addr: net.ParseIP("10.0.0.1"), Status: serf.StatusAlive}
	iss := &Issuer{log: hclog.NewNullLogger(), cfg: Config{
		Server:   call.Server{Datacenter: "dc1", Lookup: members.List(func() []serf.Member { return []serf.Member{s1} })},
		Settings: Settings{Domain: "consul", TLS: conf},
	}}
	const client, server = tlsutil.RoleClient, tlsutil.RoleServer
	const nothing = "[] []"
	for name, c := range map[string]struct {
		role tlsutil.Role // of web1
		cert []byte
		want string
	}{
		"its own":               {client, issue(ca, client, "dc1", "web1", 3*time.Hour), "[api.example.com] [192.0.2.1]"},
		"of another node":       {client, issue(ca, client, "dc1", "web2", 3*time.Hour), nothing},
		"of another datacenter": {client, issue(ca, client, "dc2", "web1", 3*time.Hour), nothing},
		"of a foreign CA":       {client, slices.Concat(issue(foreign, client, "dc1", "web1", 3*time.Hour), foreign.Cert), nothing},
		"expired":               {client, issue(ca, client, "dc1", "web1", time.Minute), nothing},
		"of a server":           {client, issue(ca, server, "dc1", "web1", 3*time.Hour), nothing},
		"web1 is a server":      {server, issue(ca, client, "dc1", "web1", 3*time.Hour), nothing},
		"garbage":               {client, []byte("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"), nothing},
		"none":                  {client, nil, nothing},
	} {
		m := authority.Member{Role: c.role, Datacenter: "dc1", Domain: "consul", Node: "web1"}
		iss.KeepNames(&m, rpcserver.Peer{}, c.cert)
		if got := fmt.Sprint(m.DNSNames, m.IPs); got != c.want {
			t.Errorf("%s: web1 gets %s, want %s", name, got, c.want)
		}
	}
}

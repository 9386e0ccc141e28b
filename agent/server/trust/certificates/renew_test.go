package certificates

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// tokenMaker gives an ACL token to every node.
type tokenMaker struct{ Access }

func (tokenMaker) AgentToken(_ context.Context, node string) (string, error) {
	return "token of " + node, nil
}

// At a renewal, only a client agent of this datacenter that has joined with auto_config gets an ACL token.
func TestWhoGetsALateAgentToken(t *testing.T) {
	ca := authority.New("", "id")
	root, err := ca.LoadOrCreate()
	if err != nil {
		t.Fatal(err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: tlsutil.Stanza{CAPEM: []byte(root.RootCert)}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	iss := &Issuer{log: hclog.NewNullLogger(), cfg: Config{
		Server: call.Server{Datacenter: "dc1", State: state.New}, Access: tokenMaker{}, Settings: Settings{Domain: "consul", TLS: conf},
	}}
	for name, row := range map[string]struct {
		member authority.Member
		want   string
	}{
		"auto_config":        {authority.Member{Role: tlsutil.RoleClient, Datacenter: "dc1", Since: autoConfigJoinTime}, "token of web1"},
		"a join token":       {authority.Member{Role: tlsutil.RoleClient, Datacenter: "dc1", Since: time.Now()}, ""},
		"auto_encrypt":       {authority.Member{Role: tlsutil.RoleClient, Datacenter: "dc1", Open: true}, ""},
		"another datacenter": {authority.Member{Role: tlsutil.RoleClient, Datacenter: "dc2", Since: autoConfigJoinTime}, ""},
		"a server":           {authority.Member{Role: tlsutil.RoleServer, Datacenter: "dc1", Since: autoConfigJoinTime}, ""},
	} {
		row.member.Node, row.member.Domain = "web1", "consul"
		pem, err := ca.Issue(root, key.Public(), row.member, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		certs, err := tlsutil.ParseCertificates(pem)
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		if member, err := iss.identify(rpcserver.Peer{Presented: certs}); err == nil {
			got = iss.lateAgentToken(t.Context(), member)
		}
		if got != row.want {
			t.Errorf("%s: got %q, want %q", name, got, row.want)
		}
	}
}

func (tokenMaker) ForClients() *wire.MemberACL { return nil }

// newIssuer returns a server with a CA of its own, and these members in gossip.
func newIssuer(t *testing.T, lan ...serf.Member) *Issuer {
	ca, store := authority.New("", "id"), state.New()
	root, err := ca.LoadOrCreate()
	if err != nil {
		t.Fatal(err)
	}
	root.Active = true
	w := store.Begin()
	w.CARootsCAS(1, 0, []*wire.CARoot{root})
	w.Commit()
	conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: tlsutil.Stanza{CAPEM: []byte(root.RootCert)}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	gossip := members.List(func() []serf.Member { return lan })
	return &Issuer{log: hclog.NewNullLogger(), cfg: Config{
		Server: call.Server{Datacenter: "dc1", State: func() *state.Store { return store }, Lookup: gossip}, Access: tokenMaker{},
		Settings: Settings{Domain: "consul", TLS: conf, Authority: ca, ManualCAs: conf.Roots},
	}}
}

// issue returns a certificate from the CA of iss for the key of a request.
func issue(t *testing.T, iss *Issuer, request []byte, m authority.Member) []*x509.Certificate {
	pub, _, _ := KeyAndHash(request)
	pem, err := iss.cfg.Authority.Issue(ActiveRoot(iss.cfg.State(), nil), pub, m, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	chain, _ := tlsutil.ParseCertificates(pem)
	return chain
}

// renewedAddrs returns the addresses in the certificate that an agent gets if it presents chain, and calls from an address.
func renewedAddrs(t *testing.T, iss *Issuer, chain []*x509.Certificate, from string, req *wire.RenewRequest) string {
	m, _, err := iss.reissue(rpcserver.Peer{Addr: &net.TCPAddr{IP: net.ParseIP(from)}, Presented: chain}, req)
	if err != nil {
		t.Fatal(err)
	}
	renewed, _ := tlsutil.ParseCertificates([]byte(m.Certificate))
	return fmt.Sprint(renewed[0].IPAddresses)
}

// A certificate has the agent's advertised address whatever gossip says, but a client gets no new address that it does not call from.
func TestAddressInARenewal(t *testing.T) {
	const own, other, with, without = "10.0.0.1", "10.0.0.2", "[10.0.0.1 127.0.0.1]", "[127.0.0.1]"
	const client, server = tlsutil.RoleClient, tlsutil.RoleServer
	for name, row := range map[string]struct {
		role             tlsutil.Role
		advertised, from string
		status           serf.MemberStatus
		want             string
	}{
		"a live client":                       {client, own, own, serf.StatusAlive, with},
		"a client that starts":                {client, own, own, serf.StatusFailed, with},
		"a client that gossip has forgotten":  {client, own, own, serf.StatusNone, with},
		"a client on a dual-stack socket":     {client, own, "::ffff:" + own, serf.StatusNone, with},
		"a client that names another address": {client, other, own, serf.StatusAlive, without},
		"a client that calls from elsewhere":  {client, own, other, serf.StatusAlive, without},
		"a client on loopback":                {client, "127.0.0.2", "127.0.0.2", serf.StatusNone, without},
		"a server that starts":                {server, own, own, serf.StatusNone, with},
		"a server behind NAT":                 {server, own, other, serf.StatusAlive, with},
		"an older client":                     {client, "", own, serf.StatusAlive, with},
		"an older client, from elsewhere":     {client, "", other, serf.StatusAlive, without},
		"a request with a bad address":        {client, "no address", own, serf.StatusNone, without},
	} {
		iss := newIssuer(t, serf.Member{Name: "a", Addr: net.ParseIP(own), Status: row.status})
		_, request, err := tlsutil.NewRequest()
		if err != nil {
			t.Fatal(err)
		}
		first := issue(t, iss, request, iss.NewMember("a", authority.AgentRole(row.role == server)))
		if got := renewedAddrs(t, iss, first, row.from, &wire.RenewRequest{Request: request, Addr: row.advertised}); got != row.want {
			t.Errorf("%s: valid for %s, want %s", name, got, row.want)
		}
	}
}

// A machine can get a second address, from which its calls then come. Programs still rely on the advertised one.
func TestClientKeepsAProvenAddress(t *testing.T) {
	const own, second, third, with, without = "10.0.0.1", "10.0.0.2", "10.0.0.3", "[10.0.0.1 127.0.0.1]", "[127.0.0.1]"
	for name, row := range map[string]struct {
		advertised, owner, nameInCert string
		isForged                      bool
		want                          string
	}{
		"it still advertises the address":     {own, "a", "a", false, with},
		"gossip knows nobody there":           {own, "", "a", false, with},
		"it advertises another address":       {third, "a", "a", false, without},
		"another member has the address":      {own, "b", "a", false, without},
		"it has written the old one itself":   {own, "a", "a", true, without},
		"the old one is that of another node": {own, "a", "b", false, without},
	} {
		var lan []serf.Member
		if row.owner != "" {
			lan = append(lan, serf.Member{Name: row.owner, Addr: net.ParseIP(own), Status: serf.StatusAlive})
		}
		iss := newIssuer(t, lan...)
		_, request, err := tlsutil.NewRequest()
		if err != nil {
			t.Fatal(err)
		}
		admitted := issue(t, iss, request, iss.NewMember("a", tlsutil.RoleClient))
		w := iss.cfg.State().Begin()
		if err := w.ChangeMetadata(2, state.RowChange(roster.RowOf(admitted[0], "a", tlsutil.RoleClient))); err != nil {
			t.Fatal(err)
		}
		w.Commit()
		signer, old := iss, iss.NewMember(row.nameInCert, tlsutil.RoleClient)
		if old.Addr = netip.MustParseAddr(own); row.isForged {
			signer = newIssuer(t)
		}
		got := renewedAddrs(t, iss, issue(t, signer, request, old), second, &wire.RenewRequest{Request: request, Addr: row.advertised})
		if got != row.want {
			t.Errorf("%s: valid for %s, want %s", name, got, row.want)
		}
	}
}

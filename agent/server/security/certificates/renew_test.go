package certificates

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/identity/authority"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc"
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
	root, err := ca.Root()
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
		if member, err := iss.identify(rpc.Peer{Presented: certs}); err == nil {
			got = iss.lateAgentToken(t.Context(), member)
		}
		if got != row.want {
			t.Errorf("%s: got %q, want %q", name, got, row.want)
		}
	}
}

func (tokenMaker) ForClients() *wire.MemberACL { return nil }

// A certificate has the agent's advertised address whatever gossip says, but a client gets no address that it does not call from.
func TestAddressInARenewal(t *testing.T) {
	ca, store := authority.New("", "id"), state.New()
	root, err := ca.Root()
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
		gossip := members.List(func() []serf.Member { return []serf.Member{{Name: "a", Addr: net.ParseIP(own), Status: row.status}} })
		iss := &Issuer{log: hclog.NewNullLogger(), cfg: Config{
			Server: call.Server{Datacenter: "dc1", State: func() *state.Store { return store }, Lookup: gossip}, Access: tokenMaker{},
			Settings: Settings{Domain: "consul", TLS: conf, Authority: ca, ManualCAs: conf.Roots},
		}}
		_, request, err := tlsutil.NewRequest()
		if err != nil {
			t.Fatal(err)
		}
		pub, _, _ := KeyAndHash(request)
		first, err := ca.Issue(root, pub, iss.NewMember("a", row.role == server), time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		peer := rpc.Peer{Addr: &net.TCPAddr{IP: net.ParseIP(row.from)}}
		peer.Presented, _ = tlsutil.ParseCertificates(first)
		m, _, err := iss.reissue(peer, &wire.RenewRequest{Request: request, Addr: row.advertised})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		renewed, _ := tlsutil.ParseCertificates([]byte(m.Certificate))
		if got := fmt.Sprint(renewed[0].IPAddresses); got != row.want {
			t.Errorf("%s: valid for %s, want %s", name, got, row.want)
		}
	}
}

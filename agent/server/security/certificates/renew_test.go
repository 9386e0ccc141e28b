package certificates

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/identity/authority"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc"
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

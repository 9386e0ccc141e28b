package tlsutil_test

import (
	"testing"

	"lictor/tlsutil"
)

// One certificate has the names of servers and of clients. It is good for an agent of each kind.
func TestRoleOfSharedCertificate(t *testing.T) {
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleClient, Datacenter: "dc1", Domain: "consul", Days: 1, DNSNames: []string{"server.dc1.consul"}})
	if err != nil {
		t.Fatal(err)
	}
	for server, want := range map[bool]tlsutil.Role{true: tlsutil.RoleServer, false: tlsutil.RoleClient} {
		c, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", Server: server, InternalRPC: tlsutil.Stanza{
			CAPEM: ca.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyIncoming: true, VerifyServerHostname: true,
		}}, nil)
		if err != nil {
			t.Errorf("server %t: %v", server, err)
		} else if got := c.RPC().CertRole; got != want {
			t.Errorf("server %t: the certificate is that of a %s, want %s", server, got, want)
		}
	}
}

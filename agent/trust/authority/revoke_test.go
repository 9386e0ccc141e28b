package authority_test

import (
	"testing"
	"time"

	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// A revocation counts for all certificates that a node had until then, whoever made them.
func TestRevoked(t *testing.T) {
	t.Parallel()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	revoked := func(r tlsutil.CertRequest, node string, at time.Time) bool {
		t.Helper()
		r.Datacenter, r.Domain, r.Days = "dc1", "consul", 1
		p, err := tlsutil.IssueCertificate(ca, r)
		if err != nil {
			t.Fatal(err)
		}
		certs, err := tlsutil.ParseCertificates(p.Cert)
		if err != nil {
			t.Fatal(err)
		}
		return authority.Revoked([]*wire.Revocation{{Node: "other", Time: now.Add(time.Hour)}, {Node: node, Time: at}}, "dc1", "consul")(certs[0])
	}
	client, server := tlsutil.CertRequest{Kind: tlsutil.RoleClient, Node: "web"}, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Node: "web"}
	since, open := client, client
	since.Since, open.Open = now.Add(-time.Hour), true
	for name, row := range map[string]struct {
		r    tlsutil.CertRequest
		node string
		at   time.Time
		want bool
	}{
		"before":                         {client, "WEB", now.Add(time.Minute), true},
		"after":                          {client, "web", now.Add(-time.Minute), false}, // although it is backdated
		"a server":                       {server, "web", now.Add(time.Minute), true},
		"another node":                   {client, "we", now.Add(time.Minute), false},
		"without a name":                 {tlsutil.CertRequest{Kind: tlsutil.RoleClient}, "web", now.Add(time.Minute), false},
		"an operator":                    {tlsutil.CertRequest{Kind: tlsutil.RoleCLI}, "web", now.Add(time.Minute), false},
		"renewed after, a member before": {since, "web", now.Add(-time.Minute), true},
		"a member after":                 {since, "web", now.Add(-2 * time.Hour), false},
		"auto_encrypt":                   {open, "web", now.Add(-time.Minute), true},
	} {
		if got := revoked(row.r, row.node, row.at); got != row.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}

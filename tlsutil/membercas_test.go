package tlsutil_test

import (
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"lictor/tlsutil"
)

// Besides its ca_file, a member trusts the CAs of its cluster, but no other CA that the servers have handed out.
func TestMemberCAFile(t *testing.T) {
	const cluster, otherCluster = "ba0ffd31-f01d-7c70-c817-5a3fbec70da8", "ca0ffd31-f01d-7c70-c817-5a3fbec70da8"
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	newCA := func(clusterID string) *tlsutil.Pair {
		ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 10, ClusterID: clusterID})
		check(err)
		return ca
	}
	configured, imported, generated, foreign, company := newCA(""), newCA(""), newCA(cluster), newCA(otherCluster), newCA("")
	own, err := tlsutil.IssueCertificate(imported, tlsutil.CertRequest{
		Kind: tlsutil.RoleClient, Datacenter: "dc1", Domain: "consul", Days: 1,
		URI: &url.URL{Scheme: "spiffe", Host: cluster + ".consul", Path: "/agent/client/dc/dc1/id/web"},
	})
	check(err)
	file := filepath.Join(t.TempDir(), "roots.pem")
	check(os.WriteFile(file, slices.Concat(company.Cert, imported.Cert, foreign.Cert, generated.Cert, configured.Cert), 0o600))
	stanza := tlsutil.Stanza{CAPEM: configured.Cert, CertPEM: own.Cert, KeyPEM: own.Key, MemberCAFile: file}
	conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: stanza}, nil)
	check(err)

	want, err := tlsutil.TrustIn(imported.Cert, slices.Concat(configured.Cert, imported.Cert, generated.Cert))
	check(err)
	if got := conf.Trust(); got.Signer != want.Signer || !slices.Equal(got.CAs, want.CAs) {
		t.Errorf("the member has %+v, want %+v", got, want)
	}
	if got := conf.ConfiguredCAs(); !slices.Equal(got, want.CAs[:1]) || !slices.Equal(conf.ConfiguredRoots(), configured.Cert) {
		t.Errorf("the configured CAs are %q, want %q", got, want.CAs[:1])
	}
}

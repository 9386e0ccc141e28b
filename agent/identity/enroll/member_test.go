package enroll_test

import (
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/identity/authority"
	"lictor/agent/identity/enroll"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// A revocation applies to the certificate that a server issues to itself if, and only if, it applied to the expired certificate.
func TestIssueSelfKeepsRevocations(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		joinedAfter time.Duration // relative to the revocation; 0 means that the server has created the cluster
		nodeName    string        // the name in the server's configuration when its certificate has expired
		wantRevoked bool
	}{
		"the first server":                  {0, "s1", true},
		"the first server, renamed":         {0, "renamed", true},
		"joined before the revocation":      {-time.Second, "s1", true},
		"joined before it, renamed":         {-time.Second, "renamed", true},
		"joined again after the revocation": {time.Nanosecond, "s1", false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := enroll.Agent{DataDir: t.TempDir(), Node: "s1", Server: true, Datacenter: "dc1", Domain: "consul"}
				must(t, a.CreateCluster(enroll.ClusterOptions{GossipKey: gossipKey, Lifetime: time.Hour}))
				revokedAt := time.Now().Add(time.Minute)
				if row.joinedAfter != 0 {
					ca := []byte(read(t, a, "ca-key.pem"))
					pair, err := tlsutil.IssueCertificate(&tlsutil.Pair{Cert: ca, Key: ca}, tlsutil.CertRequest{
						Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Node: "s1", Days: 1, Since: revokedAt.Add(row.joinedAfter),
					})
					must(t, err)
					must(t, os.WriteFile(a.CertFile(), slices.Concat(pair.Cert, pair.Key), tlsutil.KeyMode))
				}
				time.Sleep(48 * time.Hour)
				a.Node = row.nodeName
				if issued, err := a.IssueSelf(time.Hour); !issued || err != nil {
					t.Fatalf("%t, %v", issued, err)
				}
				certs, err := tlsutil.ParseCertificates([]byte(read(t, a, "member.pem")))
				must(t, err)
				isRevoked := authority.Revoked([]*wire.Revocation{{Node: "s1", Time: revokedAt}}, "dc1", "consul")
				if got := isRevoked(certs[0]); got != row.wantRevoked {
					t.Errorf("revoked: %t, want %t", got, row.wantRevoked)
				}
			})
		})
	}
}

func TestFormerName(t *testing.T) {
	t.Parallel()
	a := enroll.Agent{DataDir: t.TempDir(), Node: "S1", Server: true, Datacenter: "dc1", Domain: "consul"}
	must(t, a.CreateCluster(enroll.ClusterOptions{GossipKey: gossipKey, Lifetime: time.Hour}))
	for nodeName, want := range map[string]string{"S1": "", "s1": "", "renamed": "S1"} {
		a.Node = nodeName
		if got, err := a.FormerName(); got != want || err != nil {
			t.Errorf("as %s: %q, %v; want %q", nodeName, got, err, want)
		}
	}
}

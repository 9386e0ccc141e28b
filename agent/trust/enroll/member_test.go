package enroll_test

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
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

// A server may stop at any point of a change of the CA, and stay off until its certificate has expired. The others may need it for a quorum.
func TestIssueSelfDuringAChangeOfTheCA(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		key, trusted string // the CA whose key the server has, and the CAs that it trusts
		wantIssued   bool
	}{
		"it has neither the key nor the CA": {"first", "first", true},
		"it has only the new key":           {"second", "first", true},
		"it has only the key after that":    {"third", "first", true},
		"it has only the new CA":            {"first", "first second", true},
		"it has both":                       {"second", "first second", true},
		"the old CA is dropped":             {"second", "second", true},
		"its key is of a dropped CA":        {"second", "third", false},
		"its key is of another cluster":     {"other", "first", false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := enroll.Agent{DataDir: t.TempDir(), Node: "s1", Server: true, Datacenter: "dc1", Domain: "consul"}
				must(t, a.CreateCluster(enroll.ClusterOptions{GossipKey: gossipKey, Lifetime: time.Hour}))
				roots, keys, ca := map[string]*wire.CARoot{}, map[string][]byte{}, authority.New(a.DataDir, "")
				for _, step := range []struct {
					name    string
					prepare func() (*wire.CARoot, error)
				}{
					{"first", ca.LoadOrCreate},
					{"second", func() (*wire.CARoot, error) { return ca.PrepareSuccessor(roots["first"]) }},
					{"third", func() (*wire.CARoot, error) { return ca.PrepareSuccessor(roots["second"]) }},
					{"other", func() (*wire.CARoot, error) { return ca.PrepareUnsigned(roots["third"]) }},
				} {
					time.Sleep(time.Minute)
					root, err := step.prepare()
					must(t, err)
					roots[step.name] = root
					keys[step.name], err = ca.Export(root.ID)
					must(t, err)
				}
				must(t, ca.Adopt(roots[row.key].ID, keys[row.key]))
				var trusted []byte
				for name := range strings.FieldsSeq(row.trusted) {
					trusted = append(trusted, roots[name].RootCert...)
				}
				must(t, os.WriteFile(a.CAsFile(), trusted, tlsutil.KeyMode))

				time.Sleep(40 * 24 * time.Hour)
				if issued, err := a.IssueSelf(time.Hour); issued != row.wantIssued || err != nil {
					t.Fatalf("issued: %t, %v", issued, err)
				}
				files := tlsutil.Stanza{CAFile: a.CAsFile(), CertFile: a.CertFile(), KeyFile: a.CertFile(), VerifyIncoming: true, VerifyOutgoing: true}
				_, err := tlsutil.Check(tlsutil.Config{InternalRPC: files, Datacenter: "dc1", Domain: "consul", Server: true}, time.Now())
				if row.wantIssued && (err != nil || files.HasForeignCert()) {
					t.Errorf("the server cannot use its certificate: %v", err)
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

// Programs verify a server by its address, also while it has a certificate that it has issued before its start.
func TestOwnCertificatesHaveTheAddress(t *testing.T) {
	t.Parallel()
	a := enroll.Agent{DataDir: t.TempDir(), Node: "s1", Server: true, Datacenter: "dc1", Domain: "consul", Addr: netip.MustParseAddr("192.0.2.1")}
	wantAddress := func(which string) {
		certs, err := tlsutil.ParseCertificates([]byte(read(t, a, "member.pem")))
		must(t, err)
		if got := fmt.Sprint(certs[0].IPAddresses); got != "[192.0.2.1 127.0.0.1]" {
			t.Errorf("the %s certificate is valid for %s", which, got)
		}
	}
	must(t, a.CreateCluster(enroll.ClusterOptions{GossipKey: gossipKey, Lifetime: time.Hour}))
	wantAddress("first")
	_, err := a.IssueSelf(time.Hour)
	must(t, err)
	wantAddress("second")
}

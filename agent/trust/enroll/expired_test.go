package enroll_test

import (
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/tlsutil"
)

// The CA that signs decides whether a server with the key of an expired CA must ask its operator, or can ask another server.
func TestCheckCAExpiry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := enroll.Agent{DataDir: t.TempDir(), Node: "s1", Server: true, Datacenter: "dc1", Domain: "consul"}
		must(t, a.CreateCluster(enroll.ClusterOptions{CA: authority.Options{Lifetime: 24 * time.Hour}, GossipKey: gossipKey, Lifetime: time.Hour}))
		must(t, a.CheckCAExpiry())
		time.Sleep(48 * time.Hour)
		if issued, err := a.IssueSelf(time.Hour); issued || err != nil {
			t.Errorf("with the key of an expired CA: issued: %t, %v", issued, err)
		}
		if a.CheckCAExpiry() == nil {
			t.Error("without a statement, the CA of the certificate has not expired")
		}

		expired, err := os.ReadFile(authority.KeyFiles(a.DataDir)[0])
		must(t, err)
		next, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 1})
		must(t, err)
		sameKey, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 1, Key: expired})
		must(t, err)
		for name, test := range map[string]struct {
			added, signer []byte
			wantExpired   bool
		}{
			"another CA is valid":         {next.Cert, expired, true},
			"a successor signs":           {next.Cert, next.Cert, false},
			"the same key has a new date": {sameKey.Cert, expired, false},
		} {
			cas, err := tlsutil.MergeCAs(slices.Concat(expired, test.added))
			must(t, err)
			statement, err := roster.Next(nil, roster.Facts{CAs: string(cas), Signer: roster.Fingerprints(string(test.signer))[0]}, "chain")
			must(t, err)
			must(t, a.SaveStatement(statement))
			if err := a.CheckCAExpiry(); (err != nil) != test.wantExpired {
				t.Errorf("%s: %v", name, err)
			}
		}
	})
}

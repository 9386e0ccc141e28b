package trust_test

import (
	"testing"
	"time"

	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/tlsutil"
)

// The lifetime that an operator has set through Consul's API applies during a takeover, and after Consul's records of its CA are gone.
func TestLeafCertTTLOfConsul(t *testing.T) {
	t.Parallel()
	root := newConsulRoot(t)
	for name, test := range map[string]struct {
		stored map[string]any
		files  servertest.Options
		want   time.Duration
	}{
		"nothing is set":             {want: 3 * day},
		"through the API":            {stored: map[string]any{"LeafCertTTL": "720h"}, want: 30 * day},
		"as a number, in lower case": {stored: map[string]any{"leafcertttl": int64(day)}, want: day},
		"the API after the file":     {map[string]any{"LeafCertTTL": "720h"}, servertest.Options{LeafTTL: 7 * day}, 30 * day},
		"only the file":              {map[string]any{"LeafCertTTL": "72h"}, servertest.Options{LeafTTL: 7 * day}, 7 * day},
		"certificate_ttl":            {map[string]any{"LeafCertTTL": "720h"}, servertest.Options{TTL: 2 * day}, 2 * day},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ca := primaryOf(root)
			ca.settings = test.stored
			n := ca.start(t, test.files)
			check := func(when string) {
				t.Helper()
				for _, owner := range []tlsutil.Subject{{Service: "web"}, {Node: "c1"}} {
					if got := time.Until(signFor(t, n, owner).ValidBefore).Round(time.Hour); got != test.want {
						t.Errorf("%s, %+v gets a certificate for %s, want %s", when, owner, got, test.want)
					}
				}
				if retention := n.Trust.Certificates.RenewableFor(); retention < test.want {
					t.Errorf("%s, an old CA stays for only %s", when, retention)
				}
			}
			check("during the takeover")
			must(t, finishTakeover(t, n))
			awaitOwnCA(t, n)
			if _, left := n.State().ConsulObjects(nil, state.KindCAConfig); len(left) > 0 {
				t.Fatal("Consul's configuration of its CA is still there")
			}
			check("after the finish")
		})
	}
}

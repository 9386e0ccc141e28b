package tlsutil

import (
	"errors"
	"testing"
)

// A limit applies to each purpose for which a peer is a server of that datacenter, and to no other peer.
func TestLimitServers(t *testing.T) {
	ca, err := CreateCA(CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	c, err := New(Config{Datacenter: "dc1", Domain: "consul", InternalRPC: Stanza{CAPEM: ca.Cert}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	cas, _ := ParseCertificates(ca.Cert)
	for _, tc := range []struct {
		as          purpose
		role        Role
		dc, limited string
		isRefused   bool
	}{
		{asCaller, RoleServer, "dc1", "dc1", true},
		{asCaller, RoleServer, "dc2", "DC2", true},
		{asCaller, RoleServer, "dc2", "dc1", false},
		{asCaller, RoleClient, "dc1", "dc1", false},
		{asServer, RoleServer, "dc1", "dc1", true},
		{asNamedServer, RoleServer, "dc2", "dc2", true},
		{asNamedServer, RoleServer, "dc1", "dc2", false},
		{asRemoteServer, RoleServer, "dc2", "dc2", true},
		{asJoinTarget, RoleServer, "dc1", "dc1", false},
	} {
		pair, err := IssueCertificate(ca, CertRequest{Kind: tc.role, Datacenter: tc.dc, Domain: "consul", Days: 1})
		if err != nil {
			t.Fatal(err)
		}
		chain, _ := ParseCertificates(pair.Cert)
		for _, keys := range [][]string{{}, {"another"}, {KeyIDOf(chain[0])}, nil} {
			var want error
			if isListed := len(keys) > 0 && keys[0] != "another"; tc.isRefused && keys != nil && !isListed {
				want = ErrUnlistedServer
			}
			changed := c.LimitServers(tc.limited, keys)
			err := c.verifier(c.state.Load()).check(claim{as: tc.as, chain: chain, cas: cas, datacenter: tc.dc, host: ServerName(tc.dc, "consul")})
			if !errors.Is(err, want) || !changed || c.LimitServers(tc.limited, keys) {
				t.Errorf("%+v with the keys %q: got %v, want %v; changed: %t", tc, keys, err, want, changed)
			}
		}
	}
}

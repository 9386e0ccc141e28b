package rpc_test

import (
	"testing"

	"lictor/rpc"
	"lictor/tlsutil"
)

// Try calls the server with the settings on trial, and not with those of the pool.
func TestTryOtherTLSSettings(t *testing.T) {
	t.Parallel()
	authority, other := newCA(t), newCA(t)
	_, target := serve(t, rpc.ServerConfig{
		TLS: configurator(t, authority.stanza(authority.issue(t, tlsutil.RoleServer, "dc1"), true, true, true)),
	})
	cert := authority.issue(t, tlsutil.RoleClient, "dc1")
	p := pool(t, configurator(t, authority.stanza(cert, false, true, true)))
	for name, row := range map[string]struct {
		trial tlsutil.Stanza
		works bool
	}{
		"the right CA":             {authority.stanza(cert, false, true, true), true},
		"TLS only after a refusal": {authority.stanza(cert, false, false, false), true},
		"another CA":               {other.stanza(other.issue(t, tlsutil.RoleClient, "dc1"), false, true, true), false},
		"plaintext":                {tlsutil.Stanza{}, false},
	} {
		why, err := p.Try(withTimeout(t), target, configurator(t, row.trial))
		if (err == nil) != row.works || (why.Reason == "") != row.works {
			t.Errorf("%s: %v, with the diagnosis %+v", name, err, why)
		}
	}
}

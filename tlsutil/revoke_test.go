package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"testing"
)

// A revoked certificate is refused on every kind of connection, outgoing and incoming. An open
// connection may not stay, its peer has no role any more, and the certificate cannot be renewed.
func TestRevokedCertificateIsRefusedEverywhere(t *testing.T) {
	t.Parallel()
	ca := mustCA(t)
	own := mustIssue(t, ca, RoleServer, "dc1")
	stolen, err := tls.X509KeyPair(own.Cert, own.Key)
	if err != nil {
		t.Fatal(err)
	}
	thief := &tls.Config{Certificates: []tls.Certificate{stolen}, InsecureSkipVerify: true}
	configurator := func(in, out, name bool) *Configurator {
		cfg := rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), in, out, name)
		cfg.HTTPS = cfg.InternalRPC
		return mustNew(t, cfg)
	}
	plain, encrypts, strict := configurator(false, false, false), configurator(false, true, false), configurator(true, true, true)
	callers := map[string]func() (*tls.Config, error){
		"with verify_outgoing":               func() (*tls.Config, error) { return encrypts.OutgoingRPC("dc1") },
		"with verify_server_hostname":        func() (*tls.Config, error) { return strict.OutgoingRPC("dc1") },
		"to a server that refuses plaintext": func() (*tls.Config, error) { return plain.FallbackRPC(), nil },
		"that tests the name of a server":    func() (*tls.Config, error) { return plain.VerifyingRPC("dc1") },
		"to a server of another datacenter":  func() (*tls.Config, error) { return encrypts.OutgoingRPC("dc2") },
	}
	listeners := map[string]func() (*tls.Config, error){"the RPC port": strict.IncomingRPC, "the HTTPS API": strict.IncomingHTTPS}
	try := func(revoked bool) (open tls.ConnectionState) {
		t.Helper()
		for name, conf := range callers {
			tc, err := conf()
			if err != nil {
				t.Fatal(err)
			}
			if _, _, _, err := handshake(t, thief, tc); (err != nil) != revoked {
				t.Errorf("revoked %v, connection %s: %v", revoked, name, err)
			}
		}
		for name, conf := range listeners {
			tc, err := conf()
			if err != nil {
				t.Fatal(err)
			}
			conn, _, err, _ := handshake(t, tc, thief)
			if (err != nil) != revoked {
				t.Errorf("revoked %v, connection from the thief to %s: %v", revoked, name, err)
			}
			open = conn.ConnectionState()
		}
		return open
	}

	open := try(false)
	if err := strict.Recheck(&open, Incoming, ""); err != nil || strict.RecheckHTTPS(&open) != nil || strict.Identify(&open).Role != RoleServer {
		t.Fatalf("before the revocation: %v, %v", err, strict.Identify(&open))
	}
	for _, c := range []*Configurator{plain, encrypts, strict} {
		c.RefuseRevoked(func(cert *x509.Certificate) bool { return cert.Equal(stolen.Leaf) })
	}
	try(true)
	for _, c := range []*Configurator{plain, encrypts, strict} {
		if c.Recheck(&open, Incoming, "") == nil || c.Recheck(&open, Outgoing, "dc1") == nil || c.RecheckHTTPS(&open) == nil {
			t.Error("an open connection may stay")
		}
		if id := c.Identify(&open); id.Role != RoleNone {
			t.Errorf("the peer of an open connection is still a %s", id.Role)
		}
		if id, err := c.IdentifyMember(open.PeerCertificates, 0); err == nil {
			t.Errorf("the certificate can be renewed: %v", id)
		}
	}
}

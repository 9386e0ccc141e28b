package tlsutil

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// leafOnly returns p without the intermediate CAs that follow its certificate.
func leafOnly(t *testing.T, p *Pair) *Pair {
	t.Helper()
	return &Pair{Cert: encodeCAs(mustParse(t, p.Cert)[:1]), Key: p.Key}
}

func mustParse(t *testing.T, b []byte) []*x509.Certificate {
	t.Helper()
	certs, err := ParseCertificates(b)
	if err != nil {
		t.Fatal(err)
	}
	return certs
}

// One agent has its intermediate CAs only in ca_file, and its peer has only the root.
func TestIntermediatesInCAFileAreSent(t *testing.T) {
	t.Parallel()
	root := mustCA(t)
	upper := caFor(t, root, "upper", always)
	lower, unrelated := caFor(t, upper, "lower", always), caFor(t, root, "unrelated", always)
	cert := leafOnly(t, mustIssue(t, lower, RoleServer, "dc1"))
	agent := func(cas []byte, cert *Pair) *Configurator {
		cfg := rpcConfig(cas, cert, true, true, true)
		cfg.HTTPS = cfg.InternalRPC
		return mustNew(t, cfg)
	}
	peer := agent(root.Cert, mustIssue(t, root, RoleServer, "dc1"))
	for name, files := range map[string]struct{ certFile, caFile []byte }{
		"both in ca_file":   {cert.Cert, slices.Concat(root.Cert, unrelated.Cert, upper.Cert, lower.Cert)},
		"one in each file":  {slices.Concat(cert.Cert, lower.Cert), slices.Concat(upper.Cert, root.Cert)},
		"the other way":     {slices.Concat(cert.Cert, upper.Cert), slices.Concat(lower.Cert, root.Cert)},
		"both in each file": {slices.Concat(cert.Cert, lower.Cert, upper.Cert), slices.Concat(lower.Cert, upper.Cert, root.Cert)},
	} {
		c := agent(files.caFile, &Pair{Cert: files.certFile, Key: cert.Key})
		if n := len(c.Chain()); n != 3 {
			t.Errorf("%s: the chain has %d certificates", name, n)
		}
		for _, ends := range [][2]*Configurator{{c, peer}, {peer, c}} {
			out, _ := ends[1].OutgoingRPC("dc1")
			for protocol, listen := range map[string]func() (*tls.Config, error){
				"RPC": ends[0].IncomingRPC, "HTTPS": ends[0].IncomingHTTPS, "joining": ends[0].IncomingJoining,
			} {
				in, _ := listen()
				if _, _, serverErr, clientErr := handshake(t, in, out); serverErr != nil || clientErr != nil {
					t.Errorf("%s, %s, as the server: %t: %v, %v", name, protocol, ends[0] == c, serverErr, clientErr)
				}
			}
		}
		if trust := c.Trust(); !slices.Contains(append(trust.Older, trust.Signer), peer.Trust().Signer) {
			t.Errorf("%s: the report would not say that the root verifies the certificate: %+v", name, trust)
		}
	}
	expired := issueRaw(t, root, &x509.Certificate{
		Subject: pkix.Name{CommonName: "expired"}, IsCA: true, BasicConstraintsValid: true, NotAfter: time.Now().Add(-time.Hour),
	})
	below := issueRaw(t, expired, &x509.Certificate{NotAfter: time.Now().Add(time.Hour)})
	if chain := agent(slices.Concat(root.Cert, expired.Cert), below).Chain(); len(chain) != 1 {
		t.Error("an expired CA is sent")
	}
}

func TestIssueAppendsIntermediates(t *testing.T) {
	root := mustCA(t)
	upper := caFor(t, root, "upper", always)
	lower, unrelated := caFor(t, upper, "lower", always), caFor(t, root, "unrelated", always)
	issued := mustIssue(t, &Pair{Cert: slices.Concat(root.Cert, unrelated.Cert, upper.Cert, lower.Cert), Key: lower.Key}, RoleClient, "dc1")
	if got := encodeCAs(mustParse(t, issued.Cert)[1:]); string(got) != string(lower.Cert)+string(upper.Cert) {
		t.Errorf("these follow the certificate:\n%s", got)
	}
	if n := len(mustParse(t, mustIssue(t, root, RoleClient, "dc1").Cert)); n != 1 {
		t.Errorf("%d certificates from a root", n)
	}
}

// The CAs would not fit into a handshake, and neither would their names.
func TestHandshakesWithALargeCAFile(t *testing.T) {
	t.Parallel()
	ca := mustCA(t)
	var bundle []byte
	for i := range 20 {
		other, err := CreateCA(CARequest{Domain: "consul", Days: 10, CommonName: fmt.Sprint(i, strings.Repeat("x", 8000))})
		if err != nil {
			t.Fatal(err)
		}
		bundle = append(bundle, other.Cert...)
	}
	cfg := rpcConfig(append(bundle, ca.Cert...), mustIssue(t, ca, RoleServer, "dc1"), true, true, true)
	cfg.HTTPS = cfg.InternalRPC
	server := mustNew(t, cfg)

	in, _ := server.IncomingJoining()
	hash := sha256.Sum256(mustParse(t, ca.Cert)[0].RawSubjectPublicKeyInfo)
	out, _ := JoinTarget{CAHash: hash, Datacenter: "dc1", Domain: "consul"}.Config(nil)
	if _, _, serverErr, clientErr := handshake(t, in, out); serverErr != nil || clientErr != nil {
		t.Errorf("joining: %v, %v", serverErr, clientErr)
	}
	for name, row := range map[string]struct {
		cert     *Pair
		accepted bool
	}{"ours": {mustIssue(t, ca, RoleClient, "dc1"), true}, "another CA": {mustIssue(t, mustCA(t), RoleClient, "dc1"), false}, "none": {}} {
		out, _ := mustNew(t, rpcConfig(ca.Cert, row.cert, false, true, true)).OutgoingRPC("dc1")
		for _, listen := range []func() (*tls.Config, error){server.IncomingRPC, server.IncomingHTTPS} {
			in, _ := listen()
			conn, _, serverErr, clientErr := handshake(t, in, out)
			if err := cmp.Or(serverErr, clientErr); (err == nil) != row.accepted {
				t.Errorf("%s: %v", name, err)
			} else if row.accepted && server.Identify(new(conn.ConnectionState())).Role != RoleClient {
				t.Errorf("%s has no role", name)
			}
		}
	}
	if first := server.Inventory().CAs[0]; first.KeyID != server.Trust().Signer {
		t.Errorf("a shortened inventory would lack our CA: it begins with %.40s", first.Subject)
	}
}

// The users of IncomingHTTPS rely on this: a certificate on such a connection has been verified.
func TestHTTPSTakesNoUnverifiedCertificate(t *testing.T) {
	t.Parallel()
	ca := mustCA(t)
	cfg := rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), false, true, true)
	cfg.HTTPS = cfg.InternalRPC
	in, _ := mustNew(t, cfg).IncomingHTTPS()
	out, _ := mustNew(t, rpcConfig(ca.Cert, mustIssue(t, mustCA(t), RoleClient, "dc1"), false, true, true)).OutgoingRPC("dc1")
	conn, _, serverErr, clientErr := handshake(t, in, out)
	if err := cmp.Or(serverErr, clientErr); err != nil || len(conn.ConnectionState().PeerCertificates) > 0 {
		t.Errorf("the handshake has failed, or has taken a certificate: %v", err)
	}
}

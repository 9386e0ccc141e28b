package tlsutil

import (
	"crypto/fips140"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

// joinTarget returns the target that a join token for the cluster of ca would contain.
func joinTarget(t *testing.T, ca *Pair) JoinTarget {
	t.Helper()
	hash, err := PublicKeyHash(leafOf(t, ca).PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	return JoinTarget{CAHash: hash, Datacenter: "dc1", Domain: "consul"}
}

// shake does a handshake between an agent that joins and a server with this certificate.
func shake(t *testing.T, target JoinTarget, server Stanza, member []byte) error {
	t.Helper()
	c, err := New(Config{InternalRPC: server, Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	in, err := c.IncomingJoining()
	if err != nil {
		t.Fatal(err)
	}
	out, err := target.Config(member)
	if err != nil {
		t.Fatal(err)
	}
	_, _, _, err = handshake(t, in, out)
	return err
}

// An agent that joins trusts the servers of its cluster, and nobody else: it is about to
// send the secret of its token.
func TestJoinTargetTrustsOnlyItsServers(t *testing.T) {
	t.Parallel()
	ca, other := mustCA(t), mustCA(t)
	target := joinTarget(t, ca)
	issue := func(ca *Pair, r CertRequest) Stanza {
		r.Datacenter, r.Domain, r.Days = "dc1", "consul", 1
		p, err := IssueCertificate(ca, r)
		if err != nil {
			t.Fatal(err)
		}
		return Stanza{CAPEM: ca.Cert, CertPEM: p.Cert, KeyPEM: p.Key}
	}
	asFirst, asSecond := target, joinTarget(t, mustCA(t)) // of two CAs
	asFirst.OtherCAs, asSecond.OtherCAs = append(asFirst.OtherCAs, asSecond.CAHash), append(asSecond.OtherCAs, target.CAHash)
	strange := issue(other, CertRequest{Kind: RoleServer})
	strange.CAPEM = append(append([]byte{}, other.Cert...), ca.Cert...) // presents the real CA too
	for name, row := range map[string]struct {
		server Stanza
		want   string // "" means that the agent trusts it
	}{
		"a server":                         {issue(ca, CertRequest{Kind: RoleServer}), ""},
		"a client agent":                   {issue(ca, CertRequest{Kind: RoleClient, Node: "server"}), "not a server in datacenter dc1"},
		"a server of another cluster":      {issue(other, CertRequest{Kind: RoleServer}), ErrOtherCluster.Error()},
		"another cluster with the real CA": {strange, ErrOtherCluster.Error()},
	} {
		for i, target := range []JoinTarget{target, asFirst, asSecond} {
			err := shake(t, target, row.server, nil)
			if (err == nil) != (row.want == "") || !strings.Contains(fmt.Sprint(err), row.want) {
				t.Errorf("%s, target %d: %v, want %q", name, i, err, row.want)
			}
		}
	}
	byHostName := target
	byHostName.AcceptsHostNames = true
	if err := shake(t, byHostName, issue(ca, CertRequest{Kind: RoleClient}), nil); err == nil {
		t.Error("with AcceptsHostNames, a client agent is trusted")
	}
	elsewhere := target
	elsewhere.Datacenter = "dc2"
	if err := shake(t, elsewhere, issue(ca, CertRequest{Kind: RoleServer}), nil); err == nil {
		t.Error("a server of another datacenter is trusted")
	}
}

// Only the public key in a certificate request counts. The names come from the servers.
func TestIssueForKeyIgnoresRequestedNames(t *testing.T) {
	t.Parallel()
	ca := mustCA(t)
	key, _, err := newKey()
	if err != nil {
		t.Fatal(err)
	}
	greedy, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: x509Name("server.dc1.consul"), DNSNames: []string{"server.dc1.consul", "other.client.dc1.consul"},
	}, key)
	if err != nil {
		t.Fatal(err)
	}
	pub, err := RequestedKey(greedy)
	if err != nil {
		t.Fatal(err)
	}
	b, err := IssueForKey(ca, pub, CertRequest{Kind: RoleClient, Datacenter: "dc1", Domain: "consul", Node: "web", Lifetime: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	leaf := leafOf(t, &Pair{Cert: b})
	if role, _ := roleOf(leaf.DNSNames, "dc1", "consul"); role != RoleClient || leaf.IsCA || strings.Contains(strings.Join(leaf.DNSNames, " "), "other") {
		t.Errorf("issued for %v, CA %t", leaf.DNSNames, leaf.IsCA)
	}
	if left := time.Until(leaf.NotAfter); left > time.Hour || left < time.Hour-time.Minute {
		t.Errorf("valid for %s, want 1h", left)
	}
}

func TestRequestedKeyRefusesBadRequests(t *testing.T) {
	t.Parallel()
	_, good, err := NewRequest()
	if err != nil {
		t.Fatal(err)
	}
	forged := append([]byte{}, good...)
	forged[len(forged)-1] ^= 1
	var weak []byte
	fips140.WithoutEnforcement(func() { // as another program would make it
		var short *rsa.PrivateKey
		if short, err = rsa.GenerateKey(rand.Reader, 1024); err == nil {
			weak, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, short)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	for name, request := range map[string][]byte{"empty": nil, "cut off": good[:50], "signed by another key": forged, "weak key": weak} {
		if _, err := RequestedKey(request); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	if _, err := RequestedKey(good); err != nil {
		t.Error(err)
	}
}

// A member may renew a certificate that has expired, within the grace period. A certificate
// from another CA never counts.
func TestIdentifyMember(t *testing.T) {
	t.Parallel()
	ca, other := mustCA(t), mustCA(t)
	now := time.Now()
	c, err := New(Config{InternalRPC: Stanza{CAPEM: ca.Cert}, Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	member := func(by *Pair, ended time.Duration) []*x509.Certificate {
		return []*x509.Certificate{leafOf(t, issueRaw(t, by, &x509.Certificate{
			DNSNames: []string{"web.client.dc1.consul", "client.dc1.consul"}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(-ended),
			ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		}))}
	}
	const grace = 3 * time.Minute // shorter than the CA has been valid
	for name, row := range map[string]struct {
		chain []*x509.Certificate
		ok    bool
	}{
		"valid":               {member(ca, -time.Hour), true},
		"has just expired":    {member(ca, grace/2), true},
		"expired long ago":    {member(ca, grace+time.Minute), false},
		"from another CA":     {member(other, -time.Hour), false},
		"expired, another CA": {member(other, grace/2), false},
		"no certificate":      {nil, false},
	} {
		id, err := c.IdentifyMember(row.chain, grace)
		if row.ok != (err == nil) || row.ok && id.Role != RoleClient {
			t.Errorf("%s: %v, %v", name, id, err)
		}
	}
}

// A CA of AcceptClients gives the role of a client, and no other. Our own CA still gives every role.
func TestIdentifyMemberWithAClientCA(t *testing.T) {
	t.Parallel()
	ourCA, clientCA := mustCA(t), mustCA(t)
	c := mustNew(t, rpcConfig(ourCA.Cert, nil, false, false, false))
	if err := c.AcceptClients(clientCA.Cert); err != nil {
		t.Fatal(err)
	}
	for name, row := range map[string]struct {
		ca           *Pair
		issued, want Role
	}{
		"client from our CA":          {ourCA, RoleClient, RoleClient},
		"server from our CA":          {ourCA, RoleServer, RoleServer},
		"client from the client CA":   {clientCA, RoleClient, RoleClient},
		"server from the client CA":   {clientCA, RoleServer, RoleNone},
		"operator from the client CA": {clientCA, RoleCLI, RoleNone},
	} {
		chain := []*x509.Certificate{leafOf(t, mustIssue(t, row.ca, row.issued, "dc1"))}
		if id, err := c.IdentifyMember(chain, 0); err != nil || id.Role != row.want {
			t.Errorf("%s: role %s, want %s; error: %v", name, id.Role, row.want, err)
		}
	}
}

// An outsider must not make a server check the signatures of a hundred certificates that may
// each be the issuer of the first. Certificates of other names cost no signature check, and do not count.
func TestLongChainsAreCutOff(t *testing.T) {
	t.Parallel()
	root := mustCA(t)
	c, err := New(Config{InternalRPC: Stanza{CAPEM: root.Cert}, Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	intermediate := func(name string) *Pair {
		return issueRaw(t, root, &x509.Certificate{
			Subject: pkix.Name{CommonName: name}, NotBefore: now.Add(-time.Minute), NotAfter: now.Add(time.Hour),
			IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
		})
	}
	middle := intermediate("middle")
	leaf := leafOf(t, issueRaw(t, middle, &x509.Certificate{
		DNSNames: []string{"client.dc1.consul"}, NotBefore: now.Add(-time.Minute), NotAfter: now.Add(time.Hour),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}))
	for _, tc := range []struct {
		name   string
		before int
		ok     bool
	}{{"middle", 0, true}, {"middle", maxIntermediates - 1, true}, {"middle", maxIntermediates, false}, {"other", 5 * maxIntermediates, true}} {
		chain := []*x509.Certificate{leaf}
		for range tc.before {
			chain = append(chain, leafOf(t, intermediate(tc.name)))
		}
		if _, err := c.IdentifyMember(append(chain, leafOf(t, middle)), 0); tc.ok != (err == nil) {
			t.Errorf("%d certificates named %s before the issuer: %v", tc.before, tc.name, err)
		}
	}
}

func TestJoiningNeedsCertificate(t *testing.T) {
	t.Parallel()
	c, err := New(Config{Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.IncomingJoining(); !errors.Is(err, ErrNoCertificate) {
		t.Error(err)
	}
}

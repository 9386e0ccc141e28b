package tlsutil

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"net/url"
	"strings"
	"testing"
	"time"
)

// request returns a certificate request in PEM with the names of t.
func request(t *testing.T, r *x509.CertificateRequest) string {
	t.Helper()
	key, _, err := newKey()
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, r, key)
	if err != nil {
		t.Fatal(err)
	}
	return string(encode("CERTIFICATE REQUEST", der))
}

func uris(list ...string) (out []*url.URL) {
	for _, text := range list {
		u, err := url.Parse(text)
		if err != nil {
			panic(err)
		}
		out = append(out, u)
	}
	return out
}

// A request with several URIs could pass one check with one of them, and be used with another
// one (CVE-2022-40716).
func TestNamedRequestHasOneOwner(t *testing.T) {
	t.Parallel()
	const web1, web = "spiffe://unknown/agent/client/dc/dc1/id/web1", "spiffe://id.consul/ns/default/dc/dc1/svc/web"
	ca, err := asn1.Marshal(struct{ IsCA bool }{true})
	if err != nil {
		t.Fatal(err)
	}
	for text, r := range map[string]*x509.CertificateRequest{
		"exactly one URI, not 0": {},
		"exactly one URI, not 2": {URIs: uris(web1, web)},
		"common name":            {URIs: uris(web1), Subject: pkix.Name{CommonName: "server.dc1.consul"}},
		"asks for a CA":          {URIs: uris(web1), ExtraExtensions: []pkix.Extension{{Id: basicConstraints, Value: ca}}},
		"too many names":         {URIs: uris(web1), EmailAddresses: []string{"a@b"}},
	} {
		if _, err := ParseNamedRequest(request(t, r)); err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("%v, want %q", err, text)
		}
	}
	if _, err := ParseNamedRequest(request(t, &x509.CertificateRequest{URIs: uris(web1), Subject: pkix.Name{CommonName: "web1.agnt.dummy.tr.consul"}})); err != nil {
		t.Errorf("the request of a client of Consul 1.7: %v", err)
	}
	for _, uri := range []string{
		"https://unknown/agent/client/dc/dc1/id/web1", "spiffe://unknown/agent/server/dc/dc1/id/web1", "spiffe://unknown/agent/server/dc/dc1%2Fid%2Fweb1",
		"spiffe://unknown/agent/server/dc/", "spiffe://unknown/agent/server/dc/dc1/", "spiffe://unknown/agent/server/dc/dc1?a", "spiffe://unknown/agent/client/dc/dc1",
		web1 + "/", web1 + "?a", web1 + "#a", web1 + "%22or%20true", web1 + "%00", "spiffe://unknown/agent/client/dc/dc1/id/" + strings.Repeat("a", 256),
		"spiffe://unknown/agent/client/dc/dc1/id/", "spiffe://unknown/agent/client/dc/dc1/id/..", "spiffe://id.consul/ns/other/dc/dc1/svc/web",
		"spiffe://id.consul/ap/a/ns/default/dc/dc1/svc/web", "spiffe://user@id.consul/ns/default/dc/dc1/svc/web",
	} {
		if r, err := ParseNamedRequest(request(t, &x509.CertificateRequest{URIs: uris(uri)})); err == nil {
			t.Errorf("%s: accepted as %+v", uri, r.Subject)
		}
	}
	for _, s := range []Subject{
		{Datacenter: "dc1", Node: "web1"}, {Datacenter: "dc1", Service: "web"}, {Datacenter: "dc1", Server: true},
		{Datacenter: "dc1", Node: "web:1"}, {Datacenter: "dc1", Node: "a@b+c"}, {Datacenter: "dc1", Node: "-x"},
	} {
		_, pem, err := NewNamedRequest("id.consul", NamedRequest{Subject: s, DNSNames: []string{"localhost"}})
		if err != nil {
			t.Fatal(err)
		}
		if r, err := ParseNamedRequest(string(pem)); err != nil || r.Subject != s || len(r.DNSNames) != 1 {
			t.Errorf("%+v, %v: want %+v", r, err, s)
		}
	}
}

// subjectCert returns the certificate of a service or of a server of Consul.
func subjectCert(t *testing.T, ca *Pair, s Subject) *Pair {
	t.Helper()
	key, keyPEM, err := newKey()
	if err != nil {
		t.Fatal(err)
	}
	cert, err := IssueForSubject(ca, key.Public(), s, "id.consul", "consul", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return &Pair{cert, keyPEM}
}

// Every user of a machine with an agent can get the certificate of a service. Even a service
// with the name "server" is no server, and does not pass verify_incoming. Nor does what a server of Consul gets from the
// cluster's CA, also if the names of servers are not verified: others can ask for it through that server.
func TestOnlyCertificatesOfAgentsAreForAgents(t *testing.T) {
	t.Parallel()
	ca := mustCA(t)
	for name, s := range map[string]Subject{
		"web": {Service: "web"}, "server": {Service: "server"}, "client": {Service: "client"}, "cli": {Service: "cli"}, "Consul's server": {Server: true},
	} {
		s.Datacenter = "dc1"
		cert := subjectCert(t, ca, s)
		if role, dc := roleOf(leafOf(t, cert).DNSNames, "dc1", "consul"); role != RoleNone {
			t.Errorf("%s: %s of %s", name, role, dc)
		}
		cfg := rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), true, true, false)
		cfg.HTTPS = cfg.InternalRPC
		c := mustNew(t, cfg)
		in, err := c.IncomingRPC()
		if err != nil {
			t.Fatal(err)
		}
		out, err := mustNew(t, rpcConfig(ca.Cert, cert, false, true, false)).OutgoingRPC("dc1")
		if err != nil {
			t.Fatal(err)
		}
		server, _, _, _ := handshake(t, in, out)
		cs := server.ConnectionState()
		if c.Recheck(&cs, Incoming, "") == nil || c.RecheckHTTPS(&cs) == nil || c.Identify(&cs).Serial != "" {
			t.Errorf("%s: accepted", name)
		}
		if _, err := c.IdentifyMember(cs.PeerCertificates, 0); err == nil {
			t.Errorf("%s: could renew itself as a member", name)
		}
		// Nor does a client take it for a server, even without verify_server_hostname.
		in, err = mustNew(t, rpcConfig(ca.Cert, cert, false, false, false)).IncomingRPC()
		if err != nil {
			t.Fatal(err)
		}
		if _, _, _, err := handshake(t, in, out); err == nil {
			t.Errorf("%s: passes for a server", name)
		}
	}
}

// Servers with allow_tls accept client agents whose certificate is from the cluster's CA,
// although ca_file has another one. Nobody becomes a server or an operator by that CA.
func TestAcceptClients(t *testing.T) {
	t.Parallel()
	manual, cluster := mustCA(t), mustCA(t)
	cfg := rpcConfig(manual.Cert, mustIssue(t, manual, RoleServer, "dc1"), true, true, true)
	cfg.HTTPS = cfg.InternalRPC
	c := mustNew(t, cfg)
	in, err := c.IncomingRPC()
	if err != nil {
		t.Fatal(err)
	}
	connect := func(by *Pair, role Role) (Role, bool) {
		t.Helper()
		caller := rpcConfig(manual.Cert, mustIssue(t, by, role, "dc1"), false, true, true)
		caller.InternalRPC.Issued = true // its own CAs do not verify it
		out, err := mustNew(t, caller).OutgoingRPC("dc1")
		if err != nil {
			t.Fatal(err)
		}
		server, _, err, _ := handshake(t, in, out)
		cs := server.ConnectionState()
		if err != nil || c.Recheck(&cs, Incoming, "") != nil {
			return RoleNone, false
		}
		if by == cluster && c.RecheckHTTPS(&cs) == nil {
			t.Errorf("the HTTPS API accepts a %s", role)
		}
		return c.Identify(&cs).Role, true
	}
	if role, ok := connect(cluster, RoleClient); ok {
		t.Errorf("accepted as %s before AcceptClients", role)
	}
	if err := c.AcceptClients(cluster.Cert); err != nil {
		t.Fatal(err)
	}
	if err := c.Update(cfg); err != nil { // a reload does not forget them
		t.Fatal(err)
	}
	for _, row := range []struct {
		by         *Pair
		role, want Role
	}{
		{cluster, RoleClient, RoleClient}, {cluster, RoleServer, RoleNone}, {cluster, RoleCLI, RoleNone},
		{manual, RoleClient, RoleClient}, {manual, RoleServer, RoleServer}, {manual, RoleCLI, RoleCLI},
	} {
		if role, ok := connect(row.by, row.role); !ok || role != row.want {
			t.Errorf("a %s is %s, %t; want %s", row.role, role, ok, row.want)
		}
	}
	if err := c.AcceptClients(nil); err != nil {
		t.Fatal(err)
	}
	if _, ok := connect(cluster, RoleClient); ok {
		t.Error("accepted after the CA was dropped")
	}
}

// Everybody gets a certificate from auto_encrypt. It must not open the HTTPS API, and must not
// be good for a renewal, which also hands out the gossip key.
func TestOpenCertificateIsForRPCOnly(t *testing.T) {
	t.Parallel()
	ca := mustCA(t)
	cert, err := IssueCertificate(ca, CertRequest{Kind: RoleClient, Datacenter: "dc1", Domain: "consul", Node: "web1", Days: 1, Open: true})
	if err != nil {
		t.Fatal(err)
	}
	cfg := rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), true, true, true)
	cfg.HTTPS = cfg.InternalRPC
	c := mustNew(t, cfg)
	in, err := c.IncomingRPC()
	if err != nil {
		t.Fatal(err)
	}
	out, err := mustNew(t, rpcConfig(ca.Cert, cert, false, true, true)).OutgoingRPC("dc1")
	if err != nil {
		t.Fatal(err)
	}
	server, _, serverErr, clientErr := handshake(t, in, out)
	if serverErr != nil || clientErr != nil {
		t.Fatal(serverErr, clientErr)
	}
	cs := server.ConnectionState()
	if err := c.Recheck(&cs, Incoming, ""); err != nil || c.Identify(&cs).Role != RoleClient {
		t.Errorf("RPC: %v, %s", err, c.Identify(&cs))
	}
	if c.RecheckHTTPS(&cs) == nil {
		t.Error("the HTTPS API accepts it")
	}
	if id, err := c.IdentifyMember(cs.PeerCertificates, 0); err == nil {
		t.Errorf("it counts as that of a member: %s", id)
	}
}

// Everybody can get a certificate from auto_encrypt. Nobody may pass for a server with it, also
// if the agents do not check the servers' names.
func TestOpenCertificateIsNotAServer(t *testing.T) {
	t.Parallel()
	ca := mustCA(t)
	agent := mustNew(t, rpcConfig(ca.Cert, nil, false, true, false))
	for name, row := range map[string]struct {
		request CertRequest
		ok      bool
	}{
		"a server":     {CertRequest{Kind: RoleServer}, true},
		"auto_encrypt": {CertRequest{Kind: RoleClient, Node: "web", Open: true}, false},
	} {
		row.request.Datacenter, row.request.Domain, row.request.Days = "dc1", "consul", 1
		cert, err := IssueCertificate(ca, row.request)
		if err != nil {
			t.Fatal(err)
		}
		in, err := mustNew(t, rpcConfig(ca.Cert, cert, false, false, false)).IncomingRPC()
		if err != nil {
			t.Fatal(err)
		}
		out, err := agent.OutgoingRPC("dc1")
		if err != nil {
			t.Fatal(err)
		}
		if _, _, _, err := handshake(t, in, out); row.ok != (err == nil) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestNamesInCertificatesHaveALimit(t *testing.T) {
	for n, want := range map[int][2]bool{0: {false, false}, 63: {true, true}, 64: {false, true}, 128: {false, true}, 129: {false, false}} {
		name := strings.Repeat("a", n)
		if got := [2]bool{IsDNSName(name), FitsInURI(name)}; got != want {
			t.Errorf("%d letters: fits in a DNS name and in a URI: %v, want %v", n, got, want)
		}
	}
}

// Consul's CA names a client agent only in the SPIFFE ID. Such a certificate is good for RPC, like others from auto_encrypt.
func TestClientOfConsul(t *testing.T) {
	t.Parallel()
	manual, cluster := mustCA(t), mustCA(t)
	c := mustNew(t, rpcConfig(manual.Cert, mustIssue(t, manual, RoleServer, "dc1"), true, true, true))
	if err := c.AcceptClients(cluster.Cert); err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		by         *Pair
		path, name string
		want       Role
	}{
		{cluster, "/agent/client/dc/dc1/id/web1", "localhost", RoleClient},
		{cluster, "/agent/client/dc/dc2/id/web1", "localhost", RoleNone},
		{cluster, "/agent/client/dc/dc1/id/web1", "server.dc1.consul", RoleNone},
		{cluster, "/ns/default/dc/dc1/svc/web", "localhost", RoleNone},
		{cluster, "/agent/server/dc/dc1", "localhost", RoleNone},
		{mustCA(t), "/agent/client/dc/dc1/id/web1", "localhost", RoleNone},
	} {
		key, _, err := newKey()
		if err != nil {
			t.Fatal(err)
		}
		text, err := sign(row.by, &x509.Certificate{
			URIs: uris("spiffe://id.consul" + row.path), DNSNames: []string{row.name}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		}, key.Public(), time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		block, _ := pem.Decode(text)
		chain, err := x509.ParseCertificates(block.Bytes)
		if err != nil {
			t.Fatal(err)
		}
		if got := c.Identify(&tls.ConnectionState{PeerCertificates: chain}).Role; got != row.want {
			t.Errorf("%s with the name %s is %s, want %s", row.path, row.name, got, row.want)
		}
		if id, err := c.IdentifyMember(chain, 0); err == nil {
			t.Errorf("%s is a member: %s", row.path, id)
		}
	}
}

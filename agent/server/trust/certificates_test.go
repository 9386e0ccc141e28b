package trust_test

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/trust"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/authority"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// issuer is a strict server that gives certificates to client agents. Its ca_file has another
// CA than the one that issues them.
type issuer struct {
	addr   string
	manual *tlsutil.Pair
	tls    *tlsutil.Configurator
	root   *wire.CARoot

	endpoints *server.Methods
}

// startIssuer runs an issuer until the test ends. The members are in its gossip.
func startIssuer(t *testing.T, allow bool, members ...serf.Member) *issuer {
	t.Helper()
	return startIssuerWith(t, func(c *server.Config) { c.Trust.AutoEncrypt = allow }, members...)
}

// startIssuerWith is like startIssuer. The function change changes the settings.
func startIssuerWith(t *testing.T, change func(*server.Config), known ...serf.Member) *issuer {
	t.Helper()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	i := &issuer{manual: ca}
	i.tls = i.configurator(t, i.certificate(t, tlsutil.RoleServer, "s1"), true)
	auth := authority.New("", "id")
	if i.root, err = auth.LoadOrCreate(); err != nil {
		t.Fatal(err)
	}
	if err := i.tls.AcceptClients([]byte(i.root.RootCert)); err != nil {
		t.Fatal(err)
	}
	c := &servertest.Cluster{}
	node := servertest.NewFakeRaft(t, c, "s1")
	c.Lead(node)
	if _, err := node.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{i.root}}); err != nil {
		t.Fatal(err)
	}
	cfg := server.Config{
		AgentParts: server.AgentParts{
			NodeID: "s1", TLS: i.tls, Lookup: members.List(func() []serf.Member { return known }),
			Router: rpcroute.New("dc1", rpcclient.NewPool(rpcclient.PoolConfig{TLS: i.tls}), rpcroute.Options{}),
		},
		Datacenter: "dc1", StandIn: server.RaftParts{Raft: node, State: node.FSM.State, Duties: node, Operator: &servertest.Operators{}},
		Trust: trust.Settings{Settings: certificates.Settings{Domain: "consul", TLS: i.tls, Authority: auth}},
	}
	change(&cfg)
	built := servertest.Build(cfg)
	s := built.RPC
	i.endpoints = built.Methods
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	i.addr = ln.Addr().String()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, ln) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return i
}

// certificate issues one by hand.
func (i *issuer) certificate(t *testing.T, role tlsutil.Role, node string) *tlsutil.Pair {
	t.Helper()
	p, err := tlsutil.IssueCertificate(i.manual, tlsutil.CertRequest{Kind: role, Datacenter: "dc1", Domain: "consul", Node: node, Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func (i *issuer) configurator(t *testing.T, own *tlsutil.Pair, incoming bool) *tlsutil.Configurator {
	t.Helper()
	s := tlsutil.Stanza{CAPEM: i.manual.Cert, VerifyIncoming: incoming, VerifyOutgoing: true, VerifyServerHostname: true, Issued: true}
	if own != nil {
		s.CertPEM, s.KeyPEM = own.Cert, own.Key
	}
	c, err := tlsutil.New(tlsutil.Config{InternalRPC: s, Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// autoEncrypt asks for a certificate as a new client agent does.
func (i *issuer) autoEncrypt(t *testing.T, dc string, r tlsutil.NamedRequest) (*wire.AutoEncryptReply, *tlsutil.Pair, error) {
	t.Helper()
	key, request, err := tlsutil.NewNamedRequest("unknown", r)
	if err != nil {
		t.Fatal(err)
	}
	conf, err := i.configurator(t, nil, false).OutgoingRPC("dc1")
	if err != nil {
		t.Fatal(err)
	}
	reply := &wire.AutoEncryptReply{}
	err = rpcclient.CallJoining(servertest.Context(t), netip.Addr{}, i.addr, conf, "AutoEncrypt.Sign",
		&wire.SignRequest{Datacenter: dc, CSR: string(request)}, reply)
	return reply, &tlsutil.Pair{Cert: []byte(reply.IssuedCert.CertPEM), Key: key}, err
}

func clientNamed(node string) tlsutil.NamedRequest {
	return tlsutil.NamedRequest{
		Subject: tlsutil.Subject{Datacenter: "dc1", Node: node}, DNSNames: []string{"localhost"},
		IPs: []net.IP{net.IPv4(127, 0, 0, 1), net.IPv6loopback},
	}
}

// member is a live agent in gossip.
func member(name, addr string) serf.Member {
	return serf.Member{Name: name, Addr: net.ParseIP(addr), Status: serf.StatusAlive}
}

// An existing client agent gets a certificate, and the servers then accept it for RPC and
// renew it. The reply has no secret.
func TestAutoEncrypt(t *testing.T) {
	t.Parallel()
	i := startIssuer(t, true, member("s1", "10.0.0.1"), member("web3", "127.0.0.1"))
	reply, cert, err := i.autoEncrypt(t, "dc1", clientNamed("web1"))
	if err != nil {
		t.Fatal(err)
	}
	issued, roots := reply.IssuedCert, reply.ConnectCARoots
	if issued.Agent != "web1" || issued.AgentURI != "spiffe://id.consul/agent/client/dc/dc1/id/web1" || issued.ModifyIndex == 0 {
		t.Errorf("issued %+v", issued)
	}
	if len(roots.Roots) != 1 || roots.ActiveRootID != i.root.ID || roots.TrustDomain != "id.consul" || strings.Join(reply.ManualCARoots, "") != string(i.manual.Cert) {
		t.Errorf("roots %+v, %q", roots, reply.ManualCARoots)
	}
	if reply.GossipKey != "" || !reply.VerifyServerHostname {
		t.Errorf("%+v", reply)
	}
	signWith := func(own *tlsutil.Pair, r tlsutil.NamedRequest) (cert wire.IssuedCert, err error) {
		pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: i.configurator(t, own, false)})
		defer pool.Close()
		_, request, err := tlsutil.NewNamedRequest("id.consul", r)
		if err != nil {
			t.Fatal(err)
		}
		target := rpcclient.Target{Addr: i.addr, Datacenter: "dc1", Name: "s1"}
		return cert, pool.Call(servertest.Context(t), target, "ConnectCA.Sign", &wire.SignRequest{Datacenter: "dc1", CSR: string(request)}, &cert)
	}
	sign := func(r tlsutil.NamedRequest) (wire.IssuedCert, error) { return signWith(cert, r) }
	if next, err := sign(clientNamed("web1")); err != nil || next.SerialNumber == issued.SerialNumber {
		t.Errorf("renewal: %+v, %v", next, err)
	}
	for _, other := range []string{"web2", "web3"} { // the second one is a member at the address of the caller
		if _, err := sign(clientNamed(other)); err == nil || !strings.Contains(err.Error(), "only its own certificate") {
			t.Errorf("a certificate for %s: %v", other, err)
		}
	}
	if _, err := signWith(i.certificate(t, tlsutil.RoleClient, ""), clientNamed("web3")); err != nil {
		t.Errorf("a member whose certificate has no node name: %v", err)
	}
	service, err := sign(tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc1", Service: "web"}})
	if err != nil || service.Service != "web" || service.ServiceURI != "spiffe://id.consul/ns/default/dc/dc1/svc/web" || service.Agent != "" {
		t.Errorf("service: %+v, %v", service, err)
	}
}

func isValidFor(t *testing.T, cert *tlsutil.Pair, name string) bool {
	t.Helper()
	chain, err := tlsutil.ParseCertificates(cert.Cert)
	if err != nil {
		t.Fatal(err)
	}
	return chain[0].VerifyHostname(name) == nil
}

// Behind NAT, a renewal may come from an address that gossip does not know. The old certificate then says who asks. A server that
// forwards a request, as those of Consul do, cannot get a client the name of a server.
func TestAutoEncryptFromOtherAddresses(t *testing.T) {
	t.Parallel()
	i := startIssuer(t, true, member("web1", "10.0.0.2"))
	r := clientNamed("web1")
	r.DNSNames = []string{"web1.node.consul"}
	_, request, err := tlsutil.NewNamedRequest("unknown", r)
	if err != nil {
		t.Fatal(err)
	}
	other, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	for name, cert := range map[string]*tlsutil.Pair{
		"its own":      i.certificate(t, tlsutil.RoleClient, "web1"),
		"another node": i.certificate(t, tlsutil.RoleClient, "web2"),
		"another CA":   (&issuer{manual: other}).certificate(t, tlsutil.RoleClient, "web1"),
	} {
		conf, err := i.configurator(t, cert, false).OutgoingRPC("dc1")
		if err != nil {
			t.Fatal(err)
		}
		args := &wire.SignRequest{Datacenter: "dc1", CSR: string(request)}
		err = rpcclient.CallJoining(servertest.Context(t), netip.Addr{}, i.addr, conf, "AutoEncrypt.Sign", args, &wire.AutoEncryptReply{})
		if (err == nil) != (name == "its own") {
			t.Errorf("with the certificate of %s: %v", name, err)
		}
	}

	r.DNSNames = append(r.DNSNames, "server.dc1.consul")
	if _, request, err = tlsutil.NewNamedRequest("unknown", r); err != nil {
		t.Fatal(err)
	}
	pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: i.configurator(t, i.certificate(t, tlsutil.RoleServer, "s2"), false)})
	defer pool.Close()
	var issued wire.IssuedCert
	args := &wire.SignRequest{Datacenter: "dc1", CSR: string(request)}
	if err := pool.Call(servertest.Context(t), rpcclient.Target{Addr: i.addr, Datacenter: "dc1"}, "ConnectCA.Sign", args, &issued); err != nil {
		t.Fatal(err)
	}
	if cert := (&tlsutil.Pair{Cert: []byte(issued.CertPEM)}); isValidFor(t, cert, "server.dc1.consul") || !isValidFor(t, cert, "web1.node.consul") {
		t.Error("the certificate for a forwarded request has the wrong names")
	}
}

// Everybody who reaches the server can ask. Nobody gets the name of somebody else.
func TestAutoEncryptRefuses(t *testing.T) {
	t.Parallel()
	i := startIssuer(t, true, member("s1", "10.0.0.1"), member("web1", "10.0.0.2"), member("web3", "127.0.0.1"))
	with := func(names []string, ips ...string) tlsutil.NamedRequest {
		r := clientNamed("web2")
		r.DNSNames = names
		for _, ip := range ips {
			r.IPs = append(r.IPs, net.ParseIP(ip))
		}
		return r
	}
	for name, row := range map[string]struct {
		dc   string
		r    tlsutil.NamedRequest
		want string // "" means that it gets the certificate
	}{
		"a live member's name":      {"dc1", clientNamed("web1"), "belongs to the live member at 10.0.0.2"},
		"the same in capitals":      {"dc1", clientNamed("WEB1"), "belongs to the live member at 10.0.0.2"},
		"a server's node name":      {"dc1", clientNamed("s1"), "belongs to the live member at 10.0.0.1"},
		"its own name":              {"dc1", clientNamed("web3"), ""},
		"another datacenter":        {"dc2", clientNamed("web2"), "mismatched datacenter"},
		"a name in another one":     {"dc1", tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc2", Node: "web2"}}, "is for datacenter dc2"},
		"a service":                 {"dc1", tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc1", Service: "web"}}, "not for a client agent"},
		"a server of Consul":        {"dc1", tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc1", Server: true}}, "not for a client agent"},
		"the name of servers":       {"dc1", with([]string{"server.dc1.consul"}), "no client agent can have the name"},
		"the same in capitals, too": {"dc1", with([]string{"SERVER.DC1.CONSUL"}), "no client agent can have the name"},
		"an operator's name":        {"dc1", with([]string{"cli.dc1.consul"}), "no client agent can have the name"},
		// The certificate lacks these names: see the tests of package certificates.
		"a wildcard":                  {"dc1", with([]string{"*.example.com"}), ""},
		"the host name of a member":   {"dc1", with([]string{"s1.example.com"}), ""},
		"the address of a member":     {"dc1", with(nil, "10.0.0.1"), ""},
		"names that belong to nobody": {"dc1", with([]string{"web2.example.com", "localhost", "client.dc1.consul"}, "10.0.0.9"), ""},
	} {
		_, cert, err := i.autoEncrypt(t, row.dc, row.r)
		if row.want != "" {
			if err == nil || !strings.Contains(err.Error(), row.want) {
				t.Errorf("%s: %v, want %q", name, err, row.want)
			}
			continue
		}
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if isValidFor(t, cert, "s1.example.com") || isValidFor(t, cert, "10.0.0.1") {
			t.Errorf("%s: the certificate is valid for another member", name)
		}
		conf, err := i.configurator(t, cert, false).OutgoingRPC("dc1")
		if err != nil || conf == nil {
			t.Errorf("%s: the certificate cannot be used: %v", name, err)
		}
	}
	_, _, err := startIssuer(t, false).autoEncrypt(t, "dc1", clientNamed("web2"))
	if err == nil || err.Error() != "AutoEncrypt.AllowTLS must be enabled in order to use this endpoint" {
		t.Errorf("without allow_tls: %v", err)
	}
}

// During a takeover, Consul's servers get the certificate that they ask for, and nobody else does. It has no names but
// the one that all servers of Consul have, whatever the request says.
func TestCertificateForConsulsServers(t *testing.T) {
	t.Parallel()
	byHand, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	stanza := func(role tlsutil.Role, dc string) tlsutil.Stanza {
		cert, err := tlsutil.IssueCertificate(byHand, tlsutil.CertRequest{Kind: role, Datacenter: dc, Domain: "consul", Days: 1})
		if err != nil {
			t.Fatal(err)
		}
		return tlsutil.Stanza{CAPEM: byHand.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true}
	}
	at := func(r tlsutil.Role) func(netip.Addr) tlsutil.Role { return func(netip.Addr) tlsutil.Role { return r } }
	strict, none := stanza(tlsutil.RoleServer, "dc1"), tlsutil.Stanza{}
	const denied, onlyServers = "Permission denied", "only a server in this datacenter"
	for name, row := range map[string]struct {
		server, caller tlsutil.Stanza
		addr           tlsutil.Role // of the caller's address
		dc             string       // in the request
		ownCA          bool         // the cluster has a CA of its own
		want           string       // "" means that the caller gets the certificate
	}{
		"a server":                        {strict, strict, 0, "dc1", false, ""},
		"a client":                        {strict, stanza(tlsutil.RoleClient, "dc1"), tlsutil.RoleServer, "dc1", false, onlyServers},
		"an operator":                     {strict, stanza(tlsutil.RoleCLI, "dc1"), tlsutil.RoleServer, "dc1", false, denied},
		"a server of dc2":                 {strict, stanza(tlsutil.RoleServer, "dc2"), tlsutil.RoleServer, "dc2", false, denied},
		"a server of dc2, for this one":   {strict, stanza(tlsutil.RoleServer, "dc2"), tlsutil.RoleServer, "dc1", false, denied},
		"a server, for dc2":               {strict, strict, 0, "dc2", false, "is for datacenter dc2"},
		"a server, without Consul's CA":   {strict, strict, 0, "dc1", true, "does not use Consul's CA"},
		"a server by its address":         {none, none, tlsutil.RoleServer, "dc1", false, ""},
		"a client by its address":         {none, none, tlsutil.RoleClient, "dc1", false, onlyServers},
		"a server of dc2, by its address": {none, none, tlsutil.RoleRemoteServer, "dc1", false, denied},
		"an unknown address":              {none, none, 0, "dc1", false, denied},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			own, c := authority.New("", ""), &servertest.Cluster{}
			n := servertest.StartNode(t, c, "a", servertest.Options{Stanza: row.server, Authority: own, AddrRole: at(row.addr), Open: true})
			c.Lead(n.Raft)
			root, err := own.LoadOrCreate()
			if err != nil {
				t.Fatal(err)
			}
			if !row.ownCA {
				root = takeCAOver(t, n)
			} else if _, err := n.Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{root}}); err != nil {
				t.Fatal(err)
			}
			tls, err := tlsutil.New(tlsutil.Config{InternalRPC: row.caller, Datacenter: "dc1", Domain: "consul"}, nil)
			if err != nil {
				t.Fatal(err)
			}
			pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: tls})
			defer pool.Close()
			_, request, err := tlsutil.NewNamedRequest(root.ExternalTrustDomain+".consul", tlsutil.NamedRequest{
				Subject: tlsutil.Subject{Datacenter: row.dc, Server: true}, DNSNames: []string{"server.dc1.consul", "localhost"}, IPs: []net.IP{net.IPv4(10, 0, 0, 1)},
			})
			if err != nil {
				t.Fatal(err)
			}
			var reply wire.IssuedCert
			err = pool.Call(servertest.Context(t), n.Target, "ConnectCA.Sign", &wire.SignRequest{Datacenter: "dc1", CSR: string(request)}, &reply)
			if row.want != "" {
				if err == nil || !strings.Contains(err.Error(), row.want) || reply.CertPEM != "" {
					t.Errorf("%v, want %q", err, row.want)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			checkConsulsServer(t, &reply, root)
		})
	}
}

// checkConsulsServer checks that a certificate has the form that Consul gives to those of its servers.
func checkConsulsServer(t *testing.T, reply *wire.IssuedCert, root *wire.CARoot) {
	t.Helper()
	cert, uri := parse(t, reply.CertPEM), "spiffe://"+root.ExternalTrustDomain+".consul/agent/server/dc/dc1"
	if err := cert.CheckSignatureFrom(parse(t, root.RootCert)); err != nil {
		t.Error(err)
	}
	if len(cert.URIs) != 1 || cert.URIs[0].String() != uri || len(cert.DNSNames)+len(cert.IPAddresses) != 0 || cert.Subject.String() != "" || cert.IsCA {
		t.Errorf("%v, %q, %v, %q, CA %t: want only %s", cert.URIs, cert.DNSNames, cert.IPAddresses, cert.Subject, cert.IsCA, uri)
	}
	if !slices.ContainsFunc(cert.Extensions, func(e pkix.Extension) bool { return e.Id.String() == "2.5.29.17" && e.Critical }) {
		t.Error("the alternative name is not critical")
	}
	if cert.KeyUsage != x509.KeyUsageDigitalSignature|x509.KeyUsageKeyEncipherment|x509.KeyUsageDataEncipherment|x509.KeyUsageKeyAgreement ||
		!slices.Equal(cert.ExtKeyUsage, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}) {
		t.Errorf("for %b, %v", cert.KeyUsage, cert.ExtKeyUsage)
	}
	if left := time.Until(cert.NotAfter); left > 72*time.Hour || left < 71*time.Hour {
		t.Errorf("valid for %s", left)
	}
	if reply.AgentURI != uri || reply.Agent+reply.Service+reply.ServiceURI != "" || !reply.ValidBefore.Equal(cert.NotAfter) || reply.ModifyIndex == 0 {
		t.Errorf("%+v", reply)
	}
}

// A new leader may not have the private key of the CA. The server that has it then signs.
func TestServerWithoutTheKeyAsksAnother(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	a.c.Lead(a.follower.Raft)
	_, request, err := tlsutil.NewNamedRequest("", tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc1", Service: "web"}})
	if err != nil {
		t.Fatal(err)
	}
	cert := servertest.AnswerTo[wire.IssuedCert](t, a.follower.Methods, "ConnectCA.Sign", &wire.SignRequest{CSR: string(request)})
	if cert.Service != "web" {
		t.Errorf("%+v", cert)
	}
	a.leader.Stop()
	var none wire.IssuedCert
	if err := a.follower.Call(servertest.Context(t), "ConnectCA.Sign", &wire.SignRequest{CSR: string(request)}, &none); !errors.Is(err, wire.ErrNoCAKey) {
		t.Errorf("%v, want %v", err, wire.ErrNoCAKey)
	}
}

// A server without the CA's key forwards the request of a client, but not that of a server. Otherwise two servers without the key
// would send a request back and forth.
func TestCertificateRequestIsForwardedOnlyOnce(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	_, request, err := tlsutil.NewNamedRequest("", tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc1", Service: "web"}})
	if err != nil {
		t.Fatal(err)
	}
	for role, want := range map[tlsutil.Role]error{tlsutil.RoleClient: nil, tlsutil.RoleServer: wire.ErrNoCAKey} {
		conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: a.stanza(role)}, nil)
		if err != nil {
			t.Fatal(err)
		}
		pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
		t.Cleanup(func() { pool.Close() })
		err = pool.Call(servertest.Context(t), a.follower.Target, wire.MethodConnectCASign, &wire.SignRequest{CSR: string(request)}, &wire.IssuedCert{})
		if !errors.Is(err, want) {
			t.Errorf("the request of a %s: %v, want %v", role, err, want)
		}
	}
}

// A server that has just started may have an old snapshot, with a CA that the cluster has dropped since. It issues nothing,
// and gives no key away, before it has applied its log.
func TestSecretsWaitForTheLog(t *testing.T) {
	t.Parallel()
	var raft *servertest.FakeRaft
	i := startIssuerWith(t, func(c *server.Config) {
		raft, c.Trust.AutoEncrypt = c.StandIn.Raft.(*servertest.FakeRaft), true
		c.Router = rpcroute.New("dc1", rpcclient.NewPool(rpcclient.PoolConfig{}), rpcroute.Options{HoldTimeout: 20 * time.Millisecond})
	})
	raft.Locked(func() { raft.Early = true })
	if _, _, err := i.autoEncrypt(t, "dc1", clientNamed("web1")); !errors.Is(err, wire.ErrNotReady) {
		t.Errorf("before the log is applied: %v", err)
	}
	_, request, err := tlsutil.NewNamedRequest("", tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc1", Service: "web"}})
	if err != nil {
		t.Fatal(err)
	}
	if err := i.endpoints.Call(t.Context(), "ConnectCA.Sign", &wire.SignRequest{CSR: string(request)}, nil); !errors.Is(err, wire.ErrNotReady) {
		t.Errorf("for a service, before the log is applied: %v", err)
	}
	conf, err := i.configurator(t, nil, false).OutgoingRPC("dc1")
	if err != nil {
		t.Fatal(err)
	}
	for _, method := range []string{"AutoConfig.InitialConfiguration", "Authority.Renew", "Secure.Adopt", "Secure.WANKeys"} {
		if err := rpcclient.CallJoining(servertest.Context(t), netip.Addr{}, i.addr, conf, method, wire.Empty{}, nil); !errors.Is(err, wire.ErrNotReady) {
			t.Errorf("%s, before the log is applied: %v", method, err)
		}
	}
	server := rpcclient.NewPool(rpcclient.PoolConfig{TLS: i.tls})
	defer server.Close()
	key := func() error {
		return server.Call(servertest.Context(t), rpcclient.Target{Addr: i.addr, Datacenter: "dc1", Name: "s1"}, "Authority.Key", wire.Empty{}, nil)
	}
	if err := key(); !errors.Is(err, wire.ErrNotReady) {
		t.Errorf("the CA's private key, before the log is applied: %v", err)
	}
	raft.Locked(func() { raft.Early = false })
	if err := key(); err != nil {
		t.Error(err)
	}
	if _, _, err := i.autoEncrypt(t, "dc1", clientNamed("web1")); err != nil {
		t.Error(err)
	}
}

// The agent of a stolen machine asks a server for the certificate of any service. It does not ask for
// the rights of its users.
func TestCertificateOfAServiceNeedsARight(t *testing.T) {
	t.Parallel()
	var r *servertest.FakeRaft
	i := startIssuerWith(t, func(c *server.Config) { c.ACL.Enabled, r = true, c.StandIn.Raft.(*servertest.FakeRaft) })
	pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: i.configurator(t, i.certificate(t, tlsutil.RoleClient, "stolen"), false)})
	t.Cleanup(func() { pool.Close() })
	_, request, err := tlsutil.NewNamedRequest("", tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc1", Service: "web"}})
	if err != nil {
		t.Fatal(err)
	}
	for token, want := range map[string]error{
		"":        wire.ErrPermissionDenied,
		"unknown": wire.ErrACLNotFound,
		servertest.GiveToken(t, r, "other", `service "other" { policy = "write" } service "web" { policy = "read" }`): wire.ErrPermissionDenied,
		servertest.GiveToken(t, r, "web", `service "web" { policy = "write" }`):                                       nil,
	} {
		var cert wire.IssuedCert
		req := &wire.SignRequest{Datacenter: "dc1", CSR: string(request), WriteRequest: wire.WriteRequest{Token: token}}
		if err := pool.Call(servertest.Context(t), rpcclient.Target{Addr: i.addr, Datacenter: "dc1"}, "ConnectCA.Sign", req, &cert); !errors.Is(err, want) {
			t.Errorf("with the token %q: %v, want %v", token, err, want)
		}
		if (cert.CertPEM != "") != (want == nil) {
			t.Errorf("with the token %q: the certificate is %q", token, cert.CertPEM)
		}
	}
}

package agent

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/agent/config"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// A client agent with auto_encrypt keeps its certificate over a reload, and renews it without
// a restart. A certificate of another CA in cert_file is for HTTPS alone.
func TestAutoEncryptRenewal(t *testing.T) {
	t.Parallel()
	strict := keys{"verify_incoming": true, "verify_outgoing": true, "verify_server_hostname": true}
	s := newFiles(t, true)
	serverSettings := []keys{s.issue(t), strict, {"auto_encrypt": keys{"allow_tls": true}}}
	s.put(serverSettings...)
	s.build(func() (*config.Config, error) { return config.LoadPaths([]string{s.path("agent.json")}, "") })
	if err := s.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	stop := sync.OnceFunc(s.Shutdown)
	t.Cleanup(stop)

	settings := []keys{strict, {"node_name": "c", "ca_file": s.path("ca.pem"), "retry_join": []string{s.ip}, "retry_interval": "100ms", "auto_encrypt": keys{"tls": true}}}
	public := newFiles(t, false).issue(t) // for the pages, from another CA
	settings = append(settings, keys{"cert_file": public["cert_file"], "key_file": public["key_file"]})
	c := startNode(t, false, settings...)
	if c.tls.HTTPS().CertNotAfter.Equal(c.tls.RPC().CertNotAfter) {
		t.Error("RPC and HTTPS have the same certificate")
	}
	call := func() {
		t.Helper()
		var roots wire.IndexedCARoots
		if err := c.router.CallServer(t.Context(), "dc1", s.ip+":8300", "ConnectCA.Roots", &wire.DCSpecificRequest{}, &roots); err != nil {
			t.Error(err)
		}
	}
	call()
	first := c.tls.RPC()
	if !first.VerifyIncoming || !first.VerifyServerHostname || !first.HasCert {
		t.Errorf("settings %+v", first)
	}
	c.reloads(append(settings, keys{"log_level": "info"})...)
	if c.tls.RPC() != first {
		t.Error("a reload changes the certificate")
	}

	c.renew()
	call()

	// The server's ca_file gets a second CA. That is not in Raft, and the client's query for the plan must end all the same.
	second := createCA(t)
	s.write("both.pem", append(s.tls.Roots(), second.Cert...))
	s.reloads(append(serverSettings, keys{"ca_file": s.path("both.pem")})...)
	expect.Eventually(t, "the client trusts the second CA", func() bool { return c.tls.Trusts(second.Cert) })

	// If no server answers, the certificate stays in use.
	renewed := c.tls.RPC()
	stop()
	c.trust.RenewSoon()
	const refused = "could not renew the certificate of this agent, will try again"
	expect.Eventually(t, "the log says that the renewal failed", func() bool { return strings.Contains(c.log.String(), refused) })
	if c.tls.RPC() != renewed {
		t.Error("the agent has lost its certificate")
	}
}

// issuedFiles writes a certificate from ca to a file, and returns the settings of an agent that has it and trusts ca.
func issuedFiles(t *testing.T, ca *tlsutil.Pair, role tlsutil.Role, lifetime time.Duration) keys {
	t.Helper()
	cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: role, Datacenter: "dc1", Domain: "consul", Lifetime: lifetime})
	if err != nil {
		t.Fatal(err)
	}
	n := newFiles(t, false)
	n.write("ca.pem", ca.Cert)
	n.write("cert.pem", slices.Concat(cert.Cert, cert.Key))
	return keys{"ca_file": n.path("ca.pem"), "cert_file": n.path("cert.pem"), "key_file": n.path("cert.pem"), "verify_outgoing": true}
}

func createCA(t *testing.T) *tlsutil.Pair {
	t.Helper()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

// usesFile reports whether RPC has the certificate in cert_file, which HTTPS always has.
func (n *node) usesFile() bool { return n.tls.RPC().CertNotAfter.Equal(n.tls.HTTPS().CertNotAfter) }

// getsRootsFrom reports whether a server answers a call of this node with the CAs of the cluster.
func (n *node) getsRootsFrom(server *node) bool {
	var roots wire.IndexedCARoots
	err := n.router.CallServer(n.t.Context(), "dc1", server.ip+":8300", wire.MethodConnectCARoots, &wire.DCSpecificRequest{}, &roots)
	return err == nil && len(roots.Roots) > 0
}

// A client agent has auto_encrypt, and a cert_file from the CA of the servers. RPC uses the file until it is about to expire.
func TestAutoEncryptReplacesAnExpiringFile(t *testing.T) {
	t.Parallel()
	ca := createCA(t)
	issue := func(role tlsutil.Role, lifetime time.Duration) keys { return issuedFiles(t, ca, role, lifetime) }
	s := startNode(t, true, issue(tlsutil.RoleServer, time.Hour), keys{"verify_incoming": true, "auto_encrypt": keys{"allow_tls": true}})
	on, join := keys{"auto_encrypt": keys{"tls": true}}, keys{"retry_join": []string{s.ip}}

	name := keys{"node_name": "running"}
	c := startNode(t, false, name, on, join, issue(tlsutil.RoleClient, time.Hour))
	expect.Eventually(t, "the cluster has a CA", func() bool { return c.getsRootsFrom(s) })
	if !c.usesFile() {
		t.Error("the client does not use a valid file")
	}
	c.reloads(name, on, join, issue(tlsutil.RoleClient, 4*time.Minute))
	c.trust.CheckNow()
	expect.Eventually(t, "a running client replaces the file", func() bool { return !c.usesFile() && c.getsRootsFrom(s) })

	expiring := issue(tlsutil.RoleClient, 4*time.Minute)
	if c := startNode(t, false, keys{"node_name": "starting"}, on, join, expiring); c.usesFile() || !c.getsRootsFrom(s) {
		t.Error("a client starts with a file that is about to expire")
	}
	if c := startNode(t, false, keys{"node_name": "alone"}, on, expiring); !strings.Contains(c.log.String(), "cert_file is not valid for RPC") {
		t.Error("a client without servers does not say that it has no valid certificate")
	}

	late := startNode(t, false, keys{"node_name": "late", "retry_interval": "100ms"}, on, expiring)
	expect.Eventually(t, "an attempt without servers fails", func() bool { return strings.Contains(late.log.String(), "could not renew") })
	if _, err := late.lan.Join(t.Context(), []string{s.ip}); err != nil {
		t.Fatal(err)
	}
	expect.Eventually(t, "a client replaces the file when it has found a server", func() bool {
		late.trust.CheckNow()
		return !late.usesFile()
	})
}

// A client agent has auto_encrypt, and a cert_file from a second CA. The servers stop trusting that CA while the client runs.
func TestAutoEncryptReplacesARefusedFile(t *testing.T) {
	t.Parallel()
	first, second, folder := createCA(t), createCA(t), newFiles(t, false)
	folder.write("both.pem", slices.Concat(first.Cert, second.Cert))
	bothCAs := keys{"ca_file": folder.path("both.pem")}
	serverFiles, allow := issuedFiles(t, first, tlsutil.RoleServer, time.Hour), keys{"verify_incoming": true, "auto_encrypt": keys{"allow_tls": true}}
	s := startNode(t, true, serverFiles, allow, bothCAs)
	c := startNode(t, false, issuedFiles(t, second, tlsutil.RoleClient, time.Hour), bothCAs,
		keys{"node_name": "c", "retry_join": []string{s.ip}, "auto_encrypt": keys{"tls": true}})
	expect.Eventually(t, "the client reaches the server with its file", func() bool { return c.usesFile() && c.getsRootsFrom(s) })

	s.reloads(serverFiles, allow)
	expect.Eventually(t, "the client reaches the server with a certificate from auto_encrypt", func() bool {
		c.trust.CheckNow()
		return !c.usesFile() && c.getsRootsFrom(s)
	})
}

// A client agent is set up as by Consul's Helm chart: it has only HTTPS, with the certificate from the servers. These sign with the
// operator's CA, so one file verifies all agents. The certificate does not open an API that asks for one.
func TestAutoEncryptServesHTTPS(t *testing.T) {
	t.Parallel()
	ca := createCA(t)
	cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	s := newFiles(t, true)
	s.write("ca.pem", ca.Cert)
	s.write("cert.pem", slices.Concat(cert.Cert, cert.Key))
	s.put(keys{
		"ca_file": s.path("ca.pem"), "cert_file": s.path("cert.pem"), "key_file": s.path("cert.pem"), "ports": keys{"https": 8501},
		"verify_incoming": true, "verify_outgoing": true, "auto_encrypt": keys{"allow_tls": true}, "performance": keys{"raft_multiplier": 1},
		"connect": keys{"ca_config": keys{"root_cert": string(ca.Cert), "private_key": string(ca.Key)}},
	})
	s.build(func() (*config.Config, error) { return config.LoadPaths([]string{s.path("agent.json")}, "") })
	s.start()

	c := newFiles(t, false)
	c.put(keys{
		"node_name": "c", "ca_file": s.path("ca.pem"), "retry_join": []string{s.ip}, "retry_interval": "100ms",
		"ports":        keys{"http": -1, "https": 8501, "grpc_tls": 8502},
		"auto_encrypt": keys{"tls": true, "ip_san": []string{c.ip}, "dns_san": []string{"c.node.consul", "n.node.consul", "", "Server.dc1.consul."}},
	})
	c.build(func() (*config.Config, error) { return config.LoadPaths([]string{c.path("agent.json")}, "") })
	c.start()

	get := func(n *node, name string, own ...tls.Certificate) error {
		conf := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: name, Certificates: own}
		conf.RootCAs.AppendCertsFromPEM(ca.Cert)
		transport := &http.Transport{TLSClientConfig: conf}
		defer transport.CloseIdleConnections()
		resp, err := (&http.Client{Transport: transport}).Get(n.https())
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return errors.New(resp.Status)
		}
		return nil
	}
	c.renew()
	for name, valid := range map[string]bool{c.ip: true, "localhost": true, "c.node.consul": true, "n.node.consul": false, "server.dc1.consul": false} {
		if err := get(c, name); (err == nil) != valid {
			t.Errorf("HTTPS with the name %s: %v", name, err)
		}
	}
	if !strings.Contains(c.log.String(), `names="n.node.consul, Server.dc1.consul"`) {
		t.Error("the client does not say which name it lacks")
	}
	issued := c.tlsConfig(c.cfg.Load()).InternalRPC
	for valid, p := range map[bool]*tlsutil.Pair{true: cert, false: {Cert: issued.CertPEM, Key: issued.KeyPEM}} {
		own, err := tls.X509KeyPair(p.Cert, p.Key)
		if err != nil {
			t.Fatal(err)
		}
		if err := get(s, "localhost", own); (err == nil) != valid {
			t.Errorf("the server's API with a certificate made by hand (%t): %v", valid, err)
		}
	}
	if strings.Contains(s.log.String(), strings.Split(string(ca.Key), "\n")[1]) {
		t.Error("the log has the private key of the CA")
	}
}

// A server reads its state before it accepts connections. It must know by then from which CA its client agents have certificates:
// otherwise it would refuse those that come at once.
func TestServerFollowsTheStateAtOnce(t *testing.T) {
	t.Parallel()
	start := func(allowTLS bool) (s *node, ca []byte) {
		s = startNode(t, true, keys{"auto_encrypt": keys{"allow_tls": allowTLS}})
		expect.Eventually(t, "the cluster has a CA", func() bool {
			if _, roots := s.server().State().CARoots(nil); len(roots) > 0 {
				ca = []byte(roots[0].RootCert)
			}
			return ca != nil
		})
		return s, ca
	}

	s, ca := start(false)
	s.server().Run(noTasks{}, nil)
	if s.tls.AcceptsClients(ca) {
		t.Fatal("the server accepts the CA without auto_encrypt")
	}

	// The running task acts only when the CAs change. So if the server forgets the CA, only Run can bring it back.
	s, ca = start(true)
	expect.Eventually(t, "the server accepts the CA", func() bool { return s.tls.AcceptsClients(ca) })
	if err := s.tls.AcceptClients(nil); err != nil || s.tls.AcceptsClients(ca) {
		t.Fatalf("the server has not forgotten the CA: %v", err)
	}
	s.server().Run(noTasks{}, nil)
	if !s.tls.AcceptsClients(ca) {
		t.Error("the server does not accept the CA yet")
	}
}

// noTasks runs nothing.
type noTasks struct{}

func (noTasks) Go(string, func(context.Context) error)       {}
func (noTasks) Every(time.Duration, <-chan struct{}, func()) {}

// startWithAutoEncrypt starts a server, and a client agent with auto_encrypt and the given settings. It returns the client.
func startWithAutoEncrypt(t *testing.T, settings keys) *node {
	t.Helper()
	root, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 9})
	if err != nil {
		t.Fatal(err)
	}
	cert, err := tlsutil.IssueCertificate(root, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Days: 9})
	if err != nil {
		t.Fatal(err)
	}
	files := newFiles(t, false)
	files.write("ca.pem", root.Cert)
	files.write("cert.pem", slices.Concat(cert.Cert, cert.Key))
	trust := keys{"ca_file": files.path("ca.pem"), "verify_outgoing": true}
	s := startNode(t, true, trust, keys{
		"cert_file": files.path("cert.pem"), "key_file": files.path("cert.pem"), "verify_incoming": true,
		"auto_encrypt": keys{"allow_tls": true}, "performance": keys{"raft_multiplier": 1},
	})
	join := keys{"node_name": "c", "retry_join": []string{s.ip}, "retry_interval": "100ms", "auto_encrypt": keys{"tls": true}}
	return startNode(t, false, trust, join, settings)
}

// With enable_agent_tls_for_checks, a check accepts a certificate of auto_encrypt, such as that of the agent's own API.
func TestChecksTrustTheCAOfAutoEncrypt(t *testing.T) {
	t.Parallel()
	c := startWithAutoEncrypt(t, keys{"ports": keys{"https": 8501}})
	conn, err := tls.Dial("tcp", c.ip+":8501", tlsutil.CheckConfig(c.tls, "localhost", false))
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}

// A tool has left unusable files for HTTPS. The agent still renews its certificate for RPC, and HTTPS keeps the loaded certificate.
func TestRenewalBesideBrokenHTTPSFiles(t *testing.T) {
	t.Parallel()
	files := newFiles(t, false)
	c := startWithAutoEncrypt(t, keys{"ports": keys{"https": 8501}, "tls": keys{"https": files.issue(t)}})
	before := c.tls.HTTPS()
	for _, name := range []string{"key.pem", "cert.pem"} {
		files.write(name, nil)
		c.renew()
		if c.tls.HTTPS() != before {
			t.Errorf("an empty %s has changed HTTPS", name)
		}
	}
}

// After lictor secure, a client with auto_encrypt is a member. It must use the member's certificate, which it can renew when the
// servers no longer have allow_tls.
func TestMemberPrefersItsCertificateToAutoEncrypt(t *testing.T) {
	t.Parallel()
	c := startWithAutoEncrypt(t, nil)
	member := *c.cfg.Load()
	member.Member.File, member.TLS.InternalRPC.CertFile = "member.json", trustSettings(c.cfg.Load()).Self.CertFile()
	if rpc := c.tlsConfig(&member).InternalRPC; rpc.CertPEM != nil || len(rpc.MoreCAs) == 0 {
		t.Error("a member must present its own certificate, and keep the CAs that the servers have sent")
	}
}

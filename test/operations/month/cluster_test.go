//go:build linux && month

package month

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/tlsutil"
)

type keys = harness.Keys

const day = 24 * time.Hour

// cluster has at least one server and one client, and their clock.
type cluster struct {
	*testing.T
	agents *harness.Cluster
	clock  *harness.SharedClock

	server, client *harness.Agent // the operator uses the server, and programs the client
	https          []httpsPort
	hasJoinTokens  bool
}

// httpsPort is a port with a certificate from the cluster.
type httpsPort struct {
	*harness.Agent
	names, addresses []string // in its first certificate
}

func newCluster(t *testing.T, clocks *harness.Clocks) *cluster {
	c := &cluster{T: t, clock: clocks.Shared(t), agents: harness.NewChecked(t)}
	c.agents.Token(harness.RootToken)
	c.server, c.client = c.agents.AddServer("s1"), c.agents.AddClient("c1")
	return c
}

func (c *cluster) must(err error) {
	c.Helper()
	harness.Must(c, err)
}

// privateIP returns the address of an agent's machine. A loopback address would not show whether certificates keep it.
func privateIP(a *harness.Agent) string { return "10." + strings.TrimPrefix(a.IP, "127.") }

// configure gives an agent the settings that all have.
func (c *cluster) configure(a *harness.Agent, tokens keys) {
	a.Alone = true
	c.clock.Give(a)
	a.Set(keys{
		"bind_addr": privateIP(a), "retry_join": []string{privateIP(c.server)}, "primary_datacenter": "dc1",
		"acl": keys{"enabled": true, "default_policy": "deny", "tokens": tokens},
	})
	if a == c.server {
		a.Set(keys{"bootstrap_expect": 1})
	}
}

// startWithAuthority starts a cluster whose agents have joined with tokens, and serve HTTPS.
func (c *cluster) startWithAuthority(servers int) {
	c.configure(c.server, keys{"initial_management": harness.RootToken})
	c.server.Set(harness.LongLease)
	c.must(c.server.Start("-authority"))
	harness.AwaitLeader(c, c.server)
	for n := 2; n <= servers; n++ {
		s := c.agents.AddServer(fmt.Sprint("s", n))
		s.Set(harness.LongLease)
		c.must(c.join(s, c.createJoinToken("-server")))
	}
	c.must(c.join(c.client, c.createJoinToken()))
	harness.AwaitVoters(c.T, c.server, servers)
	secure(c)
}

// startWithSharedToken starts the server and the client as Consul's guides do, with a token in their files.
func (c *cluster) startWithSharedToken(program string) {
	for _, a := range []*harness.Agent{c.server, c.client} {
		c.configure(a, keys{"master": harness.RootToken, "agent": harness.RootToken})
		a.Set(keys{"performance": keys{"raft_multiplier": 1, "leave_drain_time": "100ms", "rpc_hold_timeout": "25s"}})
		c.start(a, program)
		c.awaitLeader()
	}
}

func (c *cluster) startPlain() { c.startWithSharedToken(lictor) }

// startPlainConsul starts a cluster that uses its CA only for the certificates of services.
func (c *cluster) startPlainConsul() {
	c.server.Set(keys{"connect": keys{"enabled": true, "ca_config": keys{"csr_max_per_second": 0}}})
	c.client.Set(keys{"connect": keys{"enabled": true}})
	c.startWithSharedToken(harness.Consul(c))
}

// startEncryptedConsul starts a cluster whose server has a manually created certificate. The client serves HTTPS with one from
// auto_encrypt.
func (c *cluster) startEncryptedConsul() {
	for _, args := range [][]string{{"tls", "ca", "create"}, {"tls", "cert", "create", "-server"}} {
		_, err := c.agents.OK(c.agents.Dir, args...)
		c.must(err)
	}
	for _, a := range []*harness.Agent{c.server, c.client} {
		a.Set(keys{"encrypt": harness.GossipKey, "ca_file": "../consul-agent-ca.pem", "verify_outgoing": true, "verify_server_hostname": true})
	}
	c.server.Set(keys{
		"cert_file": "../consul-server-dc1-0.pem", "key_file": "../consul-server-dc1-0-key.pem", "verify_incoming": true,
		"auto_encrypt": keys{"allow_tls": true},
	})
	c.client.Set(keys{"auto_encrypt": keys{"tls": true}, "ports": keys{"https": 8501}})
	c.startPlainConsul()
	c.notePorts(c.client)
}

// notePorts is for agents that have just begun to serve HTTPS.
func (c *cluster) notePorts(agents ...*harness.Agent) {
	c.Helper()
	for _, a := range agents {
		cert, err := presentedCertificate(a)
		c.must(err)
		port := httpsPort{Agent: a, names: cert.DNSNames}
		for _, ip := range cert.IPAddresses {
			if !ip.IsUnspecified() { // Consul 1.7 writes :: for ::1
				port.addresses = append(port.addresses, ip.String())
			}
		}
		if len(port.names) == 0 || len(port.addresses) == 0 {
			c.Fatalf("the certificate of %s has the names %q and the addresses %q, want some of each", a.Name, port.names, port.addresses)
		}
		c.https = append(c.https, port)
	}
}

// lictor is the program that replaces Consul, for start and exchange.
const lictor = ""

func (c *cluster) start(a *harness.Agent, program string) {
	c.Helper()
	a.Run(program)
	if a.Wrap(); program == lictor {
		c.clock.Give(a)
	}
	c.must(a.Start())
}

// exchange replaces the program of an agent, which stays in the cluster.
func (c *cluster) exchange(a *harness.Agent, program string) {
	c.Helper()
	a.Kill()
	c.start(a, program)
}

func (c *cluster) runsConsul() bool { return c.server.RunsConsul() }

// restart stops agents together, and starts them again.
func (c *cluster) restart(agents ...*harness.Agent) {
	c.Helper()
	for _, a := range agents {
		_, err := a.Stop(syscall.SIGQUIT)
		c.must(err)
	}
	for _, a := range agents {
		c.must(a.Launch())
	}
	for _, a := range agents {
		c.must(a.Ready())
	}
	c.awaitLeader()
}

// commandLine returns the arguments of a command that calls an agent. words are the name of the command.
func commandLine(a *harness.Agent, words string, args ...string) []string {
	return slices.Concat(strings.Fields(words), []string{"-http-addr=" + a.Addr(harness.HTTPPort), "-token=" + harness.RootToken}, args)
}

// operate runs a command on the server.
func (c *cluster) operate(words string, args ...string) {
	c.Helper()
	c.must(c.tryToOperate(0, words, args...))
}

func (c *cluster) tryToOperate(wantStatus int, words string, args ...string) error {
	r, err := c.agents.CLI(c.agents.Dir, commandLine(c.server, words, args...)...)
	if err == nil && r.Code != wantStatus {
		err = fmt.Errorf("lictor %s %q exits with %d, want %d:\n%s%s", words, args, r.Code, wantStatus, r.Stdout, r.Stderr)
	}
	return err
}

func (c *cluster) createJoinToken(args ...string) string {
	c.Helper()
	r, err := c.agents.OK(c.agents.Dir, commandLine(c.server, "join-token create", args...)...)
	c.must(err)
	return r.Stdout
}

// join starts a new agent with a join token, and waits until it reaches the leader. An agent that is refused exits.
func (c *cluster) join(a *harness.Agent, token string) error {
	c.Helper()
	c.configure(a, keys{})
	c.must(a.Put(map[string][]byte{"join-token": []byte(token)}))
	if err := a.Start("-join-token-file=join-token"); err != nil {
		return err
	}
	return harness.Poll(a.Name+" to reach the leader", func() error { return harness.ReachesLeader(a) })
}

// awaitLeader waits until each agent can write.
func (c *cluster) awaitLeader() {
	c.Helper()
	for _, a := range c.agents.Running() {
		harness.Await(c, a.Name+" to write", func() error { _, err := a.Do(http.MethodPut, "/v1/kv/ready", nil); return err })
	}
}

// moveTo sets the clock to a later day, and waits until the agents have renewed their certificates.
func (c *cluster) moveTo(n int) {
	c.Helper()
	c.clock.Set(time.Duration(n) * day)
	c.awaitCertificates(fmt.Sprint("a renewal on day ", n), func(cert *x509.Certificate) error {
		if age := c.clock.Now().Sub(cert.NotBefore); age > day {
			return fmt.Errorf("its certificate is %s old", age)
		}
		return nil
	})
}

// awaitActiveCA waits until the agents have certificates from the CA that signs now.
func (c *cluster) awaitActiveCA() {
	c.Helper()
	c.awaitCertificates("a certificate from the active CA", func(cert *x509.Certificate) error {
		roots, err := fetchRoots(c.server)
		if err != nil {
			return err
		}
		for _, r := range roots {
			if certs, err := tlsutil.ParseCertificates([]byte(r.RootCert)); r.Active && err == nil {
				return cert.CheckSignatureFrom(certs[0])
			}
		}
		return errors.New("no CA is active")
	})
}

// letOldCAsGo waits until the servers have dropped their old CAs. The leader looks for those within a minute after its start, and then
// every ten minutes of real time. So the servers restart, and do so again if the leader has looked before it has met the client.
func (c *cluster) letOldCAsGo() {
	c.Helper()
	servers := slices.DeleteFunc(c.agents.Running(), func(a *harness.Agent) bool { return !a.Server })
	marks := map[*harness.Agent]int{}
	restart := func() {
		for _, s := range servers {
			marks[s] = s.Log().Mark()
		}
		c.restart(servers...)
	}
	hasGivenUp := func(s *harness.Agent) bool {
		return strings.Contains(s.Log().Since(marks[s]), "could not drop the old CA")
	}

	restart()
	harness.Await(c, "the old CA to be dropped", func() error {
		roots, err := fetchRoots(c.client)
		if err != nil || len(roots) == 1 {
			return err
		}
		if slices.ContainsFunc(servers, hasGivenUp) {
			restart()
		}
		return fmt.Errorf("there are %d CAs", len(roots))
	})
}

func (c *cluster) awaitCertificates(what string, check func(*x509.Certificate) error) {
	c.Helper()
	for _, port := range c.https {
		harness.Await(c, port.Name+" to get "+what, func() error {
			cert, err := presentedCertificate(port.Agent)
			if err != nil {
				return err
			}
			return check(cert)
		})
	}
	c.awaitLeader()
}

// presentedCertificate returns the certificate of an agent's HTTPS port, without verifying it.
func presentedCertificate(a *harness.Agent) (*x509.Certificate, error) {
	conn, err := tls.Dial("tcp", a.Addr(harness.HTTPSPort), &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0], nil
}

type root struct {
	RootCert string
	Active   bool
}

// fetchRoots returns the CAs that an agent gives to programs.
func fetchRoots(a *harness.Agent) ([]root, error) {
	var response struct{ Roots []root }
	err := a.GetJSON("/v1/agent/connect/ca/roots", &response)
	return response.Roots, err
}

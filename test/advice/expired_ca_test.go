package advice

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/test/harness/manual"
	"lictor/tlsutil"
)

const expiredCAGuide = "guides/expired-ca.md"

// expiringCluster has three servers, a client, access control, HTTPS and a key that must survive.
type expiringCluster struct {
	*testing.T
	s1, s2, s3, client console
	trustDomain        string
	ahead              time.Duration // how far the agents' clocks are ahead
}

func (c *expiringCluster) all() []console { return []console{c.s1, c.s2, c.s3, c.client} }

// withRootToken inserts the management token after the name of a command, which has up to two words.
func withRootToken(line string) string {
	words := strings.Fields(line)
	return strings.Join(slices.Insert(words, min(2, len(words)), "-token="+harness.RootToken), " ")
}

func newExpiringCluster(t *testing.T, settings harness.Keys) *expiringCluster {
	cluster := harness.NewChecked(t)
	cluster.Token(harness.RootToken)
	common := harness.Keys{
		"acl": harness.Keys{"enabled": true, "default_policy": "deny",
			"tokens": harness.Keys{"initial_management": harness.RootToken, "agent": harness.RootToken}},
		"bootstrap": false, "retry_interval": "1s",
	}
	c := &expiringCluster{T: t, s1: addConsole(t, cluster, "s1", common, settings)}
	c.s1.Alone = true
	c.s1.Set(harness.LongLease)
	harness.Must(t, c.s1.Start("-authority"))
	c.s1.runs(withRootToken("kv put precious data"))
	admit := func(name string) console {
		a := addConsole(t, cluster, name, common)
		a.Set(harness.LongLease)
		flags := []string{"-token=" + harness.RootToken}
		if a.Server {
			flags = append(flags, "-server")
		}
		harness.Must(t, a.Start("-join-token="+harness.JoinToken(t, cluster, c.s1.Agent, flags...)))
		return a
	}
	c.s2, c.s3, c.client = admit("s2"), admit("s3"), admit("c1")
	harness.AwaitVoters(t, c.s1.Agent, 3)
	c.s1.runs(withRootToken("secure -api -yes"))
	c.trustDomain = c.roots().TrustDomain
	return c
}

func (c *expiringCluster) roots() (roots wire.IndexedCARoots) {
	harness.Await(c.T, "the cluster's CAs", func() error { return c.s1.GetJSON("/v1/connect/ca/roots", &roots) })
	return roots
}

func (on console) putCA(ca *tlsutil.Pair) {
	on.put("consul-agent-ca.pem", ca.Cert)
	on.put("consul-agent-ca-key.pem", ca.Key)
}

// guideLine returns the one command in a section of the guide, without the program's name.
func (c *expiringCluster) guideLine(heading string) string {
	return strings.TrimPrefix(strings.TrimSpace(manual.Block(c.T, expiredCAGuide, heading, "sh")), "lictor ")
}

// install follows the second step of the guide on a server. The test stands in for systemctl.
func (c *expiringCluster) install(s console, ca *tlsutil.Pair) {
	s.putCA(ca)
	s.Kill()
	script := manual.Block(c.T, expiredCAGuide, "2. Install it on the servers", "sh")
	shell := exec.Command("sh", "-ec", strings.NewReplacer("/var/lib/lictor", s.DataDir(), "systemctl", "true").Replace(script))
	shell.Dir = s.Dir
	if output, err := shell.CombinedOutput(); err != nil {
		c.Fatalf("the commands of the guide fail: %v\n%s", err, output)
	}
	harness.Must(c.T, s.Launch())
}

// importCA follows the third step of the guide, after the second on s1 and s2. It imports on the follower, whose call the leader must not refuse.
func (c *expiringCluster) importCA() {
	harness.Must(c.T, c.s1.Ready())
	harness.Must(c.T, c.s2.Ready())
	c.s1.says(withRootToken("authority rotate"), expiredCAGuide)
	var leader string
	harness.Must(c.T, c.s1.GetJSON("/v1/status/leader", &leader))
	follower := c.s1
	if leader == c.s1.Addr(harness.RPCPort) {
		follower = c.s2
	}
	follower.runs(withRootToken(c.guideLine("3. Import it")))
}

// wantAllBack checks that all agents work with the data and the permissions from before, and that programs can verify them with programsCA.
func (c *expiringCluster) wantAllBack(programsCA []byte) {
	program := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "localhost", Time: func() time.Time { return time.Now().Add(c.ahead) }}
	program.RootCAs.AppendCertsFromPEM(programsCA)
	for _, a := range c.all() {
		harness.Await(c.T, "a program to verify "+a.Name, func() error {
			conn, err := tls.Dial("tcp", a.Addr(harness.HTTPSPort), program)
			if err != nil {
				return err
			}
			return conn.Close()
		})
		if got := a.runs(withRootToken("kv get precious")); got != "data" {
			c.Errorf("%s reads %q", a.Name, got)
		}
		a.runs(withRootToken("kv put " + a.Name + " back"))
		a.says("kv get -token=anonymous precious", "lacks permission")
	}
	if roots := c.roots(); len(roots.Roots) != 1 || roots.TrustDomain != c.trustDomain {
		c.Errorf("the cluster has %d CAs and the trust domain %s, want one and %s", len(roots.Roots), roots.TrustDomain, c.trustDomain)
	}
	c.s1.await(withRootToken("health"), "be content", func(status int, output string) bool { return status == 0 && !strings.Contains(output, "expire") })
	for _, s := range []console{c.s1, c.s2, c.s3} {
		if leftovers, _ := filepath.Glob(filepath.Join(s.DataDir(), "authority", "ca-key.pem?*")); leftovers != nil {
			c.Errorf("further copies of the CA's key: %q", leftovers)
		}
	}
}

// All machines restart after the CA that the cluster has generated has expired.
func TestAdviceForExpiredCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	clocks := harness.WrongClocks(t)
	c := newExpiringCluster(t, harness.Keys{"connect": harness.Keys{"ca_config": harness.Keys{"root_cert_ttl": "24h"}}})
	c.s1.await(withRootToken("health"), "fail in the CA's last week", func(status int, output string) bool {
		return status == 2 && strings.Contains(output, "expires within days") && strings.Contains(output, "lictor authority rotate")
	})
	c.ahead = 48 * time.Hour
	for _, a := range c.all() {
		a.Kill()
		clocks.Set(a.Agent, c.ahead)
	}
	harness.Must(t, c.s1.Launch())
	if status, _ := c.s1.Wait(); status != 1 {
		t.Errorf("the server exits with %d", status)
	}
	c.s1.logs("the cluster's CA expired at .* follow " + expiredCAGuide)
	harness.Must(t, c.client.Launch())
	c.client.logs("waiting for the servers to get a new CA: .* follow " + expiredCAGuide)

	c.s1.runs(c.guideLine("1. Get a new CA"))
	ca := &tlsutil.Pair{Cert: c.s1.read("consul-agent-ca.pem"), Key: c.s1.read("consul-agent-ca-key.pem")}
	c.install(c.s1, ca)
	c.client.logs("The request to the server at .* failed: the cluster's CA expired") // it does not take s1 for an outsider
	c.install(c.s2, ca)
	c.importCA()
	harness.Must(t, c.s3.Start()) // it was down, and skips the second step
	c.wantAllBack(ca.Cert)

	c.s1.runs(withRootToken("authority rotate"))
	c.s1.runs(withRootToken("authority rotate -finish"))
	c.client.runs(withRootToken("kv put after rotation"))
}

// A company's intermediate CA expires while the agents run. The third server and the client are never restarted.
func TestAdviceForExpiredImportedCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for name, keepsKey := range map[string]bool{"new key": false, "same key": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, f := newExpiringCluster(t, nil), &certFixture{T: t}
			root := f.newCA("company", nil, 3000)
			end := time.Now().Add(30 * time.Second)
			old := f.reissue(f.newCA("lictor", root, 1), root, end)
			c.s1.putCA(old)
			c.s1.runs(withRootToken(c.guideLine("3. Import it")))
			c.s1.runs(withRootToken("authority rotate -finish"))
			time.Sleep(time.Until(end) + time.Second) // real time: the life of the CA
			c.s1.says(withRootToken("health"), expiredCAGuide)

			successor := old
			if !keepsKey {
				successor = f.newCA("lictor 2", root, 1)
			}
			successor = f.reissue(successor, root, time.Now().AddDate(1, 0, 0))
			c.install(c.s1, successor)
			c.install(c.s2, successor)
			c.importCA()
			c.wantAllBack(root.Cert)
		})
	}
}

// reissue returns an intermediate CA with another end, followed by its root.
func (f *certFixture) reissue(ca, root *tlsutil.Pair, notAfter time.Time) *tlsutil.Pair {
	cert, err := tlsutil.ParseCA(slices.Concat(ca.Cert, ca.Key))
	harness.Must(f, err)
	signer, err := tlsutil.ParseCA(slices.Concat(root.Cert, root.Key))
	harness.Must(f, err)
	signerKey, err := tlsutil.ParseKey(root.Key)
	harness.Must(f, err)
	cert.NotAfter, cert.SerialNumber = notAfter, nil
	der, err := x509.CreateCertificate(rand.Reader, cert, signer, cert.PublicKey, signerKey)
	harness.Must(f, err)
	return &tlsutil.Pair{Cert: slices.Concat(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), root.Cert), Key: ca.Key}
}

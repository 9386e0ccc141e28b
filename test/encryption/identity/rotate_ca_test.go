package identity

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"lictor/agent/httpapi/trust"
	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/test/harness/load"
	"lictor/tlsutil"
)

// waitCAs waits until exactly these agents need an old CA.
func waitCAs(t *testing.T, s *harness.Agent, want ...string) {
	t.Helper()
	harness.Await(t, fmt.Sprintf("only %q to need an old CA", want), func() error {
		var status trust.AuthorityStatus
		if err := s.GetJSON("/v1/authority", &status); err != nil {
			return err
		}
		need, text := []string{}, ""
		for _, a := range status.Agents {
			if a.NeedsOldCA != "" {
				need = append(need, a.Node)
				text += fmt.Sprintf("\n%s: %s", a.Node, a.NeedsOldCA)
			}
		}
		slices.Sort(need)
		if len(status.CAs) != 2 || !slices.Equal(need, want) {
			return fmt.Errorf("%d CAs, and these agents need the old one:%s", len(status.CAs), text)
		}
		return nil
	})
}

// rotate changes the CA of a cluster with the command.
func rotate(t *testing.T, c *harness.Cluster, s *harness.Agent, args ...string) harness.Result {
	t.Helper()
	r, err := c.CLI(c.Dir, append([]string{"authority", "rotate", "-http-addr=" + s.Addr(harness.HTTPPort)}, args...)...)
	harness.Must(t, err)
	return r
}

// wantSameCAKey checks that all servers have the private key of the same CA now. If only one of them had it, the cluster
// could lose it.
func wantSameCAKey(t *testing.T, servers ...*harness.Agent) {
	t.Helper()
	var first []byte
	for _, s := range servers {
		key, err := os.ReadFile(filepath.Join(s.DataDir(), "authority", "ca-key.pem"))
		harness.Must(t, err)
		if first == nil {
			first = key
		}
		if !bytes.Equal(key, first) {
			t.Errorf("%s has the private key of another CA than %s", s.Name, servers[0].Name)
		}
	}
}

// The CA of a cluster changes while it works. Its servers and a client have certificates that
// were made by hand, and two clients have issued ones. With default timers, no call fails.
func TestRotateCAOfTheGuide(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 30})
	harness.Must(t, err)
	c := harness.NewChecked(t)
	byHand := func(a *harness.Agent, kind tlsutil.Role) {
		a.DefaultTimers = true
		more := harness.Keys{"encrypt": harness.GossipKey}
		if a.Server {
			more["bootstrap_expect"] = 3
		}
		harness.Configure(t, a, more, harness.TLSFiles, harness.VerifyKeys(true, true, true))
		cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: kind, Datacenter: "dc1", Domain: "consul", Days: 10})
		harness.Must(t, err)
		harness.Must(t, a.Put(map[string][]byte{"ca.pem": ca.Cert, "cert.pem": cert.Cert, "key.pem": cert.Key}))
	}
	for i := range 3 {
		s := c.AddServer(fmt.Sprintf("s%d", i+1))
		byHand(s, tlsutil.RoleServer)
	}
	byHand(c.AddClient("stock"), tlsutil.RoleClient)
	harness.Must(t, c.StartAll())
	s := c.Agents()[0]
	harness.AwaitVoters(t, s, 3)

	for name, b := range map[string][]byte{"ca.pem": ca.Cert, "ca-key.pem": ca.Key} {
		harness.Must(t, os.WriteFile(filepath.Join(c.Dir, name), b, 0o600))
	}
	_, err = c.OK(c.Dir, "authority", "import", "-http-addr="+s.Addr(harness.HTTPPort), "ca.pem", "ca-key.pem")
	harness.Must(t, err)
	for _, name := range []string{"c1", "c2"} {
		client := c.AddClient(name)
		client.DefaultTimers = true
		harness.Must(t, client.Start("-join-token="+harness.JoinToken(t, c, s)))
	}
	harness.Must(t, c.WaitMembers())

	programs := load.Start(t, c.Agents()...)
	if r := rotate(t, c, s); r.Code != 0 {
		t.Fatalf("rotate returned %+v, want exit status 0", r)
	}
	waitCAs(t, s, "s1", "s2", "s3", "stock")
	harness.Must(t, c.AddClient("c3").Start("-join-token="+harness.JoinToken(t, c, s)))
	if r := rotate(t, c, s, "-finish"); r.Code != 1 || !strings.Contains(r.Stderr, "stock (its certificate is from another CA)") {
		t.Errorf("rotate -finish returned %+v, want a refusal that names the agent stock", r)
	}
	programs.Stop()
	proveStrict(t, c, s, 7)
	var status wire.EncryptionStatus
	harness.Must(t, s.GetJSON("/v1/operator/encryption", &status))
	if text := fmt.Sprintf("%+v", status.Verdict); strings.Contains(text, "trust its certificate's CA") {
		t.Errorf("encryption status says that agents refuse each other: %s", text)
	}
}

// A cluster that issues all its certificates changes its CA completely. The old one is worth
// nothing after that.
func TestRotateCACompletely(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	s.DefaultTimers = true
	s.Set(harness.Keys{"autopilot": harness.Keys{"server_stabilization_time": "200ms"}})
	harness.Must(t, s.Start("-authority"))
	for _, name := range []string{"s2", "s3"} {
		other := c.AddServer(name)
		other.DefaultTimers = true
		harness.Must(t, other.Start("-join-token="+harness.JoinToken(t, c, s, "-server")))
	}
	client := c.AddClient("c1")
	client.DefaultTimers = true
	client.Set(harness.Keys{"leave_on_terminate": false})
	harness.Must(t, client.Start("-join-token="+harness.JoinToken(t, c, s)))
	harness.Must(t, c.WaitMembers())
	harness.AwaitVoters(t, s, 3)
	old := steal(t, c, client, "")

	programs := load.Start(t, c.Agents()...)
	if r := rotate(t, c, s); r.Code != 0 {
		t.Fatalf("rotate returned %+v, want exit status 0", r)
	}
	wantSameCAKey(t, c.Agents()[:3]...)
	waitCAs(t, s)
	if r := rotate(t, c, s, "-finish"); r.Code != 0 {
		t.Errorf("rotate -finish returned %+v, want exit status 0", r)
	}
	harness.Await(t, "the old certificate to be refused", func() error {
		if old.callWith(old.member, s) == nil {
			return errors.New("it is accepted")
		}
		return nil
	})
	programs.Stop()
	harness.Must(t, renewStolen(t, s, old.member)) // the member's key counts until the member is evicted

	for _, a := range c.Agents() {
		_, err := a.Stop(syscall.SIGTERM)
		harness.Must(t, err)
	}
	harness.Must(t, c.StartAll())
	harness.Must(t, c.WaitMembers())
	harness.Await(t, "an RPC after all have started again", client.RPC)
	harness.Must(t, c.AddClient("c2").Start("-join-token="+harness.JoinToken(t, c, s)))
	proveStrict(t, c, s, 5)
}

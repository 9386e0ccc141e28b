package test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/agent/httpapi"
	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/tlsutil"
)

// callAll writes and reads keys through each agent until the test calls stop, which fails the
// test for each call that failed.
func callAll(t *testing.T, agents ...*harness.Agent) (stop func()) {
	t.Helper()
	done := make(chan struct{})
	var wg sync.WaitGroup
	for _, a := range agents {
		wg.Go(func() {
			for calls := 0; ; calls++ {
				if _, err := a.Do("PUT", "/v1/kv/load/"+a.Name, fmt.Append(nil, calls)); err != nil {
					t.Errorf("%s, call %d: %v", a.Name, calls, err)
				}
				if b, err := a.Get("/v1/kv/load/" + a.Name + "?raw&consistent"); err != nil || string(b) != fmt.Sprint(calls) {
					t.Errorf("%s, call %d: %q, %v", a.Name, calls, b, err)
				}
				select {
				case <-done:
					t.Logf("%s answered %d calls", a.Name, calls+1)
					return
				case <-time.After(2 * harness.Pace): // six clients take a good part of a processor
				}
			}
		})
	}
	return sync.OnceFunc(func() { close(done); wg.Wait() })
}

// waitCAs waits until exactly these agents need an old CA.
func waitCAs(t *testing.T, s *harness.Agent, want ...string) {
	t.Helper()
	poll(t, fmt.Sprintf("only %q to need an old CA", want), func() error {
		var status httpapi.AuthorityStatus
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
	must(t, err)
	return r
}

// wantSameCAKey checks that all servers have the private key of the same CA now. If only one of them had it, the cluster
// could lose it.
func wantSameCAKey(t *testing.T, servers ...*harness.Agent) {
	t.Helper()
	var first []byte
	for _, s := range servers {
		key, err := os.ReadFile(filepath.Join(s.DataDir(), "authority", "ca-key.pem"))
		must(t, err)
		if first == nil {
			first = key
		}
		if !bytes.Equal(key, first) {
			t.Errorf("%s has the private key of another CA than %s", s.Name, servers[0].Name)
		}
	}
}

// The CA of a cluster changes while it works. Its servers and a client have certificates that
// were made by hand, and two clients have issued ones. No call fails.
func TestRotateCAOfTheGuide(t *testing.T) {
	t.Parallel()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 30})
	must(t, err)
	c := cluster(t)
	byHand := func(a *harness.Agent, kind tlsutil.Role) {
		more := keys{"encrypt": guideKey}
		if a.Server {
			more["bootstrap_expect"] = 3
		}
		config(t, a, more, tlsFiles, verify(true, true, true))
		cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: kind, Datacenter: "dc1", Domain: "consul", Days: 10})
		must(t, err)
		must(t, a.Put(map[string][]byte{"ca.pem": ca.Cert, "cert.pem": cert.Cert, "key.pem": cert.Key}))
	}
	for i := range 3 {
		s := c.AddServer(fmt.Sprintf("s%d", i+1))
		byHand(s, tlsutil.RoleServer)
	}
	byHand(c.AddClient("stock"), tlsutil.RoleClient)
	must(t, c.StartAll())
	s := c.Agents()[0]
	poll(t, "a leader", s.RPC)

	for name, b := range map[string][]byte{"ca.pem": ca.Cert, "ca-key.pem": ca.Key} {
		must(t, os.WriteFile(filepath.Join(c.Dir, name), b, 0o600))
	}
	_, err = c.OK(c.Dir, "authority", "import", "-http-addr="+s.Addr(harness.HTTPPort), "ca.pem", "ca-key.pem")
	must(t, err)
	for _, name := range []string{"c1", "c2"} {
		must(t, c.AddClient(name).Start("-join-token="+joinToken(t, c, s)))
	}
	must(t, c.WaitMembers())

	stop := callAll(t, c.Agents()...)
	defer stop()
	if r := rotate(t, c, s); r.Code != 0 {
		t.Fatalf("rotate: %+v", r)
	}
	waitCAs(t, s, "s1", "s2", "s3", "stock")
	must(t, c.AddClient("c3").Start("-join-token="+joinToken(t, c, s)))
	if r := rotate(t, c, s, "-finish"); r.Code != 1 || !strings.Contains(r.Stderr, "stock (its certificate is from another CA)") {
		t.Errorf("finish while agents need the old CA: %+v", r)
	}
	stop()
	proveStrict(t, c, s, 7)
	var status wire.EncryptionStatus
	must(t, s.GetJSON("/v1/operator/encryption", &status))
	if text := fmt.Sprintf("%+v", status.Verdict); strings.Contains(text, "trust the CA") {
		t.Errorf("encryption status says that agents refuse each other: %s", text)
	}
}

// A cluster that issues all its certificates changes its CA completely. The old one is worth
// nothing after that.
func TestRotateCACompletely(t *testing.T) {
	t.Parallel()
	c := cluster(t)
	s := c.AddServer("s1")
	s.Set(quickElections)
	s.Set(keys{"autopilot": keys{"server_stabilization_time": "200ms"}})
	must(t, s.Start("-authority"))
	for _, name := range []string{"s2", "s3"} {
		other := c.AddServer(name)
		other.Set(quickElections)
		must(t, other.Start("-join-token="+joinToken(t, c, s, "-server")))
	}
	client := c.AddClient("c1")
	client.Set(quickElections)
	client.Set(keys{"leave_on_terminate": false})
	must(t, client.Start("-join-token="+joinToken(t, c, s)))
	must(t, c.WaitMembers())
	waitVoters(t, s, 3)
	stolen, err := os.ReadFile(filepath.Join(client.DataDir(), "authority", "member.pem"))
	must(t, err)

	stop := callAll(t, c.Agents()...)
	defer stop()
	if r := rotate(t, c, s); r.Code != 0 {
		t.Fatalf("rotate: %+v", r)
	}
	wantSameCAKey(t, c.Agents()[:3]...)
	waitCAs(t, s)
	if r := rotate(t, c, s, "-finish"); r.Code != 0 {
		t.Errorf("finish: %+v", r)
	}
	poll(t, "the old certificate to be refused", func() error {
		if renewStolen(t, s, stolen) == nil {
			return errors.New("it was renewed")
		}
		return nil
	})
	stop()

	for _, a := range c.Agents() {
		_, err := a.Stop(sigterm)
		must(t, err)
	}
	must(t, c.StartAll())
	must(t, c.WaitMembers())
	poll(t, "an RPC after all have started again", client.RPC)
	must(t, c.AddClient("c2").Start("-join-token="+joinToken(t, c, s)))
	proveStrict(t, c, s, 5)
}

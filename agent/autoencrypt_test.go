package agent

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/agent/config"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// A client agent with auto_encrypt keeps its certificate over a reload, and renews it without
// a restart.
func TestAutoEncryptRenewal(t *testing.T) {
	t.Parallel()
	strict := keys{"verify_incoming": true, "verify_outgoing": true, "verify_server_hostname": true}
	s := newFiles(t, true)
	s.put(s.issue(t), strict, keys{"auto_encrypt": keys{"allow_tls": true}})
	s.build(func() (*config.Config, error) { return config.LoadPaths([]string{s.path("agent.json")}, "") })
	if err := s.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	stop := sync.OnceFunc(s.Shutdown)
	t.Cleanup(stop)

	settings := []keys{strict, {"node_name": "c", "ca_file": s.path("ca.pem"), "retry_join": []string{s.ip}, "retry_interval": "100ms", "auto_encrypt": keys{"tls": true}}}
	c := startNode(t, false, settings...)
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

	// If no server answers, the certificate stays in use.
	renewed := c.tls.RPC()
	stop()
	c.membership.RenewSoon()
	const refused = "could not renew the certificate of this agent, will try again"
	expect.Eventually(t, "the log says that the renewal failed", func() bool { return strings.Contains(c.log.String(), refused) })
	if c.tls.RPC() != renewed {
		t.Error("the agent has lost its certificate")
	}
}

// A server reads its state before it accepts connections. It must know by then from which CA its client agents have certificates:
// otherwise it would refuse those that come at once.
func TestServerFollowsTheStateAtOnce(t *testing.T) {
	t.Parallel()
	s := startNode(t, true)
	var root *wire.CARoot
	for end := time.Now().Add(30 * time.Second); root == nil; time.Sleep(10 * time.Millisecond) {
		if _, roots := s.server().State().CARoots(nil); len(roots) > 0 {
			root = roots[0]
		}
		if time.Now().After(end) {
			t.Fatal("the cluster has no CA")
		}
	}
	if s.tls.AcceptsClients([]byte(root.RootCert)) {
		t.Fatal("the server accepts the CA without auto_encrypt")
	}
	cfg := *s.cfg.Load()
	cfg.AutoEncrypt.AllowTLS = true
	s.cfg.Store(&cfg)
	s.server().Run(noTasks{}, nil)
	if !s.tls.AcceptsClients([]byte(root.RootCert)) {
		t.Error("the server does not accept the CA yet")
	}
}

// noTasks runs nothing.
type noTasks struct{}

func (noTasks) Go(string, func(context.Context) error)       {}
func (noTasks) Every(time.Duration, <-chan struct{}, func()) {}

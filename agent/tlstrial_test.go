package agent

import (
	"strings"
	"sync"
	"testing"

	"lictor/agent/config"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// Two agents call a server in plaintext. When it begins to require certificates, its reload names only the
// one without a certificate. The other one calls over TLS then.
func TestReloadNamesAgentsWithoutCertificate(t *testing.T) {
	t.Parallel()
	s := startNode(t, true)
	files := s.issue(t)
	s.reloads(files)
	for name, settings := range map[string]keys{"with": files, "without": {}} {
		c := startNode(t, false, settings, keys{"node_name": name})
		if _, err := c.Join(t.Context(), []string{s.ip}, gossip.LAN); err != nil {
			t.Fatal(err)
		}
		var leader string
		if err := c.RPC(t.Context(), "Status.Leader", &wire.DCSpecificRequest{}, &leader); err != nil {
			t.Fatal(err)
		}
	}
	r := s.reloads(files, keys{"verify_incoming": true, "verify_outgoing": true, "verify_server_hostname": true})
	if text := strings.Join(r.Warnings, "\n"); !strings.Contains(text, "REFUSES AGENTS that it used to accept: without (it has no certificate).") {
		t.Errorf("the warnings are %q", r.Warnings)
	}
}

// While no server answers, a reload takes neither a certificate of an outsider nor settings that a server has refused before.
// Otherwise the agent would repeat it until an outage lets it through.
func TestSuspectSettingsWaitForAServer(t *testing.T) {
	t.Parallel()
	strict := keys{"verify_incoming": true, "verify_outgoing": true, "verify_server_hostname": true}
	s := newFiles(t, true)
	files := s.issue(t)
	s.put(files, strict)
	s.build(func() (*config.Config, error) { return config.LoadPaths([]string{s.path("agent.json")}, "") })
	if err := s.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	stop := sync.OnceFunc(s.Shutdown)
	t.Cleanup(stop)
	name := keys{"node_name": "c"}
	c := startNode(t, false, name, files, strict)
	if _, err := c.Join(t.Context(), []string{s.ip}, gossip.LAN); err != nil {
		t.Fatal(err)
	}
	foreign := c.issue(t)
	foreign["ca_file"] = files["ca_file"]
	c.put(name, foreign, strict)
	expect.Eventually(t, "the server refuses the certificate in a trial", func() bool {
		_, err := c.Reload(t.Context(), wire.ReloadRequest{})
		if err == nil {
			t.Fatal("the reload has succeeded")
		}
		return strings.Contains(err.Error(), "would lose contact with all servers")
	})
	stop()
	c.refuses([]string{"refused these TLS settings earlier"}, name, foreign, strict)
	c.issue(t)
	c.refuses([]string{"not signed by a CA in ca_file"}, name, foreign, strict)
}

package agent

import (
	"net"
	"os"
	"slices"
	"strings"
	"testing"

	"lictor/agent/config"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// Whichever part of the agent refuses a reload, renewed certificates are loaded, and nothing else is.
func TestFailedReloadLoadsCertificates(t *testing.T) {
	t.Parallel()
	n := newFiles(t, true)
	busy, err := net.Listen("tcp", n.ip+":8599")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	files := n.issue(t)
	good := keys{"verify_incoming": true, "verify_outgoing": true, "encrypt": testKey, "ports": keys{"https": 8501}}
	n.put(files, good)
	n.build(func() (*config.Config, error) { return config.LoadPaths([]string{n.path("agent.json")}, "") })
	n.start()
	settings := n.cfg.Load()
	for name, mistake := range map[string]keys{
		"a value of the wrong type":  {"verify_incoming": "perhaps"},
		"lower security":             {"verify_incoming": false},
		"gossip in plaintext":        {"encrypt_verify_incoming": false},
		"a port that is in use":      {"ports": keys{"https": 8501, "http": 8599}},
		"a missing file":             {"ca_file": n.path("missing.pem")},
		"a check of unknown service": {"check": keys{"name": "c", "ttl": "5s", "service_id": "missing"}},
		"a syntax error":             nil,
	} {
		rpcBefore, httpsBefore := n.tls.RPC(), n.tls.HTTPS()
		n.issue(t)
		if n.put(files, good, keys{"node_meta": keys{"rack": "1"}}, mistake); mistake == nil {
			n.write("agent.json", []byte("{"))
		}
		_, err := n.Reload(t.Context(), wire.ReloadRequest{})
		if err == nil || !strings.Contains(err.Error(), "only the certificates were reloaded: RPC certificates") {
			t.Errorf("%s: %v", name, err)
		}
		if n.tls.RPC().Material == rpcBefore.Material || n.tls.HTTPS().Material == httpsBefore.Material {
			t.Errorf("%s: the agent has kept a certificate", name)
		}
		if n.cfg.Load() != settings || !n.tls.RPC().VerifyIncoming {
			t.Errorf("%s: the settings have changed", name)
		}
	}

	// A new certificate with the old key fails in both attempts.
	key := n.read("key.pem")
	n.issue(t)
	n.write("key.pem", key)
	n.refuses([]string{"verify_incoming", "The certificates alone cannot be reloaded either", "key.pem"}, files, good, keys{"verify_incoming": "perhaps"})
	n.refuses([]string{"key.pem"}, files, good)
}

// A reload that waits for the servers applies the settings that it was asked for, and a later reload replaces it.
func TestWaitingReload(t *testing.T) {
	t.Parallel()
	for _, isWithdrawn := range []bool{false, true} {
		s := startNode(t, true)
		files := s.issue(t)
		name := keys{"node_name": "c"}
		c := startNode(t, false, name, files)
		if _, err := c.Join(t.Context(), []string{s.ip}, gossip.LAN); err != nil {
			t.Fatal(err)
		}
		var leader string
		if err := c.RPC(t.Context(), "Status.Leader", &wire.DCSpecificRequest{}, &leader); err != nil {
			t.Fatal(err)
		}
		c.refuses([]string{"would lose contact with all servers", "repeats this reload"}, name, files, keys{"verify_outgoing": true})
		if isWithdrawn {
			c.reloads(name, files)
		}
		c.write("agent.json", []byte("an unfinished edit"))
		s.reloads(files)
		if isWithdrawn {
			if c.repeatWaitingReload(); c.tls.RPC().VerifyOutgoing {
				t.Error("the agent has applied a reload that a later one had replaced")
			}
			continue
		}
		expect.Eventually(t, "the client applies its settings", func() bool {
			c.repeatWaitingReload()
			return c.tls.RPC().VerifyOutgoing
		})
		if slices.ContainsFunc(c.checkup.Problems(), func(p wire.Problem) bool { return p.Kind == wire.ProblemReload }) {
			t.Errorf("the problems are %+v", c.checkup.Problems())
		}
	}
}

func (n *node) read(name string) []byte {
	n.t.Helper()
	b, err := os.ReadFile(n.path(name))
	if err != nil {
		n.t.Fatal(err)
	}
	return b
}

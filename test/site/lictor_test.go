//go:build linux && site

package site

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/manual"
)

// manualNetwork begins the addresses of the machines in the manual.
const manualNetwork = "10.0.0."

var lictor = product{
	name:    "lictor",
	network: manualNetwork,
	find: func(t *testing.T) string {
		dir, err := harness.Binary()
		harness.Must(t, err)
		return filepath.Join(dir, "lictor")
	},
	createCluster: (*site).createLictorCluster,
	restartSignal: syscall.SIGQUIT,
}

// createLictorCluster follows the guides servers.md and access-control.md.
func (s *site) createLictorCluster() {
	for _, h := range s.agentHosts() {
		s.configureFromExample(h)
	}
	s.addClientSettings()
	s.configure(s.app, "pages.hcl", s.example("guides/web-pages.md", "Behind a proxy", "hcl"))
	s.configure(s.app, "cache.hcl", "dns_config { use_cache = true }\n") // dns.md; HAProxy's agent keeps the default

	first := s.servers[0]
	s.operate(first, "init", "-config-dir="+configDir)
	s.must(first.agent.Launch())
	s.operateUntilOK(first, "acl", "bootstrap", "-token-sink-file=management-token")
	secret, err := os.ReadFile(filepath.Join(first.dir, "management-token"))
	s.must(err)
	s.managementToken = strings.TrimSpace(string(secret))
	s.cluster.Token(s.managementToken)
	s.operate(first, "acl", "token", "create", "-description=DNS", "-templated-policy=builtin/dns", "-token-sink-file=dns.token")
	secret, err = os.ReadFile(filepath.Join(first.dir, "dns.token"))
	s.must(err)
	for _, h := range s.agentHosts() {
		s.configure(h, "dns-token.hcl", fmt.Sprintf("acl { tokens { dns = %q } }\n", strings.TrimSpace(string(secret))))
	}
	s.operate(first, "reload")

	for _, h := range s.agentHosts()[1:] {
		s.join(h)
	}
	for _, h := range s.agentHosts() {
		s.operateUntilOK(h, "catalog", "nodes")
	}

	for _, h := range s.agentHosts() {
		s.must(h.agent.Ready())
	}
	s.ca, err = get(s.ctx, first.httpClient(nil), "http://127.0.0.1:8500/v1/connect/ca/roots?pem=true")
	s.must(err)
}

func (s *site) configureFromExample(h *host) {
	example := "examples/client.hcl"
	if h.agent.Server {
		example = "examples/server.hcl"
	}
	s.configure(h, "lictor.hcl", manual.Read(s.t, example))
}

// join starts a new agent with a join token.
func (s *site) join(h *host) {
	token, err := s.cli(s.ctx, s.servers[0], s.managementToken, "join-token", "create", fmt.Sprint("-server=", h.agent.Server)).Output()
	s.must(err)
	s.write(h, dataDir+"/join-token", string(token))
	s.must(h.agent.Launch())
}

// configure adds a file to the configuration of an agent, or replaces it.
func (s *site) configure(h *host, file, content string) {
	s.t.Helper()
	s.write(h, filepath.Join(configDir, file), content)
}

// addClientSettings adds what the manual prescribes for the clients' machines and programs, with Lictor and with Consul. Only Lictor's
// host app gets more: the settings for the web pages and for the DNS cache.
func (s *site) addClientSettings() {
	s.configure(s.docker, "host.hcl", fmt.Sprintf("bind_addr = %q\n", s.docker.ip)) // client.hcl: the bridge is a second private address
	s.configure(s.docker, "dns.hcl", s.example("guides/programs.md", "HAProxy", "hcl"))
	s.configure(s.app, "dns.hcl", "dns_config { enable_truncate = true }\n") // "Get all instances" in dns.md
}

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

// configDir has the configuration files of an agent, below the folder of its host.
const configDir = "consul.d"

var lictor = product{
	name: "lictor",
	find: func(t *testing.T) string {
		dir, err := harness.Binary()
		harness.Must(t, err)
		return filepath.Join(dir, "lictor")
	},
	createCluster: (*site).createLictorCluster,
	restartSignal: syscall.SIGQUIT,
}

// createLictorCluster follows the guides servers.md, access-control.md and https.md.
func (s *site) createLictorCluster() {
	for _, h := range s.agentHosts() {
		s.configureFromExample(h)
	}
	s.configureForPrograms()
	s.configure(s.app, "pages.hcl", manual.Block(s.t, "guides/web-pages.md", "Behind a proxy", "hcl"))

	s.configure(s.app, "cache.hcl", "dns_config { use_cache = true }\n") // dns.md; HAProxy's agent keeps the default

	first := s.servers[0]
	s.operate(first, "init", "-config-dir="+configDir)
	s.must(first.agent.Launch())
	s.operateUntilOK(first, "acl", "bootstrap", "-token-sink-file=management-token")
	secret, err := os.ReadFile(filepath.Join(first.dir, "management-token"))
	s.must(err)
	s.managementToken = strings.TrimSpace(string(secret))
	s.cluster.Token(s.managementToken)
	s.operate(first, "acl", "token", "update", "-accessor-id=anonymous", "-append-templated-policy=builtin/dns")

	for _, h := range s.agentHosts()[1:] {
		s.join(h)
	}
	for _, h := range s.agentHosts() {
		s.operateUntilOK(h, "catalog", "nodes")
	}

	s.operate(first, "secure", "-api=only-https", "-yes")
	for _, h := range s.agentHosts() {
		s.configure(h, "https.hcl", httpsOnNetwork(h))
		s.operate(h, "reload")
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
	s.configure(h, "lictor.hcl", s.withServerIPs(s.adapt(manual.Read(s.t, example), "/var/lib/lictor", h.agent.DataDir())))
}

// join starts a new agent with a join token.
func (s *site) join(h *host) {
	token, err := s.cli(s.ctx, s.servers[0], s.managementToken, "join-token", "create", fmt.Sprint("-server=", h.agent.Server)).Output()
	s.must(err)
	s.write(h, "data/join-token", string(token))
	s.must(h.agent.Launch())
}

// configure adds a file to the configuration of an agent, or replaces it.
func (s *site) configure(h *host, file, content string) {
	s.t.Helper()
	s.write(h, filepath.Join(configDir, file), content)
}

// configureForPrograms adds the settings that are the same for Lictor and Consul.
func (s *site) configureForPrograms() {
	for _, h := range s.agentHosts() {
		s.configure(h, "host.hcl", hostSettings(h))
		s.configure(h, "telemetry.hcl", manual.Block(s.t, "guides/monitoring.md", "Set up alerts and a dashboard", "hcl"))
	}
	s.configure(s.docker, "dns.hcl", manual.Block(s.t, "guides/programs.md", "HAProxy", "hcl"))
	s.configure(s.app, "dns.hcl", "dns_config { enable_truncate = true }\n") // "Get all instances" in dns.md
}

func hostSettings(h *host) string {
	return fmt.Sprintf("node_name = %q\nbind_addr = %q\n", h.name, h.ip)
}

func httpsOnNetwork(h *host) string {
	return fmt.Sprintf("addresses { https = \"127.0.0.1 %s\" }\n", h.ip)
}

// withServerIPs replaces the addresses that the servers have in the manual.
func (s *site) withServerIPs(text string) string {
	s.t.Helper()
	return s.adapt(text, "10.0.0.1", s.servers[0].ip, "10.0.0.2", s.servers[1].ip, "10.0.0.3", s.servers[2].ip)
}

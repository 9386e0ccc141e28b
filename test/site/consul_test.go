//go:build linux && site

package site

import (
	"syscall"
	"testing"

	"lictor/test/harness"
)

var consul = product{
	name:          "consul",
	isControl:     true,
	network:       "10.0.1.",
	find:          func(t *testing.T) string { return programFromEnv(t, "LICTOR_TEST_CONSUL") },
	createCluster: (*site).createConsulCluster,
	restartSignal: syscall.SIGINT,
}

// createConsulCluster creates the same cluster with the means of Consul 1.7.3: certificates in files, and a token for the agents.
func (s *site) createConsulCluster() {
	ca, err := harness.NewCA("site")
	s.must(err)
	s.ca, s.managementToken = ca.PEM, harness.RootToken
	s.cluster.Token(s.managementToken)
	s.must(s.cluster.Strict(ca, harness.Keys{
		"disable_update_check":    true,
		"bootstrap_expect":        len(s.servers),
		"retry_join":              []string{s.servers[0].ip, s.servers[1].ip, s.servers[2].ip},
		"skip_leave_on_interrupt": true,
		"verify_incoming":         false, // it would ask the programs for certificates, too
		"verify_incoming_rpc":     true,
		"primary_datacenter":      "dc1",
		"telemetry":               harness.Keys{"prometheus_retention_time": "2m", "disable_hostname": true},
		"acl": harness.Keys{
			"enabled": true, "default_policy": "deny",
			"tokens": harness.Keys{"master": s.managementToken, "agent": s.managementToken},
		},
	}))
	s.addClientSettings()
	s.configure(s.app, "pages.hcl", "ui = true\nui_content_path = \"/cluster/\"\n")
	for _, h := range s.agentHosts() {
		s.configure(h, "role.json", string(s.encode(harness.Keys{
			"server": h.agent.Server, "data_dir": "/" + dataDir, "bind_addr": h.ip, "addresses": harness.Keys{"https": "127.0.0.1 " + h.ip},
		})))
		h.agent.Run(s.program)
	}
	for _, h := range s.servers {
		s.must(h.agent.Launch())
	}
	for _, h := range s.servers {
		s.must(h.agent.Ready())
	}
	for _, h := range s.clients() {
		s.must(h.agent.Start())
	}

	s.operateUntilOK(s.servers[0], "acl", "policy", "create", "-name=dns",
		`-rules=node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }`)
	s.operate(s.servers[0], "acl", "token", "update", "-id=anonymous", "-policy-name=dns")
}

// awaitTokenOnConsulServers waits until each server has a new token. A client of Consul asks any server, and remembers for 30 seconds that
// a token was not found. With Lictor, a new token must work at once.
func (s *site) awaitTokenOnConsulServers(accessorID string) {
	s.t.Helper()
	for _, h := range s.servers {
		harness.Await(s.t, "a new token on "+h.name, func() error {
			_, err := h.agent.Get("/v1/acl/token/" + accessorID + "?stale")
			return err
		})
	}
}

//go:build image && linux

package image

import (
	"strings"
	"testing"

	"lictor/test/harness"
)

func TestLocalConfig(t *testing.T) {
	const named = server + `, environment: {CONSUL_LOCAL_CONFIG: '{"node_name": "from-variable", "datacenter": "west"}'}`
	const mounted = named + `, volumes: ["./config:/consul/config:ro"]`
	const deny = `environment: {CONSUL_LOCAL_CONFIG: '{"acl": {"enabled": true, "default_policy": "deny"}}'}`
	denies := func(c *container) { c.awaitHTTP("/v1/agent/self", "^403") }
	runRows(t, dropInImage, []row{
		{"is never written", named, "", func(c *container) {
			c.awaitExec("consul members", "from-variable")
			c.wantNoFile("/consul/config/local.json")
		}},
		{"read-only root", named + `, read_only: true`, "", prints("consul members", "from-variable")},
		{"replaces local.json", mounted, `mkdir config; echo broken >config/local.json`, prints("consul members", "from-variable")},
		{"has the place of local.json", mounted, configFolder + `echo 'datacenter = "east"' >config/z.hcl`, prints("consul members", "from-variable .* east")},
		{"access control", deny, "", denies},
		{"without the entry point", deny + `, entrypoint: consul agent -dev -client=0.0.0.0`, "", denies},
		{"unknown key", `environment: {CONSUL_LOCAL_CONFIG: '{"sever": true}'}`, "", exits(1, "CONSUL_LOCAL_CONFIG.*sever")},
		{"broken", `environment: {CONSUL_LOCAL_CONFIG: '{"encrypt": "` + harness.GossipKey + `" x'}`, "", func(c *container) {
			c.wantExit(1, "CONSUL_LOCAL_CONFIG")
			if strings.Contains(c.log.String(), harness.GossipKey) {
				c.t.Error("the log has the gossip key")
			}
		}},
	})
}

func TestInterfacesAndFolders(t *testing.T) {
	runRows(t, dropInImage, []row{
		{"empty values", server + `, environment: [CONSUL_LOCAL_CONFIG=, CONSUL_BIND_INTERFACE=, CONSUL_CLIENT_INTERFACE=, CONSUL_DATA_DIR=, CONSUL_CONFIG_DIR=]`, "", runsAs(100, 1000)},
		{"bind", `environment: [CONSUL_BIND_INTERFACE=eth0]`, "", prints("consul members", ` 172\.`)},
		{"bind flag wins", server + ` -bind=127.0.0.1, environment: [CONSUL_BIND_INTERFACE=eth0]`, "", prints("consul members", ` 127\.`)},
		{"client", server + `, environment: [CONSUL_CLIENT_INTERFACE=eth0]`, "", func(c *container) { c.awaitHTTP("/v1/status/leader", ":8300") }},
		{"unknown bind", `environment: [CONSUL_BIND_INTERFACE=eth7]`, "", exits(1, "CONSUL_BIND_INTERFACE.*eth7.*eth0")},
		{"unknown client", `environment: [CONSUL_CLIENT_INTERFACE=eth7]`, "", exits(1, "CONSUL_CLIENT_INTERFACE.*eth7.*eth0")},
		{"data", server + `, environment: [CONSUL_DATA_DIR=/state], volumes: ["data:/state"]`, "", func(c *container) {
			writes(c)
			c.wantOwner("100:1000", "/state", "/state/node-id")
			c.wantNoFile("/consul/data/node-id")
		}},
		{"config", `environment: [CONSUL_CONFIG_DIR=/settings], volumes: ["./config:/settings"]`, configFolder, prints("consul members", "from-file")},
		{"missing folders", server + `, environment: [CONSUL_DATA_DIR=/new/data, CONSUL_CONFIG_DIR=/new/config]`, "", writes},
		{"data is a file", server + `, environment: [CONSUL_DATA_DIR=/etc/passwd]`, "", exits(1, "/etc/passwd")},
		{"data cannot be made", server + `, environment: [CONSUL_DATA_DIR=/state], read_only: true`, "", exits(1, "/state.*read-only")},
	})
}

func TestLimits(t *testing.T) {
	runRows(t, dropInImage, []row{
		{"memory", `mem_limit: 524288000`, "", prints("consul info", `memory_limit = 471859200\n`)},
		{"GOMEMLIMIT wins", `mem_limit: 524288000, environment: [GOMEMLIMIT=300MiB]`, "", prints("consul info", `memory_limit = 314572800\n`)},
		// Go never lowers the number below two, so this row needs three processors to find a fault.
		{"CPU", `cpus: 1`, "", prints("consul info", `max_procs = [12]\n`)},
	})
}

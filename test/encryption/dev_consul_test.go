package encryption

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"lictor/test/harness"
)

// devAgentNamed returns a -dev agent whose program is called by the given name.
func devAgentNamed(t *testing.T, c *harness.Cluster, program, node string) *harness.Agent {
	a := c.AddServer(node)
	a.Bare = true
	harness.Must(t, os.MkdirAll(a.Dir, 0o700))
	a.Flags("-dev", "-bind", a.IP, "-client", a.IP, "-node", a.Name)
	bin, err := harness.Binary()
	harness.Must(t, err)
	link := filepath.Join(t.TempDir(), program)
	harness.Must(t, os.Symlink(filepath.Join(bin, "lictor"), link))
	harness.RunOlder(a, link)
	return a
}

// The tests of other projects start two datacenters like this, wait for a line in the log, and call without a token.
func TestDevAgentsCalledAsConsulFederate(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	north, south := devAgentNamed(t, c, "consul", "north"), devAgentNamed(t, c, "consul", "south")
	const acl = `-hcl=primary_datacenter = "north" acl { enabled = true tokens { master = "root" replication = "root" } }`
	harness.Must(t, north.Launch("-datacenter=north", acl, devKey))
	harness.WantLog(t, north, 0, `\[INFO\]  agent: Consul agent running!\n`)
	_, err := north.Get("/v1/status/leader")
	harness.Must(t, err)
	harness.WantLog(t, north, 0, `Gossip encrypt: true, RPC-TLS: false, TLS-Incoming: false`)
	harness.WantLog(t, north, 0, `\[WARN\].* sends RPC in plaintext`)
	conn, err := tls.Dial("tcp", north.Addr("8501"), &tls.Config{InsecureSkipVerify: true})
	harness.Must(t, err)
	conn.Close()

	harness.Must(t, south.Launch("-datacenter=south", acl, devKey, "-log-json", "-retry-join-wan="+north.IP))
	harness.WantLog(t, south, 0, `"@level":"info","@message":"Consul agent running!","@module":"agent"`)
	harness.Await(t, "a write in the other datacenter", func() error {
		_, err := south.Do("PUT", "/v1/kv/k?dc=north", []byte("v"))
		return err
	})
}

func TestDevAgentGoesWithoutTakenPorts(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"lictor", "consul"} {
		t.Run(program, func(t *testing.T) {
			t.Parallel()
			a := devAgentNamed(t, harness.NewChecked(t), program, "dev")
			for _, port := range []string{"8400", "8501"} {
				defer harness.Listen(t, a.Addr(port)).Close()
			}
			harness.Must(t, a.Launch())
			harness.WantLog(t, a, 0, `Client Addr: `)
			harness.WantMatch(t, "the banner", a.Log().Since(0), `HTTP: 8500, HTTPS: -1, DNS: 8600, RPC: -1\)`)
			if t.Failed() {
				return
			}
			harness.WantLog(t, a, 0, `HTTPS is off.*:8501`)
			harness.WantLog(t, a, 0, `the local RPC is off.*:8400`)
			_, err := a.Do("PUT", "/v1/agent/reload", nil)
			harness.Must(t, err)
			var self struct {
				DebugConfig struct {
					HTTPSPort  int
					HTTPSAddrs []string
				}
			}
			harness.Must(t, a.GetJSON("/v1/agent/self", &self))
			harness.WantMatch(t, "HTTPS in DebugConfig", fmt.Sprint(self.DebugConfig), `^\{-1 \[\]\}$`)
		})
	}
}

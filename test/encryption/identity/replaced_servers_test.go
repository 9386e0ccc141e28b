package identity

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/test/harness"
)

// A client without retry_join restarts after the server through which it joined is gone.
func TestClientOutlivesItsFirstServer(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for _, row := range []struct {
		name       string
		autoConfig bool
		isDown     bool // the client misses the arrival of the second server, which is in its server_addresses
	}{
		{name: "auto_config, a server that it has seen", autoConfig: true},
		{name: "auto_config, a server in server_addresses", autoConfig: true, isDown: true},
		{name: "a join token, a server that it has seen"},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			c := harness.New(t, t.TempDir())
			first, second, client := c.AddServer("s1"), c.AddServer("s2"), c.AddClient("c1")
			first.Alone, client.Alone = true, true
			var secondFlags []string
			if row.autoConfig {
				key, ca := tokentest.NewKey(t), harness.MustCA(t, "Consul Agent CA")
				autoConfigServer(t, first, ca, tokentest.PublicPEM(t, key))
				autoConfigServer(t, second, ca, tokentest.PublicPEM(t, key))
				second.Set(harness.Keys{"bootstrap": false})
				addrs := []string{first.IP + ":8300"}
				if row.isDown {
					addrs = append(addrs, second.IP+":8300")
				}
				autoConfigClient(t, client, ca, tokentest.Sign(t, "ES256", key, tokentest.Valid("c1", nil)), addrs...)
				harness.Must(t, first.Start())
				harness.Must(t, client.Start())
			} else {
				harness.Must(t, first.Start("-authority"))
				harness.AwaitLeader(t, first)
				harness.Must(t, client.Start("-retry-join="+first.IP, "-join-token="+harness.JoinToken(t, c, first)))
				secondFlags = []string{"-join-token=" + harness.JoinToken(t, c, first, "-server")}
			}
			harness.Await(t, "a call of the client", client.RPC)
			if row.isDown {
				client.Kill()
			}
			harness.Must(t, second.Start(secondFlags...))
			if !row.isDown {
				harness.Await(t, "the client to store the second server", func() error {
					return wantStoredServer(client, second)
				})
				client.Kill()
			}
			harness.AwaitOutput(t, second, 0, first.Name, "members")
			first.Kill()
			harness.Must(t, os.Remove(filepath.Join(client.DataDir(), "serf", "local.snapshot"))) // a client that leaves forgets the members
			mark := client.Log().Mark()
			harness.Must(t, client.Start())
			harness.WantLog(t, client, mark, "joined: pool=.* contacted=") // by its own effort, and not found by a server
		})
	}
}

func wantStoredServer(client, server *harness.Agent) error {
	text, err := os.ReadFile(filepath.Join(client.DataDir(), "authority", "member.json"))
	if err == nil && !strings.Contains(string(text), `"`+server.IP+`:8301"`) {
		return fmt.Errorf("member.json lacks %s", server.IP)
	}
	return err
}

package access

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// A user other than root can run each command with exactly the permissions that its help or the manual states: those of the guide, or
// those of the same request in the HTTP API.
func TestCommandsWithStatedRights(t *testing.T) {
	harness.Long(t)
	if os.Geteuid() != 0 {
		t.Skip("only root can run commands as another user")
	}
	t.Parallel()
	c := harness.NewChecked(t)
	s, client := c.AddServer("s1"), c.AddClient("c1")
	run := func(args ...string) {
		_, err := c.OK(c.Dir, args...)
		harness.Must(t, err)
	}
	read := func(name string) []byte {
		b, err := os.ReadFile(filepath.Join(c.Dir, name))
		harness.Must(t, err)
		return b
	}
	run("tls", "ca", "create")
	for a, role := range map[*harness.Agent]string{s: "server", client: "client"} {
		run("tls", "cert", "create", "-"+role)
		harness.Configure(t, a, harness.Keys{"encrypt": harness.GossipKey, "acl": harness.Keys{"enabled": true, "default_policy": "deny",
			"tokens": harness.Keys{"initial_management": harness.RootToken, "agent": harness.RootToken}}},
			harness.TLSFiles, harness.VerifyKeys(true, true, true))
		harness.Must(t, a.Put(map[string][]byte{"ca.pem": read("consul-agent-ca.pem"),
			"cert.pem": read("consul-" + role + "-dc1-0.pem"), "key.pem": read("consul-" + role + "-dc1-0-key.pem")}))
	}
	s.Set(harness.Keys{"bootstrap_expect": 1})
	c.Token(harness.RootToken)
	harness.Must(t, s.Start())
	harness.Must(t, client.Start())

	// The other user can reach neither the program nor the test's directories.
	dir, err := os.MkdirTemp("", "other-user")
	harness.Must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	harness.Must(t, os.Chown(dir, otherUser, otherUser))
	program, err := os.ReadFile(filepath.Join(c.BinDir(), "lictor"))
	harness.Must(t, err)
	harness.Must(t, os.WriteFile(filepath.Join(dir, "lictor"), program, 0o755))

	harness.RunWithToken(t, c, s, harness.RootToken, "authority import", "consul-agent-ca.pem", "consul-agent-ca-key.pem") // for join tokens

	const api = "reference/http-api.md"
	for i, row := range []struct {
		command, rights string
		statedIn        string // a page of the manual, or "" for the command's help
		shows           string
		local           bool // the command also works over the local RPC
		serverOnly      bool
	}{
		{command: "encryption status", rights: "operator:read", shows: "c1", local: true},
		{command: "encryption report", rights: "operator:read", statedIn: "guides/check-encryption.md", shows: "were not tested", local: true},
		{command: "encryption report", rights: "operator:write", shows: "c1", local: true},
		{command: "encryption verify", rights: "operator:write", statedIn: api, shows: "c1", local: true},
		{command: "members", rights: "node:read", statedIn: api, shows: "c1", local: true},
		{command: "info", rights: "agent:read", statedIn: api, shows: "serf_lan", local: true},
		{command: "reload", rights: "agent:write", statedIn: api, local: true},
		{command: "join " + s.Addr(harness.LANPort), rights: "agent:write", statedIn: api, shows: "joined", local: true},
		{command: "event -name=deploy", rights: "event:write", statedIn: api, shows: "Event ID", local: true},
		{command: "keyring -list", rights: "keyring:read", statedIn: api, shows: "[2/2]", local: true},
		{command: "keyring -rotate", rights: "keyring:write", statedIn: "guides/key-rotation.md", local: true},
		{command: "health", rights: "node:read service:read", statedIn: api},
		{command: "maint -enable", rights: "node:write", statedIn: "guides/maintenance.md"},
		{command: "maint -disable", rights: "node:write", statedIn: "guides/maintenance.md"},
		{command: "services register -name=web", rights: "service:write", statedIn: "guides/services.md"},
		{command: "maint -enable -service=web", rights: "service:write", statedIn: "guides/maintenance.md"},
		{command: "services deregister -id=web", rights: "service:write", statedIn: api},
		{command: "operator autopilot state", rights: "operator:read", statedIn: "guides/upgrade.md", shows: "s1"},
		{command: "operator raft list-peers", rights: "operator:read", statedIn: api, shows: "s1"},
		{command: "snapshot save backup.snap", rights: "acl:write", statedIn: "guides/access-control.md"},
		{command: "acl report", rights: "acl:read", statedIn: api},
		{command: "acl token list", rights: "acl:read", statedIn: api, shows: "Anonymous"},
		{command: "join-token create", rights: "operator:write keyring:read", statedIn: "guides/join-tokens.md", serverOnly: true},
	} {
		args, rights := strings.Fields(row.command), strings.Fields(row.rights)
		help, err := c.CLI(c.Dir, append([]string{"help"}, args...)...)
		harness.Must(t, err)
		stated := help.Stdout + help.Stderr
		if row.statedIn != "" {
			page, err := os.ReadFile("../../docs/" + row.statedIn)
			harness.Must(t, err)
			stated = string(page)
		}
		for _, right := range rights {
			if !strings.Contains(stated, right) {
				t.Errorf("%s: %s is not stated", row.command, right)
			}
		}
		policy := create(t, s, "PUT", "/v1/acl/policy", fmt.Sprintf(`{"Name": "p%d", "Rules": %q}`, i, rulesFor(rights)))
		token := create(t, s, "PUT", "/v1/acl/token", fmt.Sprintf(`{"Policies": [{"ID": %q}]}`, policy.ID))
		addrs := []string{"LICTOR_HTTP_ADDR=" + s.Addr(harness.HTTPPort)}
		if !row.serverOnly {
			addrs = append(addrs, "LICTOR_HTTP_ADDR="+client.Addr(harness.HTTPPort))
		}
		if row.local {
			addrs = append(addrs, "LICTOR_RPC_ADDR="+s.Addr(harness.LocalPort), "LICTOR_RPC_ADDR="+client.Addr(harness.LocalPort))
		}
		for _, addr := range addrs {
			cmd := exec.CommandContext(t.Context(), "./lictor", args...)
			cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: otherUser, Gid: otherUser}}
			cmd.Env = []string{addr, "LICTOR_HTTP_TOKEN=" + token.SecretID}
			b, _ := cmd.CombinedOutput()
			out, failed := string(b), cmd.ProcessState.ExitCode() == 1 // 2 is a verdict about the cluster
			lacksRight := strings.Contains(out, "Permission denied") && row.shows != "were not tested"
			if failed || lacksRight || strings.Contains(out, "results are missing") || !strings.Contains(out, row.shows) {
				t.Errorf("%s with %s and %s: %s:\n%.1500s", row.command, addr, row.rights, cmd.ProcessState, out)
			}
		}
	}
}

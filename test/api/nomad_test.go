package api

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness"
)

// nomadConfig is for an agent of Nomad that is server and client, and asks nobody outside this machine.
const nomadConfig = `
data_dir             = %q
bind_addr            = "127.0.0.1"
disable_update_check = true
advertise {
  http = "127.0.0.1"
  rpc  = "127.0.0.1"
  serf = "127.0.0.1"
}
server {
  enabled          = true
  bootstrap_expect = 1
}
client {
  enabled           = true
  network_interface = "lo"
  cpu_total_compute = 1000
  options = {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean"
    "driver.allowlist"     = "raw_exec"
  }
}
plugin "raw_exec" {
  config { enabled = true }
}
consul {
  address = %q
  token   = %q
  service_identity {
    aud = ["consul.io"]
    ttl = "1h"
  }
  task_identity {
    aud = ["consul.io"]
    ttl = "1h"
  }
}
`

// nomadRules are those of the token of Nomad's agents, as in docs/guides/programs.md.
const nomadRules = `
agent_prefix ""   { policy = "read" }
node_prefix ""    { policy = "read" }
service_prefix "" { policy = "write" }
`

// nomadJob has a service with two checks, and a template that reads a key.
const nomadJob = `
job "web" {
  group "web" {
    network {
      port "http" { static = %d }
    }
    task "web" {
      driver = "raw_exec"
      config {
        command = "sleep"
        args    = ["3600"]
      }
      consul {}
      template {
        data        = "{{ key \"web/greeting\" }}"
        destination = "local/greeting"
        change_mode = "noop"
      }
      service {
        name = "web"
        port = "http"
        check {
          type     = "http"
          path     = "/"
          interval = "1s"
          timeout  = "30s"
        }
        check {
          name     = "greeting"
          type     = "script"
          command  = "cat"
          args     = ["${NOMAD_TASK_DIR}/greeting"]
          interval = "1s"
          timeout  = "30s"
        }
      }
    }
  }
}
`

// isolated runs the test again where there is no network but loopback, where the machine's cgroups are hidden, and
// where all its processes end with it. It returns true in that second run.
func isolated(t *testing.T) bool {
	t.Helper()
	if os.Getenv("LICTOR_TEST_ISOLATED") != "" {
		return true
	}
	bin, err := harness.Binary()
	harness.Must(t, err)
	cmd := exec.Command("unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc",
		"sh", "-c", `ip link set lo up && mount -t tmpfs none /sys/fs/cgroup && "$@"; exit`, "sh", os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), "LICTOR_TEST_ISOLATED=1", "LICTOR_TEST_BIN="+bin)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("the test has failed in its namespaces: %v\n%s", err, out)
	}
	return false
}

// Nomad runs a job whose service and template get their tokens by workload identity.
func TestNomad(t *testing.T) {
	program := os.Getenv("LICTOR_TEST_NOMAD")
	if program == "" {
		t.Skip("make test-nomad runs it")
	}
	if !isolated(t) {
		return
	}

	const root = "5b0d7c1e-93a4-4f6b-8a52-0c7e1d2f3a48"
	dir := t.TempDir()
	c := harness.New(t, dir)
	c.CheckAtEnd()
	c.Token(root)
	server, agent := c.AddServer("s1"), c.AddClient("c1")
	acl := func(tokens ...string) map[string]any {
		slots := map[string]any{}
		for _, slot := range tokens {
			slots[slot] = root
		}
		return map[string]any{"enabled": true, "default_policy": "deny", "tokens": slots}
	}
	server.Set(map[string]any{"bootstrap": true, "acl": acl("initial_management", "agent")})
	agent.Set(map[string]any{"acl": acl("agent"), "check_update_interval": "0s"})
	steady(server)
	harness.Must(t, c.StartAll())
	address := agent.Addr(harness.HTTPPort)
	client, err := api.NewClient(&api.Config{Address: address, Token: root})
	harness.Must(t, err)
	(&env{Client: client}).ready(t, 2)

	policy, _, err := client.ACL().PolicyCreate(&api.ACLPolicy{Name: "nomad-agents", Rules: nomadRules}, nil)
	harness.Must(t, err)
	token, _, err := client.ACL().TokenCreate(&api.ACLToken{Policies: []*api.ACLLink{{ID: policy.ID}}}, nil)
	harness.Must(t, err)

	nomad := func(args ...string) (string, error) {
		cmd := exec.Command(program, args...)
		cmd.Dir, cmd.Env = dir, []string{"CONSUL_HTTP_ADDR=" + address, "CONSUL_HTTP_TOKEN=" + root, "CHECKPOINT_DISABLE=1"}
		out, err := cmd.CombinedOutput()
		if err != nil {
			err = fmt.Errorf("nomad %s: %w\n%s", strings.Join(args, " "), err, out)
		}
		return string(out), err
	}
	poll := func(what string, ok func() error) {
		t.Helper()
		harness.Must(t, harness.Poll(what, ok))
	}
	setup := []string{"setup", "consul", "-y", "-jwks-url=http://127.0.0.1:4646/.well-known/jwks.json"}
	if out, err := nomad(setup...); err == nil || !strings.Contains(out, "JWKS endpoint unreachable") {
		t.Fatalf("Nomad does not explain that its keys cannot be reached: %v\n%s", err, out)
	}

	// As root, Nomad does not start without cgroups.
	config := fmt.Sprintf(nomadConfig, filepath.Join(dir, "nomad"), address, token.SecretID)
	harness.Must(t, os.WriteFile(filepath.Join(dir, "nomad.hcl"), []byte(config), 0o600))
	daemon := exec.Command("unshare", "--map-user=1000", "--map-group=1000", program, "agent", "-config=nomad.hcl")
	daemon.Dir, daemon.Env, daemon.Stdout, daemon.Stderr = dir, []string{"PATH=" + os.Getenv("PATH")}, os.Stdout, os.Stdout
	harness.Must(t, daemon.Start())
	t.Cleanup(func() {
		daemon.Process.Kill()
		daemon.Wait()
	})
	poll("Nomad to set up its workload identity", func() error { _, err := nomad(setup...); return err })

	page := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(page.Close)
	job := fmt.Sprintf(nomadJob, page.Listener.Addr().(*net.TCPAddr).Port)
	harness.Must(t, os.WriteFile(filepath.Join(dir, "web.hcl"), []byte(job), 0o600))
	_, err = nomad("job", "run", "-detach", "web.hcl")
	harness.Must(t, err)
	for _, greeting := range []string{"hello", "hello again"} {
		_, err := client.KV().Put(&api.KVPair{Key: "web/greeting", Value: []byte(greeting)}, nil)
		harness.Must(t, err)
		poll("a healthy service whose task has read "+greeting, func() error {
			instances, _, err := client.Health().Service("web", "", true, nil)
			for _, instance := range instances {
				for _, check := range instance.Checks {
					if check.Name == "greeting" && check.Output == greeting {
						return nil
					}
				}
			}
			return fmt.Errorf("%d healthy instances, %v", len(instances), err)
		})
	}

	node, err := nomad("node", "status", "-self", "-verbose")
	harness.Must(t, err)
	for _, attribute := range []string{"consul.connect = false", "consul.datacenter = dc1", "consul.dns.port = 8600", "consul.grpc = -1", "consul.server = false", "consul.sku = oss"} {
		if !strings.Contains(strings.Join(strings.Fields(node), " "), attribute) {
			t.Errorf("Nomad's node lacks the attribute %s:\n%s", attribute, node)
		}
	}

	// logins returns the rights of each token that Nomad has got for a workload.
	logins := func() (rights []string) {
		tokens, _, err := client.ACL().TokenListFiltered(api.ACLTokenFilterOptions{AuthMethod: "nomad-workloads"}, nil)
		harness.Must(t, err)
		for _, token := range tokens {
			var names []string
			for _, s := range token.ServiceIdentities {
				names = append(names, "service "+s.ServiceName)
			}
			for _, r := range token.Roles {
				names = append(names, "role "+r.Name)
			}
			rights = append(rights, strings.Join(names, " and "))
		}
		slices.Sort(rights)
		return slices.Compact(rights)
	}
	if got, want := logins(), []string{"role nomad-default-tasks", "service web"}; !slices.Equal(got, want) {
		t.Errorf("the tokens of the job have %q, want %q", got, want)
	}

	_, err = nomad("job", "stop", "-detach", "web")
	harness.Must(t, err)
	poll("the service and its tokens to go", func() error {
		instances, _, err := client.Health().Service("web", "", false, nil)
		if left := logins(); err != nil || len(instances)+len(left) > 0 {
			return fmt.Errorf("%d instances, tokens with %q, %v", len(instances), left, err)
		}
		return nil
	})
}

package config

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// The name of the program and the variable decide together what a -dev agent protects.
func TestDevAgentUnderEachName(t *testing.T) {
	const (
		acl    = "-hcl=acl { enabled = true }"
		key    = "-encrypt=AAAAAAAAAAAAAAAAAAAAAA=="
		allows = "permits everything that no rule denies"
	)
	for _, c := range []struct {
		program, plaintext string
		args               []string
		want, says         string
	}{
		{"lictor", "", []string{"-dev", acl}, "keys https deny", "Consul would permit it"},
		{"lictor", "true", []string{"-dev", acl}, "deny", "gossip and RPC in plaintext"},
		{"lictor", "", []string{"-dev", "-retry-join-wan=a"}, "keys https", "cannot federate"},
		{"consul", "", []string{"-dev"}, "https", "gossip and RPC in plaintext"},
		{"consul", "", []string{"-dev", key}, "https", "sends RPC in plaintext"},
		{"consul", "", []string{"-dev", "-data-dir=d"}, "https", "writes nothing to disk"},
		{"consul", "", []string{"-dev", acl}, "https allow", allows},
		{"consul", "", []string{"-dev", `-hcl=acl_datacenter = "dc1"`}, "https allow", allows},
		{"consul", "", []string{"-dev", acl, `-hcl=acl { default_policy = "deny" }`}, "https deny", ""},
		{"consul", "", []string{"-dev", acl, `-hcl=acl_default_policy = "deny"`}, "https deny", ""},
		{"consul", "", []string{"-dev", acl, "-server=false"}, "https", ""}, // a client follows its servers
		{"consul", "", []string{"-data-dir=d", "-server", acl}, "deny", "Consul would permit it"},
		{"consul", "true", []string{"-dev", acl}, "allow", allows},
		{"consul", "false", []string{"-dev", acl}, "keys https deny", "Consul would permit it"},
		{"consul", "", []string{"-dev", `-hcl=ca_file = "ca"`}, "", "HTTPS is off"},
		{"consul", "", []string{"-dev", "-hcl=verify_incoming_https = true"}, "https", ""},
		{"consul", "", []string{"-dev", "-hcl=verify_incoming = true"}, "refused", "verify_incoming"},
		{"consul", "", []string{"-dev", "-hcl=verify_outgoing = true"}, "refused", "verify_outgoing"},
		{"consul", "", []string{"-dev", "-hcl=verify_server_hostname = true"}, "refused", "verify_server_hostname"},
		{"consul", "", []string{"-dev", "-authority"}, "refused", devPlaintextVariable + "=false"},
	} {
		f := parseFlags(t, c.args...)
		f.AsConsul = c.program == "consul"
		if err := f.ReadEnvironment(func(name string) string { return map[string]string{devPlaintextVariable: c.plaintext}[name] }); err != nil {
			t.Fatal(err)
		}
		cfg, err := load(f, testEnv())
		got, said := "refused", fmt.Sprint(err)
		if err == nil {
			got, said = describeDev(cfg), strings.Join(cfg.Warnings, "\n")
		}
		if got != c.want || !strings.Contains(said, c.says) {
			t.Errorf("%+v: got %q, and %s", c, got, said)
		}
	}
}

func describeDev(c *Config) string {
	var words []string
	if c.Node.DevKeys {
		words = append(words, "keys")
	}
	if len(c.Listeners.HTTPS) > 0 {
		words = append(words, "https")
	}
	return strings.TrimSpace(strings.Join(append(words, c.ACL.DefaultPolicy), " "))
}

func TestUseFreePorts(t *testing.T) {
	first := Ports{DNS: 8600, HTTP: 8500, HTTPS: 8501, RPC: 8400, SerfLAN: 8301, SerfWAN: 8302, Server: 8300}
	second := Ports{DNS: 8610, HTTP: 8510, HTTPS: 8511, RPC: 8410, SerfLAN: 8311, SerfWAN: 8312, Server: 8310}
	third := second
	third.DNS, third.HTTP, third.HTTPS, third.RPC, third.SerfLAN, third.SerfWAN, third.Server = 8620, 8520, 8521, 8420, 8321, 8322, 8320
	own := second
	own.HTTP = 8500
	for _, tt := range []struct {
		name  string
		inUse []string // "network address"
		args  string
		want  Ports
		node  string
		moved int
	}{
		{"nothing runs", nil, "-dev", first, "bulldog", 0},
		{"one agent", []string{"tcp 127.0.0.1:8500"}, "-dev", second, "bulldog-2", 10},
		{"only DNS", []string{"udp 127.0.0.1:8600"}, "-dev", second, "bulldog-2", 10},
		{"two agents", []string{"tcp 127.0.0.1:8300", "udp 127.0.0.1:8311"}, "-dev", third, "bulldog-3", 20},
		{"a port and a name of the user", []string{"tcp 127.0.0.1:8500", "tcp 127.0.0.1:8300"}, "-dev -http-port=8500 -node=mine", own, "mine", 10},
		{"only a port of the user", []string{"tcp 127.0.0.1:8500"}, "-dev -http-port=8500", first, "bulldog", 0},
		{"only the local RPC", []string{"tcp 127.0.0.1:8400"}, "-dev", first, "bulldog", 0},
		{"only the local RPC, with a key", []string{"tcp 127.0.0.1:8400"}, `-dev -hcl=rpc_auth_key="k"`, first, "bulldog", 0},
		{"only HTTPS", []string{"tcp 127.0.0.1:8501"}, "-dev", first, "bulldog", 0},
		{"only HTTPS, with an address", []string{"tcp 127.0.0.1:8501"}, `-dev -hcl=addresses{https="127.0.0.1"}`, first, "bulldog", 0},
		{"one agent, and the next HTTPS", []string{"tcp 127.0.0.1:8500", "tcp 127.0.0.1:8511"}, "-dev", second, "bulldog-2", 10},
		{"another address", []string{"tcp 127.0.0.1:8500"}, "-dev -bind=10.1.2.3 -client=10.1.2.3", first, "bulldog", 0},
		{"not -dev", []string{"tcp 127.0.0.1:8500"}, "-data-dir=none -https-port=8501", first, "bulldog", 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			e := testEnv()
			e.inUse = func(network, addr string) bool { return slices.Contains(tt.inUse, network+" "+addr) }
			c, err := loadArgs(t, e, strings.Fields(tt.args)...)
			if err != nil {
				t.Fatal(err)
			}
			c, moved, err := c.UseFreePorts()
			if err != nil || moved != tt.moved || c.Ports != tt.want || c.Node.Name != tt.node {
				t.Errorf("moved by %d to %+v as %s, %v; want %d, %+v, %s", moved, c.Ports, c.Node.Name, err, tt.moved, tt.want, tt.node)
			}
		})
	}
	t.Run("all ports are in use", func(t *testing.T) {
		e := testEnv()
		e.inUse = func(string, string) bool { return true }
		c, err := loadArgs(t, e, "-dev")
		if err != nil {
			t.Fatal(err)
		}
		if c, moved, err := c.UseFreePorts(); err != nil || moved != 0 || c.Ports != first {
			t.Errorf("%d, %+v, %v", moved, c.Ports, err)
		}
	})
}

// A -dev agent that joins another one is a client agent with its own ports. It asks the server at the server's port.
func TestDevMember(t *testing.T) {
	f := Flags{Dev: true, DevDir: t.TempDir(), DevPorts: 10, JoinToken: NewSecret([]byte("x"))}
	c, err := load(f, testEnv())
	if err != nil {
		t.Fatal(err)
	}
	if c.Node.Server || c.Node.Dev || c.Node.DataDir != f.DevDir || !c.Member.Wanted() || c.Ports.Server != 8300 || c.Ports.SerfLAN != 8311 ||
		!slices.Equal(c.Join.RetryLAN, []string{"127.0.0.1:8301"}) || c.Gossip.DisableKeyringFile {
		t.Errorf("%+v", c)
	}
	f.HCL = []string{`data_dir = "/var/lib/lictor"`}
	if c, err = load(f, testEnv()); err != nil {
		t.Fatal(err)
	}
	if c.Node.DataDir != f.DevDir || !strings.Contains(strings.Join(c.Warnings, "\n"), `key "data_dir" has no effect with -dev`) {
		t.Errorf("with the data of another agent: %s, warnings %q", c.Node.DataDir, c.Warnings)
	}
	f.HCL = []string{`server = true`}
	if _, err := load(f, testEnv()); err == nil || !strings.Contains(err.Error(), `key "server" cannot be used with -dev and a join token`) {
		t.Errorf("a server: %v", err)
	}
}

// Consul does not open 8400 and 8501, so its users may give these ports to anything.
func TestDefaultPortsGiveWay(t *testing.T) {
	for _, port := range []int{8400, 8501} {
		for _, key := range []string{"http", "https", "rpc", "dns", "server", "serf_lan", "serf_wan"} {
			t.Run(fmt.Sprint(key, "=", port), func(t *testing.T) {
				c, err := loadArgs(t, testEnv(), "-dev", fmt.Sprintf("-hcl=ports { %s = %d }", key, port))
				if err != nil {
					t.Fatal(err)
				}
				users := slices.DeleteFunc(c.sockets(), func(s socket) bool { return int(s.addr.Port()) != port })
				if len(users) != 1 || users[0].key != "ports."+key {
					t.Errorf("the port is used by %v", users)
				}
				isOwnPort := key == "rpc" && port == 8400 || key == "https" && port == 8501
				if saysSo := strings.Contains(fmt.Sprint(c.Warnings), fmt.Sprint(port)); saysSo == isOwnPort {
					t.Errorf("warnings: %q", c.Warnings)
				}
				if _, _, restart, err := Reloaded(c, c); err != nil || len(restart) > 0 {
					t.Errorf("a reload needs a restart for %q: %v", restart, err)
				}
			})
		}
	}
}

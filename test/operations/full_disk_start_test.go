package operations

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/test/harness"
)

// lastingDisk is a small disk for an agent's data_dir. Unlike that of onSmallDisk, it outlasts the agent's process.
type lastingDisk struct {
	t   *testing.T
	dir string // as the test sees it
}

// onLastingDisk skips t where disks cannot be mounted.
func onLastingDisk(t *testing.T, a *harness.Agent) lastingDisk {
	harness.Must(t, os.MkdirAll(a.DataDir(), 0o700))
	holder := exec.Command("unshare", "-m", "sh", "-ec", `mount -t tmpfs -o size=24m,nr_inodes=200,mode=700 none "$0"; echo; read -r end`, a.DataDir())
	stdin, err := holder.StdinPipe()
	harness.Must(t, err)
	stdout, err := holder.StdoutPipe()
	harness.Must(t, err)
	if err = holder.Start(); err == nil {
		t.Cleanup(func() { stdin.Close(); holder.Wait() })
		_, err = bufio.NewReader(stdout).ReadByte()
	}
	if err != nil {
		t.Skipf("no disk can be mounted here: %v", err)
	}
	a.Wrap("nsenter", "-m", "-t", fmt.Sprint(holder.Process.Pid), "sh", "-c", `cd "$0" && exec "$@"`, a.Dir)
	d := lastingDisk{t, fmt.Sprintf("/proc/%d/root%s", holder.Process.Pid, a.DataDir())}
	d.free()
	return d
}

func (d lastingDisk) filler() string { return filepath.Join(d.dir, "filler") }

func (d lastingDisk) useUpSpace() { harness.FillDisk(d.t, d.filler()) }

func (d lastingDisk) useUpInodes() {
	for {
		f, err := os.CreateTemp(d.filler(), "")
		if errors.Is(err, syscall.ENOSPC) {
			return
		}
		harness.Must(d.t, err)
		f.Close()
	}
}

// free deletes what has filled the disk.
func (d lastingDisk) free() {
	harness.Must(d.t, os.RemoveAll(d.filler()))
	harness.Await(d.t, "room", func() error { return os.Mkdir(d.filler(), 0o700) })
}

// awaitLookups waits until programs find the service web, through DNS and through HTTP.
func awaitLookups(t *testing.T, a *harness.Agent) {
	t.Helper()
	harness.Await(t, a.Name+" to find a service", func() error {
		if body, err := a.Get("/v1/health/service/web?stale&passing"); !strings.Contains(string(body), `"web"`) {
			return fmt.Errorf("HTTP: %s, %v", body, err)
		}
		reply, err := dns.Exchange(new(dns.Msg).SetQuestion("web.service.consul.", dns.TypeA), a.Addr("8600"))
		if err != nil || len(reply.Answer) == 0 {
			return fmt.Errorf("DNS: %v, %v", reply, err)
		}
		return nil
	})
}

// An agent whose files need no change starts on a full disk, and answers programs.
func TestStartOnAFullDisk(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	type keys = harness.Keys
	gossipKey := keys{"encrypt": harness.GossipKey}
	acl := keys{"acl": keys{"enabled": true, "enable_token_persistence": true, "tokens": keys{"initial_management": harness.RootToken}}}
	jwtKey := tokentest.NewKey(t)
	issuing := keys{"auto_encrypt": keys{"allow_tls": true}, "auto_config": keys{"authorization": keys{"enabled": true, "static": keys{
		"jwt_validation_pub_keys": []string{tokentest.PublicPEM(t, jwtKey)}, "jwt_supported_algs": []string{"ES256"},
	}}}}
	// addServer starts the first server of a cluster, on a disk with room.
	addServer := func(t *testing.T, c *harness.Cluster, settings ...keys) *harness.Agent {
		s := c.AddServer("s1")
		s.Alone = true
		harness.Configure(t, s, append(settings, keys{"bootstrap_expect": 1}, harness.LongLease)...)
		harness.Must(t, s.Start())
		harness.AwaitLeader(t, s)
		return s
	}
	authority := keys{"authority": keys{"enabled": true}}
	addIssuer := func(t *testing.T, c *harness.Cluster, a *harness.Agent) {
		s := addServer(t, c, authority, gossipKey, issuing)
		ca, err := os.ReadFile(filepath.Join(s.DataDir(), "authority", "roots.pem"))
		harness.Must(t, errors.Join(err, a.Put(map[string][]byte{"ca.pem": ca})))
	}
	withToken := func(t *testing.T, c *harness.Cluster, a *harness.Agent) keys {
		s := addServer(t, c, authority)
		if a.Server { // the others need no vote of the server on the full disk
			third := c.AddServer("s3")
			third.Set(harness.LongLease)
			harness.Must(t, third.Start("-join-token="+harness.JoinToken(t, c, s, "-server")))
		}
		harness.Must(t, a.Put(map[string][]byte{"token": []byte(harness.JoinToken(t, c, s, fmt.Sprint("-server=", a.Server)))}))
		return keys{"join_token_file": "token"}
	}
	alone := func(settings keys) func(*testing.T, *harness.Cluster, *harness.Agent) keys {
		return func(_ *testing.T, _ *harness.Cluster, a *harness.Agent) keys {
			a.Set(keys{"bootstrap_expect": 1})
			return settings
		}
	}
	clientWith := func(settings keys) func(*testing.T, *harness.Cluster, *harness.Agent) keys {
		return func(t *testing.T, c *harness.Cluster, _ *harness.Agent) keys {
			addServer(t, c, settings)
			return settings
		}
	}
	// Each function starts the other agents, and returns the settings of a. a is a server if the name says so.
	for name, setUp := range map[string]func(t *testing.T, c *harness.Cluster, a *harness.Agent) keys{
		"plain client":       clientWith(nil),
		"gossip key":         clientWith(gossipKey),
		"no keyring file":    clientWith(keys{"encrypt": harness.GossipKey, "disable_keyring_file": true}),
		"persisted tokens":   clientWith(acl),
		"join token":         withToken,
		"server of three":    withToken,
		"server alone":       alone(nil),
		"server with a CA":   alone(authority),
		"server with tokens": alone(acl),
		"server that has created a cluster of three": func(t *testing.T, c *harness.Cluster, a *harness.Agent) keys {
			a.Alone = true
			a.Set(harness.LongLease)
			harness.Must(t, a.Start("-authority"))
			for _, other := range []*harness.Agent{c.AddServer("s2"), c.AddServer("s3")} {
				other.Set(harness.LongLease)
				harness.Must(t, other.Start("-join-token="+harness.JoinToken(t, c, a, "-server")))
			}
			return nil
		},
		"keyring file": func(t *testing.T, c *harness.Cluster, a *harness.Agent) keys {
			addServer(t, c, gossipKey)
			harness.Must(t, a.Start("-encrypt="+harness.GossipKey))
			a.Kill()
			return nil
		},
		"auto_encrypt": func(t *testing.T, c *harness.Cluster, a *harness.Agent) keys {
			addIssuer(t, c, a)
			a.Set(harness.VerifyKeys(false, true, true))
			return keys{"encrypt": harness.GossipKey, "ca_file": "ca.pem", "auto_encrypt": keys{"tls": true}}
		},
		"auto_config": func(t *testing.T, c *harness.Cluster, a *harness.Agent) keys {
			addIssuer(t, c, a)
			a.Env("CONSUL_INTRO_TOKEN=" + tokentest.Sign(t, "ES256", jwtKey, tokentest.Valid(a.Name, nil)))
			return keys{"ca_file": "ca.pem", "auto_config": keys{"enabled": true}}
		},
		"logs, PID file and socket": func(t *testing.T, c *harness.Cluster, a *harness.Agent) keys {
			addServer(t, c)
			in := func(name string) string { return filepath.Join(a.DataDir(), name) }
			return keys{
				"log_file": in("logs/"), "pid_file": in("pid"), "addresses": keys{"http": a.IP + " unix://data/http.sock"},
				"audit": keys{"enabled": true, "sink": keys{"file": keys{"path": in("audit.json")}}},
			}
		},
		"server in the WAN pool": func(t *testing.T, c *harness.Cluster, a *harness.Agent) keys {
			a.Set(keys{"datacenter": "dc2", "bootstrap_expect": 1, "retry_join_wan": []string{addServer(t, c, gossipKey).IP}})
			return gossipKey
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := harness.NewChecked(t)
			c.Token(harness.RootToken)
			add := c.AddClient
			if strings.HasPrefix(name, "server") {
				add = c.AddServer
			}
			a := add("full")
			disk := onLastingDisk(t, a)
			if a.Server {
				a.Set(keys{"raft_logstore": keys{"wal": keys{"segment_size_mb": 4}}, "raft_min_free_disk_mb": nil})
			}
			harness.Configure(t, a, setUp(t, c, a))
			if !a.Up() {
				harness.Must(t, a.Start())
			}
			if strings.HasSuffix(name, "tokens") {
				_, err := a.Do("PUT", "/v1/agent/token/default", []byte(`{"Token":"`+harness.RootToken+`"}`))
				harness.Must(t, err)
			}
			_, err := a.Do("PUT", "/v1/agent/service/register", []byte(`{"Name":"web","Check":{"TTL":"1h","Status":"passing"}}`))
			harness.Must(t, err)
			_, err = a.Do("PUT", "/v1/agent/check/pass/service:web", nil)
			harness.Must(t, err)
			awaitLookups(t, a)
			if strings.HasSuffix(name, "of three") {
				harness.AwaitVoters(t, a, 3)
			}
			if name == "server with a CA" { // a restore leaves a snapshot in data_dir
				snapshot, err := a.Get("/v1/snapshot")
				harness.Must(t, err)
				_, err = a.Do("PUT", "/v1/snapshot", snapshot)
				harness.Must(t, err)
			}

			for _, fault := range []struct {
				lacks string
				fill  func()
			}{{"space", disk.useUpSpace}, {"inodes", disk.useUpInodes}} {
				// The first stop finds room on the disk, and the others do not.
				for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL, syscall.SIGTERM} {
					t.Logf("without %s, after the signal %q", fault.lacks, signal)
					_, err := a.Stop(signal)
					harness.Must(t, err)
					fault.fill()
					harness.Must(t, a.Start())
					awaitLookups(t, a)
					fault.fill() // the start may have deleted something
				}
				disk.free()
				harness.Await(t, "a write", func() error { _, err := a.Do("PUT", "/v1/kv/key", nil); return err })
			}
		})
	}
}

// A new gossip key must be on the disk before the agent uses it, or a later start could fall back to plaintext.
func TestChangeOnAFullDisk(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	a := harness.NewChecked(t).AddClient("c1")
	disk := onLastingDisk(t, a)
	harness.Must(t, a.Start())
	for _, fill := range []func(){disk.useUpSpace, disk.useUpInodes} {
		a.Kill()
		fill()
		mark := a.Log().Mark()
		harness.Must(t, a.Launch("-encrypt="+harness.GossipKey))
		if status, err := a.Wait(); status != 1 {
			t.Fatalf("exit status %d, %v", status, err)
		}
		harness.WantMatch(t, "the error", a.Log().Since(mark), `/data/.*no space left on device\n.*Free up space or inodes`)
		file := filepath.Join(a.Dir, "check.hcl")
		harness.Must(t, os.WriteFile(file, fmt.Appendf(nil, "data_dir = %q\nbind_addr = %q", disk.dir, a.IP), 0o600))
		if r, err := a.CLI(a.Dir, "validate", file); err != nil || r.Code != 0 {
			t.Errorf("validate blames the configuration: %+v, %v", r, err)
		}
		disk.free()
	}
	harness.Must(t, a.Start("-encrypt="+harness.GossipKey))
}

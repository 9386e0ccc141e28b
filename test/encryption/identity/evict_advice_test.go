package identity

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
	"lictor/tlsutil"
)

// These tests do what lictor evict and docs/guides/stolen-machine.md advise, and check that it works.

// tryEvict evicts a node once, checks the exit status, and returns the output on one line.
func tryEvict(t *testing.T, s *harness.Agent, status int, args ...string) string {
	t.Helper()
	r, err := s.CLI(s.Dir, append([]string{"evict", "-yes"}, args...)...)
	if err != nil || r.Code != status {
		t.Fatalf("exit %d, want %d (%v):\n%s%s", r.Code, status, err, r.Stdout, r.Stderr)
	}
	return strings.Join(strings.Fields(r.Stdout+r.Stderr), " ")
}

func awaitWrite(t *testing.T, a *harness.Agent) {
	t.Helper()
	harness.Await(t, "a write through "+a.Name, func() error {
		_, err := a.Do("PUT", "/v1/kv/"+a.Name, []byte("1"))
		return err
	})
}

// Without access control, auto_encrypt would let the machine in again. The other client stays in the cluster through all steps of the advice.
func TestEvictAdviceForAutoEncrypt(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for _, hasCAKey := range []bool{true, false} {
		t.Run(fmt.Sprint("the operator has the key of the CA: ", hasCAKey), func(t *testing.T) {
			t.Parallel()
			ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 100})
			harness.Must(t, err)
			cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Days: 50})
			harness.Must(t, err)
			c := harness.NewChecked(t)
			s, honest, stolen := c.AddServer("s1"), c.AddClient("c1"), c.AddClient("c2")
			gossip, verify := harness.Keys{"encrypt": harness.GossipKey}, harness.VerifyKeys(true, true, true)
			harness.Configure(t, s, gossip, verify, harness.TLSFiles, harness.QuickProbes, harness.Keys{"bootstrap": true})
			harness.Must(t, s.Put(map[string][]byte{"ca.pem": ca.Cert, "ca-key.pem": ca.Key, "cert.pem": cert.Cert, "key.pem": cert.Key}))
			s.Set(harness.Keys{"auto_encrypt": harness.Keys{"allow_tls": true}})
			harness.Must(t, s.Start())
			for _, a := range []*harness.Agent{honest, stolen} {
				harness.Configure(t, a, gossip, verify, harness.QuickProbes, harness.Keys{"ca_file": "ca.pem", "retry_join": []string{s.IP}})
				harness.Must(t, a.Put(map[string][]byte{"ca.pem": ca.Cert}))
				a.Set(harness.Keys{"auto_encrypt": harness.Keys{"tls": true}})
				harness.Must(t, a.Start())
			}
			harness.Must(t, c.WaitMembers())
			stolen.Kill()
			harness.WantMatch(t, "the advice", tryEvict(t, s, 1, stolen.Name),
				`c2 is not evicted yet.* First .*authority import.*authority create.* Then give each client .* join token.* Then set auto_encrypt.allow_tls = false`)

			if hasCAKey {
				harness.AwaitOutput(t, s, 0, "", "authority", "import", "ca.pem", "ca-key.pem")
			} else {
				harness.AwaitOutput(t, s, 0, "", "authority", "create")
				created, err := os.ReadFile(filepath.Join(s.Dir, "lictor-agent-ca.pem"))
				harness.Must(t, err)
				for _, a := range []*harness.Agent{s, honest} {
					harness.Must(t, a.Put(map[string][]byte{"ca.pem": slices.Concat(ca.Cert, created)}))
					harness.ReloadByCommand(t, a)
				}
			}
			awaitWrite(t, honest)
			token := strings.TrimSpace(harness.RunWithToken(t, c, s, "", "join-token create"))
			_, err = honest.Stop(syscall.SIGTERM)
			harness.Must(t, err)
			honest.Set(harness.Keys{"auto_encrypt": harness.Keys{"tls": false}})
			harness.Must(t, honest.Start("-join-token="+token))
			awaitWrite(t, honest)
			s.Kill()
			s.Set(harness.Keys{"auto_encrypt": harness.Keys{"allow_tls": false}})
			harness.Must(t, s.Start())
			awaitWrite(t, honest)

			harness.AwaitOutput(t, s, 2, "only the new gossip key", "evict", "-yes", stolen.Name) // 2: the server's certificate is hand-made
			awaitWrite(t, honest)
			_, err = honest.Stop(syscall.SIGTERM)
			harness.Must(t, err)
			harness.Must(t, honest.Start())
			awaitWrite(t, honest)
		})
	}
}

// The operator replaces each ACL token that the eviction of a server lists. Then the command exits with 0.
func TestEvictAdviceForTokens(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	addServer := func(name string) *harness.Agent {
		s := c.AddServer(name)
		harness.Configure(t, s, harness.QuickProbes, harness.LongLease,
			harness.Keys{"acl": harness.Keys{"enabled": true, "default_policy": "deny"}, "autopilot": harness.Keys{"server_stabilization_time": "200ms"}})
		return s
	}
	s1 := addServer("s1")
	harness.Must(t, s1.Launch("-authority"))
	type token struct{ AccessorID, SecretID string }
	parse := func(text string) (parsed token) {
		harness.Must(t, json.Unmarshal([]byte(text), &parsed))
		return parsed
	}
	management := parse(harness.AwaitOutput(t, s1, 0, "SecretID", "acl", "bootstrap", "-format=json"))
	c.Token(management.SecretID)
	harness.Must(t, s1.Ready())
	run := func(words string, args ...string) string {
		return harness.RunWithToken(t, c, s1, management.SecretID, words, args...)
	}
	s2 := addServer("s2")
	harness.Must(t, s2.Start("-join-token="+strings.TrimSpace(run("join-token create -server"))))
	harness.AwaitVoters(t, s1, 2)
	run("acl token create -service-identity=web")

	output := tryEvict(t, s1, 2, "-token="+management.SecretID, s2.Name)
	s2.Kill()
	listed := regexp.MustCompile(`[0-9a-f-]{36}`).FindAllString(output, -1)
	if len(listed) != 2 || listed[0] != management.AccessorID {
		t.Fatalf("the management token and one other should be listed: %s", output)
	}
	harness.AwaitOutput(t, s1, 2, "An evicted machine may still have a way in", "health", "-token="+management.SecretID)
	for _, accessor := range listed {
		if clone := parse(run("acl token clone -format=json", "-accessor-id="+accessor)); accessor == management.AccessorID {
			management = clone
			c.Token(management.SecretID)
		}
		run("acl token delete", "-accessor-id="+accessor)
	}
	tryEvict(t, s1, 0, "-token="+management.SecretID, s2.Name)
	harness.AwaitOutput(t, s1, 0, "", "health", "-token="+management.SecretID)
	harness.WantMatch(t, "the roster", run("authority members"), `^Node .*\ns1 +server +alive .*\n$`)
}

// A forced eviction leaves out a datacenter that hangs. The exit status is 2 until that datacenter has the new gossip key.
func TestForcedEvictionWithoutADatacenter(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s, web, far := c.AddServer("s1"), c.AddClient("web"), c.AddServer("far")
	harness.Configure(t, s, harness.Keys{"bootstrap": true})
	harness.Configure(t, web, harness.Keys{"retry_join": []string{s.IP}})
	harness.Configure(t, far, harness.Keys{"bootstrap": true, "retry_join_wan": []string{s.IP}})
	far.Set(harness.Keys{"datacenter": "dc2"})
	harness.Must(t, c.StartAll())
	harness.AwaitOutput(t, s, 0, "", "kv", "put", "-datacenter=dc2", "ready")
	harness.RunWithToken(t, c, s, "", "secure -yes")
	web.Kill()
	harness.Must(t, far.Signal(syscall.SIGSTOP))
	harness.WantMatch(t, "the output", tryEvict(t, s, 2, "-force", web.Name), "old gossip key, which server far.* of datacenter dc2 may still use")
	tryEvict(t, s, 2, web.Name)
	harness.AwaitOutput(t, s, 2, "An evicted machine may still have a way in", "health")

	harness.Must(t, far.Signal(syscall.SIGCONT))
	harness.AwaitOutput(t, s, 0, "", "evict", "-yes", web.Name)
	oneWANKey(t, nil, s, far)
}

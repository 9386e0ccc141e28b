package identity

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"lictor/agent/trust/authority"
	"lictor/test/harness"
)

// Three servers and two clients become a cluster that encrypts everything, with join tokens
// alone. They come back after all servers have stopped. A client joins while the leader dies,
// and a new machine with a token takes the place of that server. In all that time, the private
// key of the CA and the secrets of the tokens get nowhere else.
func TestClusterFromNothing(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	settings := harness.Keys{
		"log_level": "TRACE", "raft_snapshot_threshold": 8, "raft_snapshot_interval": "1s",
		"autopilot":   harness.Keys{"server_stabilization_time": "500ms"}, // new servers get a vote after that
		"performance": harness.SteadyLeader["performance"],
	}
	s1 := c.AddServer("s1")
	s1.Set(settings)
	harness.Must(t, s1.Start("-authority"))
	harness.AwaitLeader(t, s1)
	bundle := filepath.Join(c.Dir, "bundle")
	recording := exec.CommandContext(t.Context(), filepath.Join(c.BinDir(), "lictor"), "debug", "-http-addr="+s1.Addr(harness.HTTPPort),
		"-duration=10m", "-interval=5s", "-archive=false", "-output="+bundle)
	harness.Must(t, recording.Start())

	forServers, forClients := harness.JoinToken(t, c, s1, "-server", "-uses=3"), harness.JoinToken(t, c, s1, "-uses=3")
	servers := []*harness.Agent{s1, c.AddServer("s2"), c.AddServer("s3")}
	for _, s := range servers[1:] {
		s.Set(settings)
		harness.Must(t, s.Launch("-join-token="+forServers))
	}
	for i := range 2 {
		client := c.AddClient(fmt.Sprintf("c%d", i+1))
		client.Set(harness.Keys{"log_level": "TRACE"})
		harness.Must(t, client.Launch("-join-token="+forClients))
	}
	for _, a := range c.Agents()[1:] {
		harness.Must(t, a.Ready())
	}
	harness.Must(t, c.WaitMembers())
	harness.AwaitVoters(t, s1, 3)
	proveStrict(t, c, s1, 5)
	_, err := s1.Do("PUT", "/v1/kv/kept", []byte("value"))
	harness.Must(t, err)
	harness.Must(t, recording.Process.Signal(syscall.SIGINT))
	harness.Must(t, recording.Wait())

	for _, s := range servers {
		harness.Must(t, s.Signal(syscall.SIGINT))
	}
	for _, s := range servers {
		_, err := s.Wait()
		harness.Must(t, err)
	}
	for _, s := range servers {
		harness.Must(t, s.Launch())
	}
	for _, s := range servers {
		harness.Must(t, s.Ready())
	}
	for _, a := range c.Agents() {
		harness.Await(t, a.Name+" to read after the restart", func() error { _, err := a.Get("/v1/kv/kept"); return err })
		if line := needlessWarning.FindString(a.Log().String()); line != "" {
			t.Errorf("%s warns about what is normal: %s", a.Name, line)
		}
	}

	// The leader is frozen while it should answer, and then dies.
	leader := harness.LeaderOf(t, c)
	follower := servers[(slices.Index(servers, leader)+1)%len(servers)]
	late := c.AddClient("late")
	late.Alone = true
	harness.Must(t, leader.Signal(syscall.SIGSTOP))
	harness.Must(t, late.Launch("-join-token="+forClients, "-retry-join="+follower.IP))
	harness.WantLog(t, late, 0, "==> Contacting the server at "+follower.IP)
	leader.Kill()
	harness.Must(t, late.Ready())
	harness.Await(t, "an RPC of the client that joined meanwhile", late.RPC)

	// A new machine with a token, and with the name and the address of the old one.
	ca, err := os.ReadFile(filepath.Join(follower.DataDir(), "authority", "ca-key.pem"))
	harness.Must(t, err)
	harness.Must(t, os.RemoveAll(leader.DataDir()))
	harness.Must(t, leader.Start("-join-token="+forServers))
	harness.Must(t, c.WaitMembers())
	harness.Await(t, "the new server to have the key of the CA and the data", func() error {
		b, err := os.ReadFile(filepath.Join(leader.DataDir(), "authority", "ca-key.pem"))
		if err == nil && !bytes.Equal(b, ca) {
			err = errors.New("it has another CA")
		}
		if err == nil {
			_, err = leader.Get("/v1/kv/kept?stale")
		}
		return err
	})
	harness.AwaitVoters(t, leader, 3)
	proveStrict(t, c, leader, 6)

	secrets := canaries{}
	secrets.addKey(t, "the CA's key", ca[bytes.Index(ca, []byte("-----BEGIN EC PRIVATE KEY")):])
	for _, text := range []string{forServers, forClients} {
		token, err := authority.ParseJoinToken(text)
		harness.Must(t, err)
		secrets.addBytes(token.String(), token.Secret())
		found := false // the token itself has its secret, so the search must find it there
		for _, form := range secrets {
			found = found || strings.Contains(text, form)
		}
		if !found {
			t.Errorf("the search does not find the secret of %s in its text", token)
		}
	}
	for _, a := range c.Agents() {
		secrets.in(t, a.Name+"'s log", a.Log().String())
		secrets.inFolder(t, a.DataDir(), func(path string) bool { return a.Server && filepath.Base(path) == "ca-key.pem" })
	}
	secrets.inFolder(t, bundle, func(string) bool { return false })
	for _, path := range []string{
		"/v1/snapshot", "/v1/authority", "/v1/authority/join-tokens", "/v1/connect/ca/roots", "/v1/agent/connect/ca/roots", "/v1/agent/connect/ca/leaf/web",
		"/v1/agent/self", "/v1/agent/metrics", "/v1/agent/members", "/v1/operator/encryption", "/v1/operator/raft/configuration", "/v1/kv/?recurse",
	} {
		b, err := leader.Get(path)
		harness.Must(t, err)
		secrets.in(t, path, unpacked(t, b))
	}
}

// needlessWarning matches warnings about joins and restarts. A busy machine causes others.
var needlessWarning = regexp.MustCompile(`\[(WARN|ERROR)\].*(sending older logs|log not found|Shutdown without a Leave|Failed to re-join|raft: .*(error=EOF|connect: connection refused)|verify_outgoing = false).*`)

// proveStrict has the cluster prove that its live members accept nothing unencrypted.
func proveStrict(t *testing.T, c *harness.Cluster, from *harness.Agent, members int) {
	t.Helper()
	harness.Await(t, "the proof that the cluster is strict", func() error {
		r, err := c.OK(c.Dir, "encryption", "verify", "-http-addr="+from.Addr(harness.HTTPPort))
		if want := fmt.Sprintf("Strict: all %d live members", members); err == nil && !strings.Contains(r.Stdout, want) {
			err = fmt.Errorf("no %q in:\n%s", want, r.Stdout)
		}
		return err
	})
}

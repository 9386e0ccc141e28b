package access

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"filippo.io/age"

	"lictor/test/harness"
	"lictor/test/harness/expect"
)

// In these tests, a server lacks a protection that is no setting of access control, or holds the tokens of another cluster.

// awaitVoters waits until the cluster of a has n servers with a vote.
func awaitVoters(t *testing.T, a *harness.Agent, n int) {
	t.Helper()
	harness.Await(t, fmt.Sprint(n, " voters"), func() error {
		answer, err := a.Get("/v1/operator/raft/configuration?pretty")
		if err == nil && strings.Count(string(answer), `"Voter": true`) != n {
			err = fmt.Errorf("%s", answer)
		}
		return err
	})
}

// In a cluster with its operator's certificates, a new server lacks each check of TLS. It gets no data until it has the line.
func TestServerThatVerifiesLess(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for line, weaker := range map[string]harness.Keys{
		"verify_incoming = true":        harness.VerifyKeys(false, true, true),
		"verify_server_hostname = true": harness.VerifyKeys(true, true, false),
	} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			c, strict := harness.NewChecked(t), harness.VerifyKeys(true, true, true)
			s1, s2 := c.AddServer("s1"), c.AddServer("s2")
			ca := harness.MustCA(t, "CA")
			for _, a := range c.Agents() {
				harness.PutTLSFiles(t, a, harness.Issue(t, ca, "server.dc1.consul"), ca)
			}
			configure := func(a *harness.Agent, verify harness.Keys) {
				harness.Configure(t, a, harness.TLSFiles, smallLog, verify)
			}
			configure(s1, strict)
			configure(s2, weaker)
			harness.Must(t, s1.Start("-bootstrap"))
			harness.AwaitOutput(t, s1, 0, "", "kv", "put", "ext", guardedValue)
			harness.Must(t, s2.Start())

			harness.WantLog(t, s1, 0, "not adding a server.*"+line)
			harness.WantLog(t, s2, 0, "server=s2.*"+line)
			harness.AwaitOutput(t, s1, 2, line, "health")
			harness.AwaitOutput(t, s2, 1, line, "health")
			if answer, err := s2.Get("/v1/kv/ext?raw&stale"); err == nil {
				t.Errorf("it answers %s", answer)
			}
			wantNoData(t, s2)

			configure(s2, strict)
			harness.AwaitOutput(t, s2, 0, "", "reload")
			awaitVoters(t, s1, 2)
			harness.AwaitOutput(t, s1, 0, "Everything is healthy", "health")

			// The operator may turn the check off server by server, also on one that leaves the cluster for its restart.
			harness.AwaitIdentity(t, s2)
			harness.AwaitOutput(t, s2, 0, "", "leave")
			_, err := s2.Wait()
			harness.Must(t, err)
			awaitVoters(t, s1, 1)
			configure(s2, weaker)
			harness.Must(t, s2.Start())
			awaitVoters(t, s1, 2)
			harness.AwaitOutput(t, s1, 2, line, "health")
		})
	}
}

// A server that joins by hand after lictor secure does not follow the plan. So its own files must verify.
func TestWeakerServerAfterSecure(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	g := &guarded{Cluster: c, t: t, first: c.AddServer("s1")}
	harness.Must(t, g.first.Start("-bootstrap"))
	harness.AwaitOutput(t, g.first, 0, "", "secure", "-yes")
	g.ca = g.root("GET", "/v1/connect/ca/roots?pem=true", "")
	keyring, err := g.first.Keyring("local")
	harness.Must(t, err)
	var keys []string
	harness.Must(t, json.Unmarshal([]byte(keyring), &keys))
	a := g.AddServer("s2")
	g.byHand(a)
	harness.Configure(t, a, smallLog, harness.Keys{"encrypt": keys[0]}, harness.TLSFiles, harness.VerifyKeys(false, true, true))
	g.root("PUT", "/v1/kv/ext", guardedValue)
	harness.Must(t, a.Launch())
	harness.WantLog(t, g.first, 0, "not adding a server.*verify_incoming = true")
	harness.AwaitOutput(t, g.first, 2, "verify_incoming = true", "health")
	wantNoData(t, a)
}

// A server without the key for backups becomes the leader. Later all servers lack the key. Only the operator's word ends encryption.
func TestLeaderWithoutTheKeyForBackups(t *testing.T) {
	expect.NotApproved(t, "age")
	harness.Long(t)
	t.Parallel()
	key, err := age.GenerateHybridIdentity()
	harness.Must(t, err)
	c := harness.NewChecked(t)
	s1, s2, folder := c.AddServer("s1"), c.AddServer("s2"), filepath.Join(c.Dir, "backups")
	harness.Configure(t, s1, harness.Keys{"backup": harness.Keys{"interval": "1s", "path": folder, "encrypt_to": key.Recipient().String()}})
	harness.Configure(t, s2, harness.Keys{"backup": harness.Keys{"interval": "1s", "path": folder}})
	harness.Must(t, s1.Start("-bootstrap"))
	harness.WantLog(t, s1, 0, "saved a backup")
	harness.Must(t, s2.Start())
	awaitVoters(t, s1, 2)
	harness.AwaitOutput(t, s1, 2, "is missing: backup.encrypt_to", "health")

	harness.AwaitOutput(t, s1, 0, "", "operator", "raft", "transfer-leader")
	harness.AwaitOutput(t, s2, 2, "s2, lacks backup.encrypt_to, which s1 has", "health")
	harness.AwaitOutput(t, s1, 0, "", "leave")
	harness.AwaitOutput(t, s2, 0, "", "reload")
	harness.AwaitOutput(t, s2, 2, "the last backup is encrypted", "health")
	if plain, _ := filepath.Glob(filepath.Join(folder, "*.snap")); len(plain) > 0 {
		t.Errorf("in plaintext: %v", plain)
	}
	harness.AwaitOutput(t, s2, 0, "", "reload", "-allow-lower-security")
	harness.WantLog(t, s2, 0, `saved a backup.*\.snap `)
}

// A secondary datacenter in report mode has copies of tokens that the primary datacenter enforces. Its server loses the acl block.
func TestCopiesOfTokensStayGuarded(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	g := startGuarded(t)
	secondary := harness.Keys{"primary_datacenter": "dc1"}
	a := g.addDatacenter("dc2", false, secondary, fullACL(harness.Keys{"mode": "report",
		"enable_token_replication": true, "tokens": harness.Keys{"replication": harness.RootToken}}))
	harness.Must(t, a.Start())
	harness.Await(t, "the copies", func() error {
		status, err := a.Get("/v1/acl/replication")
		if err == nil && !regexp.MustCompile(`"ReplicatedTokenIndex": ?[1-9]`).Match(status) {
			err = fmt.Errorf("%s", status)
		}
		return err
	})
	_, err := a.Stop(syscall.SIGINT)
	harness.Must(t, err)

	// The copies stay when the replication is turned off.
	g.byHand(a, secondary, fullACL(harness.Keys{"mode": "report"}))
	harness.Must(t, a.Start())
	_, err = a.Stop(syscall.SIGINT)
	harness.Must(t, err)

	mark := a.Log().Mark()
	g.byHand(a, secondary)
	harness.Must(t, a.Launch())
	wantRefusal(t, a, mark, "acl.enabled = true")
	g.byHand(a, secondary, harness.Keys{"acl": harness.Keys{"enabled": false}})
	harness.Must(t, a.Start())
}

// A snapshot with tokens is restored into a cluster without access control. The operator learns that nothing guards them.
func TestRestoreWithoutAccessControlWarns(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	g := startGuarded(t)
	open := harness.NewChecked(t).AddServer("open")
	harness.Must(t, open.Start("-bootstrap"))
	saved := g.root("GET", "/v1/snapshot", "")
	for a, warns := range map[*harness.Agent]bool{open: true, g.first: false} {
		harness.Must(t, a.Put(map[string][]byte{"saved.snap": saved}))
		said := harness.AwaitOutput(t, a, 0, "Restored snapshot", "snapshot", "restore", "-token="+harness.RootToken, "-acl", "-yes", "saved.snap")
		if strings.Contains(said, "acl.enabled = true") != warns {
			t.Errorf("%s: %s", a.Name, said)
		}
	}
}

package encryption

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lictor/test/harness"
)

// Each agent gets the certificate and the ca_file of a new issuing CA at once, and one reload. A server goes first, unless its reload
// fails. All other agents wait until a server accepts their files, and then follow by themselves.
func TestReloadToANewIssuer(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	root := harness.MustCA(t, "root")
	before, err := root.Intermediate("before", nil)
	harness.Must(t, err)
	after, err := root.Intermediate("after", nil)
	harness.Must(t, err)
	c := harness.NewChecked(t)
	s1, s2, c3 := c.AddServer("s1"), c.AddServer("s2"), c.AddClient("c3")
	harness.Must(t, c.Strict(before, harness.Keys{"bootstrap_expect": 2, "ports": harness.Keys{"https": -1}}))
	harness.Must(t, c.StartAll())
	harness.AwaitLeader(t, c3)

	harness.PutTLSFiles(t, c3, harness.Issue(t, after, "client.dc1.consul"), after)
	harness.PutTLSFiles(t, s2, harness.Issue(t, after, "server.dc1.consul"), after)
	harness.Must(t, s2.Put(map[string][]byte{"consul.d/typo.hcl": []byte("log_level =")}))
	for a, want := range map[*harness.Agent]string{c3: ``, s2: `typo.hcl.*The certificates alone cannot be reloaded either: .*`} {
		r, err := a.CLI(a.Dir, "reload")
		harness.Must(t, err)
		if r.Code != 1 {
			t.Errorf("%s: exit %d: %s", a.Name, r.Code, r.Stdout)
		}
		harness.WantMatch(t, a.Name, r.Stderr, `(?s)`+want+
			`this agent would lose contact with all servers: s[12] \(.*\): .*CA.*repeats this reload.* \(nothing was changed\)`)
		harness.Must(t, a.RPC())
	}
	const waits = "No server accepts the new TLS files or settings of "
	awaitHealth(t, s1, waits+"c3", waits+"s2")

	harness.PutTLSFiles(t, s1, harness.Issue(t, after, "server.dc1.consul"), after)
	harness.WantMatch(t, "the reload", harness.ReloadByCommand(t, s1), `NO OTHER SERVER ACCEPTS THE NEW CERTIFICATES`)
	awaitHealth(t, s1, "The last reload of s2 has failed")
	harness.Await(t, "an RPC with the new CA", c3.RPC)

	harness.Must(t, os.Remove(filepath.Join(s2.Dir, "consul.d/typo.hcl")))
	harness.ReloadByCommand(t, s2)
	harness.Await(t, "health to drop its notices", func() error {
		if r, err := c3.CLI(c3.Dir, "health"); err != nil || r.Code != 0 || strings.Contains(r.Stdout, "last reload") || strings.Contains(r.Stdout, waits) {
			return fmt.Errorf("%+v, %v", r, err)
		}
		return nil
	})
}

// awaitHealth waits until lictor health exits with 0, and prints all the notices.
func awaitHealth(t *testing.T, a *harness.Agent, notices ...string) {
	t.Helper()
	harness.Await(t, "the notices of lictor health", func() error {
		r, err := a.CLI(a.Dir, "health")
		text := strings.Join(strings.Fields(r.Stdout), " ")
		if err != nil || r.Code != 0 || slices.ContainsFunc(notices, func(notice string) bool { return !strings.Contains(text, notice) }) {
			return fmt.Errorf("%+v, %v", r, err)
		}
		return nil
	})
}

// In the middle of a change, one server accepts the new CA and another one does not yet.
func TestReloadThatOneServerAccepts(t *testing.T) {
	t.Parallel()
	ours, foreign := harness.MustCA(t, "ours"), harness.MustCA(t, "foreign")
	c := harness.NewChecked(t)
	s1, _, c3 := c.AddServer("s1"), c.AddServer("s2"), c.AddClient("c3")
	harness.Must(t, c.Strict(ours, harness.Keys{"ports": harness.Keys{"https": -1}}))
	harness.Must(t, c.StartAll())
	harness.Await(t, "the first RPC", c3.RPC)
	harness.AwaitEncryptionStatus(t, c3, 0, "Everything is strict.")

	harness.PutTLSFiles(t, s1, harness.Issue(t, ours, "server.dc1.consul"), ours, foreign)
	harness.ReloadByCommand(t, s1)
	harness.PutTLSFiles(t, c3, harness.Issue(t, foreign, "client.dc1.consul"), ours, foreign)
	harness.WantMatch(t, "the reload", harness.ReloadByCommand(t, c3),
		`THIS AGENT IS CUT OFF from a server that it could reach before this reload: s2 \(`)
	harness.Await(t, "an RPC to the server that accepts it", c3.RPC)
}

// A single server has nobody who could tell it that the new CA is wrong, and somebody has to go first.
// Its reload names the agents that are cut off. An agent that is cut off may change, too.
func TestReloadOfTheOnlyServersCA(t *testing.T) {
	t.Parallel()
	before, after := harness.MustCA(t, "before"), harness.MustCA(t, "after")
	c := harness.NewChecked(t)
	s1, c2 := c.AddServer("s1"), c.AddClient("c2")
	harness.ShortenRPCHold(c2)
	harness.Must(t, c.Strict(before, harness.Keys{"bootstrap": true, "ports": harness.Keys{"https": -1}}))
	harness.Must(t, c.StartAll())
	harness.Await(t, "the first RPC", c2.RPC)

	harness.PutTLSFiles(t, s1, harness.Issue(t, after, "server.dc1.consul"), after)
	text := harness.ReloadByCommand(t, s1)
	for _, want := range []string{"THIS SERVER NOW REFUSES AGENTS that it used to accept: c2.",
		"THE NEW CERTIFICATE OF THIS SERVER IS FROM ANOTHER CA."} {
		if !strings.Contains(text, want) {
			t.Errorf("the reload does not say %q:\n%s", want, text)
		}
	}
	harness.Await(t, "the server to refuse the certificate of the old CA", func() error { // it answers calls that are on their way
		if c2.RPC() == nil {
			return errors.New("it has answered")
		}
		return nil
	})
	for _, a := range []*harness.Agent{s1, c2} {
		harness.AwaitEncryptionStatus(t, a, 2, "Broken now", "c2", "does not trust its certificate's CA")
	}

	harness.PutTLSFiles(t, c2, harness.Issue(t, after, "client.dc1.consul"), after)
	if text := harness.ReloadByCommand(t, c2); strings.Contains(text, "CUT OFF") {
		t.Error(text)
	}
	harness.Await(t, "an RPC with the new CA", c2.RPC)
	harness.AwaitEncryptionStatus(t, c2, 0, "Everything is strict.")
}

package upgrade

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// The last release begins to replace both the CA and the gossip key. One client cannot store the key, which holds up the change while all
// other agents are upgraded. This program then finishes both changes, with that client still on the last release.
func TestUpgradeDuringRotation(t *testing.T) {
	old := lastRelease(t)
	t.Parallel()
	for name, order := range map[string][]string{
		"servers first": {"s2", "s3", "s1", "client"},
		"client first":  {"client", "s1", "s2", "s3"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			upgradeDuringRotation(t, old, order)
		})
	}
}

func upgradeDuringRotation(t *testing.T, old string, order []string) {
	c := harness.NewChecked(t)
	for n := range 3 {
		harness.Configure(t, c.AddServer(fmt.Sprint("s", n+1)), harness.Keys{"bootstrap_expect": 3}, harness.LongLease)
	}
	first, _, stuck := c.Agents()[0], c.AddClient("client"), c.AddClient("stuck")
	for _, a := range c.Agents() {
		harness.RunOlder(a, old)
	}
	harness.Must(t, c.StartAll())
	harness.Must(t, c.WaitMembers())
	harness.AwaitVoters(t, first, 3)
	harness.RunWithToken(t, c, first, "", "secure", "-yes")
	before := awaitSameEncryption(t, c, fingerprints{})
	harness.MakeLeader(t, first) // only now, because secure may move the leadership

	keyring := filepath.Join(stuck.DataDir(), "serf", "local.keyring")
	harness.Must(t, os.Rename(keyring, keyring+".aside"))
	harness.Must(t, os.MkdirAll(filepath.Join(keyring, "obstacle"), 0o700))
	harness.RunWithToken(t, c, first, "", "authority rotate")
	watching, stopWatching := context.WithCancel(t.Context())
	defer stopWatching()
	go first.Request(watching, http.MethodPut, "/v1/operator/keyring/rotate", nil)
	awaitKeys(t, first, before.Key, 1)
	stopWatching()

	for _, name := range order {
		a, err := c.Agent(name)
		harness.Must(t, err)
		_, err = a.Stop(syscall.SIGTERM)
		harness.Must(t, err)
		a.Wrap()
		harness.Must(t, a.Return())
		harness.AwaitVoters(t, first, 3)
		awaitKeys(t, a, before.Key, 1) // no leader has gone on without the client
	}

	harness.Must(t, os.RemoveAll(keyring))
	harness.Must(t, os.Rename(keyring+".aside", keyring))
	after := awaitSameEncryption(t, c, before)
	for _, a := range c.Agents() {
		awaitKeys(t, a, after.Key, 0)
	}
	harness.Await(t, "all agents to need only the new CA", func() error {
		_, err := first.Do(http.MethodPut, "/v1/authority/finish", nil)
		return err
	})
	awaitSameEncryption(t, c, before)
}

// awaitKeys waits until an agent encrypts with a gossip key, and has so many others.
func awaitKeys(t *testing.T, a *harness.Agent, primary string, others int) {
	t.Helper()
	harness.Await(t, fmt.Sprintf("%s to have the key %s and %d others", a.Name, primary, others), func() error {
		var status wire.EncryptionStatus
		if err := a.GetJSON("/v1/agent/encryption", &status); err != nil {
			return err
		}
		if row := status.Rows[0]; row.Key != primary || len(row.OtherKeys) != others {
			return fmt.Errorf("it has %s and %v", row.Key, row.OtherKeys)
		}
		return nil
	})
}

package identity

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/test/harness"
)

// The only server of dc1 gets a disk from before a change of its CA and of the gossip key. dc2 refuses it, and says how to go on.
func TestDatacenterGoesBackToARetiredCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	near, far := c.AddServer("near"), c.AddServer("far")
	near.Set(harness.Keys{"bootstrap": true})
	far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true, "retry_join_wan": []string{near.IP}, "retry_interval_wan": "500ms"})
	harness.Must(t, c.StartAll())
	run := func(on *harness.Agent, command string, args ...string) harness.Result {
		t.Helper()
		r, err := c.OK(c.Dir, append(append(strings.Fields(command), "-http-addr="+on.Addr(harness.HTTPPort)), args...)...)
		harness.Must(t, err)
		return r
	}
	awaitLink := func() {
		t.Helper()
		harness.Await(t, "each datacenter to write in the other", func() error {
			_, there := near.Do("PUT", "/v1/kv/link?dc=dc2", nil)
			_, back := far.Do("PUT", "/v1/kv/link?dc=dc1", nil)
			return errors.Join(there, back)
		})
	}
	awaitLink()
	run(near, "secure", "-yes")
	disk := filepath.Join(c.Dir, "older-disk")
	near.Kill()
	harness.Must(t, os.CopyFS(disk, os.DirFS(near.DataDir())))
	harness.Must(t, near.Start())
	awaitLink()
	run(near, "authority rotate")
	harness.Await(t, "the old CA to be dropped", func() error {
		_, err := c.OK(c.Dir, "authority", "rotate", "-finish", "-http-addr="+near.Addr(harness.HTTPPort))
		return err
	})
	run(near, "keyring", "-rotate")

	near.Kill()
	harness.Must(t, errors.Join(os.RemoveAll(near.DataDir()), os.Rename(disk, near.DataDir())))
	harness.Must(t, near.Start())
	harness.Await(t, "advice in the log of dc2", func() error {
		if !strings.Contains(far.Log().String(), "lictor authority trust") {
			return errors.New("it has none")
		}
		return nil
	})
	token := strings.TrimSpace(run(near, "join-token create").Stdout)
	run(far, "authority trust", token)
	awaitLink()
	run(far, "keyring", "-rotate")
}

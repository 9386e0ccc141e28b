package encryption

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// -dev is encrypted too, everything of it: the banner says so, and nothing is
// written to disk, so that no key can be.
func TestDevAgent(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	a := c.AddServer("dev")
	a.Bare = true
	home := filepath.Join(a.Dir, "home")
	harness.Must(t, os.MkdirAll(home, 0o700))
	a.Env("HOME="+home, "TMPDIR="+home, "XDG_CONFIG_HOME="+home, "XDG_STATE_HOME="+home, "XDG_CACHE_HOME="+home)
	harness.Must(t, a.Start("-dev", "-node", "dev", "-bind", a.IP, "-client", a.IP))

	for _, line := range []string{
		`Node name: 'dev'`,
		`Server: true \(bootstrap: (true|false)\)`,
		`HTTP: 8500, HTTPS: 8501, DNS: 8600, RPC: 8400\)`,
		`Gossip encrypt: true, RPC-TLS: true, TLS-Incoming: true`,
		`Web pages: http://` + a.Addr(harness.HTTPPort) + `/ui/\n`,
		`Manual: http://` + a.Addr(harness.HTTPPort) + `/ui/docs\n`,
	} {
		harness.WantLog(t, a, 0, line)
	}
	harness.Must(t, a.RPC())
	r, err := a.CLI(c.Dir, "info")
	harness.Must(t, err)
	if n := len(regexp.MustCompile(`encrypted = true`).FindAllString(r.Stdout, -1)); n != 2 {
		t.Errorf("%d pools say that they are encrypted, want 2:\n%s", n, r.Stdout)
	}
	r, err = a.CLI(c.Dir, "keyring", "-list")
	harness.Must(t, err)
	harness.WantMatch(t, "keyring -list", r.Stdout, `(?s)WAN:\n  [0-9a-f]{16} \[1/1\].*dc1 \(LAN\):\n  [0-9a-f]{16} \[1/1\]`)
	if err := handshake(t, a.Addr("8300"), nil); err == nil {
		t.Error("a caller without a certificate was answered")
	}
	r, err = a.CLI(c.Dir, "leave")
	harness.Must(t, err)
	if r.Code != 0 {
		t.Errorf("leave: exit %d: %s", r.Code, r.Stderr)
	}
	status, err := a.Wait()
	harness.Must(t, err)
	if status != 0 {
		t.Errorf("exit status %d after a leave, want 0", status)
	}
	harness.Must(t, filepath.WalkDir(c.Dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			t.Errorf("it has written %s", path)
		}
		return err
	}))
}

// A second -dev agent on the same addresses takes other ports. With a join token of the first one, it joins it, and
// leaves no files.
func TestSecondDevAgent(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	first, second := c.AddServer("first"), c.AddClient("second")
	for _, a := range []*harness.Agent{first, second} {
		a.Bare, a.IP = true, first.IP
		harness.Must(t, os.MkdirAll(a.Dir, 0o700))
		a.Flags("-dev", "-bind", first.IP, "-client", first.IP, "-node", a.Name)
	}
	harness.Must(t, first.Start())
	temp := filepath.Join(second.Dir, "temp")
	harness.Must(t, os.MkdirAll(temp, 0o700))
	second.Env("TMPDIR=" + temp)

	harness.Must(t, second.Launch("-http-port=8500"))
	status, err := second.Wait()
	harness.Must(t, err)
	if status != 1 {
		t.Errorf("exit status %d if a port that the user has chosen is taken, want 1", status)
	}
	harness.WantLog(t, second, 0, `:8500: bind: address already in use`)

	r, err := first.CLI(c.Dir, "join-token", "create")
	harness.Must(t, err)
	harness.Must(t, second.Launch("-retry-join="+first.IP+":8301", "-join-token="+strings.TrimSpace(r.Stdout)))
	harness.WantLog(t, second, 0, `export LICTOR_RPC_ADDR=`+regexp.QuoteMeta(first.IP)+`:8410\n`)
	harness.WantLog(t, second, 0, `HTTP: 8510, HTTPS: 8511, DNS: 8610, RPC: 8410\)`)
	harness.Await(t, "both agents to be members", func() error {
		members, err := first.Members(false)
		if err == nil && (members["first"] != "alive" || members["second"] != "alive") {
			err = fmt.Errorf("the members are %v", members)
		}
		return err
	})
	if status, err = second.Stop(syscall.SIGINT); status != 0 || err != nil {
		t.Errorf("it ended with status %d, %v", status, err)
	}
	if left, err := os.ReadDir(temp); err != nil || len(left) > 0 {
		t.Errorf("it has left %v, %v", left, err)
	}
}

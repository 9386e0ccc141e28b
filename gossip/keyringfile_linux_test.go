package gossip

import (
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
)

// Root has copied a keyring for an agent that runs as another user, and so cannot change the mode.
func TestAdviceForKeyringOfRoot(t *testing.T) {
	const agentUser, advice = 65534, "give the file to the agent's user, and chmod 600 it"
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(t.TempDir()) // with a relative path, the folders above need not be open
	if os.Geteuid() != 0 || os.Chown(".", agentUser, -1) != nil {
		t.Skip("this test needs root, and a second user")
	}
	var c Config
	c.Keyring.Path = "local.keyring"
	must(os.WriteFile(c.Keyring.Path, []byte("[]"), 0o600))
	must(os.Chmod(c.Keyring.Path, 0o644))
	start := func() string {
		runtime.LockOSThread() // setfsuid applies to one thread
		defer runtime.UnlockOSThread()
		must(syscall.Setfsuid(agentUser))
		defer syscall.Setfsuid(0)
		var log strings.Builder
		must(c.secureDir(hclog.New(&hclog.LoggerOptions{Output: &log})))
		_, err := os.ReadFile(c.Keyring.Path)
		must(err)
		return log.String()
	}
	if log := start(); !strings.Contains(log, advice) {
		t.Fatalf("the log lacks the advice:\n%s", log)
	}
	must(os.Chown(c.Keyring.Path, agentUser, -1))
	must(os.Chmod(c.Keyring.Path, 0o600))
	if log := start(); log != "" {
		t.Errorf("the warning stays:\n%s", log)
	}
}

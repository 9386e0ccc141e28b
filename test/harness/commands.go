package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// RunWithToken runs a command on an agent, and returns its output. words are the name of the command. token may be empty.
func RunWithToken(t testing.TB, c *Cluster, a *Agent, token, words string, args ...string) string {
	t.Helper()
	line := append(strings.Fields(words), "-http-addr="+a.Addr(HTTPPort))
	if token != "" {
		file := filepath.Join(c.Dir, "root")
		Must(t, os.WriteFile(file, []byte(token), 0o600))
		line = append(line, "-token-file="+file)
	}
	r, err := c.OK(c.Dir, append(line, args...)...)
	Must(t, err)
	return r.Stdout
}

// AwaitOutput waits until a command ends with this status and prints want. It returns all that it has printed.
func AwaitOutput(t *testing.T, a *Agent, code int, want string, args ...string) (text string) {
	t.Helper()
	Await(t, fmt.Sprintf("%q to print %q", args, want), func() error {
		r, err := a.CLI(a.Dir, args...)
		if text = r.Stdout + r.Stderr; err != nil || r.Code != code || !strings.Contains(text, want) {
			return fmt.Errorf("exit %d (%v): %s", r.Code, err, text)
		}
		return nil
	})
	return text
}

// AwaitEncryptionStatus waits for a status of this exit code that has all of these fragments.
func AwaitEncryptionStatus(t testing.TB, a *Agent, code int, fragments ...string) string {
	t.Helper()
	var text string
	Await(t, a.Name+" to say how the cluster encrypts", func() error {
		r, err := a.CLI(a.Dir, "encryption", "status")
		if text = r.Stdout + r.Stderr; err != nil || r.Code != code {
			return fmt.Errorf("exit %d, want %d (%v):\n%s", r.Code, code, err, text)
		}
		for _, f := range fragments {
			if !strings.Contains(text, f) {
				return fmt.Errorf("it does not say %q:\n%s", f, text)
			}
		}
		return nil
	})
	return text
}

// JoinToken makes a join token on a server.
func JoinToken(t *testing.T, c *Cluster, s *Agent, args ...string) string {
	t.Helper()
	var r Result
	Await(t, "a join token", func() (err error) { // two servers have no leader for a while after one of them was restarted
		r, err = c.OK(c.Dir, append([]string{"join-token", "create", "-http-addr=" + s.Addr(HTTPPort)}, args...)...)
		return err
	})
	return strings.TrimSpace(r.Stdout)
}

// Reload changes an agent's configuration file and reloads it, by the CLI or,
// every other time, by SIGHUP.
func Reload(t testing.TB, a *Agent, bySignal bool, parts ...Keys) {
	t.Helper()
	Configure(t, a, parts...)
	mark := a.Log().Mark()
	if bySignal {
		Must(t, a.Signal(syscall.SIGHUP))
	} else {
		ReloadByCommand(t, a)
	}
	// The log is read a moment late: the next reload would take the line for its own.
	if _, err := a.Log().Wait(mark, `configuration reloaded`); err != nil {
		t.Error(err)
	}
}

// ReloadByCommand reloads an agent by the command line and returns what that printed.
func ReloadByCommand(t testing.TB, a *Agent, args ...string) string {
	t.Helper()
	r, err := a.CLI(a.Dir, append([]string{"reload"}, args...)...)
	Must(t, err)
	if r.Code != 0 {
		t.Errorf("%s: reload: exit %d: %s", a.Name, r.Code, r.Stderr)
	}
	return r.Stdout
}

package operations

import (
	"fmt"
	"net"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
)

// A supervisor that waits to be told (systemd, Type=notify) hears when the agent
// answers, when it reloads, and when it stops.
func TestSupervisorIsTold(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	a := c.AddServer("s1")
	a.Alone = true
	harness.Configure(t, a, harness.Keys{"encrypt": harness.GossipKey})
	path := filepath.Join(a.Dir, "notify")
	sock, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	harness.Must(t, err)
	defer sock.Close()
	hears := func(want string) {
		t.Helper()
		b := make([]byte, 256)
		harness.Must(t, sock.SetReadDeadline(time.Now().Add(harness.Patience)))
		n, err := sock.Read(b)
		harness.Must(t, err)
		if got := string(b[:n]); !regexp.MustCompile("^(?:" + want + ")$").MatchString(got) {
			t.Errorf("heard %q, want %s", got, want)
		}
	}
	a.Env("NOTIFY_SOCKET=" + path)
	harness.Must(t, a.Launch())
	hears("READY=1")
	if err := a.RPC(); err != nil {
		t.Error(fmt.Errorf("it is ready and does not answer: %w", err))
	}
	harness.Must(t, a.Signal(syscall.SIGHUP))
	hears(`RELOADING=1\nMONOTONIC_USEC=\d+\n`)
	hears("READY=1")
	_, err = a.Stop(syscall.SIGTERM)
	harness.Must(t, err)
	hears("STOPPING=1")
}

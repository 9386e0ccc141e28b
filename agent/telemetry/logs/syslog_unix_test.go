//go:build !windows && !plan9

package logs

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

// The daemon starts after the agent, and restarts. The text of a line does not decide its severity.
func TestSyslog(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	syslogSocket.network, syslogSocket.path = "unixgram", path
	for _, json := range []bool{false, true} {
		l := open(t, Options{Output: &reader{}, JSON: json, Syslog: "local0", Program: "consul"})
		for level, want := range map[hclog.Level]string{hclog.Error: "<131>", hclog.Warn: "<132>", hclog.Info: "<133>", hclog.Debug: "<135>", hclog.Trace: "<135>"} {
			l.Log(level, "too long for a datagram", "text", strings.Repeat("x", 1<<19))
			l.Log(level, "a check says [ERROR]")
			l.queues[0].Flush()
			daemon, err := net.ListenPacket("unixgram", path)
			check(t, err)
			check(t, daemon.SetDeadline(time.Now().Add(time.Minute)))
			go l.queues[0].Flush() // tries again at once
			got := ""
			for b := make([]byte, 300); !strings.Contains(got, "a check says"); {
				n, _, err := daemon.ReadFrom(b)
				check(t, err)
				got = string(b[:n])
			}
			if !strings.HasPrefix(got, want) || !strings.Contains(got, " consul[") {
				t.Errorf("at level %s, syslog gets %q", level, got)
			}
			daemon.Close()
			check(t, os.Remove(path))
		}
	}
}

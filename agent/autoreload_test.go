package agent

import (
	"strings"
	"testing"
	"time"

	"lictor/agent/config"
	"lictor/agent/config/autoreload"
)

// A reload can fail for a reason that goes away while the watched files stay the same.
func TestAutoReloadTriesAgain(t *testing.T) {
	t.Parallel()
	n := startNode(t, false)
	now := time.Now()
	look := n.autoReload(func() time.Time { return now })
	after := func(d time.Duration, wantRefusals int) {
		t.Helper()
		now = now.Add(d)
		look()
		if got := strings.Count(n.log.String(), "reload refused"); got != wantRefusals {
			t.Fatalf("%d reloads have failed, want %d", got, wantRefusals)
		}
	}
	n.put(keys{"ca_file": n.path("ca.pem")}) // is not watched until a reload has succeeded
	after(0, 0)
	after(0, 1)
	after(autoreload.Backoff.First-time.Second, 1)
	after(time.Second, 2)
	n.issue(t)
	after(autoreload.Backoff.First, 2)
	after(autoreload.Backoff.First, 2)
	after(autoreload.Backoff.Limit, 2)
	if reloads := strings.Count(n.log.String(), "configuration reloaded"); reloads != 1 || !n.tls.RPC().HasCA {
		t.Errorf("%d reloads have succeeded, and the settings are %+v", reloads, n.tls.RPC())
	}
}

func TestAutoReloadSeesAChangeDuringAReload(t *testing.T) {
	t.Parallel()
	n := startNode(t, false)
	look := n.autoReload(time.Now)
	load, loads := n.load, 0
	n.load = func() (*config.Config, error) {
		cfg, err := load()
		if loads++; loads == 1 {
			n.put(keys{"node_meta": keys{"rack": "the second"}})
		}
		return cfg, err
	}
	n.put(keys{"node_meta": keys{"rack": "first"}})
	for range 6 {
		look()
	}
	if loads != 2 {
		t.Errorf("two changes have caused %d reloads", loads)
	}
}

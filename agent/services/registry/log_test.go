package registry_test

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// This file tests the log lines for which alerts and test frameworks look.

func TestFailingCheckIsLoggedOnce(t *testing.T) {
	for name, row := range map[string]struct {
		def     checks.Definition
		reports []string
		lines   int
		reason  string
	}{
		"never passed":      {checks.Definition{TCP: "127.0.0.1:1", Interval: 10 * time.Second}, nil, 1, "refused"},
		"initially passing": {checks.Definition{TCP: "127.0.0.1:1", Interval: 10 * time.Second, Status: "passing"}, nil, 1, "refused"},
		"alias":             {checks.Definition{AliasService: "missing"}, nil, 1, "could not be found"},
		"expired":           {checks.Definition{TTL: time.Second}, nil, 1, "Check missed TTL, is now critical"},
		"no result":         {checks.Definition{TTL: time.Hour}, nil, 0, ""},
		"reported":          {checks.Definition{TTL: time.Hour}, []string{"critical", "critical"}, 1, `output="disk\nfull"`},
		"failed twice":      {checks.Definition{TTL: time.Hour}, []string{"critical", "passing", "critical"}, 2, ""},
		"two kinds":         {checks.Definition{TCP: "127.0.0.1:1", UDP: "127.0.0.1:1", Interval: time.Second}, nil, 1, "only the first one runs"},
		"warned":            {checks.Definition{TTL: time.Hour}, []string{"warning"}, 0, "Check is now warning: check=c"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log bytes.Buffer
				s := newRegistry(t, registry.Config{Log: hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn})})
				stop := start(t, s)
				row.def.Name = "c"
				must(t, s.RegisterCheck(&row.def))
				for _, status := range row.reports {
					must(t, s.UpdateTTL("c", status, "disk\nfull"))
				}
				time.Sleep(time.Minute)
				stop()
				if n := strings.Count(log.String(), "Check is now critical: check=c"); n != row.lines || !strings.Contains(log.String(), row.reason) {
					t.Errorf("want %d lines, and %q, in:\n%s", row.lines, row.reason, &log)
				}
			})
		})
	}
}

// A service that loses its check counts as healthy.
func TestCheckThatMovesIsLogged(t *testing.T) {
	for _, tc := range []struct {
		from, to string
		isLogged bool
	}{{"w1", "w2", true}, {"w1", "", true}, {"", "w2", true}, {"w1", "w1", false}, {"", "", false}} {
		var log bytes.Buffer
		s := newRegistry(t, registry.Config{
			Log: hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn}), Services: []*registry.Service{service("w1"), service("w2")},
		})
		must(t, s.RegisterCheck(&checks.Definition{Name: "c", ServiceID: tc.from, TTL: time.Hour}))
		must(t, s.RegisterCheck(&checks.Definition{Name: "c", ServiceID: tc.to, TTL: time.Minute}))
		if strings.Contains(log.String(), "loses a check") != tc.isLogged {
			t.Errorf("from %q to %q:\n%s", tc.from, tc.to, &log)
		}
	}
}

func TestNodeInCatalogIsLoggedOnce(t *testing.T) {
	for name, node := range map[string]*wire.Node{"the agent registers it": nil, "the leader has registered it": new(nodeOne())} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCatalog()
				c.node, c.fail = node, errors.New("no leader")
				var log bytes.Buffer
				s := newRegistry(t, registry.Config{RPC: c, Log: hclog.New(&hclog.LoggerOptions{Output: &log, Name: "agent.registry"})})
				defer start(t, s)()
				for want := range 2 {
					time.Sleep(5 * time.Minute)
					synctest.Wait()
					if n := strings.Count(log.String(), " agent: Synced node info\n"); n != want {
						t.Fatalf("want %d lines in:\n%s", want, &log)
					}
					c.with(func() { c.fail = nil })
				}
			})
		})
	}
}

package trust

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"

	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// An agent replaces only a deleted token that the servers have issued to it. A token that the operator has set is the operator's to replace.
func TestWhichAgentTokenIsReplaced(t *testing.T) {
	t.Parallel()
	cfg := startIssuer(t, nil).newMember(t)
	for name, row := range map[string]struct {
		autoConfig   bool
		issued, dead string
		want         bool
	}{
		"the issued token is deleted":           {true, "issued", "issued", true},
		"the issued token works":                {true, "issued", "", false},
		"the issued token is replaced already":  {true, "newer", "issued", false},
		"the operator's token is deleted":       {true, "issued", "own", false},
		"the same, and the servers issued none": {true, "", "own", false},
		"the agent has no token":                {true, "", "", false},
		"auto_config is turned off":             {false, "issued", "issued", false},
	} {
		cfg.Self.AutoConfig = row.autoConfig
		storeAgentToken(t, cfg, row.issued)
		rec := New(Config{Settings: func() *Settings { return cfg }, DeadAgentToken: func() string { return row.dead }, Log: hclog.NewNullLogger()})
		if got := rec.agentTokenDuty().check() != nil; got != row.want {
			t.Errorf("%s: the agent asks for a token: %t", name, got)
		}
	}
}

func storeAgentToken(t *testing.T, cfg *Settings, secret string) {
	t.Helper()
	file := filepath.Join(cfg.Self.DataDir, "authority", "acl.json")
	must(t, os.WriteFile(file, []byte(`{"acl": {"tokens": {"agent": "`+secret+`"}}}`), 0o600))
}

// Whichever step fails, the agent tries again until it uses the new token.
func TestAgentTokenIsReplacedAfterAFailure(t *testing.T) {
	t.Parallel()
	for _, failing := range []string{"the renewal", "the token", "the certificate", "the reload"} {
		t.Run(failing, func(t *testing.T) {
			var isFixed atomic.Bool
			failIn := func(step string) error {
				if step == failing && !isFixed.Load() {
					return wire.ErrNoLeader
				}
				return nil
			}
			s := startIssuer(t, func(context.Context) error { return failIn("the renewal") })
			cfg, inUse := s.newMember(t), "deleted"
			cfg.Self.AutoConfig = true
			storeAgentToken(t, cfg, inUse)
			if failIn("the token") == nil {
				s.agentToken.Store(new("new"))
			}
			d := New(Config{
				Settings: func() *Settings { return cfg }, DeadAgentToken: func() string { return "deleted" },
				LAN: lonePool(t), Router: rpcroute.New("dc1", nil, rpcroute.Options{}), Log: hclog.NewNullLogger(),
				ReplaceTLS: func(func() error) error { return failIn("the certificate") },
				FollowCluster: func(Lowering) error {
					err := failIn("the reload")
					if err == nil {
						inUse = cfg.Self.AgentToken()
					}
					return err
				},
			}).agentTokenDuty()

			err := d.attempt(t.Context())
			if err == nil || errors.Is(err, errNoAgentToken) != (failing == "the token") || d.check() == nil {
				t.Fatalf("the first attempt: %v; the duty is still due: %t", err, d.check() != nil)
			}
			isFixed.Store(true)
			s.agentToken.Store(new("new"))
			must(t, d.attempt(t.Context()))
			if inUse != "new" || d.check() != nil {
				t.Errorf("the agent uses the token %q; the duty is still due: %t", inUse, d.check() != nil)
			}
		})
	}
}

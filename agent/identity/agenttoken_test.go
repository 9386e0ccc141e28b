package identity

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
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
		file := filepath.Join(cfg.Self.DataDir, "authority", "acl.json")
		must(t, os.WriteFile(file, []byte(`{"acl": {"tokens": {"agent": "`+row.issued+`"}}}`), 0o600))
		k := New(Config{Settings: func() *Settings { return cfg }, DeadAgentToken: func() string { return row.dead }, Log: hclog.NewNullLogger()})
		if got := k.agentTokenDuty().check() != nil; got != row.want {
			t.Errorf("%s: the agent asks for a token: %t", name, got)
		}
	}
}

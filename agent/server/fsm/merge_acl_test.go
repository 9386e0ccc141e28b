package fsm_test

import (
	"bytes"
	"io"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

func restoreReport(t *testing.T, now *fsm.FSM, saved []byte, withACL bool) *wire.RestoreReport {
	t.Helper()
	report, err := fsm.Merge(io.Discard, bytes.NewReader(saved), now.State().Snapshot(), withACL, false, 99)
	if err != nil {
		t.Fatal(err)
	}
	return report
}

// After its first restore, a standby has the same anonymous token as the original. Only the identities tell them apart.
func TestAStandbyGetsTheTokensOfEachSnapshot(t *testing.T) {
	t.Parallel()
	type identity = wire.ClusterIdentity
	for name, c := range map[string]struct {
		saved, now identity
		taken      bool
	}{
		"its own snapshot":                    {identity{ID: "a"}, identity{ID: "a"}, false},
		"its own, after that of another":      {identity{ID: "a", From: "b"}, identity{ID: "a", From: "b"}, false},
		"its own, from before an upgrade":     {identity{}, identity{ID: "a", From: wire.FromUnnamed}, false},
		"its own, during a takeover":          {identity{}, identity{}, false},
		"a standby":                           {identity{ID: "a"}, identity{ID: "b", From: "a"}, true},
		"a standby that was upgraded":         {identity{ID: "a"}, identity{ID: "b", From: wire.FromUnnamed}, true},
		"a standby without an identity":       {identity{ID: "a"}, identity{}, true},
		"a standby of Consul":                 {identity{}, identity{ID: "b", From: wire.FromUnknown}, true},
		"the original, back from its standby": {identity{ID: "b", From: "a"}, identity{ID: "a"}, true},
	} {
		for _, secondary := range []bool{false, true} {
			cluster := func(id identity, token string) *fsm.FSM {
				root, tokens := "root", tokenSet(token)
				if secondary {
					root, tokens.Tokens[0].Local = "", true
				}
				f, apply := aclCluster(t, time.Unix(1e9, 0).UTC(), root)
				apply(fsm.ACLToken, tokens)
				if id.Named() {
					f.Apply(&raft.Log{Index: 9, Type: raft.LogCommand, Data: fsm.MetadataEntry(state.IdentityChange(id))})
				}
				return f
			}
			saved, now := snapshot(t, cluster(c.saved, "saved")), cluster(c.now, "present")
			for _, withACL := range []bool{false, true} {
				got, want := accessors(restoreInto(t, now, saved, withACL, false, 99)), c.taken || withACL
				if slices.Contains(got, "saved") != want || slices.Contains(got, "present") == want {
					t.Errorf("%s, secondary %t, asked %t: the tokens are %q", name, secondary, withACL, got)
				}
				if report := restoreReport(t, now, saved, withACL); (report.ACL == wire.ACLKept) == want {
					t.Errorf("%s, secondary %t, asked %t: the report is %+v", name, secondary, withACL, report)
				}
			}
		}
	}
}

func TestARestoreCountsWhatItLeavesOut(t *testing.T) {
	t.Parallel()
	born := time.Unix(1e9, 0).UTC()
	f, apply := aclCluster(t, born, "root")
	expired := tokenSet("expired")
	expired.Tokens[0].ExpirationTime = &born
	apply(fsm.ACLToken, expired)
	apply(fsm.ACLToken, tokenSet("deleted", "changed", "same"))
	apply(fsm.ACLPolicy, state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: "p", Name: "p"}}})
	apply(fsm.ACLRole, state.ACLRoleSetRequest{Roles: []*wire.ACLRole{{ID: "r", Name: "r"}}})
	apply(fsm.ACLAuthMethod, state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{{Name: "m", Type: "jwt"}}})
	apply(fsm.ACLBindingRule, state.ACLBindingRuleSetRequest{BindingRules: []*wire.ACLBindingRule{{ID: "b", AuthMethod: "m"}}})
	apply(fsm.JoinToken, &fsm.JoinTokenRequest{Create: &wire.JoinToken{ID: "j", Hash: []byte("h"), Uses: 1, Expires: time.Now().Add(time.Hour)}})
	apply(fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{{ID: "ca", Active: true}}})
	saved := snapshot(t, f)
	if r := restoreReport(t, f, saved, false); r.ACL != "" || len(r.LeftOut)+len(r.Kept) > 0 || r.OtherCA {
		t.Errorf("without a change: %+v", r)
	}

	later, apply := aclCluster(t, born, "root")
	apply(fsm.ACLToken, tokenSet("newer"))
	apply(fsm.ACLToken, tokenSet("same"))
	apply(fsm.ACLToken, tokenSet("changed"))
	r := restoreReport(t, later, saved, false)
	want := map[string]int{"token": 2, "policy": 1, "role": 1, "auth method": 1, "binding rule": 1, "join token": 1}
	if r.ACL != wire.ACLKept || !maps.Equal(r.LeftOut, want) || !maps.Equal(r.Kept, map[string]int{"token": 1}) || !r.OtherCA {
		t.Errorf("got %+v, want that it leaves out %v", r, want)
	}
	if r := restoreReport(t, later, snapshot(t, newFSM(t)), true); r.ACL != wire.ACLUnusable {
		t.Errorf("a snapshot without access control: %+v", r)
	}
}

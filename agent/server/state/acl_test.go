package state_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

func aclToken(accessor string, policies ...string) *wire.ACLToken {
	t := &wire.ACLToken{AccessorID: accessor, SecretID: "secret of " + accessor}
	for _, id := range policies {
		t.Policies = append(t.Policies, wire.ACLLink{ID: id})
	}
	return t
}

func setTokens(idx uint64, s *state.Store, o state.ACLTokenOptions, tokens ...*wire.ACLToken) error {
	return s.ACLTokenSet(idx, &state.ACLTokenSetRequest{Tokens: tokens, ACLTokenOptions: o})
}

func setPolicy(t *testing.T, s *state.Store, idx uint64, id, name string) {
	t.Helper()
	must(t, s.ACLPolicySet(idx, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: id, Name: name}}}))
}

// Whoever watches a token, a role or a policy is woken when it changes, and not by another one.
func TestACLWatchesAreExact(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	setPolicy(t, s, 1, "p1", "one")
	must(t, s.ACLRoleSet(2, &state.ACLRoleSetRequest{Roles: []*wire.ACLRole{{ID: "r1", Name: "one"}}}))
	must(t, setTokens(3, s, state.ACLTokenOptions{}, aclToken("t1", "p1")))
	for name, c := range map[string]struct {
		watch  func(state.WatchSet) uint64
		change func(idx uint64) error
	}{
		"token by secret":   {func(ws state.WatchSet) uint64 { i, _ := s.ACLTokenBySecret(ws, "secret of t1"); return i }, func(i uint64) error { return setTokens(i, s, state.ACLTokenOptions{}, aclToken("t1")) }},
		"token by accessor": {func(ws state.WatchSet) uint64 { i, _ := s.ACLToken(ws, "T1"); return i }, func(i uint64) error { return setTokens(i, s, state.ACLTokenOptions{}, aclToken("t1", "p1")) }},
		"policy": {func(ws state.WatchSet) uint64 { i, _ := s.ACLPolicy(ws, "p1"); return i }, func(i uint64) error {
			return s.ACLPolicySet(i, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: "p1", Name: "one", Rules: "new"}}})
		}},
		"role": {func(ws state.WatchSet) uint64 { i, _ := s.ACLRole(ws, "r1"); return i }, func(i uint64) error {
			return s.ACLRoleSet(i, &state.ACLRoleSetRequest{Roles: []*wire.ACLRole{{ID: "r1", Name: "new"}}})
		}},
	} {
		ws := state.NewWatchSet()
		before := c.watch(ws)
		idx := s.Snapshot().LastIndex() + 1
		setPolicy(t, s, idx, "p10", "other")
		must(t, s.ACLRoleSet(idx, &state.ACLRoleSetRequest{Roles: []*wire.ACLRole{{ID: "r10", Name: "other"}}}))
		must(t, setTokens(idx, s, state.ACLTokenOptions{}, aclToken("t10"), aclToken("a"), aclToken("z")))
		if fired(ws) {
			t.Errorf("%s: woken by another object", name)
		}
		must(t, c.change(idx+1))
		if after := c.watch(nil); !fired(ws) || after != idx+1 || before >= after {
			t.Errorf("%s: not woken by a change, or index %d after %d", name, after, before)
		}
	}
}

// Links follow the names of what they refer to, and vanish with it.
func TestACLLinkNames(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	setPolicy(t, s, 1, "p1", "old")
	setPolicy(t, s, 1, "p2", "gone")
	must(t, setTokens(2, s, state.ACLTokenOptions{}, aclToken("t", "p1", "p2", "p1")))
	must(t, s.ACLRoleSet(3, &state.ACLRoleSetRequest{Roles: []*wire.ACLRole{{ID: "r", Name: "r", Policies: []wire.ACLLink{{ID: "p1", Name: "wrong"}, {ID: "p2"}}}}}))
	setPolicy(t, s, 4, "p1", "new")
	must(t, s.ACLPolicyDelete(5, &state.ACLPolicyDeleteRequest{PolicyIDs: []string{"p2"}}))
	want := []wire.ACLLink{{ID: "p1", Name: "new"}}
	_, tokens := s.ACLTokens(nil, &wire.ACLListRequest{Policy: "p1"})
	_, roles := s.ACLRoles(nil, "p1")
	if len(tokens) != 1 || !slices.Equal(tokens[0].Policies, want) || len(roles) != 1 || !slices.Equal(roles[0].Policies, want) {
		t.Errorf("tokens %+v, roles %+v", tokens, roles)
	}
	if _, stored := s.ACLToken(nil, "t"); len(stored.Policies) != 2 || stored.Policies[0].Name != "" {
		t.Errorf("stored links: %+v", stored.Policies)
	}
}

func TestACLTokenRules(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	setPolicy(t, s, 1, "p", "p")
	must(t, setTokens(2, s, state.ACLTokenOptions{}, aclToken("t", "p")))
	with := func(change func(*wire.ACLToken)) *wire.ACLToken {
		n := aclToken("new", "p")
		change(n)
		return n
	}
	type o = state.ACLTokenOptions
	idx := uint64(2)
	for name, c := range map[string]struct {
		token   *wire.ACLToken
		options o
		want    string // part of the error; "" means that it is written, "-" that it is passed over
	}{
		"another secret":                     {with(func(n *wire.ACLToken) { n.AccessorID = "t" }), o{}, "SecretID"},
		"the secret of another token":        {with(func(n *wire.ACLToken) { n.SecretID = "secret of t" }), o{}, "already exists"},
		"no secret":                          {with(func(n *wire.ACLToken) { n.SecretID = "" }), o{}, "needs"},
		"a missing policy":                   {aclToken("new", "p", "x"), o{}, `No such ACL policy with ID "x"`},
		"a missing policy, permitted":        {aclToken("new1", "x"), o{AllowMissingLinks: true}, ""},
		"only a missing policy":              {aclToken("new", "x"), o{AllowMissingLinks: true, ProhibitUnprivileged: true}, "Permission denied"},
		"an unknown auth method":             {with(func(n *wire.ACLToken) { n.AuthMethod = "m" }), o{}, "ACL not found"},
		"an unknown auth method, replicated": {with(func(n *wire.ACLToken) { n.AuthMethod, n.AccessorID, n.SecretID = "m", "new2", "2" }), o{FromReplication: true}, ""},
		"a local token, replicated":          {with(func(n *wire.ACLToken) { n.Local = true }), o{FromReplication: true}, "datacenter"},
		"CAS, exists":                        {aclToken("t"), o{CAS: true}, "-"},
		"CAS, does not exist":                {with(func(n *wire.ACLToken) { n.ModifyIndex = 2 }), o{CAS: true}, "-"},
		"CAS, new":                           {aclToken("new3"), o{CAS: true}, ""},
	} {
		idx++
		other := aclToken("other in the same entry", "p")
		err := setTokens(idx, s, c.options, other, c.token)
		_, stored := s.ACLToken(nil, c.token.AccessorID)
		written := stored != nil && stored.ModifyIndex == idx
		_, first := s.ACLToken(nil, other.AccessorID)
		firstWritten := first != nil && first.ModifyIndex == idx
		switch c.want {
		case "":
			if err != nil || !written {
				t.Errorf("%s: %v, written %v", name, err, written)
			}
		case "-":
			if err != nil || written {
				t.Errorf("%s: %v, written %v", name, err, written)
			}
		default:
			if err == nil || !strings.Contains(err.Error(), c.want) || written || firstWritten {
				t.Errorf("%s: %v, written %v %v", name, err, written, firstWritten)
			}
		}
		if err == nil {
			must(t, s.ACLTokenDelete(idx, &state.ACLTokenDeleteRequest{TokenIDs: []string{other.AccessorID}}))
		}
	}
}

func TestACLBootstrapOnce(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	must(t, s.ACLBootstrap(5, &state.ACLBootstrapRequest{Token: *aclToken("first"), ResetIndex: 0}))
	for _, reset := range []uint64{0, 4, 6} {
		if err := s.ACLBootstrap(6, &state.ACLBootstrapRequest{Token: *aclToken("second"), ResetIndex: reset}); !errors.Is(err, state.ErrBootstrapped) {
			t.Errorf("reset index %d: %v", reset, err)
		}
	}
	if err := s.ACLBootstrap(7, &state.ACLBootstrapRequest{Token: wire.ACLToken{AccessorID: "x", SecretID: "secret of first"}, ResetIndex: 5}); !errors.Is(err, state.ErrSecretInUse) || s.ACLBootstrapIndex() != 5 {
		t.Errorf("a secret that is in use: %v, index %d", err, s.ACLBootstrapIndex())
	}
	must(t, s.ACLBootstrap(8, &state.ACLBootstrapRequest{Token: *aclToken("second"), ResetIndex: 5}))
	if _, tokens := s.ACLTokens(nil, &wire.ACLListRequest{}); len(tokens) != 2 || s.ACLBootstrapIndex() != 8 {
		t.Errorf("%d tokens, index %d", len(tokens), s.ACLBootstrapIndex())
	}
}

func TestACLTokensExpire(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	now := time.Now()
	until := func(accessor string, d time.Duration) *wire.ACLToken {
		n, at := aclToken(accessor), now.Add(d)
		n.ExpirationTime = &at
		return n
	}
	must(t, setTokens(1, s, state.ACLTokenOptions{}, until("c", time.Hour), until("old2", -time.Minute), until("old1", -time.Hour), aclToken("forever")))
	for _, accessor := range []string{"old1", "old2"} {
		_, byID := s.ACLToken(nil, accessor)
		if _, bySecret := s.ACLTokenBySecret(nil, "secret of "+accessor); byID != nil || bySecret != nil {
			t.Errorf("%s is still valid", accessor)
		}
	}
	if _, tokens := s.ACLTokens(nil, &wire.ACLListRequest{}); len(tokens) != 2 {
		t.Errorf("the list has %d tokens", len(tokens))
	}
	expired, next := s.ACLExpiredTokens(nil, now, 9)
	if !slices.Equal(expired, []string{"old1", "old2"}) || !next.Equal(now.Add(time.Hour)) {
		t.Errorf("expired %q, next %v", expired, next)
	}
	ws := state.NewWatchSet()
	if expired, _ := s.ACLExpiredTokens(ws, now, 1); !slices.Equal(expired, []string{"old1"}) {
		t.Errorf("expired, at most one: %q", expired)
	}
	must(t, setTokens(2, s, state.ACLTokenOptions{}, until("soon", time.Minute)))
	if !fired(ws) {
		t.Error("a token that expires earlier wakes nobody")
	}
}

func TestACLNamesAndBuiltins(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	setPolicy(t, s, 1, wire.ACLManagementPolicy, "global-management")
	must(t, s.ACLRoleSet(1, &state.ACLRoleSetRequest{Roles: []*wire.ACLRole{{ID: "r1", Name: "ops"}}}))
	must(t, setTokens(1, s, state.ACLTokenOptions{}, &wire.ACLToken{AccessorID: wire.ACLAnonymousAccessor, SecretID: "anonymous"}))
	for name, err := range map[string]error{
		"second policy with a name":  s.ACLPolicySet(2, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: "p2", Name: "global-management"}}}),
		"second role with a name":    s.ACLRoleSet(2, &state.ACLRoleSetRequest{Roles: []*wire.ACLRole{{ID: "r2", Name: "ops"}}}),
		"delete a built-in policy":   s.ACLPolicyDelete(2, &state.ACLPolicyDeleteRequest{PolicyIDs: []string{wire.ACLManagementPolicy}}),
		"delete the anonymous token": s.ACLTokenDelete(2, &state.ACLTokenDeleteRequest{TokenIDs: []string{wire.ACLAnonymousAccessor}}),
		"rule without a method":      s.ACLBindingRuleSet(2, &state.ACLBindingRuleSetRequest{BindingRules: []*wire.ACLBindingRule{{ID: "b", AuthMethod: "m"}}}),
	} {
		if err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

// An auth method takes everything along that it has given.
func TestACLAuthMethodDelete(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	must(t, s.ACLAuthMethodSet(1, &state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{{Name: "m", Type: "jwt"}, {Name: "m2", Type: "jwt"}}}))
	must(t, s.ACLBindingRuleSet(2, &state.ACLBindingRuleSetRequest{BindingRules: []*wire.ACLBindingRule{{ID: "b1", AuthMethod: "m"}, {ID: "b2", AuthMethod: "m2"}}}))
	from := func(accessor, method string, local bool) *wire.ACLToken {
		n := aclToken(accessor)
		n.AuthMethod, n.Local = method, local
		return n
	}
	must(t, setTokens(3, s, state.ACLTokenOptions{}, from("own", "m", true), from("primary's", "m", false), from("other", "m2", true), aclToken("plain")))
	must(t, s.ACLAuthMethodDelete(4, &state.ACLAuthMethodDeleteRequest{AuthMethodNames: []string{"m"}}))
	_, tokens := s.ACLTokens(nil, &wire.ACLListRequest{})
	_, rules := s.ACLBindingRules(nil, "")
	if got := keysOf(tokens, func(t *wire.ACLToken) string { return t.AccessorID }); !slices.Equal(got, []string{"other", "plain", "primary's"}) || len(rules) != 1 {
		t.Errorf("tokens %q, %d rules", got, len(rules))
	}
}

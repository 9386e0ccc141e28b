package tokens_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/rpc/wire"
)

// servers stands in for the servers. It has their tokens, roles and policies.
type servers struct {
	mu       sync.Mutex
	tokens   map[string]*wire.ACLToken // by datacenter and secret
	roles    map[string]*wire.ACLRole
	policies map[string]*wire.ACLPolicy
	policy   string // default policy
	source   string // datacenter that answers
	policyOf string // datacenter that has the default policy, if the answer names it
	fail     error
	hang     bool
	away     string        // a datacenter that does not answer
	slow     time.Duration // how much longer an answer takes
	calls    []string
}

func newServers() *servers {
	s := &servers{tokens: map[string]*wire.ACLToken{}, roles: map[string]*wire.ACLRole{}, policies: map[string]*wire.ACLPolicy{}, policy: "deny"}
	s.tokens["dc1 "+wire.ACLAnonymousSecret] = &wire.ACLToken{AccessorID: wire.ACLAnonymousAccessor}
	return s
}

// grant makes a token whose policy permits to read the service.
func (s *servers) grant(secret, service string) *wire.ACLToken {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.policies["p-"+service] = &wire.ACLPolicy{ID: "p-" + service, Name: service, Rules: fmt.Sprintf("service %q { policy = \"read\" }", service)}
	t := &wire.ACLToken{AccessorID: "accessor of " + secret, Policies: []wire.ACLLink{{ID: "p-" + service}}}
	s.tokens["dc1 "+secret] = t
	return t
}

func (s *servers) with(fn func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fn()
}

// called returns the number of calls since the last time.
func (s *servers) called() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := len(s.calls)
	s.calls = nil
	return n
}

func (s *servers) Call(ctx context.Context, method string, args, reply any) error {
	s.mu.Lock()
	s.calls = append(s.calls, method)
	hang, slow := s.hang, s.slow/2 // a token and its policies are two calls
	if req, ok := args.(*wire.ACLTokenReadRequest); ok && req.Datacenter == s.away {
		hang = true
	}
	s.mu.Unlock()
	if hang {
		<-ctx.Done()
		return ctx.Err()
	}
	time.Sleep(time.Millisecond + slow)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fail != nil {
		return s.fail
	}
	switch req := args.(type) {
	case *wire.ACLTokenReadRequest:
		t := s.tokens[req.Datacenter+" "+req.TokenID]
		if t == nil || req.Token != req.TokenID || req.TokenIDType != "secret" {
			return fmt.Errorf("token does not exist: %w", wire.ErrACLNotFound)
		}
		*reply.(*wire.ACLTokenReadReply) = wire.ACLTokenReadReply{Token: t, AgentACLDefaultPolicy: s.policy, SourceDatacenter: s.source, DefaultPolicyOf: s.policyOf}
	case *wire.ACLRoleResolveRequest:
		for _, id := range req.RoleIDs {
			reply.(*wire.ACLRoleResolveReply).Roles = append(reply.(*wire.ACLRoleResolveReply).Roles, s.roles[id])
		}
	case *wire.ACLPolicyResolveRequest:
		for _, id := range req.PolicyIDs {
			reply.(*wire.ACLPolicyResolveReply).Policies = append(reply.(*wire.ACLPolicyResolveReply).Policies, s.policies[id])
		}
	default:
		return wire.ErrNoMethod
	}
	return nil
}

func unanswered(err error) bool {
	return errors.Is(err, wire.ErrNoServers) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, wire.ErrRateLimited)
}

func newResolver(t *testing.T, s *servers, change func(*tokens.ResolverConfig)) *tokens.Resolver {
	cfg := tokens.ResolverConfig{
		Node: "n1", Datacenter: "dc1", Ask: []string{"dc1"}, RPC: s, Unanswered: unanswered, Slots: &tokens.Slots{},
		DownPolicy: "extend-cache", TokenTTL: 30 * time.Second, PolicyTTL: 30 * time.Second, RoleTTL: 30 * time.Second,
	}
	if change != nil {
		change(&cfg)
	}
	r := tokens.NewResolver(cfg)
	go r.Run(t.Context())
	return r
}

func resolve(t *testing.T, r *tokens.Resolver, secret string) *acl.Caller {
	t.Helper()
	c, err := r.Resolve(t.Context(), secret)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestResolve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.grant("a", "web")
		s.roles["r"] = &wire.ACLRole{ID: "r", Policies: []wire.ACLLink{{ID: "p-db"}}}
		s.grant("b", "db").Roles = []wire.ACLLink{{ID: "r"}}
		r := newResolver(t, s, nil)
		c := resolve(t, r, "a")
		if !c.May(acl.Service, "web", acl.Read) || c.May(acl.Service, "db", acl.Read) || c.Accessor != "accessor of a" || c.DecidedBy != "n1" || c.Anonymous {
			t.Errorf("%+v", c)
		}
		if !resolve(t, r, "b").May(acl.Service, "db", acl.Read) {
			t.Error("the policy of the role does not count")
		}
		if c := resolve(t, r, ""); !c.Anonymous || c.May(acl.Service, "web", acl.Read) {
			t.Errorf("%+v", c)
		}
		if r.DefaultPolicy() != "deny" {
			t.Errorf("the default policy is %s", r.DefaultPolicy())
		}
	})
}

// A client agent of dc1 without a default policy takes only that of its own servers. The primary datacenter is main.
func TestDefaultPolicyOfOwnServers(t *testing.T) {
	for name, c := range map[string]struct{ knownIn, source, policyOf, want string }{
		"its servers have the token":                          {"dc1", "dc1", "", "allow"},
		"its servers name no datacenter":                      {"dc1", "", "", "allow"},
		"its servers pass on the primary's answer":            {"dc1", "main", "", "deny"},
		"its servers add their policy to the primary's token": {"dc1", "main", "dc1", "allow"},
		"only the primary has the token":                      {"main", "main", "", "deny"},
		"the primary names no datacenter":                     {"main", "", "", "deny"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newServers()
			s.policy, s.source, s.policyOf = "allow", c.source, c.policyOf
			s.tokens[c.knownIn+" a"] = &wire.ACLToken{AccessorID: "a"}
			r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.Ask = []string{"dc1", "main"} })
			mayWrite := resolve(t, r, "a").May(acl.Agent, "n1", acl.Write)
			if got := r.DefaultPolicy(); got != c.want || mayWrite != (c.want == "allow") {
				t.Errorf("%s: the default policy is %s, want %s; a token without rules may write: %v", name, got, c.want, mayWrite)
			}
		})
	}
}

// Many callers share one question, and its answer counts until the shortest TTL is over.
func TestRightsAreCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.grant("a", "web")
		r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.PolicyTTL = 10 * time.Second })
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() { resolve(t, r, "a") })
		}
		wg.Wait()
		if n := s.called(); n != 2 {
			t.Errorf("%d calls, want 2", n)
		}
		time.Sleep(9 * time.Second)
		resolve(t, r, "a")
		if n := s.called(); n != 0 {
			t.Errorf("%d calls, want none", n)
		}
		s.grant("a", "db")
		time.Sleep(time.Second)
		if !resolve(t, r, "a").May(acl.Service, "db", acl.Read) {
			t.Error("the token has its old rights")
		}
	})
}

// A deleted token ends with the TTL, and an expired one at once, also without servers.
func TestTokenEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.grant("deleted", "web")
		end := time.Now().Add(10 * time.Second)
		s.grant("expires", "web").ExpirationTime = &end
		s.grant("expires meanwhile", "web").ExpirationTime = &end
		r := newResolver(t, s, nil)
		resolve(t, r, "deleted")
		resolve(t, r, "expires")
		if c := resolve(t, r, "expires meanwhile"); !c.May(acl.Service, "web", acl.Read) {
			t.Error("a token has no rights before it expires")
		}
		s.with(func() { delete(s.tokens, "dc1 deleted"); delete(s.tokens, "dc1 expires") })
		time.Sleep(10 * time.Second)
		if _, err := r.Resolve(t.Context(), "expires"); !errors.Is(err, wire.ErrACLNotFound) {
			t.Errorf("an expired token: %v", err)
		}
		s.with(func() { s.fail = wire.ErrNoServers })
		if c := resolve(t, r, "expires meanwhile"); c.May(acl.Service, "web", acl.Read) {
			t.Error("a token that has expired still works while the servers are away")
		}
		s.with(func() { s.fail = nil })
		time.Sleep(20 * time.Second)
		if _, err := r.Resolve(t.Context(), "deleted"); !errors.Is(err, wire.ErrACLNotFound) {
			t.Errorf("a deleted token: %v", err)
		}
		s.with(func() { s.fail = wire.ErrNoServers })
		if c := resolve(t, r, "deleted"); c.May(acl.Service, "web", acl.Read) {
			t.Error("a deleted token works again when the servers are away")
		}
	})
}

func TestDownPolicy(t *testing.T) {
	for _, row := range []struct {
		policy                    string
		known, unknown, anonymous bool // may read the service that the known token may read
	}{
		{"extend-cache", true, false, false},
		{"async-cache", true, false, false},
		{"deny", false, false, false},
		{"allow", true, true, true},
	} {
		t.Run(row.policy, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newServers()
				s.grant("a", "web")
				r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.DownPolicy = row.policy })
				resolve(t, r, "a")
				resolve(t, r, "")
				s.with(func() { s.hang = true })
				time.Sleep(time.Minute)
				ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
				defer cancel()
				if _, err := r.Resolve(ctx, "a"); !errors.Is(err, context.DeadlineExceeded) && row.policy != "async-cache" {
					t.Errorf("a caller that does not wait: %v", err)
				}
				decides := func(within time.Duration) {
					t.Helper()
					for secret, want := range map[string]bool{"a": row.known, "b": row.unknown, "": row.anonymous} {
						begun := time.Now()
						if c := resolve(t, r, secret); c.May(acl.Service, "web", acl.Read) != want || c.May(acl.ACL, "", acl.Read) {
							t.Errorf("token %q may read the service: %v, want %v", secret, !want, want)
						}
						if took := time.Since(begun); took > within {
							t.Errorf("the decision about token %q took %v, want at most %v", secret, took, within)
						}
					}
				}
				decides(7 * time.Second) // each of them may have to wait until it is clear that no server answers
				time.Sleep(7 * time.Second)
				decides(7 * time.Second / 6)

				s.with(func() { s.hang, s.fail = false, wire.ErrNoServers })
				time.Sleep(12 * time.Second)
				s.called()
				decides(7 * time.Second / 6)
				time.Sleep(10 * time.Millisecond) // with async-cache, nobody has waited for the call
				if n := s.called(); n != 1 {
					t.Errorf("%d calls while the servers are away, want 1", n)
				}
				s.with(func() { s.fail = nil; delete(s.tokens, "dc1 a") })
				time.Sleep(5 * time.Second)
				if row.policy == "async-cache" { // this caller does not wait for the answer
					resolve(t, r, "a")
					time.Sleep(time.Second)
				}
				if _, err := r.Resolve(t.Context(), "a"); !errors.Is(err, wire.ErrACLNotFound) {
					t.Errorf("a token that was deleted in the meantime: %v", err)
				}
			})
		})
	}
}

// The default policy counts for callers whose rights were never known. Those that it permits something
// do not wait long, because DNS resolvers and programs do not either.
func TestDefaultPolicyWhileDown(t *testing.T) {
	for name, away := range map[string]func(*servers){
		"the servers hang":     func(s *servers) { s.hang = true },
		"no server is known":   func(s *servers) { s.fail = wire.ErrNoServers },
		"nobody gets a server": func(s *servers) { s.fail = fmt.Errorf("rpc error making call: %w", context.DeadlineExceeded) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newServers()
				away(s)
				r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.DefaultPolicy = "allow" })
				var callers sync.WaitGroup
				begun := time.Now()
				for _, secret := range []string{"", "a", "b"} { // none waits for another one
					callers.Go(func() {
						if c := resolve(t, r, secret); !c.May(acl.Service, "web", acl.Write) || time.Since(begun) > 2*time.Second {
							t.Errorf("token %q after %v: %+v", secret, time.Since(begun), c)
						}
					})
				}
				callers.Wait()
				begun = time.Now()
				if c := resolve(t, r, "c"); !c.May(acl.Service, "web", acl.Write) || time.Since(begun) > 2*time.Second/6 {
					t.Errorf("a later caller after %v: %+v", time.Since(begun), c)
				}
			})
		})
	}
}

// With async-cache, nobody waits for an answer about a token that was known.
func TestAsyncCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.grant("a", "web")
		r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.DownPolicy = "async-cache" })
		resolve(t, r, "a")
		s.grant("a", "db")
		time.Sleep(time.Minute)
		begun := time.Now()
		if !resolve(t, r, "a").May(acl.Service, "web", acl.Read) || time.Since(begun) > 0 {
			t.Errorf("the rights are new, or came after %v", time.Since(begun))
		}
		time.Sleep(time.Second)
		if !resolve(t, r, "a").May(acl.Service, "db", acl.Read) {
			t.Error("the rights are old after the answer")
		}
	})
}

// An agent that starts with its servers refuses nobody before it has found them.
func TestNobodyIsRefusedAtTheStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.grant("a", "web")
		s.fail = wire.ErrNoServers
		r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.DownPolicy = "deny" })
		time.AfterFunc(6*time.Second, func() { s.with(func() { s.fail = nil }) })
		if !resolve(t, r, "a").May(acl.Service, "web", acl.Read) {
			t.Error("a valid token is refused")
		}
	})
}

// A question that this agent could not send says nothing about the servers.
func TestRateLimitsAreNoOutage(t *testing.T) {
	for _, refusal := range []wire.Error{wire.ErrRateLimited, wire.ErrBusy, wire.ErrNoMemory, wire.ErrLeaderBusy} {
		synctest.Test(t, func(t *testing.T) {
			s := newServers()
			s.grant("a", "web")
			r := newResolver(t, s, func(c *tokens.ResolverConfig) {
				c.DownPolicy, c.Unanswered = "allow", func(err error) bool { return !wire.RefusedByACLs(err) }
			})
			s.fail = refusal
			if c, err := r.Resolve(t.Context(), "a"); !errors.Is(err, refusal) {
				t.Errorf("%s: got %+v, %v", refusal, c, err)
			}
			time.Sleep(time.Minute)
			s.with(func() { s.fail, s.slow = nil, time.Second })
			if c := resolve(t, r, "a"); c.Accessor != "accessor of a" {
				t.Errorf("%s: the down policy counts although the servers answer: %+v", refusal, c)
			}
		})
	}
}

// The first DNS query after a quiet night is not answered with the rights of the day before.
func TestKnownHasNoOldRights(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.grant("a", "web")
		r := newResolver(t, s, nil)
		resolve(t, r, "a")
		time.Sleep(time.Hour)
		s.with(func() { s.slow = 100 * time.Millisecond })
		if c := r.Known("a"); c != nil {
			t.Errorf("got %+v", c)
		}
		resolve(t, r, "a")
	})
}

// Known is for callers that cannot wait, such as those that read DNS queries.
func TestKnownNeverWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.grant("a", "web")
		r := newResolver(t, s, nil)
		begun := time.Now()
		if c := r.Known("a"); c != nil {
			t.Errorf("knows %+v before a server has answered", c)
		}
		time.Sleep(time.Second) // the question goes on
		if !r.Known("a").May(acl.Service, "web", acl.Read) {
			t.Error("does not know a token about which it has asked")
		}
		s.with(func() { s.hang = true })
		for range 100 {
			time.Sleep(time.Second)
			if !r.Known("a").May(acl.Service, "web", acl.Read) {
				t.Fatalf("does not know the token after %v", time.Since(begun))
			}
		}
		if c := r.Known("b"); c == nil || c.May(acl.Service, "web", acl.Read) {
			t.Errorf("the default policy does not count for an unknown token: %+v", c)
		}
		if took := time.Since(begun); took != 101*time.Second {
			t.Errorf("waited %v", took-101*time.Second)
		}
	})
}

// A token that the servers here do not know is unknown, also if another datacenter cannot be asked. It
// says nothing about the other tokens.
func TestAnotherDatacenterIsAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.grant("a", "web")
		s.away = "dc2"
		r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.Ask, c.DownPolicy = []string{"dc1", "dc2"}, "allow" })
		for range 2 {
			if c, err := r.Resolve(t.Context(), "guess"); !errors.Is(err, wire.ErrACLNotFound) {
				t.Errorf("an unknown token: %+v, %v", c, err)
			}
			if c := resolve(t, r, "a"); c.Accessor != "accessor of a" {
				t.Errorf("a token that the servers here know: %+v", c)
			}
		}

		s.with(func() { s.away = ""; s.tokens["dc2 b"] = s.tokens["dc1 a"]; delete(s.tokens, "dc1 a") })
		r = newResolver(t, s, func(c *tokens.ResolverConfig) { c.Ask = []string{"dc1", "dc2"} })
		resolve(t, r, "b")
		s.with(func() { s.away = "dc2" })
		time.Sleep(time.Minute)
		if !resolve(t, r, "b").May(acl.Service, "web", acl.Read) {
			t.Error("a token of the other datacenter has lost its rights")
		}
	})
}

// A new token works at once, even if it was tried before it existed.
func TestUnknownTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		r := newResolver(t, s, nil)
		try := func(secret string, want error) {
			t.Helper()
			if _, err := r.Resolve(t.Context(), secret); !errors.Is(err, want) {
				t.Errorf("%s: %v, want %v", secret, err, want)
			}
		}
		try("new", wire.ErrACLNotFound)
		s.grant("new", "web")
		try("new", nil)
	})
}

func TestRecoveryToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		r := newResolver(t, s, func(c *tokens.ResolverConfig) { set(t, c.Slots, tokens.Recovery, "recovery") })
		operates := func(c *acl.Caller) bool {
			return c.May(acl.Agent, "n1", acl.Write) && c.May(acl.Node, "n2", acl.Read) && !c.May(acl.Agent, "n2", acl.Read) && !c.May(acl.Node, "n1", acl.Write)
		}
		c := resolve(t, r, "recovery")
		if !operates(c) || c.Accessor != "agent-recovery:n1" {
			t.Errorf("%+v", c)
		}
		if n := s.called(); n != 1 {
			t.Errorf("%d calls, want 1", n)
		}
		resolve(t, r, "recovery")
		if n := s.called(); n != 0 {
			t.Errorf("%d calls, want none", n)
		}
		s.grant("recovery", "web") // a token of the cluster
		time.Sleep(30 * time.Second)
		if c := resolve(t, r, "recovery"); !operates(c) || !c.May(acl.Service, "web", acl.Read) {
			t.Errorf("the token has lost rights: %+v", c)
		}

		away := newServers()
		away.hang = true
		r = newResolver(t, away, func(c *tokens.ResolverConfig) {
			set(t, c.Slots, tokens.Recovery, "recovery")
			c.DownPolicy = "deny"
		})
		begun := time.Now()
		if !operates(resolve(t, r, "recovery")) || time.Since(begun) > time.Second {
			t.Errorf("the recovery token does not work without servers, or needs %v", time.Since(begun))
		}
	})
}

// Local tokens are known in this datacenter, and others maybe only in the primary one.
func TestPrimaryDatacenter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.tokens["dc2 global"], s.tokens["dc1 local"] = s.grant("x", "web"), s.grant("y", "db")
		r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.Ask = []string{"dc1", "dc2"} })
		if !resolve(t, r, "global").May(acl.Service, "web", acl.Read) || !resolve(t, r, "local").May(acl.Service, "db", acl.Read) {
			t.Error("a token is not found")
		}
	})
}

// A local token of the primary datacenter is not valid in another one, whoever tells about it.
func TestLocalTokenOfThePrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.grant("local", "web").Local = true
		for name, c := range map[string]struct {
			ask    []string
			source string
		}{
			"a client asks the primary":     {[]string{"dc2", "dc1"}, ""},
			"a server asks the primary":     {[]string{"dc1"}, "dc1"},
			"its servers send the question": {[]string{"dc2"}, "dc1"},
		} {
			s.with(func() {
				s.source, s.tokens["dc2 local"] = c.source, nil
				if c.source != "" {
					s.tokens["dc2 local"] = s.tokens["dc1 local"]
				}
			})
			r := newResolver(t, s, func(cfg *tokens.ResolverConfig) { cfg.Datacenter, cfg.Ask = "dc2", c.ask })
			if _, err := r.Resolve(t.Context(), "local"); !errors.Is(err, wire.ErrACLNotFound) {
				t.Errorf("%s: %v", name, err)
			}
		}
		if !resolve(t, newResolver(t, s, nil), "local").May(acl.Service, "web", acl.Read) {
			t.Error("the token does not work in its own datacenter")
		}
	})
}

// A client agent follows servers without access control, unless its own configuration denies.
func TestServersWithoutACLs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, policy := range []string{"", "allow", "deny"} {
			s := newServers()
			s.fail = wire.ErrACLDisabled
			r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.DefaultPolicy = policy })
			if may := resolve(t, r, "any").May(acl.Service, "web", acl.Write); may == (policy == "deny") {
				t.Errorf("with the default policy %q, the caller may: %v", policy, may)
			}
		}
	})
}

func TestDefaultPolicyOfTheServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.policy = "allow"
		r := newResolver(t, s, nil)
		if r.DefaultPolicy() != "deny" {
			t.Error("permits before the servers have said so")
		}
		if !resolve(t, r, "").May(acl.Service, "web", acl.Write) {
			t.Error("does not take the policy of the servers")
		}
		r = newResolver(t, s, func(c *tokens.ResolverConfig) { c.DefaultPolicy = "deny" })
		if resolve(t, r, "").May(acl.Service, "web", acl.Write) {
			t.Error("does not keep its own policy")
		}
	})
	if !slices.Contains(tokens.All, tokens.DNS) {
		t.Error("no slot for DNS")
	}
}

// A server of a secondary datacenter does not become open because the primary one has no access control.
func TestPrimaryWithoutACLs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.fail = wire.ErrACLDisabled
		r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.Server, c.DefaultPolicy = true, "allow" })
		if _, err := r.Resolve(t.Context(), "any"); !errors.Is(err, wire.ErrACLNotFound) {
			t.Errorf("any text as a token: %v", err)
		}
		if c := resolve(t, r, ""); c.May(acl.ACL, "", acl.Write) || !c.May(acl.Service, "web", acl.Write) {
			t.Errorf("the caller without a token does not have the default policy: %+v", c)
		}
	})
}

// answers is an RPC on which each datacenter gives one answer.
type answers map[string]func(*wire.ACLTokenReadReply) error

func (a answers) Call(_ context.Context, _ string, args, reply any) error {
	return a[args.(*wire.ACLTokenReadRequest).Datacenter](reply.(*wire.ACLTokenReadReply))
}

// A client agent follows the servers of its own datacenter if they have no access control, and no others.
func TestClientsDoNotFollowAPrimaryWithoutACLs(t *testing.T) {
	for _, off := range []error{wire.ErrACLDisabled, wire.ErrNoMethod} {
		synctest.Test(t, func(t *testing.T) {
			known, primary := false, error(nil)
			r := newResolver(t, newServers(), func(c *tokens.ResolverConfig) {
				c.Datacenter, c.Ask = "dc2", []string{"dc2", "dc1"}
				token := func(reply *wire.ACLTokenReadReply) { reply.Token = &wire.ACLToken{AccessorID: "a"} }
				c.RPC = answers{
					"dc1": func(reply *wire.ACLTokenReadReply) error { token(reply); return primary },
					"dc2": func(reply *wire.ACLTokenReadReply) error {
						if !known {
							return wire.ErrACLNotFound
						}
						token(reply)
						return nil
					},
				}
			})
			if c := resolve(t, r, "copied later"); c.Accessor != "a" {
				t.Errorf("a token that only the primary datacenter knows: %+v", c)
			}
			primary = off
			if c, err := r.Resolve(t.Context(), "any"); !errors.Is(err, wire.ErrACLNotFound) {
				t.Errorf("any text as a token: %+v, %v", c, err)
			}
			if c := resolve(t, r, ""); c.May(acl.Key, "a", acl.Read) {
				t.Error("a caller without a token may do everything")
			}
			known = true
			time.Sleep(time.Minute)
			if c := resolve(t, r, "copied later"); c.Accessor != "a" {
				t.Errorf("a token that this datacenter has copied: %+v", c)
			}
		})
	}
}

// The rights of all tokens together take a limited amount of memory. Those that were not used for long go
// first.
func TestMemoryOfKnownTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.MaxMemory = 100_000 })
		for i := range 1000 {
			secret := fmt.Sprint("token ", i)
			s.grant(secret, secret)
			if !resolve(t, r, secret).May(acl.Service, secret, acl.Read) {
				t.Fatalf("%s has no rights", secret)
			}
			resolve(t, r, "token 0")
		}
		s.called()
		resolve(t, r, "token 0")
		if n := s.called(); n != 0 {
			t.Errorf("the token that was used last is not known any more")
		}
		for i := range 1000 {
			resolve(t, r, fmt.Sprint("token ", i))
		}
		if n := s.called(); n < 1000 {
			t.Errorf("%d calls for 1000 tokens: too many are still known", n)
		}
	})
}

// The cached rights of a recovery token end when the agent gets another one. No server is needed for that.
func TestAnswersEndWithTheRecoveryToken(t *testing.T) {
	for _, serversDown := range []bool{false, true} {
		t.Run(fmt.Sprint("servers down: ", serversDown), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, slots := newServers(), &tokens.Slots{}
				r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.Slots = slots })
				set(t, slots, tokens.Recovery, "old")
				resolve(t, r, "old")
				s.with(func() { s.hang = serversDown })
				set(t, slots, tokens.Recovery, "new")
				for _, pause := range []time.Duration{0, time.Hour} {
					time.Sleep(pause)
					if c, err := r.Resolve(t.Context(), "old"); err == nil && c.May(acl.Agent, "n1", acl.Write) {
						t.Errorf("the old token operates the agent after %s", pause)
					}
				}
			})
		})
	}
}

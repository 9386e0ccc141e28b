package access_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/server"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// startReplicated returns two datacenters on the simulated clock, once the secondary has its copies.
func startReplicated(t *testing.T, network *servertest.Network) *datacenters {
	d := startDatacentersOn(t, network, nil)
	d.lead(d.west[0])
	time.Sleep(2 * time.Second) // of the fake clock
	return d
}

// pauseReplication changes so many objects in the primary that the replication of each kind pauses.
func (d *datacenters) pauseReplication() {
	for i := range 25 {
		newPolicy(d.t, d.east.Methods, fmt.Sprint("burst", i), "")
		newRoleWith(d.t, d.east.Methods, fmt.Sprint("burst", i))
		newToken(d.t, d.east.Methods, wire.ACLToken{})
		synctest.Wait()
	}
}

func (d *datacenters) setPrimary(servers ...rpcclient.Target) {
	for _, n := range d.west {
		n.Router.SetServers("dc1", servers)
	}
}

func newRoleWith(t *testing.T, e *server.Methods, name string, policies ...wire.ACLLink) wire.ACLRole {
	t.Helper()
	return servertest.AnswerTo[wire.ACLRole](t, e, wire.MethodACLRoleSet, &wire.ACLSetRequest[wire.ACLRole]{
		Object: wire.ACLRole{Name: name, Policies: policies}, Create: true, WriteRequest: root(),
	})
}

func updateToken(t *testing.T, e *server.Methods, token wire.ACLToken) wire.ACLToken {
	t.Helper()
	return servertest.AnswerTo[wire.ACLToken](t, e, wire.MethodACLTokenSet, &wire.ACLSetRequest[wire.ACLToken]{Object: token, WriteRequest: root()})
}

// loginWith gives the secondary an auth method that binds these names, each as the type bindType. It returns a function that logs in.
func (d *datacenters) loginWith(bindType string, names ...string) func() wire.ACLToken {
	t, key := d.t, tokentest.NewKey(d.t)
	write(t, d.west[0].Raft, fsm.ACLAuthMethod, state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{{
		Name: "ci", Type: "jwt", Config: map[string]any{
			"JWTValidationPubKeys": []any{tokentest.PublicPEM(t, key)}, "JWTSupportedAlgs": []any{"ES256"}, "BoundAudiences": []any{"dc1"},
		},
	}}})
	for _, name := range names {
		servertest.AnswerTo[wire.ACLBindingRule](t, d.west[1].Methods, wire.MethodACLBindingRuleSet, &wire.ACLSetRequest[wire.ACLBindingRule]{
			Object: wire.ACLBindingRule{AuthMethod: "ci", BindType: bindType, BindName: name}, Create: true, WriteRequest: root(),
		})
	}
	return func() wire.ACLToken {
		req := &wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: tokentest.Sign(t, jose.ES256, key, tokentest.Valid("ann", nil))}
		return servertest.AnswerTo[wire.ACLToken](t, d.west[1].Methods, wire.MethodACLLogin, req)
	}
}

func named(name string) []wire.ACLLink { return []wire.ACLLink{{Name: name}} }

// A secondary datacenter accepts a link to a policy or role whose creation was just acknowledged, even while replication pauses.
func TestLocalTokenForANewPolicy(t *testing.T) {
	create := func(d *datacenters, token wire.ACLToken) wire.ACLToken {
		token.Local = true
		return newToken(d.t, d.west[1].Methods, token)
	}
	for name, tokenWith := range map[string]func(d *datacenters, policyID, roleID string) wire.ACLToken{
		"policy by name": func(d *datacenters, _, _ string) wire.ACLToken { return create(d, wire.ACLToken{Policies: named("a")}) },
		"role by name":   func(d *datacenters, _, _ string) wire.ACLToken { return create(d, wire.ACLToken{Roles: named("a")}) },
		"policy by ID": func(d *datacenters, id, _ string) wire.ACLToken {
			return create(d, wire.ACLToken{Policies: []wire.ACLLink{{ID: id}}})
		},
		"role by ID": func(d *datacenters, _, id string) wire.ACLToken {
			return create(d, wire.ACLToken{Roles: []wire.ACLLink{{ID: id}}})
		},
		"a name that has passed to the new policy": func(d *datacenters, id, _ string) wire.ACLToken {
			_, former := d.west[0].Raft.FSM.State().ACLPolicyByName(nil, "burst0")
			write(d.t, d.east.Raft, fsm.ACLPolicy, state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{
				{ID: former.ID, Name: "former"}, {ID: id, Name: "burst0", Rules: fmt.Sprintf(readsKeys, "a")},
			}})
			return create(d, wire.ACLToken{Policies: named("burst0")})
		},
		"update and clone": func(d *datacenters, _, _ string) wire.ACLToken {
			token := create(d, wire.ACLToken{})
			token.Policies = named("a")
			req := &wire.ACLSetRequest[wire.ACLToken]{Object: updateToken(d.t, d.west[1].Methods, token), WriteRequest: root()}
			return servertest.AnswerTo[wire.ACLToken](d.t, d.west[1].Methods, wire.MethodACLTokenClone, req)
		},
		"update of a new global token": func(d *datacenters, _, _ string) wire.ACLToken {
			token := newToken(d.t, d.west[1].Methods, wire.ACLToken{})
			token.Policies = named("a")
			token = updateToken(d.t, d.west[1].Methods, token)
			time.Sleep(time.Second) // of the fake clock, for the replication of the token
			return token
		},
		"login with a policy": func(d *datacenters, _, _ string) wire.ACLToken { return d.loginWith("policy", "a")() },
		"login with a role":   func(d *datacenters, _, _ string) wire.ACLToken { return d.loginWith("role", "a", "absent")() },
		"after an outage": func(d *datacenters, _, _ string) wire.ACLToken {
			d.setPrimary()
			time.Sleep(5 * time.Minute) // of the fake clock, so that the attempts to replicate are far apart
			d.connect()
			begun := time.Now()
			token := create(d, wire.ACLToken{Roles: named("a")})
			if waited := time.Since(begun); waited > time.Second {
				d.t.Errorf("the request has taken %s, want it to end the backoff", waited)
			}
			return token
		},
	} {
		t.Run(name, func(t *testing.T) {
			expect.BubbleWithYamux(t, func(t *testing.T) {
				d := startReplicated(t, &servertest.Network{})
				d.pauseReplication()
				policy := newPolicy(t, d.west[1].Methods, "a", fmt.Sprintf(readsKeys, "a"))
				role := newRoleWith(t, d.west[1].Methods, "a", wire.ACLLink{ID: policy.ID})
				token := tokenWith(d, policy.ID, role.ID)
				if west := d.west[0].Methods; !may(west, token.SecretID, "a") || may(west, token.SecretID, "b") {
					t.Errorf("the token has the policies %v and the roles %v, want the permissions of the new policy", token.Policies, token.Roles)
				}
			})
		})
	}
}

// Local tokens and logins work without the primary datacenter. If it hangs, only the first request waits for it.
func TestLocalTokensWithoutThePrimary(t *testing.T) {
	for name, row := range map[string]struct {
		servers   func(hanging rpcclient.Target, d *datacenters) []rpcclient.Target
		firstWait time.Duration
		refusal   string
	}{
		"answers":        {func(_ rpcclient.Target, d *datacenters) []rpcclient.Target { return []rpcclient.Target{d.east.Target} }, 0, `name "absent"`},
		"has no servers": {func(rpcclient.Target, *datacenters) []rpcclient.Target { return nil }, 0, "/v1/acl/replication"},
		"hangs": {
			func(hanging rpcclient.Target, _ *datacenters) []rpcclient.Target { return []rpcclient.Target{hanging} },
			time.Second, "/v1/acl/replication",
		},
	} {
		t.Run(name, func(t *testing.T) {
			expect.BubbleWithYamux(t, func(t *testing.T) {
				network := &servertest.Network{}
				d := startReplicated(t, network)
				west, login := d.west[1].Methods, d.loginWith("policy", "global-management", "absent")
				hangs, err := network.Listen() // it takes no connection
				if err != nil {
					t.Fatal(err)
				}
				defer hangs.Close()
				d.setPrimary(row.servers(rpcclient.Target{Addr: hangs.Addr().String(), Datacenter: "dc1", Name: "hangs"}, d)...)

				begun := time.Now()
				for range 3 {
					newToken(t, west, wire.ACLToken{Local: true, Policies: named("global-management")})
					login()
				}
				if waited := time.Since(begun); waited > row.firstWait {
					t.Errorf("the requests have taken %s, want at most %s", waited, row.firstWait)
				}
				req := &wire.ACLSetRequest[wire.ACLToken]{Object: wire.ACLToken{Local: true, Policies: named("absent")}, WriteRequest: root()}
				got := <-servertest.Ask[wire.ACLToken](t.Context(), west, wire.MethodACLTokenSet, req)
				text := fmt.Sprint(got.Err)
				if !strings.Contains(text, `No such ACL policy with name "absent"`) || !strings.HasSuffix(text, row.refusal) || got.After > 5*time.Second {
					t.Errorf("an unknown policy gives %q after %s, want a refusal that ends in %s", text, got.After, row.refusal)
				}
			})
		})
	}
}

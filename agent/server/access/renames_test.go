package access_test

import (
	"reflect"
	"testing"
	"testing/synctest"

	"lictor/agent/server"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// aclRead is a read with the given options. It returns the objects of the reply, and its index.
type aclRead func(*testing.T, *server.Methods, wire.QueryOptions) (objects any, index uint64)

// replyTo is like servertest.AnswerTo, for a call that may still wait when the test ends. After an error, the reply is empty.
func replyTo[Reply any](t *testing.T, e *server.Methods, method string, req any) Reply {
	var reply Reply
	if e.Call(t.Context(), method, req, &reply) != nil {
		return *new(Reply)
	}
	return reply
}

func readObject[T any](method, id, name string) aclRead {
	return func(t *testing.T, e *server.Methods, o wire.QueryOptions) (any, uint64) {
		got := replyTo[wire.ACLReadReply[T]](t, e, method, &wire.ACLReadRequest[T]{ID: id, Name: name, QueryOptions: o})
		return got.Object, got.Index
	}
}

func readList[T any](method string, req wire.ACLListRequest) aclRead {
	return func(t *testing.T, e *server.Methods, o wire.QueryOptions) (any, uint64) {
		req := req
		req.QueryOptions = o
		got := replyTo[wire.ACLListReply[T]](t, e, method, &req)
		return got.Objects, got.Index
	}
}

func readToken(accessor string, expanded bool) aclRead {
	return func(t *testing.T, e *server.Methods, o wire.QueryOptions) (any, uint64) {
		req := &wire.ACLTokenReadRequest{TokenID: accessor, TokenIDType: "accessor", Expanded: expanded, QueryOptions: o}
		got := replyTo[wire.ACLTokenReadReply](t, e, wire.MethodACLTokenRead, req)
		return []any{got.Token, got.ExpandedPolicies, got.ExpandedRoles}, got.Index
	}
}

// Each write changes a name or a link. Every blocking query whose answer it changes must return the new answer.
func TestQueriesSeeNewNamesAndLinks(t *testing.T) {
	t.Parallel()
	reads := map[string]aclRead{
		"policy named one":     readObject[wire.ACLPolicy](wire.MethodACLPolicyRead, "", "one"),
		"policy named ONE":     readObject[wire.ACLPolicy](wire.MethodACLPolicyRead, "", "ONE"),
		"policy named new":     readObject[wire.ACLPolicy](wire.MethodACLPolicyRead, "", "new"),
		"policy by ID":         readObject[wire.ACLPolicy](wire.MethodACLPolicyRead, "p1", ""),
		"policies":             readList[wire.ACLPolicy](wire.MethodACLPolicyList, wire.ACLListRequest{}),
		"role named one":       readObject[wire.ACLRole](wire.MethodACLRoleRead, "", "one"),
		"role named new":       readObject[wire.ACLRole](wire.MethodACLRoleRead, "", "new"),
		"role by ID":           readObject[wire.ACLRole](wire.MethodACLRoleRead, "r1", ""),
		"roles with a policy":  readList[wire.ACLRole](wire.MethodACLRoleList, wire.ACLListRequest{Policy: "p2"}),
		"token":                readToken("t1", false),
		"expanded token":       readToken("t1", true),
		"tokens with a policy": readList[wire.ACLToken](wire.MethodACLTokenList, wire.ACLListRequest{Policy: "p1"}),
		"tokens with a role":   readList[wire.ACLToken](wire.MethodACLTokenList, wire.ACLListRequest{Role: "r1"}),
		"tokens of a method":   readList[wire.ACLToken](wire.MethodACLTokenList, wire.ACLListRequest{AuthMethod: "m1"}),
		"rules of a method":    readList[wire.ACLBindingRule](wire.MethodACLBindingRuleList, wire.ACLListRequest{AuthMethod: "m1"}),
	}
	type entry struct {
		kind fsm.MessageType
		body any
	}
	policies := func(list ...*wire.ACLPolicy) entry {
		return entry{fsm.ACLPolicy, state.ACLPolicySetRequest{Policies: list}}
	}
	role := func(name string, policies ...wire.ACLLink) entry {
		return entry{fsm.ACLRole, state.ACLRoleSetRequest{Roles: []*wire.ACLRole{{ID: "r1", Name: name, Policies: policies}}}}
	}
	token := func(policies, roles []wire.ACLLink) entry {
		return entry{fsm.ACLToken, state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{
			{AccessorID: "t1", SecretID: "s1", AuthMethod: "m1", Policies: policies, Roles: roles},
		}}}
	}
	rule := func(method string) entry {
		return entry{fsm.ACLBindingRule, state.ACLBindingRuleSetRequest{BindingRules: []*wire.ACLBindingRule{{ID: "b1", AuthMethod: method}}}}
	}
	setup := []entry{
		policies(&wire.ACLPolicy{ID: "p1", Name: "one"}, &wire.ACLPolicy{ID: "p2", Name: "two"}),
		role("one", wire.ACLLink{ID: "p2"}),
		{fsm.ACLAuthMethod, state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{{Name: "m1", Type: "jwt"}, {Name: "m2", Type: "jwt"}}}},
		rule("m1"),
		token([]wire.ACLLink{{ID: "p1"}}, []wire.ACLLink{{ID: "r1"}}),
	}
	for name, change := range map[string]entry{
		"rename a policy":           policies(&wire.ACLPolicy{ID: "p1", Name: "new"}),
		"rename the role's policy":  policies(&wire.ACLPolicy{ID: "p2", Name: "new"}),
		"change the case of a name": policies(&wire.ACLPolicy{ID: "p1", Name: "One"}),
		"pass a name on":            policies(&wire.ACLPolicy{ID: "p1", Name: "new"}, &wire.ACLPolicy{ID: "p2", Name: "one"}),
		"delete a policy":           {fsm.ACLPolicyDelete, state.ACLPolicyDeleteRequest{PolicyIDs: []string{"p1"}}},
		"delete the role's policy":  {fsm.ACLPolicyDelete, state.ACLPolicyDeleteRequest{PolicyIDs: []string{"p2"}}},
		"rename a role":             role("new", wire.ACLLink{ID: "p2"}),
		"unlink the role's policy":  role("one"),
		"delete a role":             {fsm.ACLRoleDelete, state.ACLRoleDeleteRequest{RoleIDs: []string{"r1"}}},
		"unlink the token":          token(nil, nil),
		"move a rule to a method":   rule("m2"),
		"delete an auth method":     {fsm.ACLAuthMethodDelete, state.ACLAuthMethodDeleteRequest{AuthMethodNames: []string{"m1"}}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, r := servertest.Bootstrapped(t)
				for _, entry := range setup {
					write(t, r, entry.kind, entry.body)
				}
				asRoot := wire.QueryOptions{Token: servertest.RootSecret}
				answers := map[string]chan any{} // each has the answer from before the write, and then that of the blocking query
				for name, read := range reads {
					answer, blocking := make(chan any, 2), asRoot
					before, index := read(t, e, asRoot)
					if index == 0 {
						t.Fatalf("%s: the read has failed", name)
					}
					answer <- before
					answers[name], blocking.MinQueryIndex = answer, index
					go func() {
						after, _ := read(t, e, blocking)
						answer <- after
					}()
				}
				synctest.Wait()
				write(t, r, change.kind, change.body)
				synctest.Wait()
				for name, read := range reads {
					want, _ := read(t, e, asRoot)
					if before := <-answers[name]; reflect.DeepEqual(before, want) {
						continue
					}
					select {
					case got := <-answers[name]:
						if !reflect.DeepEqual(got, want) {
							t.Errorf("%s: the query has returned %+v, want %+v", name, got, want)
						}
					default:
						t.Errorf("%s: the query still waits, want the new answer", name)
					}
				}
			})
		})
	}
}

package server_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/coordinate"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/authority"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// guarded returns the endpoints of a single server with access control. It has some objects that
// tokens may or may not see.
func guarded(t testing.TB, ac access.Settings) (*server.Methods, *servertest.FakeRaft) {
	t.Helper()
	return guardedWithPool(t, ac, nil)
}

// guardedWithPool is guarded for a server with a LAN pool.
func guardedWithPool(t testing.TB, ac access.Settings, lan *gossip.Pool) (*server.Methods, *servertest.FakeRaft) {
	t.Helper()
	r, router := servertest.OnlyLeader(t)
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	tls, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: tlsutil.Stanza{CAPEM: ca.Cert, VerifyOutgoing: true}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	fill := servertest.New(r, router, tls, servertest.Options{Datacenter: "dc1"})
	servertest.Register(t, fill, "n1", "web", "v1")
	servertest.Register(t, fill, "n1", "old")
	servertest.AnswerTo[wire.Empty](t, fill, "Catalog.Register", &wire.RegisterRequest{Node: "n1", SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: "disk", ServiceID: "web", Status: wire.HealthWarning}})
	servertest.Set(t, fill, "a", "1")
	servertest.CreateQuery(t, fill, wire.PreparedQuery{Name: "q", Service: wire.ServiceQuery{Service: "web"}})
	coord := &wire.Coordinate{Node: "n1", Coord: coordinate.NewCoordinate(coordinate.DefaultConfig())}
	w := r.FSM.State().Begin()
	if err := w.SessionCreate(899, &wire.Session{ID: givenSession, Node: "n1", Behavior: "release"}); err != nil {
		t.Fatal(err)
	}
	w.CoordinateBatchUpdate(900, []*wire.Coordinate{coord})
	w.PutConsulObject(901, state.KindConfigEntry, "service-defaults/web", map[string]any{"Name": "web"})
	w.PutConsulObject(901, state.KindConfigEntry, "service-intentions/web", map[string]any{"Name": "web", "Sources": []any{map[string]any{"Name": "old"}}})
	w.Commit()
	ac.Enabled, ac.Node = true, "a"
	return servertest.Build(server.Config{
		AgentParts: server.AgentParts{NodeID: "a", Router: router, TLS: tls, LAN: lan, Lookup: members.List(func() []serf.Member { return nil }), Info: func() wire.NodeStatus { return wire.NodeStatus{} }},
		Datacenter: "dc1", StandIn: server.RaftParts{Raft: r, State: r.FSM.State, Duties: r, Operator: &servertest.Operators{}},
		Trust: trust.Settings{Settings: certificates.Settings{TLS: tls, Authority: authority.New("", "")}}, ACL: ac,
	}).Methods, r
}

// givenSession is the session that guarded has made.
const givenSession = "5e55104a-7c5b-4f0e-9a51-3f0d6a1c2b77"

// need says what a token must permit for a method, and how to see that.
type need struct {
	req wire.WithToken
	// rules are exactly enough.
	rules string
	// seen is set if the reply is shortened, and the call not refused. It makes a reply, and counts
	// what a reply shows.
	seen func() (reply any, count func() int)
	// hides is the error with which the method refuses a caller that may not learn that the object exists.
	hides error
	// alternative has other rules, which permit the method without the first ones.
	alternative string
	// fails is a part of the error, if the request fails on the server of guarded although the token permits it.
	fails string

	// A method without rules has one of these.
	free      bool   // it needs no token
	elsewhere string // why other tests check its token, or which ones
}

func (n need) isStated() bool { return n.req != nil || n.free || n.elsewhere != "" }

func shown[Reply any](count func(*Reply) int) func() (any, func() int) {
	return func() (any, func() int) {
		r := new(Reply)
		return r, func() int { return count(r) }
	}
}

const (
	nodeRead      = `node "n1" { policy = "read" } `
	nodeWrite     = `node "n1" { policy = "write" } `
	serviceRead   = `service "web" { policy = "read" } `
	serviceWrite  = `service "web" { policy = "write" } `
	operatorRead  = `operator = "read" `
	operatorWrite = `operator = "write" `
	aclRead       = `acl = "read"`
	aclWrite      = `acl = "write"`
	both          = nodeRead + serviceRead
)

// needs returns the column token of the methods for which it has rules.
func needs() map[string]need {
	all := map[string]need{}
	for name, m := range methodTable() {
		if m.token.req != nil {
			all[name] = m.token
		}
	}
	return all
}

// everythingBut returns rules that permit everything except what the given rules do.
func everythingBut(t *testing.T, rules string) string {
	parsed, err := acl.Parse(rules)
	if err != nil {
		t.Fatal(err)
	}
	var denied []acl.Resource
	for _, r := range parsed {
		denied = append(denied, r.Resource)
	}
	text := ""
	for r := acl.ACL; r <= acl.Session; r++ {
		level := "write"
		if slices.Contains(denied, r) {
			level = "deny"
		}
		switch {
		case r == acl.Intention:
		case r.Named():
			text += fmt.Sprintf("%s_prefix \"\" { policy = %q }\n", r, level)
		default:
			text += fmt.Sprintf("%s = %q\n", r, level)
		}
	}
	return text
}

// attempt calls a method and reports whether the token did not permit it.
func attempt(t *testing.T, e *server.Methods, method string, n need, token string) (refused bool, err error) {
	t.Helper()
	n.req.SetToken(token)
	var reply any
	count := func() int { return 1 }
	if n.seen != nil {
		reply, count = n.seen()
	}
	err = e.Call(servertest.Context(t), method, n.req, reply)
	if errors.Is(err, wire.ErrPermissionDenied) || errors.Is(err, wire.ErrACLNotFound) && !errors.Is(err, wire.ErrNoACLObject) {
		return true, err
	}
	if err != nil {
		return errors.Is(err, n.hides), err
	}
	return n.seen != nil && count() <= 0, nil
}

// Every method is called with tokens of every kind.
func TestEveryMethodForEveryToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // some methods wait for a leader that can do more
		e, r := guardedWithPool(t, access.Settings{}, servertest.SimulatedPool(t, "a"))
		expired := servertest.GiveToken(t, r, "expired", `acl = "write"`+everythingBut(t, ""), func(t *wire.ACLToken) {
			past := time.Now().Add(-time.Minute)
			t.ExpirationTime = &past
		})
		deleted := servertest.GiveToken(t, r, "deleted", everythingBut(t, ""))
		known := needs()
		if _, err := attempt(t, e, "KVS.Get", known["KVS.Get"], deleted); err != nil {
			t.Errorf("before the token was deleted: got %v, want success", err)
		}
		if err := r.FSM.State().ACLTokenDelete(1100, &state.ACLTokenDeleteRequest{TokenIDs: []string{"accessor-deleted"}}); err != nil {
			t.Fatal(err)
		}
		for method, n := range known {
			enough := servertest.GiveToken(t, r, "enough-"+method, n.rules)
			others := servertest.GiveToken(t, r, "others-"+method, everythingBut(t, n.rules+" "+n.alternative))
			for name, token := range map[string]string{"no": "", "a wrong": "guessed", "an expired": expired, "a deleted": deleted, "every other": others} {
				for how, spell := range spellings {
					other := n
					other.req = respell(reflect.ValueOf(n.req), []string{"n1", "web", "old", "a", "q", "q-id", "new", givenSession}, spell).Interface().(wire.WithToken)
					refused, err := attempt(t, e, method, other, token)
					if mustRefuse := how == "as it is" || n.seen != nil && err == nil; mustRefuse && !refused {
						t.Errorf("%s with %s token, names in the form %q: got the error %v, want a refusal", method, name, how, err)
					}
				}
			}
			switch refused, err := attempt(t, e, method, n, enough); {
			case refused:
				t.Errorf("%s: refused with %v, want that %s permits it", method, err, n.rules)
			case (err != nil) != (n.fails != "") || !strings.Contains(fmt.Sprint(err), n.fails):
				t.Errorf("%s is permitted, and returns %v; its token in methods_test.go says fails: %q", method, err, n.fails)
			}
		}
	})
}

// A blocking query ends when its token loses the right, and not at the end of its wait.
func TestBlockingQueryLosesItsToken(t *testing.T) {
	for name, lose := range map[string]func(s *state.Store) error{
		"token deleted": func(s *state.Store) error {
			return s.ACLTokenDelete(2000, &state.ACLTokenDeleteRequest{TokenIDs: []string{"accessor-token deleted"}})
		},
		"policy changed": func(s *state.Store) error {
			return s.ACLPolicySet(2000, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: "policy changed", Name: "policy changed", Rules: `key "a" { policy = "deny" }`}}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, r := guarded(t, access.Settings{})
				token := servertest.GiveToken(t, r, name, `key "a" { policy = "read" }`)
				req := &wire.KeyRequest{Key: "a", QueryOptions: wire.QueryOptions{Token: token}}
				now := servertest.AnswerTo[wire.IndexedDirEntries](t, e, "KVS.Get", req)
				req.MinQueryIndex, req.MaxQueryTime = now.Index, time.Hour
				waits := servertest.Ask[wire.IndexedDirEntries](servertest.Context(t), e, "KVS.Get", req)
				select {
				case a := <-waits:
					t.Fatalf("the query does not wait: %+v", a)
				default:
				}
				if err := lose(r.FSM.State()); err != nil {
					t.Fatal(err)
				}
				if a := <-waits; !errors.Is(a.Err, wire.ErrPermissionDenied) && !errors.Is(a.Err, wire.ErrACLNotFound) {
					t.Errorf("the query ended with %v", a.Err)
				}
			})
		})
	}
}

// A registration must not take over what another token owns: a node by its ID, a service by its ID,
// or a check.
func TestRegistrationsStayWithinTheirToken(t *testing.T) {
	e, r := guarded(t, access.Settings{})
	const id = "11111111-2222-3333-4444-555555555555"
	admin := servertest.GiveToken(t, r, "admin", everythingBut(t, ""))
	for _, req := range []*wire.RegisterRequest{
		{Node: "victim", ID: id, Address: "10.0.0.5"},
		{Node: "n1", SkipNodeUpdate: true, Service: &wire.NodeService{ID: "db-1", Service: "db"}, Check: &wire.HealthCheck{CheckID: "db-check", ServiceID: "db-1"}},
	} {
		req.Token = admin
		servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", req)
	}
	thief := servertest.GiveToken(t, r, "thief", `service "mine" { policy = "write" } service "db" { policy = "read" } node "mine" { policy = "write" }`)
	for name, method := range map[string]struct {
		name string
		req  wire.WithToken
	}{
		"the ID of a node":                 {"Catalog.Register", &wire.RegisterRequest{Node: "victim", Address: "10.0.0.5", Service: &wire.NodeService{Service: "mine"}}},
		"a node with the ID of another":    {"Catalog.Register", &wire.RegisterRequest{Node: "mine", ID: id, Address: "10.0.0.6"}},
		"a service with the ID of another": {"Catalog.Register", &wire.RegisterRequest{Node: "n1", SkipNodeUpdate: true, Service: &wire.NodeService{ID: "db-1", Service: "mine"}}},
		"another instance of a service":    {"Catalog.Register", &wire.RegisterRequest{Node: "n1", SkipNodeUpdate: true, Service: &wire.NodeService{ID: "db-2", Service: "db"}}},
		"a check of another service":       {"Catalog.Register", &wire.RegisterRequest{Node: "n1", SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: "db-check", ServiceID: "db-1", Status: wire.HealthPassing}}},
		"the check of another in a service of its own": {"Catalog.Register", &wire.RegisterRequest{Node: "n1", SkipNodeUpdate: true,
			Service: &wire.NodeService{Service: "mine"}, Check: &wire.HealthCheck{CheckID: "db-check", ServiceID: "mine"}}},
		"a check of the node":      {"Catalog.Register", &wire.RegisterRequest{Node: "n1", SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: "x"}}},
		"a node that is not there": {"Catalog.Register", &wire.RegisterRequest{Node: "n9", Address: "10.0.0.6", SkipNodeUpdate: true, Service: &wire.NodeService{Service: "mine"}}},
		"a service by its removal": {"Catalog.Deregister", &wire.DeregisterRequest{Node: "n1", ServiceID: "db-1"}},
		"a check by its removal":   {"Catalog.Deregister", &wire.DeregisterRequest{Node: "n1", CheckID: "db-check"}},
	} {
		method.req.SetToken(thief)
		if err := e.Call(servertest.Context(t), method.name, method.req, nil); !errors.Is(err, wire.ErrPermissionDenied) {
			t.Errorf("%s: got %v, want a refusal", name, err)
		}
	}
	own := &wire.RegisterRequest{Node: "n1", Address: "10.0.0.9", NodeMeta: map[string]string{"rack": "n1"},
		Service: &wire.NodeService{Service: "mine"}, Check: &wire.HealthCheck{CheckID: "m", ServiceID: "mine"}}
	own.Token = thief
	servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", own)
}

// A recursive deletion needs the right for every key below the prefix, also for those that do not
// exist.
func TestDeleteTreeNeedsTheWholeTree(t *testing.T) {
	e, r := guarded(t, access.Settings{})
	for rules, allowed := range map[string]bool{
		`key_prefix "app/" { policy = "write" }`:                                         true,
		`key_prefix "app/" { policy = "write" } key "app/x" { policy = "read" }`:         false,
		`key_prefix "app/" { policy = "write" } key_prefix "app/y/" { policy = "deny" }`: false,
		`key "app/" { policy = "write" }`:                                                false,
		`key_prefix "app/z" { policy = "write" }`:                                        false,
	} {
		req := &wire.KVSRequest{Op: wire.KVDeleteTree, DirEnt: wire.DirEntry{Key: "app/"}}
		req.Token = servertest.GiveToken(t, r, rules, rules)
		if err := e.Call(servertest.Context(t), "KVS.Apply", req, nil); (err == nil) != allowed || errors.Is(err, wire.ErrPermissionDenied) == allowed {
			t.Errorf("%s: got %v, want the write to be allowed: %v", rules, err, allowed)
		}
	}
}

// A folder is listed if the caller may read a key in it. The name of the folder does not count.
func TestFoldersOfKeys(t *testing.T) {
	e, r := guarded(t, access.Settings{})
	for i, key := range []string{"d/hidden/x", "d/open/x", "d/open/y"} {
		if err := storeKey(r.FSM.State(), uint64(2000+i), wire.KVSet, &wire.DirEntry{Key: key}); err != nil {
			t.Fatal(err)
		}
	}
	for _, rules := range []string{
		`key "d/open/y" { policy = "read" }`,
		`key_prefix "d/" { policy = "read" } key "d/hidden/x" { policy = "deny" }`,
	} {
		req := &wire.KeyListRequest{Prefix: "d/", Seperator: "/", QueryOptions: wire.QueryOptions{Token: servertest.GiveToken(t, r, rules, rules)}}
		if got := servertest.AnswerTo[wire.IndexedKeyList](t, e, "KVS.ListKeys", req); len(got.Keys) != 1 || got.Keys[0] != "d/open/" || !got.ResultsFilteredByACLs {
			t.Errorf("%s: got %+v, want only d/open/, marked as filtered", rules, got)
		}
	}
}

// A prepared query runs with the rights of its own token, whose secret is not stored.
func TestQueriesWithTokens(t *testing.T) {
	e, r := guarded(t, access.Settings{})
	admin := servertest.GiveToken(t, r, "admin", everythingBut(t, "")+`acl = "write"`)
	reader := servertest.GiveToken(t, r, "reader", both)
	create := &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: wire.PreparedQuery{Name: "open", Token: reader, Service: wire.ServiceQuery{Service: "web"}}}
	create.Token = admin
	id := servertest.AnswerTo[string](t, e, "PreparedQuery.Apply", create)

	run := &wire.PreparedQueryExecuteRequest{QueryIDOrName: "open"} // without a token
	if got := servertest.AnswerTo[wire.PreparedQueryExecuteResponse](t, e, "PreparedQuery.Execute", run); len(got.Nodes) != 1 {
		t.Errorf("the query does not run with its own token: %+v", got)
	}
	_, stored := r.FSM.State().PreparedQuery(nil, id)
	if strings.Contains(fmt.Sprintf("%+v", stored), reader) {
		t.Errorf("the query is stored with the secret: %+v", stored)
	}
	get := &wire.PreparedQuerySpecificRequest{QueryID: id}
	for token, want := range map[string]string{
		admin: reader,
		servertest.GiveToken(t, r, "only acl", aclWrite):                        reader,
		servertest.GiveToken(t, r, "query", `query "open" { policy = "read" }`): wire.HiddenToken,
	} {
		get.Token = token
		if got := servertest.AnswerTo[wire.IndexedPreparedQueries](t, e, "PreparedQuery.Get", get); got.Queries[0].Token != want {
			t.Errorf("token %s sees %q", token, got.Queries[0].Token)
		}
	}
	for token, want := range map[string]int{servertest.GiveToken(t, r, "acl", aclWrite): 2, reader: 0} {
		list := &wire.DCSpecificRequest{QueryOptions: wire.QueryOptions{Token: token}}
		if got := servertest.AnswerTo[wire.IndexedPreparedQueries](t, e, "PreparedQuery.List", list); len(got.Queries) != want {
			t.Errorf("token %s sees %d queries, want %d", token, len(got.Queries), want)
		}
	}
	get.Token = reader
	if err := e.Call(servertest.Context(t), "PreparedQuery.Get", get, nil); !errors.Is(err, wire.ErrPermissionDenied) {
		t.Errorf("a token without query:read got the query: %v", err)
	}
	if err := r.FSM.State().ACLTokenDelete(3000, &state.ACLTokenDeleteRequest{TokenIDs: []string{"accessor-reader"}}); err != nil {
		t.Fatal(err)
	}
	if err := e.Call(servertest.Context(t), "PreparedQuery.Execute", run, nil); !errors.Is(err, wire.ErrACLNotFound) {
		t.Errorf("the query still runs with a deleted token: %v", err)
	}
}

// While a cluster may go back to Consul, a query has the secret of its token, as Consul needs it.
func TestQueryTokenForConsul(t *testing.T) {
	e, r := guarded(t, access.Settings{})
	w := r.FSM.State().Begin()
	w.PutConsulObject(900, state.KindFederation, "dc1", map[string]any{})
	w.Commit()
	reader := servertest.GiveToken(t, r, "reader", both)
	create := &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: wire.PreparedQuery{Name: "open", Token: reader, Service: wire.ServiceQuery{Service: "web"}}}
	create.Token = servertest.GiveToken(t, r, "admin", `acl = "write" query "open" { policy = "write" }`)
	id := servertest.AnswerTo[string](t, e, "PreparedQuery.Apply", create)
	if _, q := r.FSM.State().PreparedQuery(nil, id); q.StoredSecret() != reader || q.TokenAccessor != "" {
		t.Errorf("the query is stored as %+v", q)
	}
}

// Consul can restore a snapshot, so there, too, a query has the secret of its token. Callers see no more of it than before.
func TestQueryTokenInASnapshot(t *testing.T) {
	e, r := guarded(t, access.Settings{})
	reader := servertest.GiveToken(t, r, "reader", both)
	create := &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: wire.PreparedQuery{Name: "open", Token: reader, Service: wire.ServiceQuery{Service: "web"}}}
	create.Token = servertest.GiveToken(t, r, "writer", `query "open" { policy = "write" }`)
	id := servertest.AnswerTo[string](t, e, "PreparedQuery.Apply", create)
	replaceState(t, r)
	if _, q := r.FSM.State().PreparedQuery(nil, id); q.StoredSecret() != reader {
		t.Errorf("the snapshot has %+v", q)
	}
	get := &wire.PreparedQuerySpecificRequest{QueryID: id, QueryOptions: wire.QueryOptions{Token: create.Token}}
	if got := servertest.AnswerTo[wire.IndexedPreparedQueries](t, e, "PreparedQuery.Get", get); got.Queries[0].Token != wire.HiddenToken {
		t.Errorf("a caller without acl:write sees %q", got.Queries[0].Token)
	}
	if got := servertest.AnswerTo[wire.PreparedQueryExecuteResponse](t, e, "PreparedQuery.Execute", &wire.PreparedQueryExecuteRequest{QueryIDOrName: "open"}); len(got.Nodes) != 1 {
		t.Errorf("the query does not run with its own token: %+v", got)
	}
}

// The rights of a caller cost little beside the read itself.
func BenchmarkKeyWithToken(b *testing.B) {
	e, r := guarded(b, access.Settings{})
	plain, _ := servertest.Alone(b)
	servertest.Set(b, plain, "a", "1")
	for name, c := range map[string]struct {
		e     *server.Methods
		token string
	}{
		"off": {plain, ""},
		"on":  {e, servertest.GiveToken(b, r, "t", `key_prefix "" { policy = "read" }`)},
	} {
		b.Run(name, func(b *testing.B) {
			req := &wire.KeyRequest{Key: "a", QueryOptions: wire.QueryOptions{Token: c.token}}
			for b.Loop() {
				var reply wire.IndexedDirEntries
				if err := c.e.Call(b.Context(), "KVS.Get", req, &reply); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// In report mode nothing is refused, not even with a token that does not exist. The report says who
// would be refused what.
func TestReportMode(t *testing.T) {
	report := &acl.Report{}
	e, r := guarded(t, access.Settings{Report: report})
	report.Start()
	get := &wire.KeyRequest{Key: "a"}
	get.From = "10.0.0.7"
	servertest.AnswerTo[wire.IndexedDirEntries](t, e, "KVS.Get", get)
	get.From = ""
	servertest.AnswerTo[wire.IndexedDirEntries](t, e, "KVS.Get", get)
	get.Token = "made up"
	servertest.AnswerTo[wire.IndexedDirEntries](t, e, "KVS.Get", get)
	if err := e.Call(servertest.Context(t), "ACL.Report", &wire.ACLReportRequest{LocalOnly: true}, nil); !errors.Is(err, wire.ErrPermissionDenied) {
		t.Errorf("everybody may read the report: %v", err)
	}
	ask := &wire.ACLReportRequest{LocalOnly: true}
	ask.Token = servertest.GiveToken(t, r, "admin", `acl = "read"`)
	var keys []wire.ACLUse // of a program, of this agent itself, and with an unknown token
	for _, u := range servertest.AnswerTo[wire.ACLReportReply](t, e, "ACL.Report", ask).Uses {
		if u.Resource == "key" {
			keys = append(keys, u)
		}
	}
	if len(keys) != 3 || keys[0].Allowed || keys[0].From+keys[1].From+keys[2].From != "10.0.0.7agent aagent a" {
		t.Errorf("the report has %+v", keys)
	}
	report.Stop()
	if err := e.Call(servertest.Context(t), "KVS.Get", get, nil); !errors.Is(err, wire.ErrACLNotFound) {
		t.Errorf("after report mode: %v", err)
	}
}

// A server with 10,000 tokens and 1,000 policies. Each token has ten of the policies.
func BenchmarkFirstDecision(b *testing.B) {
	const policies, tokens = 1000, 10_000
	e, r := guarded(b, access.Settings{})
	s := r.FSM.State()
	before := expect.LiveHeap(b)
	for i := range policies {
		p := &wire.ACLPolicy{ID: fmt.Sprint(i), Name: fmt.Sprint(i), Rules: fmt.Sprintf(`key_prefix "app-%d/" { policy = "write" } service "app-%d" { policy = "write" }`, i, i)}
		if err := s.ACLPolicySet(uint64(1000+i), &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{p}}); err != nil {
			b.Fatal(err)
		}
	}
	for i := range tokens {
		t := &wire.ACLToken{AccessorID: fmt.Sprint(i), SecretID: fmt.Sprint("secret-", i)}
		for k := range 10 {
			t.Policies = append(t.Policies, wire.ACLLink{ID: fmt.Sprint((i + 97*k) % policies)})
		}
		if err := s.ACLTokenSet(uint64(3000+i), &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{t}}); err != nil {
			b.Fatal(err)
		}
	}
	stored := expect.LiveHeap(b)
	i := 0
	for b.Loop() {
		if _, err := e.Access.Authorize(b.Context(), fmt.Sprint("secret-", i%tokens)); err != nil {
			b.Fatal(err)
		}
		i++
	}
	b.ReportMetric(float64(stored-before)/(1<<20), "MiB-stored")
	b.ReportMetric(float64(expect.LiveHeap(b)-stored)/float64(min(i, tokens)), "B/kept-token")
	runtime.KeepAlive(e)
	runtime.KeepAlive(r)
}

// 5,000 tokens with 2,000 rules each: all have the same policy, or each has 20 of 200 policies.
func BenchmarkManyRules(b *testing.B) {
	const tokens, rules = 5000, 2000
	for name, c := range map[string]struct{ policies, each int }{"same": {1, 1}, "different": {200, 20}} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				e, r := guarded(b, access.Settings{})
				s := r.FSM.State()
				for i := range c.policies {
					var text strings.Builder
					for k := range rules / c.each {
						fmt.Fprintf(&text, "service \"team-%d-app-%d\" { policy = \"write\" }\n", i, k)
					}
					if err := s.ACLPolicySet(uint64(1000+i), &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: fmt.Sprint(i), Name: fmt.Sprint(i), Rules: text.String()}}}); err != nil {
						b.Fatal(err)
					}
				}
				for i := range tokens {
					t := &wire.ACLToken{AccessorID: fmt.Sprint(i), SecretID: fmt.Sprint("secret-", i)}
					for _, id := range rand.New(rand.NewPCG(1, uint64(i))).Perm(c.policies)[:c.each] {
						t.Policies = append(t.Policies, wire.ACLLink{ID: fmt.Sprint(id)})
					}
					if err := s.ACLTokenSet(uint64(3000+i), &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{t}}); err != nil {
						b.Fatal(err)
					}
				}
				stored := expect.LiveHeap(b)
				b.StartTimer()
				begun := time.Now()
				for i := range tokens {
					if _, err := e.Access.Authorize(b.Context(), fmt.Sprint("secret-", i)); err != nil {
						b.Fatal(err)
					}
				}
				b.ReportMetric(float64(time.Since(begun).Microseconds())/tokens, "µs/decision")
				b.StopTimer()
				b.ReportMetric(float64(expect.LiveHeap(b)-stored)/(1<<20), "MiB-kept")
				runtime.KeepAlive(e)
				runtime.KeepAlive(r)
				b.StartTimer()
			}
		})
	}
}

// A question about a node that does not exist must not reveal the names of others.
func TestNodesBelowWithTokens(t *testing.T) {
	e, r := guarded(t, access.Settings{})
	register := &wire.RegisterRequest{Node: "a.example", Address: "10.0.0.1"}
	register.Token = servertest.GiveToken(t, r, "writer", `node_prefix "" { policy = "write" }`)
	servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", register)
	for rules, want := range map[string]int{`node "a.example" { policy = "read" }`: 1, nodeRead: 0} {
		req := &wire.NodeSpecificRequest{Node: "example"}
		req.Token = servertest.GiveToken(t, r, rules, rules)
		if got := servertest.AnswerTo[wire.IndexedNodeServices](t, e, "Catalog.NodeServices", req); len(got.Below) != want {
			t.Errorf("with %s: %q", rules, got.Below)
		}
	}
}

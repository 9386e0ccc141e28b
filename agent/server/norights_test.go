package server_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// spellings are other ways to write a name. The first ones mean the same object to the catalog, and the others do not.
var spellings = map[string]func(string) string{
	"as it is":     func(s string) string { return s },
	"upper case":   strings.ToUpper,
	"Kelvin signs": func(s string) string { return strings.ReplaceAll(s, "k", "\u212a") },

	"long s":           func(s string) string { return strings.ReplaceAll(s, "s", "\u017f") },
	"spaces":           func(s string) string { return " " + s + " " },
	"combined accents": func(s string) string { return strings.ReplaceAll(s, "é", "e\u0301") },
	"nothing":          func(string) string { return "" },
}

// respell returns a copy of v in which the strings that are in names are written in another way.
func respell(v reflect.Value, names []string, spell func(string) string) reflect.Value {
	out := reflect.New(v.Type()).Elem()
	out.Set(v)
	switch v.Kind() {
	case reflect.String:
		if slices.Contains(names, v.String()) {
			out.SetString(spell(v.String()))
		}
	case reflect.Pointer:
		if !v.IsNil() {
			out.Set(reflect.New(v.Type().Elem()))
			out.Elem().Set(respell(v.Elem(), names, spell))
		}
	case reflect.Slice:
		if !v.IsNil() {
			out.Set(reflect.MakeSlice(v.Type(), v.Len(), v.Len()))
			for i := range v.Len() {
				out.Index(i).Set(respell(v.Index(i), names, spell))
			}
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if out.Field(i).CanSet() {
				out.Field(i).Set(respell(v.Field(i), names, spell))
			}
		}
	}
	return out
}

// weakRules permit one small thing each.
var weakRules = []string{`key "mine" { policy = "write" }`, `service "mine" { policy = "write" }`, `node "mine" { policy = "write" }`, `session "mine" { policy = "write" }`}

// Whatever a caller without rights asks for, and however the names are written, nothing changes, and the log does not
// grow. Callers who may do one small thing change nothing else. These are CVE-2026-115804 and CVE-2026-87090 of Consul,
// for all methods.
func TestCallersWithoutRightsChangeNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := guarded(t, access.Settings{})
		const nodeID = "11111111-2222-3333-4444-555555555555"
		admin := servertest.GiveToken(t, r, "admin", everythingBut(t, ""))
		change := func(method string, req wire.WithToken) string {
			t.Helper()
			req.SetToken(admin)
			var id string
			var reply any
			if method != "Catalog.Register" {
				reply = &id
			}
			if err := e.Call(servertest.Context(t), method, req, reply); err != nil {
				t.Fatalf("%s: got %v, want no error", method, err)
			}
			return id
		}
		change("Catalog.Register", &wire.RegisterRequest{Node: "knecht", ID: nodeID, Address: "10.0.0.5",
			Service: &wire.NodeService{ID: "kiosk", Service: "café"}, Checks: []*wire.HealthCheck{{CheckID: "disk"}, {CheckID: "tasks", ServiceID: "kiosk"}, {CheckID: wire.SerfHealth}}})
		session := change("Session.Apply", &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "knecht"}})
		named := change("PreparedQuery.Apply", &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: wire.PreparedQuery{Name: "kiosks", Service: wire.ServiceQuery{Service: "café"}}})
		unnamed := change("PreparedQuery.Apply", &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: wire.PreparedQuery{Session: session, Service: wire.ServiceQuery{Service: "café"}}})
		names := []string{"knecht", nodeID, "kiosk", "café", "disk", "tasks", wire.SerfHealth, session, named, unnamed, "kiosks", "n1", "web", "old", "a"}

		type attack struct {
			method string
			req    wire.WithToken
		}
		var attacks []attack
		for method, n := range needs() {
			attacks = append(attacks, attack{method, n.req})
		}
		mine := &wire.NodeService{ID: "kiosk", Service: "mine"}
		for _, req := range []*wire.RegisterRequest{
			{Node: "knecht", SkipNodeUpdate: true, Service: mine},
			{Node: "knecht", SkipNodeUpdate: true, Service: &wire.NodeService{Service: "mine"}, Check: &wire.HealthCheck{CheckID: "tasks", ServiceID: "mine"}},
			{Node: "knecht", SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: "tasks", ServiceID: "kiosk", Status: wire.HealthCritical}},
			{Node: "knecht", SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: wire.SerfHealth, Status: wire.HealthCritical}},
			{Node: "mine", ID: nodeID, Address: "10.0.0.6"},
			{Node: "mine", ID: nodeID, Address: "10.0.0.6", SkipNodeUpdate: true},
			{Node: "knecht", Address: "10.0.0.6"},
		} {
			attacks = append(attacks, attack{"Catalog.Register", req})
		}
		for _, req := range []*wire.DeregisterRequest{
			{Node: "knecht"}, {Node: "knecht", ServiceID: "kiosk"}, {Node: "knecht", CheckID: "disk"}, {Node: "knecht", CheckID: "tasks"}, {Node: "knecht", CheckID: wire.SerfHealth},
			{Node: "not there"}, {Node: "knecht", ServiceID: "not there"}, {Node: "knecht", CheckID: "not there"},
		} {
			attacks = append(attacks, attack{"Catalog.Deregister", req})
		}
		for _, id := range []string{session, "99999999-2222-3333-4444-555555555555"} {
			attacks = append(attacks, attack{"Session.Apply", &wire.SessionRequest{Op: wire.SessionDestroy, Session: wire.Session{ID: id}}},
				attack{"Session.Renew", &wire.SessionSpecificRequest{SessionID: id}})
		}
		for _, id := range []string{named, unnamed, "99999999-2222-3333-4444-555555555555"} {
			attacks = append(attacks, attack{"PreparedQuery.Apply", &wire.PreparedQueryRequest{Op: wire.QueryDelete, Query: wire.PreparedQuery{ID: id}}})
		}
		attacks = append(attacks, attack{"PreparedQuery.Apply", &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: wire.PreparedQuery{Session: session, Service: wire.ServiceQuery{Service: "café"}}}})
		for _, op := range []wire.KVOp{wire.KVSet, wire.KVDelete, wire.KVDeleteTree, wire.KVDeleteCAS, wire.KVCAS, wire.KVLock, wire.KVUnlock} {
			attacks = append(attacks, attack{"KVS.Apply", &wire.KVSRequest{Op: op, DirEnt: wire.DirEntry{Key: "a", Session: session}}})
		}
		for _, op := range transactions(nodeID, session) {
			attacks = append(attacks, attack{"Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{op}}},
				attack{"Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{op, {KV: &wire.TxnKVOp{Verb: wire.KVGetTree}}}}})
		}

		victims, duties := ofOthers(r.FSM.State()), len(r.Sessions)+len(r.Coordinates)
		tokens := []string{""}
		for _, rules := range weakRules {
			tokens = append(tokens, servertest.GiveToken(t, r, rules, rules))
		}
		for _, a := range attacks {
			for how, spell := range spellings {
				for i, token := range tokens {
					req := respell(reflect.ValueOf(a.req), names, spell).Interface().(wire.WithToken)
					req.SetToken(token)
					before := r.Applies
					err := func() (err error) {
						defer func() { // this server has no gossip pool
							if p := recover(); p != nil {
								t.Errorf("%s gets as far as a part that this server does not have: %v", a.method, p)
							}
						}()
						return e.Call(servertest.Context(t), a.method, req, nil)
					}()
					synctest.Wait()
					changes := r.Applies > before || len(r.Sessions)+len(r.Coordinates) > duties
					if changes && (token == "" || !maps.Equal(ofOthers(r.FSM.State()), victims)) {
						t.Fatalf("%s, names in the form %q, token %d: a change, with the answer %v, by %s", a.method, how, i, err, asJSON(req))
					}
				}
			}
		}
	})
}

// ofOthers returns the index of each object in the state, without those that have to do with something called mine.
func ofOthers(s *state.Store) map[string]uint64 {
	snap, all := s.Snapshot(), map[string]uint64{}
	defer snap.Close()
	add := func(kind, name, id string, at uint64) {
		if name != "mine" {
			all[kind+" "+name+" "+id] = at
		}
	}
	for n := range snap.Nodes() {
		add("node", n.Node, n.ID, n.ModifyIndex)
	}
	for instance := range snap.Services() {
		node, svc := instance.Node, instance.Service
		if node != "mine" {
			add("service", svc.Service, node+" "+svc.ID, svc.ModifyIndex)
		}
	}
	for c := range snap.Checks() {
		if c.Node != "mine" {
			add("check", c.ServiceName, c.Node+" "+c.CheckID, c.ModifyIndex)
		}
	}
	for e := range snap.Entries() {
		add("key", e.Key, "", e.ModifyIndex)
	}
	for s := range snap.Sessions() {
		add("session", s.Node, s.ID, s.ModifyIndex)
	}
	for q := range snap.PreparedQueries() {
		add("query", q.Name, q.ID, q.ModifyIndex)
	}
	return all
}

func asJSON(v any) string {
	b, _ := json.Marshal(v)
	return string(b)
}

// transactions has operations of all kinds about the objects of TestCallersWithoutRightsChangeNothing.
func transactions(nodeID, session string) (ops []*wire.TxnOp) {
	for _, verb := range []string{wire.VerbGet, wire.VerbSet, wire.VerbCAS, wire.VerbDelete, wire.VerbDeleteCAS} {
		for _, n := range []wire.Node{{Node: "knecht", Address: "10.0.0.6"}, {Node: "mine", ID: nodeID, Address: "10.0.0.6"}, {ID: nodeID}, {Node: "not there", Address: "10.0.0.6"}} {
			ops = append(ops, &wire.TxnOp{Node: &wire.TxnNodeOp{Verb: verb, Node: n}})
		}
		for _, s := range []wire.NodeService{{ID: "kiosk"}, {ID: "kiosk", Service: "mine"}, {Service: "café"}, {ID: "not there"}} {
			ops = append(ops, &wire.TxnOp{Service: &wire.TxnServiceOp{Verb: verb, Node: "knecht", Service: s}})
		}
		for _, id := range []string{"disk", "tasks", wire.SerfHealth, "not there"} {
			ops = append(ops, &wire.TxnOp{Check: &wire.TxnCheckOp{Verb: verb, Check: wire.HealthCheck{Node: "knecht", CheckID: id, Status: wire.HealthCritical}}})
		}
	}
	for _, verb := range []wire.KVOp{wire.KVSet, wire.KVDelete, wire.KVDeleteTree, wire.KVDeleteCAS, wire.KVCAS, wire.KVLock, wire.KVUnlock, wire.KVGet, wire.KVGetTree, wire.KVCheckIndex, wire.KVCheckNotExists, "unknown"} {
		ops = append(ops, &wire.TxnOp{KV: &wire.TxnKVOp{Verb: verb, DirEnt: wire.DirEntry{Key: "a", Session: session}}})
	}
	for _, id := range []string{session, "99999999-2222-3333-4444-555555555555"} {
		ops = append(ops, &wire.TxnOp{Session: &wire.TxnSessionOp{Verb: wire.VerbDelete, Session: wire.Session{ID: id}}})
	}
	return ops
}

// Between the decision about a caller and his write, nobody else can register what the caller names: it would be his.
func TestDecisionsHoldUntilTheWrite(t *testing.T) {
	for name, attack := range map[string]struct {
		method string
		req    wire.WithToken
	}{
		"a service": {"Catalog.Register", &wire.RegisterRequest{Node: "n1", SkipNodeUpdate: true, Service: &wire.NodeService{ID: "new", Service: "mine"}}},
		"a check":   {"Catalog.Register", &wire.RegisterRequest{Node: "n1", SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: "c", ServiceID: "new", Status: wire.HealthCritical}}},
		"a transaction": {"Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{
			{Service: &wire.TxnServiceOp{Verb: wire.VerbSet, Node: "n1", Service: wire.NodeService{Service: "mine"}}},
			{Service: &wire.TxnServiceOp{Verb: wire.VerbDelete, Node: "N1", Service: wire.NodeService{ID: "new"}}},
		}}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, r := guarded(t, access.Settings{})
				victim := &wire.RegisterRequest{Node: "n1", SkipNodeUpdate: true, Service: &wire.NodeService{ID: "new", Service: "db"}}
				victim.Token = servertest.GiveToken(t, r, "admin", everythingBut(t, ""))
				registered := make(chan error, 1)
				r.BeforeApply = func() {
					r.Locked(func() { r.BeforeApply = nil })
					go func() { registered <- e.Call(servertest.Context(t), "Catalog.Register", victim, nil) }()
					synctest.Wait()
				}
				attack.req.SetToken(servertest.GiveToken(t, r, "weak", `service "mine" { policy = "write" }`))
				_ = e.Call(servertest.Context(t), attack.method, attack.req, nil) // it may fail
				if err := <-registered; err != nil {
					t.Fatal(err)
				}
				s := r.FSM.State()
				if found := s.ServicesWithID("n1", "new"); len(found) != 1 || found[0].Service != "db" || len(s.ChecksWithID("n1", "c")) > 0 {
					t.Errorf("the victim has the services %+v and the checks %+v", found, s.ChecksWithID("n1", "c"))
				}
			})
		})
	}
}

// Whether something exists that a caller may not see makes no difference to any answer: not to its index, its metadata or
// its error. Otherwise he could spell out the names of all keys, letter by letter.
func TestAnswersTellNothingAboutWhatIsHidden(t *testing.T) {
	e, r := guarded(t, access.Settings{})
	for i := range 5 { // so that indexes differ
		if err := storeKey(r.FSM.State(), uint64(5000+i), wire.KVSet, &wire.DirEntry{Key: fmt.Sprint("x", i)}); err != nil {
			t.Fatal(err)
		}
	}
	known := needs()
	asks := map[string][]wire.WithToken{
		"KVS.List": {&wire.KeyRequest{Key: "a"}}, "KVS.ListKeys": {&wire.KeyListRequest{Prefix: "a"}},
		"Session.Get": {&wire.SessionSpecificRequest{SessionID: givenSession}}, "Coordinate.Node": {&wire.NodeSpecificRequest{Node: "n1"}},
		"Catalog.Deregister":    {&wire.DeregisterRequest{Node: "n1", ServiceID: "web"}, &wire.DeregisterRequest{Node: "n1", CheckID: "disk"}},
		"Session.Apply":         {&wire.SessionRequest{Op: wire.SessionDestroy, Session: wire.Session{ID: givenSession}}},
		"PreparedQuery.Apply":   {&wire.PreparedQueryRequest{Op: wire.QueryDelete, Query: wire.PreparedQuery{ID: "q"}}},
		"PreparedQuery.Execute": {&wire.PreparedQueryExecuteRequest{QueryIDOrName: "q"}}, "PreparedQuery.Explain": {&wire.PreparedQueryExecuteRequest{QueryIDOrName: "q"}},
		"Catalog.Register": {
			&wire.RegisterRequest{Node: "n1", SkipNodeUpdate: true, Service: &wire.NodeService{Service: "x"}},
			&wire.RegisterRequest{Node: "n1", Address: "10.0.0.9", Service: &wire.NodeService{Service: "x"}},
			&wire.RegisterRequest{Node: "n1", SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: "disk"}},
		},
	}
	for _, method := range []string{"Internal.NodeInfo", "Catalog.ServiceNodes", "Catalog.NodeServices", "Catalog.NodeServiceList", "Catalog.AddressOwners", "Health.NodeChecks",
		"Health.ServiceChecks", "Health.ServiceNodes", "Session.NodeSessions", "KVS.Get"} {
		asks[method] = append(asks[method], known[method].req)
	}
	const nodeID = "11111111-2222-3333-4444-555555555555"
	if err := storeRegistration(r.FSM.State(), 6000, &wire.RegisterRequest{Node: "n2", ID: nodeID, Address: "10.0.0.2"}); err != nil {
		t.Fatal(err)
	}
	for _, op := range transactions(nodeID, givenSession) {
		respelled := respell(reflect.ValueOf(op), []string{"knecht"}, func(string) string { return "n1" }).Interface().(*wire.TxnOp)
		respelled = respell(reflect.ValueOf(respelled), []string{"kiosk"}, func(string) string { return "web" }).Interface().(*wire.TxnOp)
		asks["Txn.Apply"] = append(asks["Txn.Apply"], &wire.TxnRequest{Ops: []*wire.TxnOp{respelled}})
		asks["Txn.Read"] = append(asks["Txn.Read"], &wire.TxnReadRequest{Ops: []*wire.TxnOp{respelled}})
	}
	names := []string{"a", "n1", "web", "disk", "q", "10.0.0.9", givenSession, nodeID}
	answer := func(method, token string, req wire.WithToken) string {
		req.SetToken(token)
		var reply any = new(wire.TxnReadResponse)
		if n, ok := known[method]; ok && n.seen != nil {
			reply, _ = n.seen()
		} else if method == "KVS.Get" {
			reply = new(wire.IndexedDirEntries)
		} else {
			reply = nil
		}
		err := e.Call(servertest.Context(t), method, req, reply)
		return fmt.Sprint(asJSON(reply), err)
	}
	for _, rules := range []string{"", `key "mine" { policy = "read" }`, `node "mine" { policy = "read" }`, `service "mine" { policy = "read" }`} {
		token := ""
		if rules != "" {
			token = servertest.GiveToken(t, r, rules, rules)
		}
		for method, reqs := range asks {
			for _, req := range reqs {
				for _, name := range names {
					other := strings.Repeat("☃", len(name))
					switch name {
					case "10.0.0.9":
						other = "10.7.7.7"
					case nodeID:
						other = "77777777-2222-3333-4444-555555555555"
					}
					missing := respell(reflect.ValueOf(req), []string{name}, func(string) string { return other }).Interface().(wire.WithToken)
					hidden := answer(method, token, req)
					if got := strings.ReplaceAll(answer(method, token, missing), other, name); got != hidden {
						t.Errorf("%s with the rights %q tells whether %q exists, by %s\n%s\n%s", method, rules, name, asJSON(req), hidden, got)
					}
				}
			}
		}
	}
}

// What a caller without rights costs does not depend on how much the cluster stores.
func TestCallersWithoutRightsCostLittle(t *testing.T) {
	e, r := guarded(t, access.Settings{})
	calls := map[string]wire.WithToken{}
	for method, n := range needs() {
		if n.seen != nil {
			calls[method] = n.req
		}
	}
	delete(calls, "PreparedQuery.ExecuteRemote") // only servers call it, each for a query
	trees := make([]*wire.TxnOp, 128)
	for i := range trees {
		trees[i] = &wire.TxnOp{KV: &wire.TxnKVOp{Verb: wire.KVGetTree}}
	}
	calls["Txn.Read"] = &wire.TxnReadRequest{Ops: trees}
	calls["Txn.Apply"] = &wire.TxnRequest{Ops: trees}
	// The first call of a method fills pools and caches. Make it before the data is stored, so that no cache can hide the cost of the data.
	for method, req := range calls {
		_ = e.Call(servertest.Context(t), method, req, nil)
	}
	s := r.FSM.State()
	for i := range uint64(20_000) {
		if err := storeKey(s, 2000+i, wire.KVSet, &wire.DirEntry{Key: fmt.Sprintf("key/%d", i), Value: []byte("v")}); err != nil {
			t.Fatal(err)
		}
	}
	for i := range uint64(1000) {
		req := &wire.RegisterRequest{Node: fmt.Sprintf("n%d", i), Address: "10.0.0.1", Service: &wire.NodeService{Service: "web"}, Check: &wire.HealthCheck{CheckID: "c", ServiceID: "web", Status: wire.HealthPassing}}
		if err := storeRegistration(s, 30_000+i, req); err != nil {
			t.Fatal(err)
		}
	}
	for _, method := range slices.Sorted(maps.Keys(calls)) {
		allocated := expect.Allocated(t, func() { _ = e.Call(servertest.Context(t), method, calls[method], nil) })
		if allocated > 64<<10 {
			t.Errorf("%s allocates %d KiB for a caller who may see nothing", method, allocated>>10)
		}
	}
}

// A transaction may list each key, but not the same keys over and over. That holds for everybody.
func TestTransactionsThatListTooMuch(t *testing.T) {
	e, r := servertest.Alone(t)
	s := r.FSM.State()
	for i := range uint64(2000) {
		if err := storeKey(s, 2000+i, wire.KVSet, &wire.DirEntry{Key: fmt.Sprintf("key/%d", i)}); err != nil {
			t.Fatal(err)
		}
	}
	trees := func(n int) []*wire.TxnOp {
		ops := []*wire.TxnOp{{KV: &wire.TxnKVOp{Verb: wire.KVGet, DirEnt: wire.DirEntry{Key: "key/1"}}}}
		for range n {
			ops = append(ops, &wire.TxnOp{KV: &wire.TxnKVOp{Verb: wire.KVGetTree, DirEnt: wire.DirEntry{Key: "key/"}}})
		}
		return ops
	}
	write := &wire.TxnOp{KV: &wire.TxnKVOp{Verb: wire.KVSet, DirEnt: wire.DirEntry{Key: "new"}}}
	for n, fails := range map[int]bool{1: false, 33: false, 34: true, 127: true} {
		read := servertest.AnswerTo[wire.TxnReadResponse](t, e, "Txn.Read", &wire.TxnReadRequest{Ops: trees(n)})
		var applies int
		r.Locked(func() { applies = r.Applies })
		written := servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", &wire.TxnRequest{Ops: append(trees(min(n, 126)), write)})
		r.Locked(func() { applies = r.Applies - applies })
		for _, got := range []wire.TxnResponse{read.TxnResponse, written} {
			if (len(got.Errors) == 1) != fails || fails && got.Errors[0].OpIndex != 34 || !fails && len(got.Results) < 2000*n {
				t.Errorf("%d lists of 2000 keys: %d results, %+v", n, len(got.Results), got.Errors)
			}
		}
		if (applies == 0) != fails {
			t.Errorf("%d lists of 2000 keys: %d log entries", n, applies)
		}
	}
}

// With acl.enable_key_list_policy, lists of keys need the level list for their prefix, also in a transaction.
func TestKeyListPolicy(t *testing.T) {
	e, r := guarded(t, access.Settings{ListKeys: true})
	tree := []*wire.TxnOp{{KV: &wire.TxnKVOp{Verb: wire.KVGetTree, DirEnt: wire.DirEntry{Key: "a"}}}}
	for rules, permitted := range map[string]bool{`key_prefix "a" { policy = "read" }`: false, `key_prefix "a" { policy = "list" }`: true} {
		token := servertest.GiveToken(t, r, rules, rules)
		options := wire.QueryOptions{Token: token}
		for method, req := range map[string]any{"KVS.List": &wire.KeyRequest{Key: "a", QueryOptions: options}, "KVS.ListKeys": &wire.KeyListRequest{Prefix: "a", QueryOptions: options}} {
			if err := e.Call(servertest.Context(t), method, req, nil); (err == nil) != permitted || errors.Is(err, wire.ErrPermissionDenied) == permitted {
				t.Errorf("%s with %s: %v", method, rules, err)
			}
		}
		read := servertest.AnswerTo[wire.TxnReadResponse](t, e, "Txn.Read", &wire.TxnReadRequest{Ops: tree, QueryOptions: options})
		write := servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", &wire.TxnRequest{Ops: tree, WriteRequest: wire.WriteRequest{Token: token}})
		for _, got := range []wire.TxnResponse{read.TxnResponse, write} {
			if (len(got.Errors) == 0) != permitted || (len(got.Results) == 1) != permitted {
				t.Errorf("a transaction with %s: %+v", rules, got)
			}
		}
	}
}

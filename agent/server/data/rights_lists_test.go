package data

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

func askerWith(t *testing.T, s *state.Store, policy string) *call.Asker {
	t.Helper()
	rules, err := acl.Parse(policy)
	if err != nil {
		t.Fatal(err)
	}
	return &call.Asker{Caller: acl.NewCaller("", acl.Merge(acl.Deny, rules)), State: s}
}

func TestServicesAreThoseOfReadableInstances(t *testing.T) {
	t.Parallel()
	s := state.New()
	for i, r := range []struct{ node, service, tag string }{{"a", "web", "x"}, {"b", "web", "x"}, {"b", "db", "y"}, {"c", "db", "z"}} {
		if err := s.Write(func(w *state.Write) error {
			return w.EnsureRegistration(uint64(i+1), &wire.RegisterRequest{
				Node: r.node, NodeMeta: map[string]string{"is": r.node}, Service: &wire.NodeService{Service: r.service, Tags: []string{r.tag}},
			})
		}); err != nil {
			t.Fatal(err)
		}
	}
	const all = `node_prefix "" { policy = "read" } service_prefix "" { policy = "read" } `
	type services = map[string][]string
	for _, test := range []struct {
		denied, nodeMeta, filter string
		want                     services
		flagged                  bool
	}{
		{`node "other"`, "", "", services{"web": {"x"}, "db": {"y", "z"}}, false},
		{`node "a"`, "", "", services{"web": {"x"}, "db": {"y", "z"}}, false},
		{`node "c"`, "", "", services{"web": {"x"}, "db": {"y"}}, true},
		{`service "db"`, "", "", services{"web": {"x"}}, true},
		{`node "a"`, "b", "", services{"web": {"x"}, "db": {"y"}}, false},
		{`node "a"`, "a", "", services{}, false}, // "web" would reveal the metadata of the hidden node
		{`node "other"`, "", "Node != c", services{"web": {"x"}, "db": {"y"}}, false},
		{`node "b"`, "", "Node != c", services{"web": {"x"}}, true},
		{`service "db"`, "", "x in ServiceTags", services{"web": {"x"}}, true},
		{`node "a"`, "", "x in ServiceTags and Node == b", services{"web": {"x"}}, true},
		{`node "other"`, "", "x in ServiceTags and Node == b", services{"web": {"x"}}, false},
		{`service "db"`, "b", "Node != c", services{"web": {"x"}}, false},
	} {
		req := &wire.DCSpecificRequest{Filter: test.filter}
		if test.nodeMeta != "" {
			req.NodeMetaFilters = map[string]string{"is": test.nodeMeta}
		}
		var got wire.IndexedServices
		_, err := new(API).listServices(askerWith(t, s, all+test.denied+`{ policy = "deny" }`), s, nil, req, &got)
		if err != nil || !reflect.DeepEqual(got.Services, test.want) || got.ResultsFilteredByACLs != test.flagged {
			t.Errorf("%+v: %v, flagged %t, %v", test, got.Services, got.ResultsFilteredByACLs, err)
		}
	}
}

// Report mode must record every node, or a policy that is suggested from its records would hide some instances.
func TestReportModeSeesEveryNodeOfAListOfServices(t *testing.T) {
	t.Parallel()
	s, nodes := state.New(), []string{"a", "b", "c"}
	for i, node := range nodes {
		if err := s.Write(func(w *state.Write) error {
			return w.EnsureRegistration(uint64(i+1), &wire.RegisterRequest{Node: node, Service: &wire.NodeService{Service: "web"}})
		}); err != nil {
			t.Fatal(err)
		}
	}
	a := askerWith(t, s, "")
	var recorded []string
	a.Observe = func(_ *acl.Caller, p acl.Permission, _ bool) {
		if p.Resource == acl.Node {
			recorded = append(recorded, p.Name)
		}
	}
	if _, err := new(API).listServices(a, s, nil, &wire.DCSpecificRequest{}, &wire.IndexedServices{}); err != nil || !slices.Equal(recorded, nodes) {
		t.Errorf("recorded %v, %v", recorded, err)
	}
}

// A folder is listed if the caller may read one of its keys, and the reply is flagged if any key is hidden, wherever that key is.
func TestFoldersAreThoseOfReadableKeys(t *testing.T) {
	t.Parallel()
	s := state.New()
	for i := range 200 {
		if err := s.Write(func(w *state.Write) error {
			_, err := w.KVS(uint64(i+1), wire.KVSet, &wire.DirEntry{Key: fmt.Sprintf("%c/%d", 'a'+i/100, i%100)})
			return err
		}); err != nil {
			t.Fatal(err)
		}
	}
	const all = `key_prefix "" { policy = "read" } `
	for _, test := range []struct {
		policy  string
		want    []string
		flagged bool
	}{
		{all, []string{"a/", "b/"}, false},
		{all + `key "a/other" { policy = "deny" }`, []string{"a/", "b/"}, false},
		{all + `key "a/57" { policy = "deny" }`, []string{"a/", "b/"}, true},
		{all + `key_prefix "a/" { policy = "deny" }`, []string{"b/"}, true},
		{`key "b/99" { policy = "read" }`, []string{"b/"}, true},
		{`key_prefix "a/other" { policy = "read" } key_prefix "b/5" { policy = "read" }`, []string{"b/"}, true},
	} {
		var got wire.IndexedKeyList
		idx, err := new(API).kvsListKeys(askerWith(t, s, test.policy), s, nil, &wire.KeyListRequest{Seperator: "/"}, &got)
		if err != nil || idx != 200 || !slices.Equal(got.Keys, test.want) || got.ResultsFilteredByACLs != test.flagged {
			t.Errorf("%+v: %v at %d, flagged %t, %v", test, got.Keys, idx, got.ResultsFilteredByACLs, err)
		}
	}
}

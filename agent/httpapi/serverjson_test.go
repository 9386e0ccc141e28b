package httpapi

import (
	"context"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"

	"lictor/agent/httpapi/handler"
	serveraccess "lictor/agent/server/access"
	"lictor/agent/server/servertest"
	serverstate "lictor/agent/server/state"
	"lictor/internal/apijson"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// overNetwork is an agent that sends its reads to the RPC port of a server.
type overNetwork struct {
	*fake
	server *servertest.Node
	// ignoresOption makes the server behave like one that does not know WantJSON.
	ignoresOption bool
	// refusesJSON makes every reply with JSON too large for this agent.
	refusesJSON bool
	gotJSON     map[string]bool // by method
}

func (b *overNetwork) AccessControl() handler.AccessControl {
	return handler.AccessControl{Enabled: true}
}

func (b *overNetwork) RPC(ctx context.Context, method string, args, reply any) error {
	req := wire.CopyRead(args.(wire.ReadRequest))
	req.Options().WantJSON = req.Options().WantJSON && !b.ignoresOption
	err := b.server.Pool.Call(ctx, b.server.Target, method, req, reply)
	if reply.(apijson.Reply).Meta().JSON != nil {
		if b.refusesJSON {
			return rpc.MarkUnfit(wire.ResponseTooLarge(1))
		}
		b.gotJSON[method] = true
	}
	return err
}

// startLeaderAndFollower returns two servers with access control, and with some objects of every kind.
func startLeaderAndFollower(t *testing.T) (leader, follower *servertest.Node, session string) {
	cluster, options := &servertest.Cluster{}, servertest.Options{ACL: serveraccess.Settings{Enabled: true}}
	leader, follower = servertest.StartNode(t, cluster, "a", options), servertest.StartNode(t, cluster, "b", options)
	cluster.Lead(leader.Raft)
	servertest.ShareRaft(leader, follower)
	follower.Router.SetServers("dc1", []rpcclient.Target{leader.Target})
	must(t, leader.Access.Seed(t.Context()))
	write := func(method string, args, reply any) {
		t.Helper()
		if req, ok := args.(wire.WithToken); ok {
			req.SetToken(servertest.RootSecret)
		}
		must(t, leader.Call(t.Context(), method, args, reply))
	}
	write(wire.MethodACLBootstrapTokens, &wire.ACLBootstrapRequest{Secret: servertest.RootSecret}, nil)
	distances := map[string]float64{}
	for i := range 34 { // more than one part
		node, status := fmt.Sprint("n", i), []string{wire.HealthPassing, wire.HealthWarning, wire.HealthCritical}[i%3]
		req := &wire.RegisterRequest{
			Node: node, Address: "10.0.0.1", Service: &wire.NodeService{Service: "web", Connect: &wire.ConnectSettings{Native: i == 0}},
			Check: &wire.HealthCheck{CheckID: "c", Status: status, ServiceID: "web", Output: "<\xff>"},
		}
		if i%2 == 1 { // empty maps and lists must stay different from missing ones
			req.NodeMeta, req.TaggedAddresses = map[string]string{"rack": node}, map[string]string{}
			req.Service.Tags, req.Service.Meta = []string{"<odd>"}, map[string]string{}
			req.Check.Definition = wire.HealthCheckDefinition{HTTP: "http://web", Header: map[string][]string{}, ScriptArgs: []string{}}
		}
		write(wire.MethodCatalogRegister, req, nil)
		write(wire.MethodKVSApply, &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "k/%" + node, Value: make([]byte, i)}}, nil)
		distances[node] = float64(34-i) / 7
	}
	servertest.Place(t, leader.Raft, distances)
	write(wire.MethodSessionApply, &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "n1", NodeChecks: []string{}}}, &session)
	write(wire.MethodKVSApply, &wire.KVSRequest{Op: wire.KVLock, DirEnt: wire.DirEntry{Key: "lock", Session: session}}, nil)
	write(wire.MethodKVSApply, &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "large", Value: make([]byte, 5<<10)}}, nil)
	// The limit of 1 in the requests for this query makes its result certain.
	query := wire.PreparedQuery{Name: "q", Service: wire.ServiceQuery{Service: "web", Near: "n0"}}
	write(wire.MethodPreparedQueryApply, &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: query}, nil)
	identities := wire.ACLIdentities{ServiceIdentities: []*wire.ACLServiceIdentity{{ServiceName: "web"}}}
	write(wire.MethodACLTokenSet, &wire.ACLSetRequest[wire.ACLToken]{Create: true, Object: wire.ACLToken{ACLIdentities: identities}}, nil)
	write(wire.MethodACLRoleSet, &wire.ACLSetRequest[wire.ACLRole]{Object: wire.ACLRole{Name: "r", ACLIdentities: identities}}, nil)
	state := leader.Raft.FSM.State()
	must(t, state.ACLAuthMethodSet(999, &serverstate.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{{Name: "m", Type: "jwt", MaxTokenTTL: 1e9}}}))
	must(t, state.ACLBindingRuleSet(999, &serverstate.ACLBindingRuleSetRequest{BindingRules: []*wire.ACLBindingRule{{ID: "b", AuthMethod: "m"}}}))
	return leader, follower, session
}

// The status, the headers and the body of a response are the same, whether a server or this agent has encoded it.
func TestServersAndAgentsEncodeTheSame(t *testing.T) {
	t.Parallel()
	leader, follower, session := startLeaderAndFollower(t)
	someRights := servertest.GiveToken(t, leader.Raft, "some", `acl = "read" node_prefix "n1" { policy = "read" } key_prefix "k/%n1" { policy = "read" }
		service_prefix "" { policy = "read" } session_prefix "" { policy = "read" } query_prefix "" { policy = "read" }`)
	f := newFake(t, 1)
	plain := &overNetwork{fake: f, server: leader, ignoresOption: true}
	backends := map[string]*overNetwork{
		"leader":    {fake: f, server: leader, gotJSON: map[string]bool{}},
		"follower":  {fake: f, server: follower, gotJSON: map[string]bool{}},
		"too large": {fake: f, server: leader, refusesJSON: true},
	}
	apis := map[*overNetwork]*API{}
	respond := func(b *overNetwork, request, option, token string) string {
		if apis[b] == nil {
			a, err := New(Config{Backend: b, Data: Data{Datacenter: "dc1", Node: "n0"}})
			must(t, err)
			apis[b] = a
		}
		path, body, isTxn := strings.Cut(request, " ")
		separator := map[bool]string{true: "&", false: "?"}[strings.Contains(path, "?")]
		req := httptest.NewRequest(map[bool]string{true: "PUT", false: "GET"}[isTxn], "/v1/"+path+separator+option, strings.NewReader(body))
		req.Header.Set("X-Consul-Token", token)
		w := httptest.NewRecorder()
		apis[b].serveHTTP(w, req)
		return fmt.Sprintf("%d %v\n%s", w.Code, w.Header(), strings.TrimPrefix(w.Body.String(), "rpc error making call: "))
	}
	for status, requests := range map[string][]string{
		"200": {
			"catalog/nodes", "catalog/nodes?near=n9", "catalog/nodes?node-meta=rack:n1", "catalog/nodes?filter=Node==n10", "catalog/nodes?filter=Node==x",
			"catalog/services", "catalog/service/web", "catalog/service/web?tag=<odd>", "catalog/service/none", "catalog/connect/web",
			"catalog/node/n1", "catalog/node/n10", "catalog/node/none", "catalog/node-services/n1", "catalog/node-services/none",
			"health/node/n1", "health/checks/web", "health/state/any", "health/state/critical",
			"health/service/web", "health/service/web?passing", "health/service/web?near=n9", "health/service/web?tag=<odd>&passing",
			"health/service/web?filter=Node.Node==n1", "health/service/none", "health/connect/web",
			"internal/ui/nodes", "internal/ui/node/n1", "internal/ui/services", "internal/ui/catalog-overview",
			"kv/k/%25n1", "kv/k/%25n0", "kv/k/%25n1?raw", "kv/large", "kv/lock", "kv/k?recurse", "kv/?keys", "kv/?keys&separator=/", "kv/k?keys&escaped",
			"session/list", "session/info/" + session, "session/node/n1", "session/node/n1?locks", "session/node/n2",
			"coordinate/nodes", "coordinate/nodes?segment=", "coordinate/nodes?segment=other", "coordinate/node/n1",
			"query", "query/q/execute?limit=1",
			"acl/tokens", "acl/tokens?servicename=web", "acl/policies", "acl/roles", "acl/auth-methods", "acl/binding-rules",
			`txn [{"KV":{"Verb":"get-tree","Key":"k/"}},{"Node":{"Verb":"get","Node":{"Node":"n1"}}}]`,
			`txn [{"Service":{"Verb":"get","Node":"n1","Service":{"ID":"web"}}},{"Check":{"Verb":"get","Check":{"Node":"n10","CheckID":"c"}}}]`,
			`txn [{"KV":{"Verb":"get-tree","Key":"none"}}]`,
		},
		"404": {"kv/none", "kv/none?recurse", "kv/none?keys", "coordinate/node/none", "coordinate/node/n1?segment=other", "internal/ui/node/none", "query/x/execute"},
		"409": {`txn [{"KV":{"Verb":"get","Key":"none"}}]`},
	} {
		for _, request := range requests {
			const root = servertest.RootSecret
			for _, v := range []struct{ option, token string }{
				{"", root}, {"", someRights}, {"stale&pretty", root}, {"consistent&index=1&wait=1ms", root}, {"index=99999&wait=1ms", someRights},
			} {
				want := respond(plain, request, v.option, v.token)
				if v.token == root && !strings.HasPrefix(want, status) {
					t.Fatalf("%s, %v: want status %s: %s", request, v, status, want)
				}
				for name, b := range backends {
					if b.server == follower && strings.Contains(v.option, "stale") { // it would answer itself, with another X-Consul-LastContact
						continue
					}
					if got := respond(b, request, v.option, v.token); got != want {
						t.Errorf("%s, %v, %s:\n%.1000s\nencoded by the agent:\n%.1000s", request, v, name, got, want)
					}
				}
			}
		}
	}
	for method := range apijson.Forms {
		if !backends["leader"].gotJSON[method] || !backends["follower"].gotJSON[method] {
			t.Errorf("no request gets JSON from %s", method)
		}
	}
}

func TestServerSendsObjectsIfTheirJSONIsTooLarge(t *testing.T) {
	t.Parallel()
	_, nodes := servertest.StartCluster(t, "a")
	server := nodes[0]
	server.Server.SetLimits(rpcserver.Limits{ReplyBytes: 100 << 10})
	key := strings.Repeat("<", 30<<10) // six times as long in JSON
	servertest.Set(t, server.Methods, key, "v")
	var reply wire.IndexedDirEntries
	must(t, server.Pool.Call(t.Context(), server.Target, wire.MethodKVSGet, &wire.KeyRequest{Key: key, QueryOptions: wire.QueryOptions{WantJSON: true}}, &reply))
	if reply.JSON != nil || len(reply.Entries) != 1 {
		t.Errorf("%d entries, JSON: %t", len(reply.Entries), reply.JSON != nil)
	}
}

func TestReadThatAServerFindsTooLargeIsNotRepeated(t *testing.T) {
	a, f := cachedAPI(t, Data{})
	f.refuse = map[string]error{wire.MethodHealthServiceNodes: rpc.RemoteError(wire.ResponseTooLarge(1).Error())}
	if resp := serveOne(t, a, "/v1/health/service/web"); resp.StatusCode != 413 || f.count(wire.MethodHealthServiceNodes) != 1 {
		t.Errorf("%s after %d calls", resp.Status, f.count(wire.MethodHealthServiceNodes))
	}
}

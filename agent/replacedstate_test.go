package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
	"weak"

	"github.com/miekg/dns"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/test/harness/routetable"
)

// After a restore, nothing may keep the replaced store or its objects in memory: not on the leader, and not on a follower that installs
// the snapshot. Before the restore, the test reads in every way that it knows, so that every cache has an entry from the old store.
// It takes the routes from the table, so a new route is covered without a change here.
func TestRestoreFreesTheReplacedState(t *testing.T) {
	t.Parallel()
	const root = "11111111-2222-3333-4444-555555555555"
	common := keys{
		"acl":       keys{"enabled": true, "default_policy": "allow", "tokens": keys{"initial_management": root}},
		"ui_config": keys{"enabled": true}, "log_level": "warn", "retry_interval": "100ms", "performance": keys{"raft_multiplier": 1},
	}
	leader := startNode(t, true, common, keys{"node_name": "leader"})
	joins := keys{"bootstrap": false, "retry_join": []string{leader.ip}}
	follower := startNode(t, true, common, joins, keys{"node_name": "follower"})
	client := startNode(t, false, common, joins, keys{"node_name": "client"})
	admin := apiUser{t, t.Context(), leader, root}
	expect.Eventually(t, "the management token works", func() bool { return admin.send("GET", "/v1/acl/token/self", "").ok })

	// Each object is named web, so that the same name fits all routes.
	admin.must("PUT", "/v1/catalog/register", `{"Node": "web", "Address": "10.0.0.1", "Service": {"Service": "web", "Tags": ["web"]},
		"Check": {"CheckID": "web", "Name": "web", "ServiceID": "web", "Status": "passing"}}`)
	admin.must("PUT", "/v1/acl/policy", `{"Name": "web", "Rules": "acl = \"write\"\noperator = \"write\""}`)
	admin.must("PUT", "/v1/acl/role", `{"Name": "web", "Policies": [{"Name": "web"}]}`)
	admin.must("POST", "/v1/query", `{"Name": "web", "Service": {"Service": "web"}}`)
	session := admin.must("PUT", "/v1/session/create", `{"Node": "web", "NodeChecks": [], "TTL": "1h"}`).field("ID")
	admin.must("PUT", "/v1/kv/web?acquire="+session, "value")
	newToken := func() string {
		return admin.must("PUT", "/v1/acl/token", `{"Roles": [{"Name": "web"}], "ExpirationTTL": "1h"}`).field("SecretID")
	}
	jobToken, watcherToken := newToken(), newToken()
	archive := admin.must("GET", "/v1/snapshot", "").body
	expect.Eventually(t, "the follower has the data", func() bool {
		_, token := follower.server().State().ACLTokenBySecret(nil, watcherToken)
		return token != nil
	})

	// A cache entry that is used after the restore is replaced. So the job, which ends before the restore, has a token of its own.
	watching, stopWatching := context.WithCancel(t.Context())
	var watches sync.WaitGroup
	defer watches.Wait()
	defer stopWatching()
	for _, n := range []*node{leader, follower, client} {
		job, watcher := apiUser{t, t.Context(), n, jobToken}, apiUser{t, watching, n, watcherToken}
		expect.Eventually(t, "the token works", func() bool { return job.send("GET", "/v1/acl/token/self", "").ok })
		job.must("PUT", "/v1/session/renew/"+session, "")
		job.must("PUT", "/v1/txn", `[{"KV": {"Verb": "get", "Key": "web"}}]`)
		for _, path := range pathsToRead("web", session, "missing") {
			index := job.send("GET", path, "").index
			if index == "" {
				continue
			}
			job.send("GET", path+"?stale", "")
			watcher.send("GET", path+"?cached", "")
			watches.Go(func() { watcher.send("GET", path+"?stale&index="+index, "") })
		}
		if n == client {
			if backend := watcher.must("GET", "/v1/health/service/web?cached", "").backend; backend != "streaming" {
				t.Fatalf("the client has no stream to a server: its backend is %q", backend)
			}
		}
		for _, page := range []string{"", "services", "services/web", "nodes", "nodes/web", "keys", "cluster", "encryption", "access"} {
			job.must("GET", "/ui/"+page, "")
		}
		resolveEachKindOfName(t, n)
	}
	servers := []*node{leader, follower}
	inDNSAnswers, others := weakSet{}, weakSet{}
	for _, n := range servers {
		n.server().Leader.Measure() // the first round of the gauges may not be due yet
		for _, object := range storeAndObjects(n.server().State()) {
			switch object.(type) {
			case *wire.Node, *wire.NodeService, *wire.HealthCheck:
				inDNSAnswers.add(object, n)
			default:
				others.add(object, n)
			}
		}
	}

	admin.must("PUT", "/v1/snapshot", string(archive))
	others.awaitCollection(t)
	// The DNS cache shares the objects of its answers with the store. They count against its size until the answer is replaced.
	for _, n := range servers {
		resolveEachKindOfName(t, n)
	}
	inDNSAnswers.awaitCollection(t)
}

func storeAndObjects(s *state.Store) []any {
	objects := []any{s}
	snapshot := s.Snapshot()
	defer snapshot.Close()
	for object := range snapshot.All() {
		objects = append(objects, object)
		if instance, ok := object.(*state.Instance); ok {
			objects = append(objects, instance.Service)
		}
	}
	return objects
}

// weakSet describes objects without keeping them in memory.
type weakSet map[weak.Pointer[byte]]string

func (s weakSet) add(pointer any, owner *node) {
	s[weak.Make((*byte)(reflect.ValueOf(pointer).UnsafePointer()))] = fmt.Sprintf("%T on %s", pointer, owner.cfg.Load().Node.Name)
}

// awaitCollection fails the test unless the garbage collector frees all objects.
func (s weakSet) awaitCollection(t *testing.T) {
	t.Helper()
	for deadline := time.Now().Add(expect.Patience); len(s) > 0; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("still in memory:\n%s", strings.Join(slices.Compact(slices.Sorted(maps.Values(s))), "\n"))
		}
		runtime.GC()
		maps.DeleteFunc(s, func(p weak.Pointer[byte], _ string) bool { return p.Value() == nil })
	}
}

// pathsToRead returns the paths of all GET requests that end, with each of the names.
func pathsToRead(names ...string) (paths []string) {
	for _, route := range routetable.Rows {
		for _, r := range route.Requests() {
			if r.Method != http.MethodGet || route.NoBadInput == routetable.NeverEnds {
				continue
			}
			for _, name := range names {
				paths = append(paths, strings.ReplaceAll(r.Path, "{}", name))
			}
		}
	}
	return slices.Compact(paths)
}

func resolveEachKindOfName(t *testing.T, n *node) {
	t.Helper()
	for name, kind := range map[string]uint16{
		"web.service.consul.": dns.TypeA, "web.web.service.consul.": dns.TypeSRV, "web.node.consul.": dns.TypeA,
		"web.query.consul.": dns.TypeA, "1.0.0.10.in-addr.arpa.": dns.TypePTR, "consul.": dns.TypeNS,
	} {
		expect.Eventually(t, name+" resolves", func() bool {
			m, err := dns.Exchange(new(dns.Msg).SetQuestion(name, kind), n.ip+":8600")
			return err == nil && len(m.Answer) > 0
		})
	}
}

// apiUser sends requests with a token to the HTTP API of an agent.
type apiUser struct {
	t     *testing.T
	ctx   context.Context
	agent *node
	token string
}

type apiResponse struct {
	ok             bool
	index, backend string
	body           []byte // or the error
}

func (u apiUser) send(method, path, body string) apiResponse {
	req, err := http.NewRequestWithContext(u.ctx, method, "http://"+u.agent.ip+":8500"+path, strings.NewReader(body))
	if err != nil {
		return apiResponse{body: []byte(err.Error())}
	}
	req.Header.Set("X-Consul-Token", u.token)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return apiResponse{body: []byte(err.Error())}
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return apiResponse{
		ok: err == nil && resp.StatusCode == http.StatusOK, body: text,
		index: resp.Header.Get("X-Consul-Index"), backend: resp.Header.Get("X-Consul-Query-Backend"),
	}
}

func (u apiUser) must(method, path, body string) apiResponse {
	u.t.Helper()
	r := u.send(method, path, body)
	if !r.ok {
		u.t.Fatalf("%s %s: %s", method, path, r.body)
	}
	return r
}

// field returns a string from a response that is a JSON object.
func (r apiResponse) field(name string) string {
	var object map[string]any
	_ = json.Unmarshal(r.body, &object) // a later request fails if the result is empty
	value, _ := object[name].(string)
	return value
}

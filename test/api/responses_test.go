package api

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// responsePath is a way from a program to the data of dc1.
type responsePath struct {
	name  string
	agent *harness.Agent
	query string
	local bool // the agent answers from its own state
}

func (p responsePath) do(method, path string, body any) (*http.Response, error) {
	var text []byte
	if body != nil {
		text, _ = json.Marshal(body)
	}
	separator := "?"
	if strings.Contains(path, "?") {
		separator = "&"
	}
	req, err := http.NewRequest(method, "http://"+p.agent.Addr(harness.HTTPPort)+path+separator+p.query, bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	// The timeout is shorter than the wait for memory.
	return (&http.Client{Timeout: 25 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}).Do(req)
}

// send returns the status and the size of a response, and its first bytes.
func (p responsePath) send(t *testing.T, method, path string, body any) (status int, size int64, beginning string) {
	t.Helper()
	resp, err := p.do(method, path, body)
	harness.Must(t, err)
	defer resp.Body.Close()
	head, err := io.ReadAll(io.LimitReader(resp.Body, 1000))
	harness.Must(t, err)
	rest, err := io.Copy(io.Discard, resp.Body)
	harness.Must(t, err)
	return resp.StatusCode, int64(len(head)) + rest, string(head)
}

func (p responsePath) put(t *testing.T, path string, body any) {
	t.Helper()
	if status, _, text := p.send(t, http.MethodPut, path, body); status != http.StatusOK {
		t.Fatalf("PUT %s: %d %s", path, status, text)
	}
}

// responsePaths starts two servers and a client in dc1, and a server in dc2. The first path is the leader's.
func responsePaths(t *testing.T, limits harness.Keys) (*harness.Cluster, []responsePath) {
	c := harness.NewChecked(t)
	s1, s2, client, remote := c.AddServer("s1"), c.AddServer("s2"), c.AddClient("c1"), c.AddServer("remote")
	steady(c.Agents()...)
	remote.Alone = true
	harness.Configure(t, s1, harness.Keys{"limits": limits, "bootstrap": true})
	harness.Configure(t, s2, harness.Keys{"limits": limits, "retry_join": []string{s1.IP}})
	harness.Configure(t, client, harness.Keys{"limits": limits, "retry_join": []string{s1.IP}})
	harness.Configure(t, remote, harness.Keys{"limits": limits, "bootstrap": true, "datacenter": "dc2", "retry_join_wan": []string{s1.IP}})
	for _, a := range c.Agents() {
		harness.Must(t, a.Start())
	}
	paths := []responsePath{
		{"leader", s1, "", true}, {"follower", s2, "", false}, {"follower, stale", s2, "stale", true},
		{"client", client, "", false}, {"client, stale", client, "stale", false}, {"other datacenter", remote, "dc=dc1", false},
	}
	awaitWrites(t, paths)
	return c, paths
}

// awaitWrites waits until all earlier writes can be read on all paths.
func awaitWrites(t *testing.T, paths []responsePath) {
	t.Helper()
	key := fmt.Sprint("/v1/kv/mark-", time.Now().UnixNano())
	succeeds := func(p responsePath, method string) {
		harness.Await(t, method+" through the "+p.name, func() error {
			resp, err := p.do(method, key, nil)
			if err != nil {
				return err
			}
			resp.Body.Close()
			if resp.StatusCode != http.StatusOK {
				return errors.New(resp.Status)
			}
			return nil
		})
	}
	succeeds(paths[0], http.MethodPut)
	for _, p := range paths {
		succeeds(p, http.MethodGet)
	}
}

// Each of these responses is over a hundred times as large as the stored data, and exceeds the default limit on any machine.
func TestResponsesThatRepeatStoredData(t *testing.T) {
	harness.Long(t)
	c, paths := responsePaths(t, harness.Keys{"kv_max_value_size": 4 << 20, "http_max_request_body_size": 4 << 20})
	leader := paths[0]
	large := strings.Repeat("x", 3<<20)
	leader.put(t, "/v1/kv/files/a", large)
	leader.put(t, "/v1/catalog/register", api.CatalogRegistration{
		Node: "big", Address: "192.0.2.1", TaggedAddresses: map[string]string{"a": large},
	})
	var instances api.TxnOps
	for i := range 128 {
		service := api.AgentService{ID: fmt.Sprint("web-", i), Service: "web"}
		instances = append(instances, &api.TxnOp{Service: &api.ServiceTxnOp{Verb: api.ServiceSet, Node: "big", Service: service}})
	}
	leader.put(t, "/v1/txn", instances)
	leader.put(t, "/v1/txn", api.TxnOps{{Service: &api.ServiceTxnOp{
		Verb: api.ServiceSet, Node: "big", Service: api.AgentService{ID: "db", Service: "db", Tags: []string{large}},
	}}})
	leader.put(t, "/v1/txn", api.TxnOps{{Check: &api.CheckTxnOp{
		Verb: api.CheckSet, Check: api.HealthCheck{Node: "big", CheckID: "c", Name: "c", ServiceID: "db", Status: api.HealthPassing},
	}}})
	leader.send(t, "POST", "/v1/query", api.PreparedQueryDefinition{Name: "q", Service: api.ServiceQuery{Service: "web"}})
	awaitWrites(t, paths)

	type request struct {
		method, path string
		body         any
	}
	requests := map[string]request{
		"catalog":           {"GET", "/v1/catalog/service/web", nil},
		"catalog, cached":   {"GET", "/v1/catalog/service/web?cached", nil},
		"health":            {"GET", "/v1/health/service/web", nil},
		"health, pretty":    {"GET", "/v1/health/service/web?pretty", nil},
		"health, by stream": {"GET", "/v1/health/service/web?index=1", nil},
		"prepared query":    {"GET", "/v1/query/q/execute", nil},
	}
	kv := func(verb api.KVOp, key string) *api.TxnOp { return &api.TxnOp{KV: &api.KVTxnOp{Verb: verb, Key: key}} }
	write := kv(api.KVSet, "written")
	for name, op := range map[string]*api.TxnOp{
		"get": kv(api.KVGet, "files/a"), "get-or-empty": kv(api.KVGetOrEmpty, "files/a"), "get-tree": kv(api.KVGetTree, "files/"),
		"node":    {Node: &api.NodeTxnOp{Verb: api.NodeGet, Node: api.Node{Node: "big"}}},
		"service": {Service: &api.ServiceTxnOp{Verb: api.ServiceGet, Node: "big", Service: api.AgentService{ID: "db"}}},
		"check":   {Check: &api.CheckTxnOp{Verb: api.CheckGet, Check: api.HealthCheck{Node: "big", CheckID: "c"}}},
	} {
		reads := slices.Repeat(api.TxnOps{op}, 127)
		requests[name] = request{"PUT", "/v1/txn", reads}
		requests[name+" with a write"] = request{"PUT", "/v1/txn", append(api.TxnOps{write}, reads...)}
	}
	requests["get of its own write"] = request{"PUT", "/v1/txn", append(
		api.TxnOps{{KV: &api.KVTxnOp{Verb: api.KVSet, Key: "written", Value: []byte(large[:2500<<10])}}},
		slices.Repeat(api.TxnOps{kv(api.KVGet, "written")}, 127)...)}

	before := map[*harness.Agent]int{}
	for _, a := range c.Agents() {
		before[a] = int(harness.PeakMemory(t, a) >> 20)
	}
	for _, p := range paths {
		for name, r := range requests {
			t.Run(p.name+"/"+name, func(t *testing.T) {
				status, size, text := p.send(t, r.method, r.path, r.body)
				if status != http.StatusRequestEntityTooLarge || !strings.Contains(text, "bytes (limits.max_response_size)") {
					t.Errorf("status %d with %d bytes: %.200s", status, size, text)
				}
			})
		}
	}
	t.Run("a client without a limit, as Consul's", func(t *testing.T) {
		pool := rpcclient.NewPool(rpcclient.PoolConfig{ReplyBytes: 1 << 30})
		defer pool.Close()
		get := &wire.TxnOp{KV: &wire.TxnKVOp{Verb: wire.KVGet, DirEnt: wire.DirEntry{Key: "files/a"}}}
		for method, args := range map[string]any{
			wire.MethodTxnRead:              &wire.TxnReadRequest{Ops: slices.Repeat([]*wire.TxnOp{get}, 128)},
			wire.MethodHealthServiceNodes:   &wire.ServiceSpecificRequest{ServiceName: "web"},
			wire.MethodCatalogServiceNodes:  &wire.ServiceSpecificRequest{ServiceName: "web"},
			wire.MethodPreparedQueryExecute: &wire.PreparedQueryExecuteRequest{QueryIDOrName: "q"},
		} {
			err := harness.CallServer(t, pool, harness.RPCTarget(leader.agent), method, args, nil)
			if err == nil || !strings.Contains(err.Error(), "limits.max_response_size") || rpc.Retryable(err) {
				t.Errorf("%s: %v", method, err)
			}
		}
	})
	if status, _, _ := leader.send(t, "GET", "/v1/kv/written", nil); status != http.StatusNotFound {
		t.Errorf("a transaction that was refused has written a key: status %d", status)
	}
	for _, a := range c.Agents() {
		grown := int(harness.PeakMemory(t, a)>>20) - before[a]
		t.Logf("%s has grown by %d MiB", a.Name, grown)
		if grown > 256 {
			t.Errorf("the refused requests have taken %d MiB on %s", grown, a.Name)
		}
	}
}

// A server sends its own keys at any size. An agent that has to receive them applies its limit, and the commands read them in parts.
func TestKeysBeyondTheResponseLimit(t *testing.T) {
	harness.Long(t)
	c, paths := responsePaths(t, harness.Keys{"max_response_size": 1 << 20})
	leader := paths[0]
	value := bytes.Repeat([]byte("v"), 300<<10)
	set := func(key string, value []byte) *api.TxnOp {
		return &api.TxnOp{KV: &api.KVTxnOp{Verb: api.KVSet, Key: key, Value: value, Flags: 7}}
	}
	for _, key := range []string{"", "/", "/.a", "//b", "/c", "/c d", "/cc", "/é", "/ü"} {
		leader.put(t, "/v1/txn", api.TxnOps{set("store"+key, value)})
	}
	leader.put(t, "/v1/kv/store/%ff", "not UTF-8")
	for i := range 24 { // the names alone exceed the limit
		var ops api.TxnOps
		for j := range 128 {
			ops = append(ops, set(fmt.Sprintf("store/flat/%04x%0400d", j*24+i, 0), []byte("v")))
		}
		leader.put(t, "/v1/txn", ops)
	}
	awaitWrites(t, paths)
	run := func(t *testing.T, p responsePath, args ...string) harness.Result {
		flags := map[string][]string{"stale": {"-stale"}, "dc=dc1": {"-datacenter=dc1"}}[p.query]
		address := []string{"-http-addr=" + p.agent.Addr(harness.HTTPPort)}
		result, err := c.OK(t.TempDir(), slices.Concat(args[:2], address, flags, args[2:])...)
		harness.Must(t, err)
		return result
	}
	commands := [][]string{
		{"kv", "export", "store"}, {"kv", "get", "-recurse", "store"}, {"kv", "get", "-recurse", "-keys", "store"},
		{"kv", "get", "-keys", "store/flat/"},
	}
	var want []string
	for _, args := range commands {
		want = append(want, run(t, leader, args...).Stdout)
	}
	for _, p := range paths {
		t.Run(p.name, func(t *testing.T) {
			for _, query := range []string{"recurse", "recurse&pretty", "keys"} {
				status, size, text := p.send(t, "GET", "/v1/kv/store?"+query, nil)
				answered := status == http.StatusOK && size > 1<<20
				refused := status == http.StatusRequestEntityTooLarge && strings.Contains(text, "1048576 bytes (limits.max_response_size)")
				if p.local && !answered || !p.local && !refused {
					t.Errorf("?%s: status %d with %d bytes: %.200s", query, status, size, text)
				}
			}
			for i, args := range commands {
				got := run(t, p, args...)
				if got.Stdout != want[i] {
					t.Errorf("%v prints %d bytes, and %d on the leader", args, len(got.Stdout), len(want[i]))
				}
				if warns := strings.Contains(got.Stderr, "may be inconsistent"); warns == p.local {
					t.Errorf("%v warns: %q", args, got.Stderr)
				}
			}
		})
	}

	client, file := paths[3], t.TempDir()+"/keys.json"
	harness.Must(t, os.WriteFile(file, []byte(want[0]), 0o600))
	run(t, client, "kv", "delete", "-recurse", "store")
	if got := run(t, client, "kv", "export", "store").Stdout; got != "[]\n" {
		t.Errorf("after kv delete -recurse: %.200s", got)
	}
	run(t, client, "kv", "import", "@"+file)
	if got := run(t, client, "kv", "export", "store").Stdout; got != want[0] {
		t.Errorf("after kv import, the export has %d bytes, want %d", len(got), len(want[0]))
	}
}

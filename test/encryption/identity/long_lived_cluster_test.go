package identity

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// A cluster has used everything: lictor secure, join tokens, other gossip keys and another CA, an
// eviction, a network area, access control, sessions and prepared queries. Then it is upgraded, loses its
// power, gets a snapshot back, and loses its leader. Each time, it is as strict as before, answers as
// before, and lets nobody in again.
//
// If LICTOR_TEST_OLD names the last release, the cluster runs that until its upgrade.
func TestLongLivedCluster(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	l := newLongLived(t)
	l.useEverything()
	var want map[string]string
	harness.Await(t, "the same answers twice", func() error { // on a busy machine, one may lack an agent, or be an error
		last := want
		if want = l.answers(l.client); !maps.Equal(want, last) {
			return fmt.Errorf("they were and are\n%v\n%v", last, want)
		}
		return nil
	})

	for _, step := range []struct {
		name string
		do   func()
	}{
		{"nothing", func() {}},
		{"an upgrade", func() { // the leader comes last
			lead := harness.LeaderOf(t, l.Cluster)
			followers := slices.DeleteFunc(slices.Clone(l.servers), func(s *harness.Agent) bool { return s == lead })
			for _, a := range append(followers, lead, l.far, l.client) {
				a.Wrap()
				_, err := a.Stop(syscall.SIGTERM)
				harness.Must(t, err)
				harness.Must(t, a.Return())
				harness.AwaitVoters(t, l.servers[0], len(l.servers))
			}
		}},
		{"a power cut", func() {
			all := l.Running()
			for _, a := range all {
				a.Kill()
			}
			for _, a := range all {
				harness.Must(t, a.Launch())
			}
			for _, a := range all {
				harness.Must(t, a.Ready())
			}
		}},
		{"a restore", func() {
			_, err := l.client.Do(http.MethodPut, "/v1/kv/app/later", []byte("is not in the snapshot"))
			harness.Must(t, err)
			l.command(l.client, "snapshot restore", "backup.snap")
		}},
		{"the loss of the leader", func() {
			lead := harness.LeaderOf(t, l.Cluster)
			lead.Kill()
			harness.Await(t, "another leader", func() error {
				_, err := l.client.Do(http.MethodPut, "/v1/kv/app/a", []byte("1"))
				return err
			})
			harness.Must(t, lead.Start())
		}},
	} {
		step.do()
		l.same(step.name, want)
	}
}

// longLived is a cluster of three servers and a client in dc1, with a network area to a server in dc2. A
// fourth server was evicted.
type longLived struct {
	*harness.Cluster
	t       *testing.T
	servers []*harness.Agent
	far     *harness.Agent // in dc2
	client  *harness.Agent
	ended   map[string]error // join tokens, and why they are refused
	thief   *thief           // has everything that the evicted server had
}

const longLivedToken = "7a1b2c3d-0000-4000-8000-000000000001"

// longLivedServer are the settings of the servers. They take a snapshot after each few entries, so that they start
// with one that has everything.
var longLivedServer = harness.Keys{
	"raft_snapshot_threshold": 5, "raft_snapshot_interval": "1s", "autopilot": harness.Keys{"server_stabilization_time": "200ms"},
	"performance": harness.LongLease["performance"],
	"acl": harness.Keys{"enabled": true, "default_policy": "deny",
		"tokens": harness.Keys{"initial_management": longLivedToken, "agent": longLivedToken}},
	"gossip_lan": harness.QuickProbes["gossip_lan"],
	"ports":      harness.AreaKeys["ports"], "retry_interval_wan": harness.AreaKeys["retry_interval_wan"],
	"gossip_wan": harness.AreaKeys["gossip_wan"],
}

func newLongLived(t *testing.T) *longLived {
	t.Helper()
	c := harness.NewChecked(t)
	c.Token(longLivedToken)
	l := &longLived{Cluster: c, t: t}
	for i := range 3 {
		s := c.AddServer(fmt.Sprint("s", i+1))
		s.Set(longLivedServer)
		s.Set(harness.Keys{"bootstrap_expect": 3})
		l.servers = append(l.servers, s)
	}
	l.far = c.AddServer("far")
	l.far.Set(longLivedServer)
	l.far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true})
	for _, a := range c.Agents() {
		l.old(a)
		harness.Must(t, a.Launch())
	}
	for _, a := range c.Agents() {
		harness.Must(t, a.Ready())
		harness.Await(t, "a leader in "+a.Datacenter, func() error {
			_, err := a.Do(http.MethodPut, "/v1/kv/where", []byte(a.Datacenter))
			return err
		})
	}
	return l
}

// old lets an agent run the last release until its upgrade.
func (l *longLived) old(a *harness.Agent) {
	if program := os.Getenv("LICTOR_TEST_OLD"); program != "" {
		harness.RunOlder(a, program)
	}
}

func (l *longLived) useEverything() {
	t, s1 := l.t, l.servers[0]
	t.Helper()
	l.command(s1, "operator area create", "-peer-datacenter=dc2", "-retry-join="+l.far.IP)
	l.command(l.far, "operator area create", "-peer-datacenter=dc1", "-retry-join="+s1.IP)
	l.linked()
	l.command(s1, "secure", "-yes")
	harness.Must(t, l.strict())
	l.client = l.AddClient("c1")
	l.client.Set(harness.Keys{"leave_on_terminate": false,
		"acl": harness.Keys{"enabled": true, "default_policy": "deny", "tokens": harness.Keys{"agent": longLivedToken}}})
	l.old(l.client)
	harness.Must(t, l.client.Start("-join-token="+l.joinToken()))
	l.command(s1, "keyring -rotate")

	do := func(method, path, body string) (id string) {
		t.Helper()
		b, err := l.client.Do(method, path, []byte(body))
		harness.Must(t, err)
		var created struct{ ID, AccessorID string }
		_ = json.Unmarshal(b, &created) // some answers are no object
		return created.ID + created.AccessorID
	}
	do("PUT", "/v1/agent/service/register", `{"Name": "shop", "Port": 80, "Check": {"TTL": "24h", "Status": "passing"}}`)
	do("PUT", "/v1/agent/check/pass/service:shop", "") // without a report, the check is critical after a long stop
	do("PUT", "/v1/catalog/register", `{"Node": "printer", "Address": "192.0.2.1", "Service": {"Service": "print", "Port": 9100}}`)
	harness.Await(t, "the service in the catalog", func() error {
		var instances []any
		err := l.client.GetJSON("/v1/health/service/shop?passing", &instances)
		if len(instances) != 1 {
			err = errors.Join(err, fmt.Errorf("%d instances", len(instances)))
		}
		return err
	})
	session := do("PUT", "/v1/session/create", `{"Name": "lock", "Node": "c1", "TTL": "24h"}`)
	do("PUT", "/v1/kv/app/a", "1")
	do("PUT", "/v1/kv/app/lock?acquire="+session, "held")
	do("POST", "/v1/query", `{"Name": "near", "Service": {"Service": "shop", "Failover": {"Datacenters": ["dc2"]}}}`)
	do("PUT", "/v1/acl/policy", `{"Name": "app", "Rules": "key_prefix \"app/\" { policy = \"read\" }"}`)
	do("PUT", "/v1/acl/role", `{"Name": "reader", "Policies": [{"Name": "app"}]}`)
	do("PUT", "/v1/acl/token", `{"Roles": [{"Name": "reader"}]}`)
	deleted := do("PUT", "/v1/acl/token", `{"Roles": [{"Name": "reader"}]}`)

	stolen, token := l.AddServer("stolen"), l.joinToken("-server")
	stolen.Set(longLivedServer)
	l.old(stolen)
	harness.Must(t, stolen.Start("-join-token="+token))
	awaitCAKey(t, stolen)
	l.thief = steal(t, l.Cluster, stolen, token)
	l.command(s1, "snapshot save", "backup.snap") // so it has everything that ends below

	// This changes the gossip key again, and the CA. The exit status is 2, because the operator has to replace the tokens.
	r, err := l.CLI(l.Dir, "evict", "-yes", "-http-addr="+s1.Addr(harness.HTTPPort), "-token="+longLivedToken, "stolen")
	harness.Must(t, err)
	if !strings.Contains(r.Stdout, "stolen is no longer in the member list") {
		t.Fatal(r.Stdout + r.Stderr)
	}
	stolen.Kill()
	harness.Await(t, "all agents to need only the new CA", func() error {
		_, err := s1.Do(http.MethodPut, "/v1/authority/finish", nil)
		return err
	})
	do("DELETE", "/v1/acl/token/"+deleted, "")
	used, revoked := l.joinToken(), l.joinToken()
	harness.Must(t, l.joinWith(s1, used))
	parsed, err := authority.ParseJoinToken(revoked)
	harness.Must(t, err)
	l.command(s1, "join-token revoke", parsed.ID)
	l.ended = map[string]error{used: wire.ErrTokenUsed, revoked: wire.ErrTokenRevoked}
}

func (l *longLived) joinToken(args ...string) string {
	l.t.Helper()
	return strings.TrimSpace(l.command(l.servers[0], "join-token create", args...))
}

// linked waits until both datacenters see each other.
func (l *longLived) linked() {
	l.t.Helper()
	for from, dc := range map[*harness.Agent]string{l.servers[0]: "dc2", l.far: "dc1"} {
		harness.Await(l.t, from.Name+" to reach "+dc, func() error {
			b, err := from.Get("/v1/kv/where?raw&dc=" + dc)
			if err == nil && string(b) != dc {
				err = fmt.Errorf("got %q", b)
			}
			return err
		})
	}
}

// strict waits for the proof that nobody accepts anything unencrypted.
func (l *longLived) strict() error {
	return harness.Poll("the proof that the cluster is strict", func() error {
		r, err := l.CLI(l.Dir, "encryption", "verify", "-http-addr="+l.servers[0].Addr(harness.HTTPPort), "-token="+longLivedToken)
		if err == nil && r.Code != 0 {
			err = errors.New(r.Stdout + r.Stderr)
		}
		return err
	})
}

// volatile are the fields of answers that a restart or an upgrade may change.
var volatile = []string{"ModifyIndex", "Output", "Notes", "Leader", "LastIndex", "NotAfter", "NotBefore", "LastUsed", "Index", "LastContact", "ConsistencyLevel", "OpenTokens", "consul-version"}

// answers returns what the API of an agent says about the cluster, by path. A server answers with its own state.
func (l *longLived) answers(a *harness.Agent) map[string]string {
	l.t.Helper()
	out := map[string]string{}
	for path, kept := range map[string]string{
		"kv/?recurse": "ModifyIndex", "session/list?": "ModifyIndex", "query?": "ModifyIndex", "query/near/execute?": "",
		"acl/tokens?": "ModifyIndex", "acl/policies?": "ModifyIndex", "acl/roles?": "ModifyIndex",
		"catalog/datacenters?": "", "catalog/nodes?": "", "catalog/services?": "", "catalog/node/c1?": "", "health/state/any?": "",
		"operator/area?": "", "operator/raft/configuration?": "", "operator/autopilot/configuration?": "", "operator/usage?": "",
		"connect/ca/roots?": "", "authority?": "", "operator/secure?": "", "operator/keyring?": "", "kv/?recurse&dc=dc2": "ModifyIndex",
	} {
		if a.Server {
			path += "&stale"
		}
		b, err := a.Get("/v1/" + path)
		if err != nil {
			out[path] = err.Error()
			continue // it is among the answers, and not as before
		}
		var v any
		harness.Must(l.t, json.Unmarshal(b, &v))
		b, err = json.Marshal(steady(v, kept))
		harness.Must(l.t, err)
		out[strings.TrimSuffix(path, "&stale")] = string(b)
	}
	return out
}

// steady returns v without its volatile fields, except for one. It sorts lists, because some are random.
func steady(v any, kept string) any {
	switch v := v.(type) {
	case map[string]any:
		maps.DeleteFunc(v, func(key string, _ any) bool { return key != kept && slices.Contains(volatile, key) })
		for key := range v {
			v[key] = steady(v[key], kept)
		}
	case []any:
		text := func(v any) string { b, _ := json.Marshal(v); return string(b) }
		for i := range v {
			v[i] = steady(v[i], kept)
		}
		slices.SortFunc(v, func(a, b any) int { return strings.Compare(text(a), text(b)) })
	}
	return v
}

// same waits until the cluster is as before a step, and checks that it lets nobody in.
func (l *longLived) same(step string, want map[string]string) {
	t := l.t
	t.Helper()
	harness.Must(t, l.WaitMembers())
	strict := make(chan error, 1)
	go func() { strict <- l.strict() }()
	for _, a := range append(slices.Clone(l.servers), l.client) {
		harness.Await(t, "the same answers of "+a.Name+" after "+step, func() (err error) {
			got := l.answers(a)
			for path := range want {
				if got[path] != want[path] {
					err = errors.Join(err, fmt.Errorf("%s\n  was %s\n  is  %s", path, want[path], got[path]))
				}
			}
			return err
		})
	}
	l.linked()
	for _, a := range []*harness.Agent{l.servers[0], l.client} {
		l.Token("")
		if b, err := a.Get("/v1/kv/app/a"); err == nil {
			t.Errorf("after %s, %s answers a caller without a token: %s", step, a.Name, b)
		}
		l.Token(longLivedToken)
	}
	for _, s := range l.servers {
		if err := renewStolen(t, s, l.thief.member); err == nil {
			t.Errorf("after %s, %s renews the certificate of the evicted machine", step, s.Name)
		}
		if err := harness.CallServer(t, l.thief.pool(l.thief.member), harness.RPCTarget(s), "Status.Ping", &wire.Empty{}, nil); err == nil {
			t.Errorf("after %s, %s answers the evicted machine", step, s.Name)
		}
		if n, _ := l.thief.gossip.Join(t.Context(), []string{s.IP}); n > 0 {
			t.Errorf("after %s, the evicted machine joins at %s", step, s.Name)
		}
		for token, want := range l.ended {
			if err := l.joinWith(s, token); !errors.Is(err, want) {
				t.Errorf("after %s, %s answers a new machine: %v, want %v", step, s.Name, err, want)
			}
		}
	}
	harness.Must(t, <-strict)
}

// joinWith asks a server for membership with a token.
func (l *longLived) joinWith(s *harness.Agent, text string) error {
	l.t.Helper()
	token, err := authority.ParseJoinToken(text)
	harness.Must(l.t, err)
	_, err = enroll.Agent{DataDir: filepath.Join(l.t.TempDir(), "data"), Node: "again", Datacenter: "dc1", Domain: "consul"}.Join(l.t.Context(), enroll.Servers{
		Find: func(context.Context) ([]enroll.Server, error) {
			return []enroll.Server{{Addr: s.Addr(harness.RPCPort)}}, nil
		},
		Max: 1, Say: func(string) {},
	}, token)
	return err
}

// command runs a command on an agent with the management token. words are the name of the command.
func (l *longLived) command(a *harness.Agent, words string, args ...string) string {
	l.t.Helper()
	return harness.RunWithToken(l.t, l.Cluster, a, longLivedToken, words, args...)
}

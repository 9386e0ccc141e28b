// Package access uses access control through agents of different programs or releases, as operators and their programs do.
// Its own tests run it with the real Consul, and package upgrade with the last release of Lictor.
package access

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

const (
	// Root is the secret of the management token.
	Root = "5b0e7c1a-93d4-4f6b-8a27-c41d0e9f3b58"
	// recovery is the token with which the harness asks an agent about itself. It needs no server.
	recovery = "e2a94d60-17bc-4c35-9f08-6d3b5a7c81f4"
)

// Object is a JSON object.
type Object = map[string]any

// Cluster is one or two datacenters with access control. The primary is dc1.
type Cluster struct {
	*harness.Cluster
	// DeletesTwice makes a Tour delete each object again when it is gone. Some releases of Consul crash on that.
	DeletesTwice bool

	t          *testing.T
	copyTokens bool   // dc2 has token replication
	provider   Object // Config of an auth method
	bearer     string // logs in with such a method
}

// New returns a cluster without agents.
func New(t *testing.T, copyTokens bool) *Cluster {
	c := &Cluster{Cluster: harness.New(t, t.TempDir()), t: t, copyTokens: copyTokens}
	c.CheckAtEnd()
	c.Token(recovery)
	c.provider, c.bearer = Kubernetes(t)
	return c
}

// Server adds a server to a datacenter that begins with expect servers, or has begun if expect is 0. It does not start it.
func (c *Cluster) Server(name, dc string, expect int) *harness.Agent {
	a := c.AddServer(name)
	a.Set(Object{"bootstrap_expect": expect, "performance": Object{"raft_multiplier": 2, "leave_drain_time": "100ms"}})
	tokens := Object{"master": Root}
	if dc != "dc1" {
		tokens = Object{"replication": Root}
		a.Set(Object{"retry_join_wan": []string{c.Agents()[0].IP}, "retry_interval_wan": "500ms"})
	}
	c.configure(a, dc, tokens)
	return a
}

// Client adds a client agent. It does not start it.
func (c *Cluster) Client(name, dc string) *harness.Agent {
	a := c.AddClient(name)
	c.configure(a, dc, Object{})
	return a
}

func (c *Cluster) configure(a *harness.Agent, dc string, tokens Object) {
	tokens["agent"], tokens["agent_master"] = Root, recovery
	a.Set(Object{"datacenter": dc, "primary_datacenter": "dc1", "acl": Object{
		"enabled": true, "default_policy": "deny", "enable_token_replication": c.copyTokens && dc != "dc1", "tokens": tokens,
		"token_ttl": "100ms", "policy_ttl": "100ms", "role_ttl": "100ms",
	}})
}

// Start starts agents, one after the other, and waits until the management token works on each.
func (c *Cluster) Start(agents ...*harness.Agent) {
	c.t.Helper()
	for _, a := range agents {
		harness.Must(c.t, a.Start())
	}
	c.Settle()
}

// Settle waits until the management token works on all agents that run, for their own datacenter and for the primary.
func (c *Cluster) Settle() {
	c.t.Helper()
	for _, a := range c.Running() {
		Await(c.t, a, consul.Request{Method: "PUT", Path: "/v1/kv/settled", Token: Root}, http.StatusOK)
		Await(c.t, a, consul.Request{Method: "PUT", Path: "/v1/kv/settled?dc=dc1", Token: Root}, http.StatusOK)
		Await(c.t, a, consul.Request{Method: "GET", Path: "/v1/acl/policies", Token: Root}, http.StatusOK)
		Await(c.t, a, consul.Request{Method: "GET", Path: "/v1/agent/self", Token: Root}, http.StatusOK)
	}
}

// In returns the agents of a datacenter that run.
func (c *Cluster) In(dc string) []*harness.Agent {
	return slices.DeleteFunc(c.Running(), func(a *harness.Agent) bool { return a.Datacenter != dc })
}

// Expect sends a request once, and returns the body of the answer. It ends the test unless the answer has one of the statuses.
func Expect(t testing.TB, a *harness.Agent, r consul.Request, statuses ...int) any {
	t.Helper()
	body, err := try(a, r, statuses)
	harness.Must(t, err)
	return body
}

// Await sends a request until the answer has a status.
func Await(t testing.TB, a *harness.Agent, r consul.Request, status int) {
	t.Helper()
	harness.Must(t, harness.Poll(fmt.Sprint("status ", status), func() error { _, err := try(a, r, []int{status}); return err }))
}

func try(a *harness.Agent, r consul.Request, statuses []int) (any, error) {
	answer, err := consul.Ask(a, r)
	if err == nil && !slices.Contains(statuses, answer.Status) {
		err = fmt.Errorf("status %d, want %v: %.300v", answer.Status, statuses, fmt.Sprint(answer.Body))
	}
	if err != nil {
		return nil, fmt.Errorf("%s %s on %s: %w", r.Method, r.Path, a.Name, err)
	}
	return answer.Body, nil
}

// Manage returns a request to a path below /v1/acl with the management token. body may be nil.
func Manage(method, path string, body Object) consul.Request {
	r := consul.Request{Method: method, Path: "/v1/acl/" + path, Token: Root}
	if body != nil {
		text, _ := json.Marshal(body) // tests have only values that JSON has, too
		r.Body = string(text)
	}
	return r
}

// Put writes an object, and returns it as the servers have stored it.
func Put(t testing.TB, a *harness.Agent, path string, body Object) Object {
	t.Helper()
	return Expect(t, a, Manage("PUT", path, body), http.StatusOK).(Object)
}

// Rules returns rules that Works recognizes.
func Rules(name string) string {
	return fmt.Sprintf(`key_prefix "%s/" { policy = "write" } agent_prefix "" { policy = "read" }`, name)
}

// Works waits until a token has the Rules for a name on all the agents, and checks that it has no others.
func Works(t testing.TB, agents []*harness.Agent, secret any, name string) {
	t.Helper()
	for _, a := range agents {
		for _, r := range uses(secret, name) {
			Await(t, a, r, http.StatusOK)
		}
		Expect(t, a, consul.Request{Method: "PUT", Path: "/v1/kv/other", Token: secret.(string)}, http.StatusForbidden)
		Expect(t, a, consul.Request{Method: "PUT", Path: "/v1/agent/maintenance?enable=false", Token: secret.(string)}, http.StatusForbidden)
	}
}

// Fails waits until a token has none of the Rules for a name on any of the agents.
func Fails(t testing.TB, agents []*harness.Agent, secret any, name string) {
	t.Helper()
	for _, a := range agents {
		for _, r := range uses(secret, name) {
			Await(t, a, r, http.StatusForbidden)
		}
	}
}

// uses returns a request about which the servers decide, and one about which the agent decides itself.
func uses(secret any, name string) []consul.Request {
	return []consul.Request{
		{Method: "PUT", Path: "/v1/kv/" + name + "/a", Token: secret.(string)},
		{Method: "GET", Path: "/v1/agent/self", Token: secret.(string)},
	}
}

// Copied waits until all datacenters have the policy or role at a path. Agents of Consul that ask for it too early never ask again.
func (c *Cluster) Copied(t testing.TB, path string) {
	t.Helper()
	for _, a := range c.Running() {
		if a.Server {
			Await(t, a, Manage("GET", path+"?stale", nil), http.StatusOK)
		}
	}
}

// Grant makes a global token with the Rules for a name, through an agent, and returns it.
func (c *Cluster) Grant(a *harness.Agent, name string) Object {
	c.t.Helper()
	policy := Put(c.t, a, "policy", Object{"Name": name, "Rules": Rules(name)})
	role := Put(c.t, a, "role", Object{"Name": name, "Policies": link(policy)})
	c.Copied(c.t, fmt.Sprint("policy/", policy["ID"]))
	c.Copied(c.t, fmt.Sprint("role/", role["ID"]))
	return Put(c.t, a, "token", Object{"Roles": link(role)})
}

func link(to Object) []Object { return []Object{{"Name": to["Name"]}} }

package access

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// aclMode is the configuration for access control with a value of acl.mode.
func aclMode(mode string) harness.Keys {
	return harness.Keys{"acl": harness.Keys{"enabled": true, "default_policy": "deny", "mode": mode}}
}

// An operator turns on access control while programs use the cluster. Report mode shows what the
// programs do, and the suggested policies permit just that. No request fails until the end, when only
// callers without a token are refused.
func TestAccessControlInARunningCluster(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s1, s2, s3 := c.AddServer("s1"), c.AddServer("s2"), c.AddServer("s3")
	c1, c2 := c.AddClient("c1"), c.AddClient("c2")
	common := map[*harness.Agent]harness.Keys{
		s1: {"bootstrap_expect": 3}, s2: {"bootstrap_expect": 3}, s3: {"bootstrap_expect": 3},
		c1: {"skip_leave_on_interrupt": true},
		c2: {"skip_leave_on_interrupt": true, "service": harness.Keys{"name": "api", "port": 80}},
	}
	for _, a := range c.Agents() {
		a.Set(harness.SteadyLeader)
		harness.Configure(t, a, common[a])
		harness.Must(t, a.Launch())
	}
	for _, a := range c.Agents() {
		harness.Must(t, a.Ready())
	}
	all := startWorkers(t, c, s1, c1, c2)
	all.work(t)

	// While the agents restart one by one, some have access control and others do not.
	for _, a := range []*harness.Agent{s1, c1, s2, s3, c2} {
		harness.Configure(t, a, common[a], aclMode("report"))
		harness.Must(t, a.Restart())
	}
	op := &operator{t: t, c: c}
	op.token = op.secret("acl bootstrap", "-format=json")
	for _, a := range c.Agents() {
		op.giveAgent(a, "agent", "-node-identity="+a.Name+":dc1")
		op.giveAgent(a, "dns", "-templated-policy=builtin/dns")
	}
	op.giveAgent(c2, "config_file_service_registration", "-service-identity=api")
	for _, w := range all.list {
		if w.api != nil { // DNS clients have no tokens
			w.token.Store(new(op.suggested(w)))
		}
	}
	all.work(t)
	op.nothingRefused(all)

	common[c2]["service"] = harness.Keys{"name": "api", "port": 81} // needs a token now
	for _, a := range c.Agents() {
		harness.Reload(t, a, true, common[a], aclMode("enforce"))
	}
	all.work(t)
	for _, a := range []*harness.Agent{s1, c1} {
		status := (*harness.StatusError)(nil)
		if _, err := a.Get("/v1/kv/app/1"); !errors.As(err, &status) || status.Code != 403 || !strings.Contains(status.Body, "anonymous token lacks permission 'key:read'") {
			t.Errorf("%s answers a caller without a token: %v", a.Name, err)
		}
		if b, err := a.Get("/v1/catalog/services"); err != nil || string(b) != "{}" {
			t.Errorf("%s lists services for a caller without a token: %s, %v", a.Name, b, err)
		}
	}

	// The agents keep their tokens, and may do everything that they need.
	c.Token(op.token)
	mark := c2.Log().Mark()
	harness.Must(t, c2.Restart())
	all.work(t)
	all.stop(t)
	for service, port := range map[string]int{"api": 81, "web": 8080} {
		var nodes []struct {
			Node        string
			ServicePort int
		}
		harness.Must(t, s1.GetJSON("/v1/catalog/service/"+service, &nodes))
		if len(nodes) != 1 || nodes[0].Node != "c2" || nodes[0].ServicePort != port {
			t.Errorf("the service %s is on %v, want port %d of c2", service, nodes, port)
		}
	}
	if log := c2.Log().Since(mark); strings.Contains(log, "blocked by ACLs") || strings.Contains(log, "Permission denied") {
		t.Errorf("the servers refuse what c2 needs:\n%s", log)
	}
}

// operator uses the commands with a management token.
type operator struct {
	t     *testing.T
	c     *harness.Cluster
	token string // "" before the bootstrap
}

// run runs a command on an agent. words are the name of the command.
func (o *operator) run(a *harness.Agent, words string, args ...string) string {
	o.t.Helper()
	return harness.RunWithToken(o.t, o.c, a, o.token, words, args...)
}

// file writes a file, and returns its path.
func (o *operator) file(name, text string) string {
	path := filepath.Join(o.c.Dir, name)
	harness.Must(o.t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// secret returns the secret of the token that a command makes.
func (o *operator) secret(words string, args ...string) string {
	o.t.Helper()
	var token api.ACLToken
	harness.Must(o.t, json.Unmarshal([]byte(o.run(o.c.Agents()[0], words, args...)), &token))
	return token.SecretID
}

// giveAgent gives an agent a new token with the rights that a flag names.
func (o *operator) giveAgent(a *harness.Agent, slot, rights string) {
	o.t.Helper()
	secret := o.secret("acl token create", "-format=json", "-description="+slot+" of "+a.Name, rights)
	o.run(a, "acl set-agent-token", slot, "@"+o.file("slot", secret))
}

// suggested makes a token that permits what a program has done, and returns its secret.
func (o *operator) suggested(w *worker) string {
	o.t.Helper()
	s1 := o.c.Agents()[0]
	harness.Await(o.t, "the report to have what "+w.name+" does", func() error {
		// Client agents send what they have seen from time to time.
		rules := o.run(s1, "acl suggest")
		_, own, found := strings.Cut(rules, "no token, "+w.ip+" on ")
		own, _, _ = strings.Cut(own, "\n#")
		for _, resource := range w.needs {
			if !found || !strings.Contains(own, resource) {
				return fmt.Errorf("%s is missing for %s:\n%s", resource, w.ip, rules)
			}
		}
		return nil
	})
	rules := o.file(w.name+".hcl", o.run(s1, "acl suggest", "-for="+w.ip))
	o.run(s1, "acl policy create", "-name="+w.name, "-rules=@"+rules)
	return o.secret("acl token create", "-format=json", "-policy-name="+w.name)
}

// nothingRefused waits until the report has something new from every program, and checks that none
// would be refused.
func (o *operator) nothingRefused(all *workers) {
	o.t.Helper()
	begin := time.Now()
	s1 := o.c.Agents()[0]
	tokens := map[string]string{} // AccessorID to name
	for _, w := range all.list {
		if w.api != nil {
			self, _, err := w.api.ACL().TokenReadSelf(w.query())
			harness.Must(o.t, err)
			tokens[self.AccessorID] = w.name
		}
	}
	client, err := api.NewClient(&api.Config{Address: s1.Addr(harness.HTTPPort), Token: o.token})
	harness.Must(o.t, err)
	harness.Await(o.t, "all programs in the report", func() error {
		var r wire.ACLReportReply
		if _, err := client.Raw().Query("/v1/acl/report", &r, nil); err != nil {
			return err
		}
		missing := map[string]string{}
		for accessor, name := range tokens {
			missing[accessor] = name
		}
		for _, u := range r.Uses {
			if u.Last.After(begin) {
				delete(missing, u.Accessor)
			}
		}
		if len(missing) > 0 {
			return fmt.Errorf("missing: %v", missing)
		}
		return nil
	})
	since := time.Since(begin).Round(time.Millisecond).String()
	if text := o.run(s1, "acl report", "-since="+since); !strings.Contains(text, "Nothing would be refused") {
		o.t.Errorf("the report of the last %s:\n%s\nsuggestions:\n%s", since, text, o.run(s1, "acl suggest"))
	}
}

package access

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.Parallel(6)
	os.Exit(harness.Main(m))
}

// withConsul returns a cluster in which agents may run the real Consul.
func withConsul(t *testing.T, copyTokens bool) (*Cluster, consul.Release) {
	release := consul.Find(t)
	t.Parallel()
	return New(t, copyTokens), release
}

// One datacenter has a server of Consul, and the other one of Lictor. The secondary has client agents of both.
func TestTwoDatacenters(t *testing.T) {
	for _, primary := range []string{"consul", "lictor"} {
		for _, copyTokens := range []bool{true, false} {
			t.Run(fmt.Sprintf("primary=%s,tokens=%t", primary, copyTokens), func(t *testing.T) { twoDatacenters(t, primary == "consul", copyTokens) })
		}
	}
}

func twoDatacenters(t *testing.T, consulIsPrimary, copyTokens bool) {
	c, release := withConsul(t, copyTokens)
	primary, secondary := c.Server("primary", "dc1", 1), c.Server("secondary", "dc2", 1)
	theirs, ours := c.Client("consul", "dc2"), c.Client("lictor", "dc2")
	theirs.Run(release.Program)
	if consulIsPrimary {
		primary.Run(release.Program)
	} else {
		secondary.Run(release.Program)
	}
	for _, a := range c.Agents()[1:] { // for calls to the primary while it is away
		a.Set(Object{"performance": Object{"rpc_hold_timeout": "1s", "raft_multiplier": 2}})
	}
	c.Start(primary, secondary)
	c.Start(theirs, ours)
	c.Tour("first", c.Agents()...)
	if consulIsPrimary && release.Before("1.11") {
		// After a change in this way, a token of Consul 1.7 has no hash. So the next change does not show in the hash.
		secret := legacyTokens(c, primary)
		Put(t, primary, "update", Object{"ID": secret, "Type": "client"})
		Fails(t, c.Running(), secret, "legacy")
	}

	// What changes while the secondary is off is copied afterwards.
	kept, revoked := c.Grant(primary, "kept"), c.Grant(primary, "revoked")
	Works(t, c.Running(), revoked["SecretID"], "revoked")
	secondary.Kill()
	Expect(t, primary, Manage("DELETE", tokenPath(revoked), nil), http.StatusOK)
	c.Start(secondary)
	Put(t, primary, "token", Object{}) // Consul 1.7 may compare before it has read its log, and then waits for the next change
	Fails(t, c.Running(), revoked["SecretID"], "revoked")
	Works(t, c.Running(), kept["SecretID"], "kept")

	// Without the primary, the secondary goes on with its copies, or with what its agents remember.
	primary.Kill()
	Works(t, c.Running(), kept["SecretID"], "kept")
	Works(t, c.Running(), kept["SecretID"], "kept") // now all that they remember is older than its TTL
	if copyTokens {
		Fails(t, c.Running(), revoked["SecretID"], "revoked")
		local := Put(t, theirs, "token", Object{"Roles": []Object{{"Name": "kept"}}, "Local": true})
		Works(t, c.Running(), local["SecretID"], "kept")
	}
	c.Start(primary)
	Works(t, c.Running(), kept["SecretID"], "kept")
	Works(t, c.Running(), c.Grant(theirs, "later")["SecretID"], "later")
}

// legacyTokens shows that tokens with rules of their own work on all agents. via runs Consul, and so does its leader. It returns the
// secret of one that still has the Rules for "legacy".
func legacyTokens(c *Cluster, via *harness.Agent) (secret string) {
	t := c.t
	t.Helper()
	rules := func(name string) string { // names are prefixes there, and the rules of today count for nothing
		return fmt.Sprintf(`key "%s/" { policy = "write" } agent "" { policy = "read" } key_prefix "" { policy = "write" }`, name)
	}
	Put(t, via, "create", Object{"ID": "kept", "Type": "client", "Rules": rules("before")})
	Put(t, via, "create", Object{"ID": "gone", "Type": "client", "Rules": rules("gone")})
	Put(t, via, "create", Object{"ID": "manager", "Type": "client"})
	Works(t, c.Running(), "kept", "before")
	Works(t, c.Running(), "gone", "gone")
	Put(t, via, "update", Object{"ID": "kept", "Type": "client", "Rules": rules("legacy")})
	Works(t, c.Running(), "kept", "legacy")
	Put(t, via, "update", Object{"ID": "manager", "Type": "management"})
	Expect(t, via, Manage("PUT", "destroy/gone", nil), http.StatusOK)
	Fails(t, c.Running(), "gone", "gone")
	for _, a := range c.Running() {
		Await(t, a, consul.Request{Method: "PUT", Path: "/v1/agent/maintenance?enable=false", Token: "manager"}, http.StatusOK)
	}
	return "kept"
}

// One datacenter has servers and client agents of both programs. First Consul leads, and then Lictor.
func TestServersOfBothPrograms(t *testing.T) {
	c, release := withConsul(t, false)
	theirs, ours := c.Server("consul-server", "dc1", 1), c.Server("lictor-server", "dc1", 0)
	theirClient, ourClient := c.Client("consul-client", "dc1"), c.Client("lictor-client", "dc1")
	theirs.Run(release.Program)
	theirClient.Run(release.Program)
	theirs.Set(Object{"autopilot": Object{"server_stabilization_time": "1s"}})
	c.Start(theirs)
	c.Start(ours)
	c.Start(theirClient, ourClient)
	c.Tour("consul-leads", c.Agents()...)
	newerFields(c, release, ourClient)
	newerFields(c, release, ours)
	legacy := ""
	if release.Before("1.11") {
		legacy = legacyTokens(c, theirClient)
	}

	harness.Must(t, harness.Poll("two voters", func() error {
		body, err := try(theirs, consul.Request{Method: "GET", Path: "/v1/operator/raft/configuration", Token: Root}, []int{http.StatusOK})
		if err == nil && (len(body.(Object)["Servers"].([]any)) != 2 || contains(body.(Object)["Servers"], "Voter", Object{"Voter": false})) {
			err = fmt.Errorf("%v", body)
		}
		return err
	}))
	theirs.Set(Object{"performance": Object{"raft_multiplier": 10}}) // so that the other one asks for votes first
	harness.Must(t, harness.Poll("Lictor to lead", func() error {
		theirs.Kill()
		c.Start(theirs)
		var leader string
		if err := ours.GetJSON("/v1/status/leader", &leader); err != nil || leader != ours.Addr(harness.RPCPort) {
			return fmt.Errorf("the leader is %s: %w", leader, err)
		}
		return nil
	}))
	c.Tour("lictor-leads", c.Agents()...)
	if legacy != "" {
		Works(t, c.Running(), legacy, "legacy")
		for _, r := range []consul.Request{Manage("PUT", "create", Object{"Type": "client"}), Manage("GET", "list", nil), Manage("GET", "info/"+legacy, nil)} {
			if why := Expect(t, theirClient, r, http.StatusInternalServerError); !strings.Contains(fmt.Sprint(why), "does not support the legacy token API") {
				t.Errorf("%s: %v", r.Path, why)
			}
		}
	}
}

// The primary datacenter moves to Lictor, and the secondary stays with Consul. It refuses other rules for a built-in policy
// than those that it has, and then copies no policy at all.
func TestPrimaryMovesFirst(t *testing.T) {
	c, release := withConsul(t, true)
	primary, secondary := c.Server("primary", "dc1", 1), c.Server("secondary", "dc2", 1)
	primary.Run(release.Program)
	secondary.Run(release.Program)
	c.Start(primary, secondary)
	before, legacy := c.Grant(secondary, "before"), ""
	if release.Before("1.11") {
		legacy = legacyTokens(c, primary)
	}
	primary.Kill()
	primary.Run("")
	c.Start(primary)
	Await(t, primary, consul.Request{Method: "PUT", Path: "/v1/operator/takeover/finish", Token: Root}, http.StatusOK)
	harness.Must(t, primary.Restart())
	c.Settle()

	Works(t, c.Running(), before["SecretID"], "before")
	if legacy != "" {
		Works(t, c.Running(), legacy, "legacy")
		// The guide says how such a token gets a policy.
		token := Expect(t, primary, consul.Request{Method: "GET", Path: "/v1/acl/token/self", Token: legacy}, http.StatusOK).(Object)
		if token["Legacy"] != true || token["Rules"] == nil {
			t.Errorf("nothing shows the rules of a legacy token: %v", token)
		}
		_, err := c.OK(c.Dir, "acl", "token", "update", "-http-addr="+primary.Addr(harness.HTTPPort), "-token="+Root,
			fmt.Sprint("-accessor-id=", token["AccessorID"]), "-policy-name=before")
		harness.Must(t, err)
		Works(t, c.Running(), legacy, "before")
	}
	c.Tour("moved", c.Agents()...)
}

// A program logs in during a takeover, and the operator rolls back. Consul extends no token, so this one must not expire.
func TestLoginOutlastsARollback(t *testing.T) {
	c, release := withConsul(t, false)
	s := c.Server("server", "dc1", 1)
	run := func(program string) {
		s.Kill()
		s.Run(program)
		c.Start(s)
	}
	s.Run(release.Program)
	c.Start(s)
	c.Grant(s, "web")
	Put(t, s, "auth-method", Object{"Name": "pods", "Type": "kubernetes", "Config": c.provider})
	Put(t, s, "binding-rule", Object{"AuthMethod": "pods", "BindType": "role", "BindName": "web"})
	run("")
	login := Manage("POST", "login", Object{"AuthMethod": "pods", "BearerToken": c.bearer})
	login.Token = ""
	secret := Expect(t, s, login, http.StatusOK).(Object)["SecretID"].(string)
	run(release.Program)
	Works(t, c.Running(), secret, "web")
	token := Expect(t, s, consul.Request{Method: "GET", Path: "/v1/acl/token/self", Token: secret}, http.StatusOK).(Object)
	if end := token["ExpirationTime"]; end != nil {
		t.Errorf("after the rollback, the token expires at %v", end)
	}
}

// newerFields asks for what not every release knows. via runs Lictor, and its leader Consul.
func newerFields(c *Cluster, release consul.Release, via *harness.Agent) {
	t := c.t
	t.Helper()
	method := Object{"Name": "newer", "Type": "kubernetes", "Config": c.provider, "MaxTokenTTL": "1h"}
	for _, row := range []struct {
		path, field, since string
		body               Object
	}{
		{"token", "NodeIdentities", "1.8.1", Object{"Description": "newer", "NodeIdentities": []Object{{"NodeName": "n", "Datacenter": "dc1"}}}},
		{"role", "TemplatedPolicies", "1.17", Object{"Name": "newer-" + via.Name, "TemplatedPolicies": []Object{{"TemplateName": "builtin/service", "TemplateVariables": Object{"Name": "web"}}}}},
		{"auth-method", "MaxTokenTTL", "1.8", method},
	} {
		if !release.Before(row.since) {
			if stored := Put(t, via, row.path, row.body); stored[row.field] == nil {
				t.Errorf("%s lacks %s: %v", row.path, row.field, stored)
			}
			continue
		}
		if why := Expect(t, via, Manage("PUT", row.path, row.body), http.StatusBadRequest); !strings.Contains(fmt.Sprint(why), row.field) {
			t.Errorf("%s with %s: %v", row.path, row.field, why)
		}
		if list := Expect(t, via, Manage("GET", row.path+"s", nil), http.StatusOK); row.path != "auth-method" && strings.Contains(fmt.Sprint(list), "newer") {
			t.Errorf("a %s without %s is left: %v", row.path, row.field, list)
		}
	}
	token := Put(t, via, "token", Object{"ServiceIdentities": []Object{{"ServiceName": via.Name}}})
	if list := Expect(t, via, Manage("GET", "tokens?servicename="+via.Name, nil), http.StatusOK); len(list.([]any)) != 1 || !contains(list, "AccessorID", token) {
		t.Errorf("the tokens of a service: %v", list)
	}
	if expanded, ok := Expect(t, via, Manage("GET", tokenPath(token)+"?expanded=true", nil), http.StatusOK, http.StatusBadRequest).(Object); ok && expanded["ExpandedPolicies"] == nil {
		t.Errorf("the token is not expanded: %v", expanded)
	}
}

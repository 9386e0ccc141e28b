package access

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

// Tour makes, reads, changes and deletes each kind of object through each of the agents, and uses the tokens on all agents
// that run. The stage names the subtests and the objects, so it must be a new word each time.
func (c *Cluster) Tour(stage string, agents ...*harness.Agent) {
	c.t.Helper()
	var tours sync.WaitGroup
	for _, a := range agents {
		name := stage + "-" + a.Name
		tours.Go(func() { c.t.Run(name, func(t *testing.T) { (&tour{c, t, a, name}).run() }) })
	}
	tours.Wait()
	if c.t.Failed() {
		c.t.FailNow()
	}
}

type tour struct {
	*Cluster
	t    *testing.T
	via  *harness.Agent
	name string // of all its objects
}

func (o *tour) run() {
	t, all := o.t, o.Running()
	policy := Put(t, o.via, "policy", Object{"Name": o.name, "Rules": Rules(o.name)})
	role := Put(t, o.via, "role", Object{"Name": o.name, "Policies": link(policy)})
	policyPath, rolePath := fmt.Sprint("policy/", policy["ID"]), fmt.Sprint("role/", role["ID"])
	o.Copied(t, policyPath)
	o.Copied(t, rolePath)
	o.has(policyPath, "Rules", Rules(o.name))
	o.has("role/name/"+o.name, "ID", role["ID"])
	o.lists("policies", "ID", policy)
	o.lists(fmt.Sprint("roles?policy=", policy["ID"]), "ID", role)

	byPolicy := Put(t, o.via, "token", Object{"Policies": link(policy), "ExpirationTTL": "1h", "ServiceIdentities": []Object{{"ServiceName": "web"}}})
	if byPolicy["ExpirationTime"] == nil || !strings.Contains(fmt.Sprint(byPolicy["ServiceIdentities"]), "web") {
		t.Errorf("the token lacks its expiry or its identity: %v", byPolicy)
	}
	byRole := Put(t, o.via, "token", Object{"Roles": link(role)})
	Works(t, all, byPolicy["SecretID"], o.name)
	Works(t, all, byRole["SecretID"], o.name)
	clone := Put(t, o.via, tokenPath(byRole)+"/clone", Object{"Description": "clone"})
	Works(t, all, clone["SecretID"], o.name)
	o.has(tokenPath(clone), "Description", "clone")
	o.lists(fmt.Sprint("tokens?policy=", policy["ID"]), "AccessorID", byPolicy)

	if o.via.Datacenter == "dc1" || o.copyTokens {
		o.localToken(policy)
		o.login(role)
	} else {
		o.refused(Manage("PUT", "token", Object{"Local": true}), "Local tokens are disabled")
		o.refused(Manage("PUT", "auth-method", o.authMethod()), "Token replication is required")
	}

	// Each of these changes takes the rights of one token.
	o.delete(tokenPath(clone))
	Put(t, o.via, tokenPath(byRole), Object{"Description": "without a role"})
	Fails(t, all, clone["SecretID"], o.name)
	Fails(t, all, byRole["SecretID"], o.name)
	Put(t, o.via, tokenPath(byRole), Object{"Roles": link(role)})
	Works(t, all, byRole["SecretID"], o.name)
	Put(t, o.via, rolePath, Object{"Name": o.name})
	Fails(t, all, byRole["SecretID"], o.name)
	Put(t, o.via, policyPath, Object{"Name": o.name, "Rules": `operator = "read"`})
	Fails(t, all, byPolicy["SecretID"], o.name)

	o.delete(rolePath)
	o.delete(policyPath)
	for _, a := range all {
		harness.Must(t, harness.Poll("the policy and the role to go", func() error {
			for _, list := range []string{"policies", "roles"} {
				if body, err := try(a, Manage("GET", list, nil), []int{http.StatusOK}); err != nil || contains(body, "Name", policy) {
					return fmt.Errorf("%s on %s: %v, %w", list, a.Name, body, err)
				}
			}
			return nil
		}))
	}
}

func tokenPath(token Object) string { return fmt.Sprint("token/", token["AccessorID"]) }

// localToken shows that a local token works in its own datacenter, and in no other.
func (o *tour) localToken(policy Object) {
	token := Put(o.t, o.via, "token", Object{"Policies": link(policy), "Local": true})
	Works(o.t, o.In(o.via.Datacenter), token["SecretID"], o.name)
	for _, a := range o.Running() {
		if a.Datacenter == o.via.Datacenter {
			continue
		}
		for _, r := range uses(token["SecretID"], o.name) {
			Expect(o.t, a, r, http.StatusForbidden)
		}
	}
	o.delete(tokenPath(token))
	Fails(o.t, o.In(o.via.Datacenter), token["SecretID"], o.name)
}

func (o *tour) authMethod() Object {
	return Object{"Name": o.name, "Type": "kubernetes", "Config": o.provider}
}

func (o *tour) login(role Object) {
	t, here := o.t, o.In(o.via.Datacenter)
	method := Put(t, o.via, "auth-method", o.authMethod())
	rule := Put(t, o.via, "binding-rule", Object{"AuthMethod": o.name, "BindType": "role", "BindName": role["Name"], "Selector": "serviceaccount.name == web"})
	rulePath := fmt.Sprint("binding-rule/", rule["ID"])
	o.has("auth-method/"+o.name, "Type", "kubernetes")
	o.has(rulePath, "BindName", role["Name"])
	o.lists("auth-methods", "Name", method)
	o.lists("binding-rules?authmethod="+o.name, "ID", rule)

	login := Manage("POST", "login", Object{"AuthMethod": o.name, "BearerToken": o.bearer, "Meta": Object{"pod": "web-1"}})
	login.Token = ""
	token := Expect(t, o.via, login, http.StatusOK).(Object)
	if !strings.Contains(fmt.Sprint(token["Description"]), "web-1") {
		t.Errorf("the token of a login lacks its metadata: %v", token["Description"])
	}
	Works(t, here, token["SecretID"], o.name)
	Expect(t, o.via, consul.Request{Method: "POST", Path: "/v1/acl/logout", Token: token["SecretID"].(string)}, http.StatusOK)
	Fails(t, here, token["SecretID"], o.name)

	o.delete(rulePath)
	Expect(t, o.via, login, http.StatusForbidden)
	o.delete("auth-method/" + o.name)
}

// delete deletes an object. Releases of Lictor differ in whether a second time is an error, but none blames the caller's token.
func (o *tour) delete(path string) {
	o.t.Helper()
	Expect(o.t, o.via, Manage("DELETE", path, nil), http.StatusOK)
	if o.DeletesTwice {
		Expect(o.t, o.via, Manage("DELETE", path, nil), http.StatusOK, http.StatusNotFound)
	}
}

func (o *tour) refused(r consul.Request, why string) {
	o.t.Helper()
	if body := Expect(o.t, o.via, r, http.StatusInternalServerError); !strings.Contains(fmt.Sprint(body), why) {
		o.t.Errorf("%s: %v, want %q", r.Path, body, why)
	}
}

// has checks a field of the object at a path.
func (o *tour) has(path, field string, want any) {
	o.t.Helper()
	if got := Expect(o.t, o.via, Manage("GET", path, nil), http.StatusOK).(Object)[field]; got != want {
		o.t.Errorf("%s: %s is %v, want %v", path, field, got, want)
	}
}

// lists checks that the list at a path has an object, which a field identifies.
func (o *tour) lists(path, field string, want Object) {
	o.t.Helper()
	if list := Expect(o.t, o.via, Manage("GET", path, nil), http.StatusOK); !contains(list, field, want) {
		o.t.Errorf("%s lacks %v: %v", path, want[field], list)
	}
}

func contains(list any, field string, want Object) bool {
	objects, _ := list.([]any)
	return slices.ContainsFunc(objects, func(o any) bool { return o.(Object)[field] == want[field] })
}

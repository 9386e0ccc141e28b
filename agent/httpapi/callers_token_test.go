package httpapi

import (
	"cmp"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/listener"
	"lictor/agent/services/checks"
	"lictor/test/harness/routetable"
)

// A caller who is no operator may use each route for operators if he sends a token with the right, and in no other case.
func TestTokenTakesThePlaceOfAnOperator(t *testing.T) {
	f := controlled(t, 1)
	a, _ := serve(t, Config{Backend: f}, false)
	without, _ := serve(t, Config{}, false)
	outsider := listener.WithConn(t.Context(), &listener.Conn{Conn: struct{ net.Conn }{}}) // its user is unknown
	everything := acl.Merge(acl.Write, []acl.Rule{{Resource: acl.ACL, Level: acl.Write}})
	observe := func(*acl.Caller, acl.Permission, bool) {}
	for secret, change := range map[string]func(*acl.Caller){
		"anonymous": func(c *acl.Caller) { c.Anonymous = true },
		"unknown":   func(c *acl.Caller) { c.Unknown = true },
		"nameless":  func(c *acl.Caller) { c.Accessor = "" },
		"default":   func(*acl.Caller) {},
		"reported":  func(c *acl.Caller) { c.Observe = observe },
	} {
		f.callers[secret] = acl.NewCaller(secret, everything)
		change(f.callers[secret])
	}
	f.holder("reported without rights")
	f.callers["reported without rights"].Observe = observe

	tried := 0
	for _, row := range a.table() {
		for _, method := range row.methods {
			open := row.access == operatorWrites && method == http.MethodGet
			if row.access == anyone || open {
				continue
			}
			tried++
			rule := acl.Rule{Resource: acl.ParseResource(cmp.Or(routetable.Find(row.path).UnlockedBy, "operator")), Level: acl.Write}
			rule.Name = map[acl.Resource]string{acl.Agent: "node-0", acl.Service: "web"}[rule.Resource]
			if method == http.MethodGet && rule.Resource != acl.Service {
				rule.Level = acl.Read
			}
			f.holder("right", rule)
			rule.Level = map[acl.Level]acl.Level{acl.Write: acl.Read, acl.Read: acl.Deny}[rule.Level]
			f.holder("less", rule)

			path := row.path
			if strings.HasSuffix(path, "/") {
				path += "web"
			}
			r := httptest.NewRequestWithContext(outsider, method, path, nil)
			if row.access == localUsers { // for every user of this machine
				if err := a.acceptToken(r, a.compile(row), handler.Credential{Secret: "right"}, errFromHealthCheck); err != nil {
					t.Errorf("%s from another machine: %v", path, err)
				}
				if a.acceptToken(r, a.compile(row), handler.Credential{Secret: "less"}, errFromHealthCheck) == nil {
					t.Errorf("%s from another machine is open without the right", path)
				}
				continue
			}
			for sent, permitted := range map[handler.Credential]bool{
				{Secret: "right"}: true, {Secret: "reported"}: true,
				{}: false, {Secret: "less"}: false, {Secret: "anonymous"}: false, {Secret: "unknown"}: false, {Secret: "nameless"}: false,
				{Secret: "no such token"}: false, {Secret: "reported without rights"}: false, {Secret: "default", Slot: tokens.Default}: false,
			} {
				err := a.checkAccess(r, a.compile(row), sent)
				if forbidden := err != nil && handler.StatusOf(err) == http.StatusForbidden; (err == nil) != permitted || forbidden == permitted {
					t.Errorf("%s %s with %+v: %v", method, path, sent, err)
				}
			}
			if without.checkAccess(r, a.compile(row), handler.Credential{Secret: "right"}) == nil {
				t.Errorf("%s %s is open without access control", method, path)
			}
			r.Header.Set(checks.Mark, "1")
			if a.checkAccess(r, a.compile(row), handler.Credential{Secret: "right"}) == nil {
				t.Errorf("%s %s is open to a health check", method, path)
			}
		}
	}
	if tried < 30 {
		t.Errorf("only %d routes and methods", tried)
	}
}

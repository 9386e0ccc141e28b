package ui

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
)

// test/api/pages tries Access with real servers. These tests have what those cannot show.

func TestManyTokensHavePages(t *testing.T) {
	list := make([]string, 2*perPage+1)
	for i := range list {
		list[i] = fmt.Sprintf(`{"AccessorID":"a%03d","SecretID":"the secret"}`, i)
	}
	u, _ := pagesOf(t, map[string]string{"GET /v1/acl/roles": "[]", "GET /v1/acl/tokens": "[" + strings.Join(list, ",") + "]"})
	for page, want := range map[string]int{"access": perPage, "access/tokens?page=2": 1, "access/tokens?q=a01": 10} {
		text := ask(u, near, "GET", page, nil, nil).Body.String()
		if got := strings.Count(text, "<tr><td>"); got != want || strings.Contains(text, "the secret") {
			t.Errorf("%s has %d rows, want %d and no secret", page, got, want)
		}
	}
}

// The API shows the rules of a legacy token, and refuses a request that has them.
func TestLegacyTokenGetsAPolicy(t *testing.T) {
	u, a := pagesOf(t, map[string]string{"GET /v1/acl/roles": "[]", "PUT /v1/acl/token/a": `{"AccessorID":"a"}`,
		"GET /v1/acl/token/a": `{"AccessorID":"a","SecretID":"s","Name":"kept","Legacy":true,"Rules":"old rules"}`, "POST /v1/internal/acl/authorize": `[{"Allow":true}]`})
	wants(t, ask(u, near, "GET", "access/tokens/a", nil, nil), "the rules of a legacy token", "old rules")
	wants(t, ask(u, near, "GET", "access/tokens/a?edit", nil, nil), "loses its own rules")
	w := ask(u, near, "POST", "access/tokens/a", url.Values{"version": {(&aclObject{Name: "kept", Rules: "old rules"}).Version()}, "morePolicies": {"p"}}, nil)
	if want := `{"AccessorID":"a","Name":"kept","Policies":[{"ID":"","Name":"p"}]}`; w.Code != http.StatusSeeOther || a.sent != want {
		t.Errorf("%d, and the API got %s", w.Code, a.sent)
	}
}

package login_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"lictor/agent/acl/login"
	"lictor/rpc/wire"
)

// account is what the API server that stands in knows about a token.
type account struct {
	user, uid string
	error     string
}

const reviewer = "REVIEWER.REVIEWER.REVIEWER" // our own service account

func newAPIServer(t *testing.T, tokens map[string]account, accounts map[string]any) *httptest.Server {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /apis/authentication.k8s.io/v1/tokenreviews", func(w http.ResponseWriter, r *http.Request) {
		var review struct{ Spec struct{ Token string } }
		if err := json.NewDecoder(r.Body).Decode(&review); err != nil {
			t.Error(err)
		}
		a, ok := tokens[review.Spec.Token]
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusCreated)
		json.NewEncoder(w).Encode(map[string]any{"spec": review.Spec, "status": map[string]any{
			"authenticated": ok, "error": a.error, "user": map[string]any{"username": a.user, "uid": a.uid},
		}})
	})
	mux.HandleFunc("GET /api/v1/namespaces/{ns}/serviceaccounts/{name}", func(w http.ResponseWriter, r *http.Request) {
		a, ok := accounts[r.PathValue("ns")+"/"+r.PathValue("name")]
		if !ok {
			http.Error(w, "{}", http.StatusNotFound)
			return
		}
		answer(w, map[string]any{"metadata": a})
	})
	srv := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer "+reviewer {
			http.Error(w, r.Header.Get("Authorization"), http.StatusForbidden)
			return
		}
		mux.ServeHTTP(w, r)
	}))
	t.Cleanup(srv.Close)
	return srv
}

func TestKubernetes(t *testing.T) {
	t.Parallel()
	srv := newAPIServer(t, map[string]account{
		reviewer:       {user: "system:serviceaccount:default:lictor", uid: "0"},
		"good.AAA.BBB": {user: "system:serviceaccount:default:web", uid: "1"},
		"anno.AAA.BBB": {user: "system:serviceaccount:default:db", uid: "2"},
		"gone.AAA.BBB": {user: "system:serviceaccount:default:gone", uid: "3"},
		"anew.AAA.BBB": {user: "system:serviceaccount:default:web", uid: "old"},
		"user.AAA.BBB": {user: "ann", uid: "4"},
		"errr.AAA.BBB": {user: "system:serviceaccount:default:web", uid: "1", error: "SECRET"},
	}, map[string]any{
		"default/web": map[string]any{"uid": "1"},
		"default/db":  map[string]any{"uid": "2", "annotations": map[string]string{"consul.hashicorp.com/service-name": "postgres"}},
	})
	config := func(host, ca, token string) map[string]any {
		return map[string]any{"Host": host, "CACert": ca, "ServiceAccountJWT": token}
	}
	m := newMethod(t, "kubernetes", config(strings.TrimPrefix(srv.URL, "https://"), caOf(srv), reviewer))
	if err := m.Ask(t.Context()); err != nil {
		t.Fatal(err)
	}
	rule := &wire.ACLBindingRule{ID: "r1", BindType: "service", BindName: "${serviceaccount.name}", Selector: "serviceaccount.namespace==default"}
	if err := m.CheckRule(rule); err != nil {
		t.Fatal(err)
	}
	for _, selector := range []string{"serviceaccount.namespce == a", "serviceaccount.namespce != a", "a not in value", "serviceaccount != a"} {
		if m.CheckRule(&wire.ACLBindingRule{BindType: "role", BindName: "a", Selector: selector}) == nil {
			t.Errorf("the selector %s is accepted", selector)
		}
	}
	for token, row := range map[string]struct{ service, reason string }{
		"good.AAA.BBB": {"web", ""},
		"anno.AAA.BBB": {"postgres", ""},
		"gone.AAA.BBB": {"", "expired"},
		"anew.AAA.BBB": {"", "expired"},
		"user.AAA.BBB": {"", "malformed"},
		"errr.AAA.BBB": {"", "wrong-signature"},
		"nope.AAA.BBB": {"", "wrong-signature"},
		"no token":     {"", "malformed"},
		"":             {"", "missing"},
	} {
		id, err := m.Verify(t.Context(), token)
		if row.reason != "" {
			checkRefused(t, token, err, row.reason, token)
			continue
		}
		if err != nil {
			t.Errorf("%s: %v", token, err)
			continue
		}
		rights, err := m.Rights(id, []*wire.ACLBindingRule{rule}, "dc1", nil)
		if err != nil || rights.ServiceIdentities[0].ServiceName != row.service {
			t.Errorf("%s: %+v, %v", token, rights, err)
		}
	}
	// These are mistakes of the operator. They say nothing about the credential.
	for name, c := range map[string]map[string]any{
		"a reviewer without rights": config(srv.URL, caOf(srv), "OTHER.OTHER.OTHER"),
		"an unknown CA":             config(srv.URL, "", reviewer),
		"no API server":             config("https://127.0.0.1:1", "", reviewer),
	} {
		var failed *login.ProviderError
		_, err := newMethod(t, "kubernetes", c).Verify(t.Context(), "good.AAA.BBB")
		if !errors.As(err, &failed) || errors.Is(err, wire.ErrPermissionDenied) || strings.Contains(failed.Err.Error(), "AAA") || strings.Contains(failed.Err.Error(), "OTHER") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Credentials are not sent to another host, although the API server says so.
func TestRedirects(t *testing.T) {
	t.Parallel()
	var asked atomic.Int64
	thief := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked.Add(1) }))
	t.Cleanup(thief.Close)
	srv := httptest.NewTLSServer(http.RedirectHandler(thief.URL, http.StatusTemporaryRedirect))
	t.Cleanup(srv.Close)
	m := newMethod(t, "kubernetes", map[string]any{"Host": srv.URL, "CACert": caOf(srv), "ServiceAccountJWT": reviewer})
	var failed *login.ProviderError
	if _, err := m.Verify(t.Context(), "a.b.c"); !errors.As(err, &failed) || !strings.Contains(failed.Err.Error(), "another host") || asked.Load() != 0 {
		t.Errorf("%v; the other host got %d requests", errors.Unwrap(err), asked.Load())
	}
}

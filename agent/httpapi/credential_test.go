package httpapi

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/agent/httpapi/handler"
	"lictor/internal/refresh"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// The first place that has a token decides, and a place with two tokens is refused: a proxy on
// the way may have looked at the other one.
func TestWhichTokenCounts(t *testing.T) {
	t.Parallel()
	f := controlled(t, 1)
	f.SetToken(tokens.Default, "slot")
	_, addr := serve(t, Config{Backend: f}, false)
	for _, row := range []struct{ query, headers, want string }{
		{"", "", "slot"},
		{"", "X-Consul-Token: a", "a"},
		{"", "x-consul-token: a", "a"},
		{"", "X-Consul-Token:", "slot"},
		{"?token=a", "X-Consul-Token: b|Authorization: Bearer c", "a"},
		{"?token=", "X-Consul-Token: b|Authorization: Bearer c", "b"},
		{"", "Authorization: Bearer c", "c"},
		{"", "Authorization: bEARER   c ", "c"},
		{"", "Authorization: Basic c", "slot"},
		{"", "Authorization: c", "slot"},
		{"", "Authorization: Basic x|Authorization: Bearer c", "c"},
		{"?%74oken=a", "", "a"},
		{"?Token=a", "", "slot"}, // names of parameters are case-sensitive
		// None of these is a second way to send a token.
		{"", "X_Consul_Token: a", "slot"},
		{"", "X-Consul-Token : a", ""},
		{"", "X-Consul-Token: a\r\n b", "a b"},
		{"", "Connection: X-Consul-Token|X-Consul-Token: a", "a"},
		// Two tokens in one place.
		{"", "X-Consul-Token: a|X-Consul-Token: b", ""},
		{"", "X-Consul-Token: a|X-Consul-Token: a", "a"},
		{"", "X-Consul-Token:|X-Consul-Token: b", "b"},
		{"?token=a&token=b", "", ""},
		{"", "Authorization: Bearer a|Authorization: Bearer b", ""},
	} {
		before := f.count("KVS.Get")
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		headers := ""
		if row.headers != "" {
			headers = strings.ReplaceAll(row.headers, "|", "\r\n") + "\r\n"
		}
		fmt.Fprintf(conn, "GET /v1/kv/x%s HTTP/1.1\r\nHost: here\r\n%s\r\n", row.query, headers)
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		conn.Close()
		if row.want == "" {
			if f.count("KVS.Get") != before || resp.StatusCode != http.StatusBadRequest {
				t.Errorf("%q %q: %d, and the servers were asked", row.query, row.headers, resp.StatusCode)
			}
			continue
		}
		if got := lastCall[*wire.KeyRequest](t, f.servers, "KVS.Get").Token; got != row.want {
			t.Errorf("%q %q: the token is %q, want %q", row.query, row.headers, got, row.want)
		}
	}
	// A trailer arrives after the decision.
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	io.WriteString(conn, "PUT /v1/kv/x HTTP/1.1\r\nHost: here\r\nTransfer-Encoding: chunked\r\nTrailer: X-Consul-Token\r\n\r\n1\r\nv\r\n0\r\nX-Consul-Token: a\r\n\r\n")
	if _, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil {
		t.Fatal(err)
	}
	if got := lastCall[*wire.KVSRequest](t, f.servers, "KVS.Apply").Token; got != "slot" {
		t.Errorf("a token in a trailer: %q counts", got)
	}
}

// In report mode, the servers learn where a request comes from, and only then.
func TestReportModeTellsTheAddress(t *testing.T) {
	t.Parallel()
	for _, report := range []bool{false, true} {
		f := controlled(t, 1)
		f.control.Report = report
		_, addr := serve(t, Config{Backend: f}, false)
		do(t, "GET", "http://"+addr+"/v1/kv/x", "", "X-Forwarded-For", "10.9.9.9")
		do(t, "PUT", "http://"+addr+"/v1/kv/x", "")
		do(t, "PUT", "http://"+addr+"/v1/catalog/deregister", `{"Node":"n"}`)
		want := ""
		if report {
			want = "127.0.0.1 on node-0"
		}
		for what, got := range map[string]string{
			"a read":           lastCall[*wire.KeyRequest](t, f.servers, "KVS.Get").From,
			"a write":          lastCall[*wire.KVSRequest](t, f.servers, "KVS.Apply").From,
			"a deregistration": lastCall[*wire.DeregisterRequest](t, f.servers, "Catalog.Deregister").From,
		} {
			if got != want {
				t.Errorf("%s in report mode %t: %q", what, report, got)
			}
		}
	}
}

// In report mode, nobody can leave a token behind that has rights when report mode ends.
func TestReportModeDoesNotGiveTokens(t *testing.T) {
	t.Parallel()
	f := controlled(t, 1)
	f.control.Report = true
	f.holder("agent", exact(acl.Agent, "node-0", acl.Write))
	for _, c := range f.callers {
		c.Observe = func(*acl.Caller, acl.Permission, bool) {}
	}
	_, addr := serve(t, Config{Backend: f}, false)
	for token, want := range map[string]int{"": http.StatusForbidden, "agent": http.StatusOK} {
		resp := do(t, "PUT", "http://"+addr+"/v1/agent/token/agent_recovery", `{"Token":"known"}`, "X-Consul-Token", token)
		if set := f.slots[tokens.Recovery] != ""; resp.StatusCode != want || set != (want == http.StatusOK) {
			t.Errorf("with the token %q: %d, set %t", token, resp.StatusCode, set)
		}
		f.slots = nil
	}
}

// A refusal names the agent's own token if the client has sent none.
func TestRefusalsNameTheSlot(t *testing.T) {
	t.Parallel()
	f := controlled(t, 1)
	f.holder("slot")
	_, addr := serve(t, Config{Backend: f}, false)
	const named = "acl.tokens.default of agent node-0"
	for _, row := range []struct {
		slot, sent string
		refusal    error // of the servers
		path       string
		want       string
		names      bool
	}{
		{"slot", "", nil, "/v1/agent/self", "token with AccessorID 'slot' lacks permission 'agent:read' on \"node-0\"", true},
		{"slot", "slot", nil, "/v1/agent/self", "lacks permission", false},
		{"", "", nil, "/v1/agent/self", "anonymous token lacks permission", false},
		{"dead", "", nil, "/v1/agent/self", "ACL not found", true},
		{"dead", "", rpc.RemoteError("rpc error making call: ACL not found"), "/v1/kv/x", "ACL not found", true},
		{"slot", "", rpc.RemoteError("Permission denied: token with AccessorID 'slot' lacks permission 'key:read' on \"x\""), "/v1/kv/x", "lacks permission", true},
		{"slot", "", rpc.RemoteError("No cluster leader"), "/v1/kv/x", "No cluster leader", false},
	} {
		f.SetToken(tokens.Default, row.slot)
		f.servers.mu.Lock()
		f.refuse = map[string]error{"KVS.Get": row.refusal}
		f.servers.mu.Unlock()
		resp := do(t, "GET", "http://"+addr+row.path, "", "X-Consul-Token", row.sent)
		body, _ := io.ReadAll(resp.Body)
		if !strings.Contains(string(body), row.want) || strings.Contains(string(body), named) != row.names {
			t.Errorf("slot %q, sent %q, %s: %d %s", row.slot, row.sent, row.path, resp.StatusCode, body)
		}
	}
}

// The servers refuse some calls because of the agent's certificate and others because of the
// caller's token. The caller learns which.
func TestRefusalsOfAgentsAndTokens(t *testing.T) {
	t.Parallel()
	f := controlled(t, 1)
	f.SetToken(tokens.Default, "slot")
	_, addr := serve(t, Config{Backend: f}, false)
	for request, method := range map[string]string{
		"PUT /v1/operator/evict/n1": "Secure.Evict", "PUT /v1/authority/revoke/n1": "Authority.Revoke", "PUT /v1/authority/rotate": "Authority.RotateCA",
		"PUT /v1/authority/join-token": "Authority.CreateToken", "DELETE /v1/authority/join-token/x": "Authority.RevokeToken",
	} {
		for refusal, want := range map[string]string{
			"Permission denied: for servers": "only the servers of a datacenter",
			"Permission denied: token with AccessorID 'slot' lacks permission 'operator:write'": "lacks permission 'operator:write' (the request has no token",
		} {
			f.servers.mu.Lock()
			f.refuse = map[string]error{method: rpc.RemoteError(refusal)}
			f.servers.mu.Unlock()
			verb, path, _ := strings.Cut(request, " ")
			resp := do(t, verb, "http://"+addr+path, "")
			if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusForbidden || !strings.Contains(string(body), want) {
				t.Errorf("%s: %d %s, want %s", request, resp.StatusCode, body, want)
			}
		}
	}
}

// A stream of the log ends when its token is deleted.
func TestStreamsEndWithTheRights(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{})
		f.control = handler.AccessControl{Enabled: true, DefaultPolicy: "deny"}
		f.holder("operator", exact(acl.Agent, "node-0", acl.Read))
		ended := make(chan struct{})
		go func() { serveOne(t, a, "/v1/agent/monitor", "X-Consul-Token", "operator"); close(ended) }()
		time.Sleep(time.Hour)
		select {
		case <-ended:
			t.Fatal("the stream has ended, although the token permits it")
		default:
		}
		f.tokensMu.Lock()
		delete(f.callers, "operator")
		f.tokensMu.Unlock()
		begin := time.Now()
		<-ended
		if d := time.Since(begin); d > acl.RecheckEvery {
			t.Errorf("the stream ended after %s", d)
		}
	})
}

// No token gets into the log or an answer, wherever the client has put it and whatever happens
// to the request.
func TestTokensStaySecret(t *testing.T) {
	t.Parallel()
	const canary = "c4nary-c4nary"
	f := controlled(t, 1)
	f.servers.acl = aclServers
	f.holder(canary, everythingBut(0)...)
	var log expect.Log
	_, addr := serve(t, Config{Backend: f, Log: hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Trace}), BlockEndpoints: []string{"/v1/operator"}, EnableDebug: true}, false)
	queries := []string{
		"token=" + canary, "Token=" + canary, "TOKEN=" + canary, "%74oken=" + canary, "a=%zz&token=" + canary, "token=" + canary + ";x", "token=%zz" + canary,
		"token=" + canary + "&token=other", "index=x&token=" + canary, "token=" + canary + "&wait=" + "x",
	}
	for _, path := range []string{
		"/v1/agent/self", "/v1/kv/a", "/v1/kv/a?keys", "/v1/nothing", "/nothing", "/", "/v1/operator/raft/configuration", "/v1/snapshot", "/debug/pprof/heap",
		"/v1/agent/services", "/v1/acl/token/x", "/v1/acl/token/self", "/v1/catalog/services?cached", "/v1/health/service/web", "/v1/agent/service/register",
	} {
		for _, method := range []string{"GET", "PUT", "PATCH", "OPTIONS"} {
			for _, query := range queries {
				sep := "?"
				if strings.Contains(path, "?") {
					sep = "&"
				}
				resp := do(t, method, "http://"+addr+path+sep+query, `{"Token":"`+canary+`"`)
				body, err := io.ReadAll(resp.Body)
				if err != nil || strings.Contains(string(body), canary) || strings.Contains(fmt.Sprint(resp.Header), canary) {
					t.Errorf("%s %s?%s: the answer has the token: %.300s, %v, %v", method, path, query, body, resp.Header, err)
				}
			}
		}
	}
	for _, token := range []string{canary, canary + "-wrong"} {
		do(t, "GET", "http://"+addr+"/v1/agent/self", "", "X-Consul-Token", token)
		do(t, "GET", "http://"+addr+"/v1/agent/self", "", "Authorization", "Bearer "+token)
		do(t, "PUT", "http://"+addr+"/v1/agent/token/default", `{"Token":"`+token+`"}`, "X-Consul-Token", canary)
		do(t, "POST", "http://"+addr+"/v1/acl/login", `{"AuthMethod":"ci","BearerToken":"`+token+`"}`)
	}
	if text := log.String(); strings.Contains(text, canary) || !strings.Contains(text, "hidden") || !strings.Contains(text, "send it in the X-Consul-Token header") {
		i := max(strings.Index(text, canary), 0)
		t.Errorf("the log has the token, or lacks what it should have: %.500s", text[max(i-200, 0):])
	}
}

// Callers with different tokens never get each other's answers from the cache, and a token that
// has lost its rights gets none.
func TestCachedAnswersBelongToTheirToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{})
		f.control = handler.AccessControl{Enabled: true, DefaultPolicy: "deny"}
		f.change()
		for _, token := range []string{"", "a", "b"} {
			f.holder(token)
		}
		ask := func(token string) (int, string) {
			resp := serveOne(t, a, "/v1/catalog/services?cached", "X-Consul-Token", token)
			return resp.StatusCode, resp.Header.Get("X-Cache")
		}
		for _, row := range [][2]string{{"a", "MISS"}, {"a", "HIT"}, {"b", "MISS"}, {"", "MISS"}, {"b", "HIT"}} {
			if code, got := ask(row[0]); code != http.StatusOK || got != row[1] {
				t.Errorf("token %q: %d %s, want %s", row[0], code, got, row[1])
			}
		}
		f.holder("a")
		if _, got := ask("a"); got != "HIT" {
			t.Errorf("after an update that changes no right: %s", got)
		}
		f.holder("a", exact(acl.Service, "web", acl.Read))
		if _, got := ask("a"); got != "MISS" {
			t.Errorf("the rights have changed, and the answer is still the old one: %s", got)
		}
		f.tokensMu.Lock()
		delete(f.callers, "a")
		f.tokensMu.Unlock()
		if code, _ := ask("a"); code != http.StatusForbidden {
			t.Errorf("a token that was deleted: %d", code)
		}
		f.servers.mu.Lock()
		f.refuse = map[string]error{"Catalog.ListServices": rpc.RemoteError("Permission denied")}
		f.servers.mu.Unlock()
		f.change()
		time.Sleep(2 * refresh.Pause)
		if code, _ := ask("b"); code != http.StatusForbidden {
			t.Errorf("a token that may not read the services any more: %d", code)
		}
	})
}

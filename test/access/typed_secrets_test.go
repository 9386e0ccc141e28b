package access

import (
	"errors"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// Somebody types the secret of a token where a name belongs. The packages httpapi and localrpc try this on all their routes.
// This test has what lies behind them: the pages, DNS, gossip and the servers.
func TestTypedSecretsStayOutOfLogs(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	server := c.AddServer("s1")
	typeSecrets(t, server, server)
}

func TestTypedSecretsStayOutOfTheLogsOfAClient(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	typeSecrets(t, c.AddServer("s1"), c.AddClient("c1"))
}

// typeSecrets starts the agents, sends secrets to a, and searches the logs of both. a may be the server.
func typeSecrets(t *testing.T, server, a *harness.Agent) {
	const root, typed = "aaaaaaaa-0000-4000-8000-000000000001", "c4a9a4b1-0d57-4e0f-9b7c-3f1d2e4b5a69"
	auditFile := filepath.Join(t.TempDir(), "audit.json")
	server.Set(harness.SteadyLeader)
	server.Set(harness.Keys{"bootstrap_expect": 1})
	a.Set(harness.Keys{"audit": harness.Keys{"enabled": true, "sink": harness.Keys{"file": harness.Keys{"path": auditFile}}}})
	for _, agent := range slices.Compact([]*harness.Agent{server, a}) {
		agent.Set(harness.Keys{
			"log_level": "trace",
			"acl":       harness.Keys{"enabled": true, "default_policy": "allow", "tokens": harness.Keys{"initial_management": root}},
		})
		harness.Must(t, agent.Start())
	}
	send := func(request, body string) string {
		method, path, _ := strings.Cut(strings.ReplaceAll(request, "$T", typed), " ")
		req, err := http.NewRequest(method, "http://"+a.Addr(harness.HTTPPort)+path, strings.NewReader(strings.ReplaceAll(body, "$T", typed)))
		harness.Must(t, err)
		req.Header = http.Header{"X-Consul-Token": {root}, "Content-Type": {"application/x-www-form-urlencoded"}}
		resp, err := http.DefaultTransport.RoundTrip(req)
		harness.Must(t, err)
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		harness.Must(t, err)
		return string(b)
	}
	harness.Await(t, "a token with the secret", func() error {
		if answer := send("PUT /v1/acl/token", `{"SecretID":"$T"}`); !strings.Contains(answer, "CreateIndex") {
			return errors.New(answer)
		}
		return nil
	})
	if a != server { // the audit log of a client agent knows only the tokens that the agent has seen
		send("GET /v1/agent/self?token=$T", "")
	}
	menu := regexp.MustCompile(`(?s)<nav aria-label="Pages">.*?</nav>`).FindString(send("GET /ui/", ""))
	pages := regexp.MustCompile(`/ui/\w*`).FindAllString(menu, -1)
	if len(pages) == 0 {
		t.Fatal("the front page has no menu")
	}
	form := url.Values{"token": {typed}, "name": {typed}, "value": {typed}, "index": {"0"}, "Name": {typed}, "format": {typed}}.Encode()
	for _, page := range append(pages, "/ui/access/tokens", "/ui/access/policies", "/ui/access/who") {
		for _, rest := range []string{"/$T", "?$T", "?q=$T", "?name=$T", "?key=$T", "?dc=$T", "?status=$T", "?page=$T"} {
			send("GET "+page+rest, "")
		}
		send("POST "+page+"/$T", form)
	}
	for _, request := range []string{
		"PUT /v1/agent/join/127.0.0.1:$T", "PUT /v1/agent/force-leave/$T", "PUT /v1/event/fire/$T", "PUT /v1/session/destroy/$T",
		"PUT /v1/agent/join/127.0.0.1:secret=hunter2", "PUT /v1/agent/join/127.0.0.1:lictor-join-hunter2",
		"DELETE /v1/kv/$T", "DELETE /v1/acl/policy/$T", "DELETE /v1/acl/token/$T", "DELETE /v1/query/$T", "GET /v1/query/$T/execute",
		"GET /v1/kv/a?dc=$T", "GET /v1/health/service/$T?cached", "GET /v1/health/service/$T?index=1&wait=1ms",
		"GET /v1/catalog/nodes?filter=$T", "GET /v1/health/service/a?cached&filter=$T", "GET /v1/health/service/a?index=1&wait=1ms&dc=$T",
		"DELETE /v1/operator/raft/peer?id=$T", "PUT /v1/authority/revoke/$T", "GET /v1/snapshot/backup/$T",
	} {
		send(request, "")
	}
	send("POST /v1/acl/login", `{"AuthMethod":"$T","BearerToken":"$T"}`)
	send("PUT /v1/catalog/deregister", `{"Node":"$T"}`)
	send("PUT /v1/txn", `[{"KV":{"Verb":"$T","Key":"$T"}}]`)
	for _, name := range []string{"$T", "$T.service", "$T.node", "$T.query", "$T.addr", "web.service.$T", "$T.x.y.z"} {
		question := new(dns.Msg).SetQuestion(strings.ReplaceAll(name, "$T", typed)+".consul.", dns.TypeA)
		_, _, err := (&dns.Client{Net: "tcp", Timeout: harness.Patience}).Exchange(question, a.Addr("8600"))
		harness.Must(t, err)
	}
	metrics := send("GET /v1/agent/metrics", "")
	_, err := a.Stop(syscall.SIGTERM)
	harness.Must(t, err)
	audited, err := os.ReadFile(auditFile)
	harness.Must(t, err)
	for line := range strings.Lines(server.Log().String() + a.Log().String() + string(audited) + metrics) {
		if strings.Contains(line, typed[:13]) || strings.Contains(line, root) || strings.Contains(line, "hunter2") {
			t.Errorf("a secret is in: %.700s", line)
		}
	}
}

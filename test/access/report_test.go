package access

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// The report shows what agents and their programs will need, although no request has shown it within -since. It does so on every server,
// also after a restart, and stops when the tokens permit everything.
func TestReportShowsQuietNeeds(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s1, s2, c1 := c.AddServer("s1"), c.AddServer("s2"), c.AddClient("c1")
	acl := harness.Keys{"acl": harness.Keys{"enabled": true, "default_policy": "deny", "mode": "report",
		"tokens": harness.Keys{"initial_management": harness.RootToken}}}
	harness.Configure(t, s1, acl, harness.Keys{"bootstrap_expect": 2})
	harness.Configure(t, s2, acl, harness.Keys{"bootstrap_expect": 2, "service": harness.Keys{"name": "on-server"}})
	harness.Configure(t, c1, aclMode("report"), harness.Keys{"service": harness.Keys{"name": "in-file"}})
	for _, a := range c.Agents() {
		harness.Must(t, a.Launch())
	}
	for _, a := range c.Agents() {
		harness.Must(t, a.Ready())
	}
	op := &operator{t: t, c: c, token: harness.RootToken}
	checkToken := op.secret("acl token create", "-format=json", "-service-identity=other")
	create(t, c1, "PUT", "/v1/agent/service/register", `{"Name": "from-api"}`)
	create(t, c1, "PUT", "/v1/agent/service/register?token="+harness.RootToken, `{"Name": "checked"}`)
	create(t, c1, "PUT", "/v1/agent/check/register?token="+checkToken, `{"Name": "own-token", "ServiceID": "checked", "TTL": "1h"}`)
	create(t, c1, "PUT", "/v1/agent/service/register?token="+unknownID, `{"Name": "dead-token"}`)
	sessions := map[*harness.Agent]string{}
	for _, a := range []*harness.Agent{s2, c1} {
		sessions[a] = create(t, a, "PUT", "/v1/session/create", `{"NodeChecks": []}`).ID
		_, err := a.Do("PUT", "/v1/kv/lock-"+a.Name+"?acquire="+sessions[a], nil)
		harness.Must(t, err)
	}
	waits, endWaits := context.WithCancel(t.Context())
	defer endWaits()
	for _, path := range []string{"/v1/kv/watched?index=99999", "/v1/health/service/absent?index=99999", "/v1/agent/monitor"} {
		go func() {
			for waits.Err() == nil {
				c1.Request(waits, "GET", path, nil)
			}
		}()
	}

	// With -since=1s, the requests above soon leave the report.
	shows := func(a *harness.Agent, rows ...string) {
		t.Helper()
		harness.Await(t, "the report on "+a.Name, func() error {
			r, err := c.CLI(c.Dir, "acl", "report", "-since=1s", "-token="+harness.RootToken, "-http-addr="+a.Addr(harness.HTTPPort))
			for _, row := range rows {
				if err == nil && !regexp.MustCompile(row).MatchString(r.Stdout+r.Stderr) {
					err = fmt.Errorf("no %q in:\n%s%s", row, r.Stdout, r.Stderr)
				}
			}
			return err
		})
	}
	needs := []string{
		`no token, agent .*node "c1" .*write`, `no token, agent .*node "s1" .*write`, `no token, agent .*node "s2" .*write`,
		`no token, agent .*service "in-file" .*write`, `no token, agent .*service "from-api" .*write`,
		`no token, agent .*service "on-server" .*write`, `-[0-9a-f]{12} .*service "checked" .*write`,
		`an unknown token, agent .*service "dead-token" .*write`,
		`on c1 .*session "c1" .*write`, `on c1 .*key "lock-c1" .*write`, `on s2 .*session "s2" .*write`, `on s2 .*key "lock-s2" .*write`,
		`on c1 .*key "watched" .*read`, `service "absent" .*read`, `on c1 .*agent "c1" .*read`,
	}
	for _, a := range c.Agents() {
		shows(a, needs...)
	}
	harness.Must(t, s1.Restart())
	shows(s1, needs...)

	endWaits()
	for a, id := range sessions {
		_, err := a.Do("PUT", "/v1/session/destroy/"+id, nil)
		harness.Must(t, err)
	}
	for _, name := range []string{"checked", "dead-token"} {
		_, err := c1.Do("PUT", "/v1/agent/service/deregister/"+name, nil)
		harness.Must(t, err)
	}
	for _, a := range c.Agents() {
		op.run(a, "acl set-agent-token", "default", "@"+op.file("root", harness.RootToken))
	}
	shows(s2, `^Nothing would be refused\.\n$`)

	// The report names its gaps: an agent that is down, and the session whose token only that agent knew.
	create(t, c1, "PUT", "/v1/session/create", `{"NodeChecks": []}`)
	c1.Stop(syscall.SIGKILL)
	shows(s2, "it is incomplete", "earlier release of Lictor: c1", "1 session,", "force-leave it")
	harness.Await(t, "a complete report", func() error {
		op.run(s2, "force-leave", "c1") // it has no effect until c1 has failed
		if text := op.run(s2, "acl report", "-since=1s"); !strings.Contains(text, "Nothing would be refused") {
			return fmt.Errorf("got:\n%s", text)
		}
		return nil
	})
	for _, a := range c.Agents() {
		if strings.Contains(a.Log().Since(0), checkToken) {
			t.Errorf("the log of %s has a secret", a.Name)
		}
	}
}

// startReporting starts one server in report mode. Its agent token may do everything, and it has no default token.
func startReporting(t *testing.T) (*operator, *harness.Agent) {
	c := harness.NewChecked(t)
	s1 := c.AddServer("s1")
	harness.Configure(t, s1, harness.Keys{"bootstrap_expect": 1, "acl": harness.Keys{"enabled": true, "default_policy": "deny", "mode": "report",
		"tokens": harness.Keys{"initial_management": harness.RootToken, "agent": harness.RootToken}}})
	harness.Must(t, s1.Launch())
	harness.Must(t, s1.Ready())
	harness.Await(t, "the node in the catalog", func() error {
		nodes, err := s1.Do("GET", "/v1/catalog/nodes?token="+harness.RootToken, nil)
		if err == nil && !strings.Contains(string(nodes), s1.Name) {
			err = fmt.Errorf("got %s", nodes)
		}
		return err
	})
	return &operator{t: t, c: c, token: harness.RootToken}, s1
}

// awaitReport waits until the report of the last second matches pattern.
func (o *operator) awaitReport(a *harness.Agent, pattern string) {
	o.t.Helper()
	harness.Await(o.t, "the report to match "+pattern, func() error {
		if text := o.run(a, "acl report", "-since=1s"); !regexp.MustCompile(pattern).MatchString(text) {
			return fmt.Errorf("got:\n%s", text)
		}
		return nil
	})
}

// The report has the locks that a session holds, and no others, whatever its agent has seen of them.
func TestReportShowsHeldLocks(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	op, s1 := startReporting(t)
	op.run(s1, "acl policy create", "-name=sessions", `-rules=session_prefix "" { policy = "write" }`)
	token := "token=" + op.secret("acl token create", "-format=json", "-policy-name=sessions")
	id := create(t, s1, "PUT", "/v1/session/create?"+token, `{"NodeChecks": []}`).ID
	put := func(path, body string) {
		t.Helper()
		harness.Await(t, path, func() error { _, err := s1.Do("PUT", path, []byte(body)); return err })
	}

	put("/v1/kv/old?acquire="+id+"&"+token, "")
	harness.Must(t, s1.Restart())
	put("/v1/session/renew/"+id+"?"+token, "")
	op.awaitReport(s1, ` 0 .*key "old" .*write`)

	put("/v1/kv/new?acquire="+id+"&"+token, "")
	put("/v1/txn?token="+harness.RootToken, `[{"KV": {"Verb": "delete-tree", "Key": ""}}]`)
	op.awaitReport(s1, "Nothing would be refused")
}

// A program without a token gets the default token, also if it has taken its lock before there was one.
func TestDefaultTokenPermitsAHeldLock(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	op, s1 := startReporting(t)
	_, err := s1.Do("PUT", "/v1/kv/lock?acquire="+create(t, s1, "PUT", "/v1/session/create", `{"NodeChecks": []}`).ID, nil)
	harness.Must(t, err)
	op.awaitReport(s1, `key "lock" .*write`)
	op.run(s1, "acl set-agent-token", "default", "@"+op.file("root", harness.RootToken))
	op.awaitReport(s1, "Nothing would be refused")
}

// A stream goes on when its rights change. It stays in the report until they permit it.
func TestReportFollowsTheRightsOfAStream(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	op, s1 := startReporting(t)
	op.run(s1, "acl policy create", "-name=logs", `-rules=operator = "read"`)
	token := op.secret("acl token create", "-format=json", "-policy-name=logs")
	go s1.Request(t.Context(), "GET", "/v1/agent/monitor?token="+token, nil)
	op.awaitReport(s1, ` 1 .*agent "s1" .*read`)
	op.run(s1, "acl policy update", "-name=logs", `-rules=keyring = "read"`)
	op.awaitReport(s1, ` [2-9] .*agent "s1" .*read`)
	op.run(s1, "acl policy update", "-name=logs", `-rules=agent "s1" { policy = "read" }`)
	op.awaitReport(s1, "Nothing would be refused")
}

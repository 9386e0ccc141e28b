package rehearsal_test

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

// Only old releases of Consul create legacy tokens, and only new ones ignore their rules. So the old server is registered as a new one.
func TestRemedyForLegacyTokens(t *testing.T) {
	t.Parallel()
	release := consul.Find(t)
	if !release.Before("1.11") {
		t.Skip("this release creates no legacy tokens")
	}
	s := startServer(t, newCluster(t), "s1", release.Program, accessKeys)
	const forgotten = "the-secret-of-a-forgotten-token"
	write(t, s, http.MethodPut, "/v1/kv/key", value)
	write(t, s, http.MethodPut, "/v1/acl/update", `{"ID": "`+forgotten+`", "Type": "client", "Rules": "key \"\" { policy = \"read\" }"}`)
	// Consul gives this one the policy global-management with its accessor ID, so later releases obey it too.
	write(t, s, http.MethodPut, "/v1/acl/update", `{"ID": "old-management", "Type": "management"}`)
	var accessors []string
	must(t, harness.Poll("accessor IDs", func() error {
		var tokens []struct {
			AccessorID string
			Legacy     bool
		}
		err := s.GetJSON("/v1/acl/tokens", &tokens)
		accessors = nil
		for _, token := range tokens {
			if token.Legacy || token.AccessorID == "" {
				accessors = append(accessors, token.AccessorID)
			}
		}
		if err == nil && (len(accessors) != 1 || accessors[0] == "") {
			return fmt.Errorf("the tokens are %+v", tokens)
		}
		return err
	}))
	awaitHealthy(t, s)
	run(t, s, 0, rehearse) // this release obeys the rules, as Lictor does

	write(t, s, http.MethodPut, "/v1/catalog/register", `{"Node": "s1", "SkipNodeUpdate": true,
		"Service": {"ID": "consul", "Service": "consul", "Port": `+strings.Split(s.Addr(harness.RPCPort), ":")[1]+`, "Meta": {"version": "1.14.0"}}}`)
	snapshot := filepath.Join(t.TempDir(), "consul.snap")
	run(t, s, 0, []string{"snapshot", "save"}, snapshot)
	for _, args := range [][]string{{"-rehearse"}, {"-yes"}, {"-check", snapshot}} {
		r := run(t, s, 2, []string{"takeover"}, args...)
		for _, want := range []string{"tokens: " + accessors[0] + ".", "lictor acl token update -accessor-id=ID"} {
			if !strings.Contains(r.Stdout, want) || strings.Contains(r.Stdout+r.Stderr, forgotten) {
				t.Errorf("%s must say %s, and no secret:\n%s", args, want, r.Stdout)
			}
		}
	}

	run(t, s, 0, []string{"acl", "token", "update"}, "-accessor-id="+accessors[0])
	restartAs(t, s, "") // its snapshot still has the rules
	for request, want := range map[[2]string]int{
		{forgotten, "/v1/kv/key"}: http.StatusForbidden, {forgotten, "/v1/acl/token/self"}: http.StatusOK, {"old-management", "/v1/kv/key"}: http.StatusOK,
	} {
		if got, err := consul.Ask(s, consul.Request{Token: request[0], Path: request[1]}); err != nil || got.Status != want {
			t.Errorf("%s: %+v, %v", request, got, err)
		}
	}
}

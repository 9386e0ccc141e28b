package takeover

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	hashicli "github.com/hashicorp/cli"
	"github.com/hashicorp/consul/api"

	"lictor/agent/httpapi/inprocess"
	"lictor/agent/httpapi/trust"
	"lictor/command/cli"
	"lictor/rpc/wire"
)

// autopilotCluster answers the requests of a takeover that are not about the list of servers.
type autopilotCluster struct {
	mu      sync.Mutex
	cleanup bool
	stays   bool // the cluster cannot go back to Consul
}

func (c *autopilotCluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var answer any = true
	switch r.Method + " " + r.URL.Path {
	case "GET /v1/operator/autopilot/configuration":
		answer = api.AutopilotConfiguration{CleanupDeadServers: c.cleanup}
	case "PUT /v1/operator/autopilot/configuration":
		var conf api.AutopilotConfiguration
		json.NewDecoder(r.Body).Decode(&conf)
		c.cleanup = conf.CleanupDeadServers
	case "GET " + cli.SecurePath:
		answer = trust.SecureStatus{Datacenters: []wire.SecureSummary{{Refused: string(wire.ErrMayRollBack)}}}
		if c.stays {
			answer = trust.SecureStatus{Datacenters: []wire.SecureSummary{{}}}
		}
	}
	json.NewEncoder(w).Encode(answer)
}

// However the command ends, the removal of dead servers is on, or the last thing that the command says about it is how to
// turn it on.
func TestTakeoverLeavesNoCleanupOffSilently(t *testing.T) {
	t.Parallel()
	lictor := takeoverServer{Name: "s1", id: "1", Lictor: true, Voter: true, up: true, Healthy: true, State: wire.StateSame}
	consul := takeoverServer{Name: "s2", id: "2", Voter: true, up: true, Healthy: true}
	replaced, differing, sick, returned := consul, consul, lictor, lictor
	replaced.Lictor, replaced.State = true, wire.StateSame
	differing.Lictor, differing.State = true, wire.StateDiffers+"7"
	sick.Healthy, returned.Lictor = false, false
	leader, crashed := lictor, takeoverServer{Name: "s3", id: "3"}
	leader.Leader = true
	type servers = []takeoverServer
	for name, c := range map[string]struct {
		first, later      servers // later is from the first minute on
		wasOff, stays     bool
		rollback, yes, on bool
		status            int
	}{
		"Ctrl-C":                           {first: servers{lictor, consul}, later: servers{lictor, consul}, status: 1},
		"Ctrl-C in a second run":           {first: servers{lictor, consul}, later: servers{lictor, consul}, wasOff: true, status: 1},
		"Ctrl-C on the way back":           {first: servers{lictor, consul}, later: servers{lictor, consul}, rollback: true, status: 1},
		"a server is in the way":           {first: servers{sick, consul}, later: servers{sick, consul}, status: 2},
		"a server differs":                 {first: servers{lictor, consul}, later: servers{lictor, differing}, status: 2},
		"a server is removed":              {first: servers{lictor, consul}, later: servers{lictor}, status: 2},
		"the way back stays open":          {first: servers{lictor, consul}, later: servers{lictor, replaced}},
		"it stays open in a second run":    {first: servers{lictor, replaced}, wasOff: true},
		"the takeover ends":                {first: servers{lictor, consul}, later: servers{lictor, replaced}, yes: true, on: true},
		"it ends in a second run":          {first: servers{lictor, replaced}, wasOff: true, yes: true, on: true},
		"all go back":                      {first: servers{lictor, consul}, later: servers{returned, consul}, rollback: true, on: true},
		"back, while Lictor leads":         {first: servers{leader, consul}, later: servers{returned, consul}, rollback: true, on: true},
		"no way back":                      {first: servers{leader}, stays: true, rollback: true, on: true, status: 2},
		"no way back, Consul has joined":   {first: servers{leader, crashed}, stays: true, rollback: true, on: true, status: 2},
		"back, before a server has Lictor": {first: servers{returned, consul}, wasOff: true, rollback: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			cluster, ui, begun := &autopilotCluster{cleanup: !c.wasOff, stays: c.stays}, hashicli.NewMockUi(), time.Now()
			conf := &api.Config{Address: "127.0.0.1:1", HttpClient: &http.Client{Transport: inprocess.RoundTripper(cluster)}}
			client, err := api.NewClient(conf)
			if err != nil {
				t.Fatal(err)
			}
			ctx, interrupt := context.WithCancel(t.Context())
			defer time.AfterFunc(time.Hour, interrupt).Stop()
			env := &cli.Environment{Stdin: strings.NewReader(""), Stdout: ui.OutputWriter}
			run := &takeover{in: &cli.Invocation{Ctx: t.Context(), Env: env, UI: ui}, rollback: c.rollback, yes: c.yes}
			run.c = &cli.HTTPClient{Client: client, Config: conf, Addr: conf.Address}
			run.clients = func() ([]takeoverClient, error) { return nil, nil }
			run.servers = func() (servers, error) {
				if time.Since(begun) < time.Minute {
					return c.first, nil
				}
				return c.later, nil
			}
			status, out := run.run(ctx), ui.OutputWriter.String()
			_, hint, _ := strings.Cut(out, "Autopilot is not removing failed servers")
			saysHow := strings.Contains(hint, "operator autopilot set-config -cleanup-dead-servers=true -http-addr=")
			if status != c.status || cluster.cleanup != c.on || saysHow == c.on {
				t.Errorf("%s: exit status %d, cleanup is %t\n%s%s", name, status, cluster.cleanup, out, ui.ErrorWriter)
			}
		})
	}
}

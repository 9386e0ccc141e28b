package takeover

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	hashicli "github.com/hashicorp/cli"
	"github.com/hashicorp/consul/api"

	"lictor/agent/httpapi/inprocess"
	"lictor/command/cli"
	"lictor/rpc/wire"
)

// A rollback names no server whose log Consul may not read, and is not misled by tags that gossip brings late.
func TestWhatARollbackBeginsWith(t *testing.T) {
	t.Parallel()
	// server returns the server with this letter: C runs Consul, L runs Lictor on Consul's log, and E has started empty. N has started
	// empty and has no vote, D has started empty and is down, and S runs Lictor and is still starting.
	server := func(name string, kind rune) takeoverServer {
		s := takeoverServer{Name: name, id: name, Lictor: kind != 'C', Voter: kind != 'N', up: kind != 'D', Healthy: kind != 'D'}
		if s.Lictor && kind != 'S' {
			s.State, s.StartedEmpty = wire.StateSame, kind != 'L'
		}
		return s
	}
	const next, bySnapshot, byLeaving = "Next: ", "consul snapshot restore", "lictor leave there"
	for _, c := range []struct {
		first, later string // the servers, and what gossip says of them after two seconds
		accept       string
		want         []string
	}{
		{first: "L", want: []string{next + "a"}},
		{first: "E", want: []string{"started a with", bySnapshot}},
		{first: "EN", want: []string{"started a and b with", bySnapshot}},
		{first: "EEE", want: []string{"started a, b and c with", byLeaving}},
		{first: "CLE", want: []string{"started c with", byLeaving}},
		{first: "LLD", want: []string{"started c with", byLeaving, "remove-peer -id=c"}},
		{first: "E", accept: backendKey, want: []string{next + "a"}},
		{first: "S", later: "E", want: []string{bySnapshot}},
		{first: "CCC", later: "CLC", want: []string{next + "b"}},
		{first: "CCC", want: []string{"All servers run Consul again"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			conf := &api.Config{Address: "127.0.0.1:1", HttpClient: &http.Client{Transport: inprocess.RoundTripper(&autopilotCluster{})}}
			client, err := api.NewClient(conf)
			if err != nil {
				t.Fatal(err)
			}
			begun, ui := time.Now(), hashicli.NewMockUi()
			run := &takeover{in: &cli.Invocation{Ctx: t.Context(), Env: &cli.Environment{}, UI: ui}, rollback: true}
			run.c, run.options.Accept = &cli.HTTPClient{Client: client, Config: conf}, []string{c.accept}
			run.clients = func() ([]takeoverClient, error) { return nil, nil }
			run.servers = func() (servers []takeoverServer, _ error) {
				kinds := c.first
				if c.later != "" && time.Since(begun) > 2*time.Second {
					kinds = c.later
				}
				for i, kind := range kinds {
					servers = append(servers, server(string(rune('a'+i)), kind))
				}
				return servers, nil
			}
			ctx, interrupt := context.WithCancel(t.Context())
			defer time.AfterFunc(time.Minute, interrupt).Stop()
			status := run.run(ctx)
			out, refusal := ui.OutputWriter.String(), ui.ErrorWriter.String()
			for _, want := range c.want {
				if !strings.Contains(out+refusal, want) || status == 2 && out != "" {
					t.Errorf("%+v: exit status %d, want %q:\n%s%s", c, status, want, out, refusal)
				}
			}
		})
	}
}

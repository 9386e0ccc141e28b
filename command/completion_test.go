package command

import (
	"slices"
	"strings"
	"testing"

	"github.com/posener/complete"

	"lictor/command/cli"
	"lictor/command/clitest"
)

func TestCompletionOfNames(t *testing.T) {
	t.Parallel()
	agent := clitest.ServeAPI(t, map[string]string{
		"GET /v1/catalog/nodes?stale=":               `[{"Node":"n2"},{"Node":"n1"},{"Node":"$(reboot)"},{"Node":"a\nb"},{"Node":"-force"},null]`,
		"GET /v1/catalog/nodes?dc=dc2&stale=":        `[{"Node":"far"}]`,
		"GET /v1/agent/members":                      `[{"Name":"n1"},{"Name":"gone"}]`,
		"GET /v1/catalog/services?stale=":            `{"web":[]}`,
		"GET /v1/agent/services":                     `{"web-1":{}}`,
		"GET /v1/catalog/datacenters":                `["dc1","dc2"]`,
		"GET /v1/kv/app/?keys=&separator=%2F&stale=": `["app/db/","app/port"]`,
	})
	vars := map[string]string{"LICTOR_HTTP_ADDR": agent.Addr, "NOBODY": "127.0.0.1:1"}
	all := commands(&cli.Environment{Ctx: t.Context(), Getenv: func(k string) string { return vars[k] }})
	for _, tt := range []struct{ command, before, word, want string }{
		{"health", "", "", "web"},
		{"health", "web", "", ""},
		{"health", "-node", "", "n1 n2"},
		{"health", "-datacenter=dc2 -node", "", "far"},
		{"health", "-http-addr=$NOBODY -node", "", ""},
		{"health", "-datacenter", "", "dc1 dc2"},
		{"rtt", "n1", "", "n1 n2"},
		{"force-leave", "-prune", "", "gone n1 n2"},
		{"maint", "-enable -service", "", "web-1"},
		{"kv get", "-recurse", "app/", "app/db/ app/port"},
		{"kv put", "app/port", "app/", ""},
		{"kv delete", "", "refused/", ""},
	} {
		made, _ := all[tt.command]()
		c := made.(*cli.Command)
		a := complete.Args{Completed: clitest.Words(tt.before), Last: tt.word}
		if n := len(a.Completed); n > 0 {
			a.LastCompleted = a.Completed[n-1]
		}
		got := (&complete.Command{Flags: c.AutocompleteFlags(), Args: c.AutocompleteArgs()}).Predict(a)
		if !slices.Equal(got, clitest.Words(tt.want)) {
			t.Errorf("%s %s %s: got %q, want %s", tt.command, tt.before, tt.word, got, tt.want)
		}
	}
	for name, make := range all {
		made, _ := make()
		c, ok := made.(*cli.Command)
		if !ok {
			continue
		}
		_, in := c.NewInvocation()
		for place := range c.Names {
			if flag, isFlag := strings.CutPrefix(place, "-"); isFlag && in.Flags.Lookup(flag) == nil {
				t.Errorf("%s has no flag %s", name, place)
			}
		}
	}
}

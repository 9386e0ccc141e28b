package security

import (
	"net/http/httptest"
	"strings"
	"testing"

	"lictor/command/clitest"
	"lictor/rpc/wire"
)

// Each command that changes the whole cluster names the agents that are away, and says what that means for them.
func TestCommandsNameWhoIsAway(t *testing.T) {
	t.Parallel()
	const away = `"Away": [{"Node": "c7", "Datacenter": "dc1"}, {"Node": "s3", "Datacenter": "dc1", "Server": true, "CatchesUp": true}]`
	agent := clitest.ServeAPI(t, map[string]string{
		"GET /v1/agent/members?segment=_all": `[{"Name": "web"}]`,
		"PUT /v1/operator/keyring/rotate":    `{"Done": true, ` + away + `}`,
		"GET /v1/operator/keyring":           `[{"Datacenter": "dc1", ` + away + `}]`,
		"POST /v1/operator/keyring":          "",
		"PUT /v1/operator/keyring":           "",
		"DELETE /v1/operator/keyring":        "",
		"PUT /v1/authority/rotate":           `{` + away + `}`,
		"PUT /v1/authority/finish":           `{` + away + `}`,
		"PUT /v1/operator/evict/web":         `{"Known": true, "GossipKey": {"Done": true, ` + away + `}}`,
	})
	for command, meaning := range map[string]awayAdvice{
		"keyring ADDR -rotate": missesKey, "keyring ADDR -list": missesKey, "keyring ADDR -install=" + clitest.KeyA: missesKey,
		"keyring ADDR -use=" + clitest.KeyA: missesKey, "keyring ADDR -remove=" + clitest.KeyA: missesKey, "evict ADDR -yes web": missesKey,
		"authority rotate ADDR": missesNewCA, "authority rotate ADDR -finish -force": lostItsCA,
	} {
		o := clitest.RunWithInput(t.Context(), nil, "", nil, clitest.Words(strings.Replace(command, "ADDR", "-http-addr="+agent.Addr, 1))...)
		for _, want := range []string{"c7 (client in dc1). " + meaning.withoutCert, "s3 (server in dc1)", meaning.withCert} {
			if o.Status != 0 || !strings.Contains(o.ErrOut, want) {
				t.Errorf("%s: exit %d, want %q in:\n%s", command, o.Status, want, o.ErrOut)
			}
		}
	}
}

func TestSecureWithALostServer(t *testing.T) {
	t.Parallel()
	const named, inTheWay = "Down: s3 (server in dc1). ", "it is down. Start it"
	for name, c := range map[string]struct {
		args       string
		step       wire.SecureStep
		catchesUp  bool
		waits      bool
		want, not  string
		setsTarget bool
	}{
		"it catches up":    {"-yes", wire.SecureReady, true, false, "done\n\n" + named + missesSteps.withCert, inTheWay, true},
		"the repetition":   {"-yes", wire.SecureStrict, true, false, named, inTheWay, false},
		"as JSON":          {"-yes -json", wire.SecureReady, true, false, `"Node": "s3"`, named, true},
		"no certificate":   {"-plan", wire.SecurePlain, false, false, inTheWay, "Nothing is in the way", false},
		"it is left out":   {"-yes -except=s3", wire.SecurePlain, false, false, named + missesSteps.withoutCert, "has this name", true},
		"on the way down":  {"-plan -to=plain", wire.SecureStrict, true, false, inTheWay, missesSteps.withCert, false},
		"at the last step": {"-yes -to=ready -except=s3", wire.SecureReady, false, true, named, "already", true},
	} {
		lost := wire.AwayAgent{Node: "s3", Datacenter: "dc1", Server: true, CatchesUp: c.catchesUp}
		agent := &secureAgent{step: c.step, target: c.step, waits: c.waits, away: []wire.AwayAgent{lost}}
		server := httptest.NewServer(agent)
		o := clitest.RunWithInput(t.Context(), nil, "", nil, clitest.Words("secure -http-addr="+server.URL+" "+c.args)...)
		server.Close()
		if o.Status != 0 || !strings.Contains(o.Out, c.want) || strings.Contains(o.Out, c.not) || (len(agent.changes) > 0) != c.setsTarget {
			t.Errorf("%s: exit %d, changes %q\n%s%s", name, o.Status, agent.changes, o.Out, o.ErrOut)
		}
	}
}

package security

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/agent/encryption"
	"lictor/agent/encryption/proof"
	"lictor/agent/httpapi/trust"
	"lictor/command/cli"
	"lictor/command/clitest"
	"lictor/rpc/wire"
)

func row(node string, server bool, gossip, rpc string) wire.EncryptionRow {
	return wire.EncryptionRow{
		Node: node, Datacenter: "dc1", Server: server, Address: "10.0.0.1:8301", Status: "alive", Source: wire.EncryptionFromReport,
		Gossip: gossip, RPC: rpc, Report: &wire.EncryptionReport{Clock: time.Unix(1000, 0)},
		VerifyServerHostname: rpc == "sending" || rpc == "strict", PlainPorts: &wire.EncryptionPlainPorts{},
	}
}

// secureAgent is an agent whose cluster takes a step each time somebody asks how far it is.
type secureAgent struct {
	mu      sync.Mutex
	step    wire.SecureStep
	target  wire.SecureStep
	stuck   bool // the cluster waits for an agent
	client  bool // the agent that answers is c1, not s1
	refused string
	api     string                    // what the cluster has decided about the API
	edit    func(*wire.EncryptionRow) // changes the row of c1
	more    []wire.EncryptionRow
	away    []wire.AwayAgent
	waits   bool // at the last step, until the cluster gets a target again
	changes []string
	others  []wire.SecureSummary // the other datacenters, which take no steps
}

func (a *secureAgent) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	var answer any
	switch r.URL.Path {
	case "/v1/agent/self":
		name := "s1"
		if a.client {
			name = "c1"
		}
		answer = map[string]any{"Config": map[string]string{"NodeName": name}}
	case "/v1/agent/members":
		answer = []api.AgentMember{{Name: "s1", Tags: map[string]string{"role": "consul"}}, {Name: "c1", Tags: map[string]string{"role": "node"}}}
	case "/v1/operator/encryption":
		posture := max(a.step, wire.SecurePlain).String()
		s1, c1 := row("s1", true, posture, posture), row("c1", false, posture, posture)
		s1.Report.Clock, c1.Report.Clock = time.Now(), time.Now()
		if a.edit != nil {
			a.edit(&c1)
		}
		answer = wire.EncryptionStatus{Rows: append([]wire.EncryptionRow{s1, c1}, a.more...)}
	case "/v1/operator/encryption/verify":
		answer = proof.Report{Datacenter: "dc1", Strict: true, Verdict: []string{"Strict: all 1 live members.", "More."}}
	default:
		if r.Method == http.MethodPut {
			var body struct {
				Target string
				Hold   bool
			}
			json.NewDecoder(r.Body).Decode(&body)
			a.changes = append(a.changes, strings.TrimPrefix(r.URL.Path, cli.SecurePath)+body.Target)
			if a.target = wire.ParseSecureStep(body.Target); body.Hold {
				a.changes, a.target = append(a.changes, "hold"), a.step
			}
			answer, a.waits = struct{}{}, false
			break
		}
		dc := wire.SecureSummary{Datacenter: "dc1", Target: a.target.String(), Agents: 1, Taken: 1, Refused: a.refused, API: a.api, Away: a.away}
		if a.step == a.target {
			dc.Done = !a.waits
		} else if a.others != nil {
			a.step = a.target // this datacenter runs ahead
		} else if a.stuck {
			dc.Taken, dc.Waiting = 0, []wire.SecureWaiting{{Node: "web-1", Why: "it is down"}}
		} else {
			a.step = a.step.Towards(a.target)
		}
		dc.Step = a.step.String()
		answer = trust.SecureStatus{Datacenters: append([]wire.SecureSummary{dc}, a.others...)}
	}
	json.NewEncoder(w).Encode(answer)
}

func TestSecure(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, args, stdin string
		begin             wire.SecureStep
		stuck             bool
		code              int
		changes           string
		output            string
	}{
		{"up", "-yes", "", wire.SecurePlain, false, 0, "strict", "All agents refuse plaintext                                    done"},
		{"asked", "", "y\n", wire.SecurePlain, false, 0, "strict", "dc1: Strict: all 1 live members.\n"},
		{"refused", "", "n\n", wire.SecurePlain, false, 1, "", "Nothing was changed."},
		{"plan", "-plan", "", wire.SecurePlain, false, 0, "", "To begin, run the same command without -plan"},
		{"there already", "", "", wire.SecureStrict, false, 0, "", "Every agent is already at step \"strict\"."},
		{"API alone", "-api", "y\n", wire.SecureStrict, false, 0, "strict", "Change the API settings on all agents now? [y/N]"},
		{"an agent left out of what is done", "-except=c1", "", wire.SecureStrict, false, 0, "", "Every agent is already at step \"strict\"."},
		{"a datacenter that is gone", "-except=dc9", "y\n", wire.SecureStrict, false, 0, "strict", "Leave out dc9 from now on?"},
		{"unknown agent left out", "-plan -except=web-9", "", wire.SecurePlain, false, 0, "", "-except=web-9: no agent or datacenter has this name"},
		{"stuck", "-yes -wait=1ms", "", wire.SecureReady, true, 2, "strict", "waiting for web-1: it is down"},
		{"down, with words", "-to=ready", "ready\n", wire.SecureStrict, false, 0, "/lowerready", "All agents send plaintext"},
		{"down, without words", "-to=ready", "y\n", wire.SecureStrict, false, 1, "", "This lowers the cluster's encryption"},
		{"json", "-yes -json", "", wire.SecurePlain, false, 0, "strict", `"Reached": true`},
	} {
		t.Run(c.name, func(t *testing.T) {
			agent := &secureAgent{step: c.begin, target: c.begin, stuck: c.stuck}
			server := httptest.NewServer(agent)
			defer server.Close()
			args := append([]string{"secure", "-http-addr=" + server.URL}, strings.Fields(c.args)...)
			o := clitest.RunWithInput(t.Context(), nil, c.stdin, nil, args...)
			if o.Status != c.code || strings.Join(agent.changes, " ") != c.changes || !strings.Contains(o.Out+o.ErrOut, c.output) {
				t.Errorf("exit %d, changes %q\n%s\n%s", o.Status, agent.changes, o.Out, o.ErrOut)
			}
		})
	}
}

func TestSecureStepIsDoneOnlyInAllDatacenters(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, args string
		begin      wire.SecureStep
		dc2        wire.SecureSummary
		doneSteps  int
	}{
		{"off", "", wire.SecurePlain, wire.SecureSummary{Error: "no path"}, 0},
		{"not begun", "", wire.SecurePlain, wire.SecureSummary{}, 0},
		{"slower", "", wire.SecurePlain, wire.SecureSummary{Step: "ready"}, 1},
		{"behind the start", "", wire.SecureSending, wire.SecureSummary{Step: "plain"}, 0},
		{"excepted", "-except=DC2", wire.SecurePlain, wire.SecureSummary{Error: "no path"}, 3},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.dc2.Datacenter = "dc2"
			server := httptest.NewServer(&secureAgent{step: c.begin, target: c.begin, others: []wire.SecureSummary{c.dc2}})
			defer server.Close()
			args := append([]string{"secure", "-yes", "-wait=1ms", "-http-addr=" + server.URL}, strings.Fields(c.args)...)
			o := clitest.RunWithInput(t.Context(), nil, "", nil, args...)
			if got := strings.Count(o.Out, " done\n"); got != c.doneSteps || o.Status != 2 {
				t.Errorf("exit %d, and %d steps are done, want %d:\n%s\n%s", o.Status, got, c.doneSteps, o.Out, o.ErrOut)
			}
		})
	}
}

// The plan says what will not be strict at the end, and calls no agent strict that has not said so.
func TestSecurePredictsItsEnd(t *testing.T) {
	t.Parallel()
	const plain, strict = wire.SecurePlain, wire.SecureStrict
	const free, fails = "Nothing is in the way", "The final test"
	openHTTP := func(r *wire.EncryptionRow) { r.PlainAPI = true }
	openDNS := func(r *wire.EncryptionRow) { r.PlainPorts.DNS = true }
	anyName := func(r *wire.EncryptionRow) { r.VerifyServerHostname = false }
	ofConsul := func(r *wire.EncryptionRow) {
		*r = wire.EncryptionRow{Node: r.Node, Datacenter: r.Datacenter, Status: r.Status, Source: wire.EncryptionFromNothing}
	}
	silent := func(r *wire.EncryptionRow) { r.Source, r.Report = wire.EncryptionFromTag, nil }
	down := func(r *wire.EncryptionRow) { r.Source, r.Report, r.Status = wire.EncryptionFromTag, nil, "failed" }
	ownHTTPS := func(r *wire.EncryptionRow) {
		r.Report.API, r.Report.Certificates = []wire.EncryptionListener{{Kind: "https"}}, []wire.EncryptionCertificate{{Kind: "https"}}
	}
	gone := encryption.Unreachable("dc2", nil, errors.New("no path"))
	for name, c := range map[string]struct {
		agent     *secureAgent
		args      string
		want, not string
	}{
		"HTTP is open":           {&secureAgent{step: plain, edit: openHTTP}, "", "open to the network on c1. To serve HTTPS", free},
		"HTTPS is only added":    {&secureAgent{step: plain, edit: openHTTP}, "-api", "add -api=only-https", free},
		"HTTP gets closed":       {&secureAgent{step: plain, edit: openHTTP}, "-api=only-https", free, fails},
		"that was decided":       {&secureAgent{step: plain, edit: openHTTP, api: "only-https"}, "", free, fails},
		"HTTP opens again":       {&secureAgent{step: strict, api: "only-https"}, "-api=own", "will be open to the network again", free},
		"no test at the end":     {&secureAgent{step: plain, edit: openHTTP}, "-to=sending", free, fails},
		"HTTP of a strict agent": {&secureAgent{step: strict, edit: openHTTP}, "", "add -api=only-https", free},
		"HTTPS with another CA":  {&secureAgent{step: plain, edit: ownHTTPS}, "", "a separate certificate on c1", free},
		"DNS is open":            {&secureAgent{step: plain, edit: openDNS}, "", "without encryption: DNS on c1.", fails},
		"names are not verified": {&secureAgent{step: strict, edit: anyName}, "", "Set verify_server_hostname = true", free},
		"Consul is left out":     {&secureAgent{step: plain, edit: ofConsul}, "-except=c1", "that -except leaves out: c1", free},
		"and all others are done": {
			&secureAgent{step: strict, edit: ofConsul}, "-except=c1", `not every agent has confirmed step "strict": c1`, "Every agent",
		},
		"a failed agent is left out": {&secureAgent{step: plain, edit: down}, "-except=c1", free, fails},
		"an agent is silent":         {&secureAgent{step: strict, edit: silent}, "", "not every agent has confirmed", "Every agent"},
		"and has to change its API":  {&secureAgent{step: strict, edit: silent}, "-api", "c1: it has not responded", free},
		"a datacenter is left out":   {&secureAgent{step: plain, more: gone}, "-except=dc2", free, "dc2"},
	} {
		c.agent.target = c.agent.step
		server := httptest.NewServer(c.agent)
		o := clitest.RunWithInput(t.Context(), nil, "", nil, append([]string{"secure", "-plan", "-http-addr=" + server.URL}, strings.Fields(c.args)...)...)
		server.Close()
		if !strings.Contains(o.Out, c.want) || strings.Contains(o.Out, c.not) {
			t.Errorf("%s: want %q and not %q:\n%s%s", name, c.want, c.not, o.Out, o.ErrOut)
		}
	}
}

// The plan names each agent that is down. It is in the way only if the leader will wait for it, whatever this agent's gossip shows.
func TestSecurePlanAgreesWithTheLeader(t *testing.T) {
	t.Parallel()
	failed := []wire.EncryptionRow{{Node: "c2", Datacenter: "dc1", Status: "failed", Source: wire.EncryptionFromNothing}}
	failedInDC2 := []wire.EncryptionRow{{Node: "c2", Datacenter: "dc2", Status: "failed", Source: wire.EncryptionFromNothing}}
	awaited := []wire.AwayAgent{{Node: "c2", Datacenter: "dc1"}}
	followsLater := []wire.AwayAgent{{Node: "c2", Datacenter: "dc1", CatchesUp: true}}
	for name, c := range map[string]struct {
		agent      *secureAgent
		args       string
		isInTheWay bool
	}{
		"both know it":               {&secureAgent{step: wire.SecurePlain, more: failed, away: awaited}, "", true},
		"only the leader knows it":   {&secureAgent{step: wire.SecurePlain, away: awaited}, "", true},
		"and only the API changes":   {&secureAgent{step: wire.SecureStrict, away: awaited}, "-api", true},
		"only this agent knows it":   {&secureAgent{step: wire.SecurePlain, more: failed}, "", false},
		"its leader does not answer": {&secureAgent{step: wire.SecurePlain, more: failedInDC2, others: []wire.SecureSummary{{Datacenter: "dc2", Error: "no leader"}}}, "", true},
		"it follows later":           {&secureAgent{step: wire.SecurePlain, more: failed, away: followsLater}, "", false},
		"it is left out":             {&secureAgent{step: wire.SecurePlain, away: awaited}, "-except=c2", false},
	} {
		c.agent.target = c.agent.step
		server := httptest.NewServer(c.agent)
		o := clitest.RunWithInput(t.Context(), nil, "", nil, append([]string{"secure", "-plan", "-http-addr=" + server.URL}, strings.Fields(c.args)...)...)
		server.Close()
		isInTheWay := strings.Contains(o.Out, "force-leave -prune c2")
		if isNamed := isInTheWay || strings.Contains(o.Out, "Down: c2"); !isNamed || isInTheWay != c.isInTheWay {
			t.Errorf("%s:\n%s%s", name, o.Out, o.ErrOut)
		}
	}
}

// What the servers would refuse is in the way, and has to be said before the operator is asked.
func TestSecureIsRefused(t *testing.T) {
	for _, c := range []struct {
		args string
		code int
	}{{"-plan", 0}, {"", 1}, {"-yes", 1}, {"-yes -json", 1}} {
		agent := &secureAgent{step: wire.SecurePlain, target: wire.SecurePlain, refused: string(wire.ErrMayRollBack)}
		server := httptest.NewServer(agent)
		defer server.Close()
		o := clitest.RunWithInput(t.Context(), nil, "y\n", nil, append([]string{"secure", "-http-addr=" + server.URL}, strings.Fields(c.args)...)...)
		if o.Status != c.code || len(agent.changes) > 0 || !strings.Contains(o.Out+o.ErrOut, "run lictor takeover") || strings.Contains(o.Out, "Nothing is in the way") || strings.Contains(o.Out, "now?") {
			t.Errorf("secure %s: exit %d, changes %q\n%s\n%s", c.args, o.Status, agent.changes, o.Out, o.ErrOut)
		}
	}
}

// What only servers may do has to be said before the operator is asked.
func TestServersOnly(t *testing.T) {
	for _, args := range []string{"secure -to=plain", "evict s1"} {
		agent := &secureAgent{step: wire.SecureStrict, target: wire.SecureStrict, client: true}
		server := httptest.NewServer(agent)
		defer server.Close()
		words := strings.Fields(args)
		o := clitest.RunWithInput(t.Context(), nil, "plain\n", nil, append(words[:1:1], append([]string{"-http-addr=" + server.URL}, words[1:]...)...)...)
		if o.Status != 1 || len(agent.changes) > 0 || !strings.Contains(o.ErrOut, "Only a server can") || strings.Contains(o.Out, "To continue") || strings.Contains(o.Out, "now?") {
			t.Errorf("%s: exit %d, changes %q\n%s\n%s", args, o.Status, agent.changes, o.Out, o.ErrOut)
		}
	}
}

// The text before the first change names all servers, and what is in the way.
func TestSecureNamesServersAndObstacles(t *testing.T) {
	c1 := row("c1", false, "plain", "plain")
	c1.Report = nil
	found := &clusterState{Readiness: encryption.NewReadiness([]wire.EncryptionRow{row("s1", true, "plain", "plain"), c1}, nil, time.Unix(1010, 0))}
	if text := found.text(wire.SecureStrict); !strings.Contains(text, "s1 (10.0.0.1)") || !strings.Contains(text, "c1: it has not responded") {
		t.Error(text)
	}
}

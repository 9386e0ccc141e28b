package takeover

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	hashicli "github.com/hashicorp/cli"
	"github.com/hashicorp/consul/api"

	"lictor/agent/httpapi/trust"
	"lictor/command/cli"
	"lictor/command/clitest"
	"lictor/rpc/wire"
)

// The operator has restarted a server, and Lictor does not start there.
func TestTakeoverSaysWhereToLook(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		begun, ui := time.Now(), hashicli.NewMockUi()
		run := &takeover{in: &cli.Invocation{Env: &cli.Environment{}, UI: ui}}
		run.servers = func() ([]takeoverServer, error) {
			s := takeoverServer{Name: "s1", id: "1", Voter: true, up: true}
			switch at := time.Since(begun); {
			case at > time.Hour:
				s.Lictor, s.Healthy, s.State = true, true, wire.StateSame
			case at > time.Minute:
				s.up = false
			}
			return []takeoverServer{s, {Name: "s2", id: "2"}}, nil
		}
		if _, err := run.awaitReplacement(t.Context(), "1", verdict{}); err != nil {
			t.Fatal(err)
		}
		if out := ui.OutputWriter.String(); strings.Count(out, "journalctl -u consul -n 20") != 1 || !strings.Contains(out, "sudo rm -f "+dropIn) {
			t.Error(out)
		}
	})
}

// No second server is stopped while another one does not vote, or may have another state.
func TestTakeoverStopsOneServerAtATime(t *testing.T) {
	t.Parallel()
	lictor := takeoverServer{Name: "s1", id: "1", Lictor: true, Voter: true, up: true, Healthy: true, State: wire.StateSame}
	consul := func(name string) takeoverServer {
		return takeoverServer{Name: name, id: name, Voter: true, up: true, Healthy: true}
	}
	changed := func(s takeoverServer, change func(*takeoverServer)) takeoverServer { change(&s); return s }
	down := func(s *takeoverServer) { s.up, s.Healthy = false, false }
	sick := func(s *takeoverServer) { s.Healthy = false }
	state := func(state string) func(*takeoverServer) { return func(s *takeoverServer) { s.State = state } }
	for name, c := range map[string]struct {
		first    takeoverServer
		third    takeoverServer
		rollback bool
		later    func(*takeoverServer) // how the first server is after ten seconds
		next     string                // the server to stop, or "" if the command ends
	}{
		"all are well":                       {first: lictor, third: consul("s3"), next: "s2"},
		"the first was not compared":         {first: changed(lictor, state(wire.StateNotCompared)), third: consul("s3"), next: "s2"},
		"the first is down":                  {first: changed(lictor, down), third: consul("s3")},
		"the first is not healthy":           {first: changed(lictor, sick), third: consul("s3")},
		"the first is down for a moment":     {first: changed(lictor, down), third: consul("s3"), later: func(s *takeoverServer) { *s = lictor }, next: "s2"},
		"the first differs":                  {first: changed(lictor, state(wire.StateDiffers+"7")), third: consul("s3")},
		"the first differs, on the way back": {first: changed(lictor, state(wire.StateDiffers+"7")), third: consul("s3"), rollback: true, next: "s1"},
		"the next one is down":               {first: lictor, third: changed(consul("s3"), down), next: "s3"},
		"the first gets its vote later":      {first: changed(lictor, func(s *takeoverServer) { s.Healthy, s.Voter = false, false }), third: consul("s3"), later: func(s *takeoverServer) { *s = lictor }, next: "s2"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				begun, ui := time.Now(), hashicli.NewMockUi()
				run := &takeover{in: &cli.Invocation{Env: &cli.Environment{}, UI: ui}, rollback: c.rollback}
				run.servers = func() ([]takeoverServer, error) {
					first := c.first
					if c.later != nil && time.Since(begun) > 10*time.Second {
						c.later(&first)
					}
					return []takeoverServer{first, consul("s2"), c.third}, nil
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				servers, _ := run.servers()
				code := run.replaceServers(ctx, servers)
				told := ""
				if _, after, ok := strings.Cut(ui.OutputWriter.String(), "Next: "); ok {
					told, _, _ = strings.Cut(after, " ")
				}
				if told != c.next || c.next == "" && (code != 2 || !strings.Contains(ui.ErrorWriter.String(), "s1")) {
					t.Errorf("exit status %d, next is %q, want %q\n%s%s", code, told, c.next, ui.OutputWriter, ui.ErrorWriter)
				}
			})
		})
	}
}

// A server that is away for a moment, and one that comes back and goes again.
func TestAbsence(t *testing.T) {
	t.Parallel()
	var a absence
	begun := time.Unix(0, 0)
	for _, c := range []struct {
		at   time.Duration
		up   bool
		want bool
	}{
		{0, true, false}, {time.Hour, false, false}, {time.Hour + maxDowntime - 1, false, false}, {time.Hour + maxDowntime, false, true},
		{2 * time.Hour, false, false},
		{3 * time.Hour, true, false}, {4 * time.Hour, false, false}, {4*time.Hour + maxDowntime, false, true},
	} {
		if got := a.observe(c.up, begun.Add(c.at)); got != c.want {
			t.Errorf("after %s: %t", c.at, got)
		}
	}
}

// lictorCluster answers for a cluster whose only server runs Lictor. Without secure, the agent that answers runs Consul.
func lictorCluster(state string, secure any, asked *int) http.Handler {
	answers := map[string]any{
		"/v1/operator/raft/configuration":      api.RaftConfiguration{Servers: []*api.RaftServer{{ID: "1", Node: "s1", Address: "10.0.0.1:8300", Leader: true, Voter: true}}},
		"/v1/agent/members":                    []api.AgentMember{{Name: "s1", Status: 1, Tags: map[string]string{"role": "consul", "id": "1", "build": "1.21.4:lictor-0.2.0", "lictor_state": state}}},
		"/v1/operator/autopilot/health":        api.OperatorHealthReply{Healthy: true},
		"/v1/operator/autopilot/configuration": api.AutopilotConfiguration{CleanupDeadServers: true}, // a change of it fails
		"/v1/operator/secure":                  secure,
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/agent/members" {
			*asked++
		}
		if answers[r.URL.Path] == nil {
			http.Error(w, "Invalid URL path: not a recognized HTTP API endpoint", http.StatusNotFound)
			return
		}
		json.NewEncoder(w).Encode(answers[r.URL.Path])
	})
}

// The servers know whether the takeover has ended. Nobody has to watch them for a while.
func TestTakeoverOfAFinishedCluster(t *testing.T) {
	t.Parallel()
	secure := func(refused string) any {
		return trust.SecureStatus{Datacenters: []wire.SecureSummary{{Datacenter: "dc1", Refused: refused}}}
	}
	for name, c := range map[string]struct {
		state      string
		secure     any
		args, want string
	}{
		"finished":                      {"", secure(""), "takeover", "There is nothing to take over"},
		"finished a moment ago":         {wire.StateSame, secure(""), "takeover", "There is nothing to take over"},
		"finished, and back":            {"", secure(""), "takeover -back", "cannot roll back"},
		"finished, without a CA":        {"", secure("the servers have no CA"), "takeover", "There is nothing to take over"},
		"a server has just started":     {"", secure(string(wire.ErrMayRollBack)), "takeover", "You can roll back"},
		"an agent of Consul answers":    {wire.StateSame, nil, "takeover", "lictor takeover -http-addr=http://10.0.0.1:"},
		"secure, at an agent of Consul": {wire.StateSame, nil, "secure", "run lictor takeover first"},
	} {
		asked := 0
		s := httptest.NewServer(lictorCluster(c.state, c.secure, &asked))
		defer s.Close()
		words := strings.Fields(c.args)
		o := clitest.RunWithInput(t.Context(), nil, "", nil, append([]string{words[0], "-http-addr=" + s.URL}, words[1:]...)...)
		// The members are listed once for the servers, and once for the clients.
		if asked > 2 || !strings.Contains(o.Out+o.ErrOut, c.want) {
			t.Errorf("%s: asked %d times, exit %d\n%s%s", name, asked, o.Status, o.Out, o.ErrOut)
		}
	}
}

// A client that is being replaced is away for a moment. One that stays away does not hold up the others.
func TestTakeoverWaitsForTheClients(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		rollback, server time.Duration // when the client c2 is back, and a server has Lictor; 0 is never
		took             time.Duration
		want             string
	}{
		"all come back":            {rollback: 70 * time.Second, took: 70 * time.Second, want: "All live clients run Lictor"},
		"one stays away":           {took: time.Minute + maxDowntime, want: "have not come back: c2."},
		"a server is replaced now": {server: 30 * time.Second, took: 30 * time.Second, want: "\n1 to go: c2\n"},
	} {
		synctest.Test(t, func(t *testing.T) {
			begun, ui := time.Now(), hashicli.NewMockUi()
			past := func(d time.Duration) bool { return d > 0 && time.Since(begun) >= d }
			run := &takeover{in: &cli.Invocation{Env: &cli.Environment{}, UI: ui}}
			run.servers = func() ([]takeoverServer, error) { return []takeoverServer{{Lictor: past(c.server)}}, nil }
			run.clients = func() ([]takeoverClient, error) {
				alive := []takeoverClient{{"c0", true}, {"c1", past(10 * time.Second)}}
				if !past(time.Minute) || past(c.rollback) {
					alive = append(alive, takeoverClient{"c2", past(c.rollback)})
				}
				return alive, nil
			}
			_, err := run.awaitClients(t.Context(), nil)
			out := ui.OutputWriter.String()
			if err != nil || time.Since(begun) != c.took || !strings.Contains(out, "2 to go: c1 and c2") || !strings.Contains(out, c.want) {
				t.Errorf("%s: %v after %s\n%s", name, err, time.Since(begun), out)
			}
		})
	}
}

func TestTakeoverRefusesOldServers(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ release, raft, want string }{
		{"1.7.0", "3", ""}, {"1.10.11", "3", ""}, {"2.1.0dev", "3", ""}, {"", "unknown", ""},
		{"1.6.10", "3", "upgrade the servers to 1.7"}, {"1.8.7", "2", "raft_protocol = 3"},
	} {
		err := checkVersions([]takeoverServer{{release: c.release, raftProtocol: c.raft}})
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// Data is deleted only on a server that is alone with its state, and that the cluster can do without.
func TestAdviceForAnotherState(t *testing.T) {
	t.Parallel()
	for others, wantDeletion := range map[string]bool{"same same": true, "same": false, "same down": false, "same same same differs:1": false} {
		servers := []takeoverServer{{id: "first", Voter: true, up: true, Healthy: true, State: "differs:1"}}
		for state := range strings.FieldsSeq(others) {
			servers = append(servers, takeoverServer{Voter: true, up: state != "down", Healthy: state != "down", State: state})
		}
		if err := stateMismatch(servers[0], servers); strings.Contains(err.Error(), "delete the raft folder") != wantDeletion {
			t.Errorf("the others are %q: %v", others, err)
		}
	}
}

package operator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/telemetry/health"
	"lictor/command/cli"
	"lictor/command/clitest"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

const failingAnswer = `{"Nodes":[{"Node":"web-3","Status":"critical","Since":"2001-02-03T04:05:06Z","Checks":[{"Node":"web-3","Name":"alive","Status":"critical","Output":"no answer\nmore"}],"Services":["api","web"]}],
"Services":[{"Service":"web","Status":"critical","Since":"2001-02-03T04:05:06Z","Instances":5,"Failing":2,
"Checks":[{"Node":"web-2","Name":"disk","Status":"warning","Output":"full"},{"Node":"web-3","Name":"alive","Status":"critical","Output":"no answer\nmore"}]}]}`

func TestHealth(t *testing.T) {
	const instance = `{"Node":{"Node":"%"},"Service":{"ID":"web-%","Service":"web"},"Checks":[{"Name":"up","Status":"passing"},{"Name":"disk","Status":"@","Definition":{"Interval":"10s"}}]}`
	const reason = `{"Node":"a","CheckID":"_node_maintenance","Name":"Maintenance","Status":"critical","Notes":"new disk","Maintenance":true}`
	const stopped = `{"Node":"a","Name":"up","Status":"critical","Maintenance":true}`
	web := func(node, status string) string {
		return strings.NewReplacer("%", node, "@", status).Replace(instance)
	}
	clitest.RunAPICases(t, []clitest.APICase{
		{Name: "all well", Args: clitest.Words("health"), Answers: map[string]string{"GET /v1/health/failing?explain": `{"Nodes":[],"Services":[]}`}, Out: "Everything is healthy.\n"},
		{Name: "something fails", Args: clitest.Words("health -datacenter=dc2"), Status: 2, Answers: map[string]string{"GET /v1/health/failing?dc=dc2&explain": `{"Services":[{"Service":"web","Status":"warning","Checks":[{"Node":"a","Name":"disk","Status":"warning"}]}]}`},
			Out: "Not healthy: 1 service\n\nService  State    Since  Failing  On  Why\nweb      warning  -      -        a   disk\n"},
		{Name: "services of unknown nodes", Args: clitest.Words("health"), Status: 2, Answers: map[string]string{"GET /v1/health/failing?explain": `{"Nodes":[{"Node":"a","Status":"critical"}],"NodesNotRead":1}`},
			Out: "Not healthy: 1 node and at least 0 services\n\nNode  State     Since  Runs  Why\na     critical  -      -     -\n"},
		{Name: "a lost server", Args: clitest.Words("health"), Status: 2, Answers: map[string]string{"GET /v1/health/failing?explain": `{"Nodes":[{"Node":"s3","Status":"critical","Checks":[{"CheckID":"_lost"}]}],"Lost":{"Servers":[{"Node":"s4","Back":true},{"Node":"s3"}]}}`},
			Out: "s3 has been lost since -; no other server may fail.\n  Start it again, or start a new server. If it will not come back: lictor force-leave s3\n" +
				"s4 is back, but is not a voter yet; no other server may fail.\n  Wait until it has caught up.\n"},
		{Name: "a notice", Args: clitest.Words("health"), Answers: map[string]string{"GET /v1/health/failing?explain": `{"Notices":[{"Severity":"notice","Text":"It is at risk.","Advice":"Mend it."}]}`},
			Out: "Everything is healthy, with 1 notice.\n\nNotice: It is at risk.\n  Mend it.\n"},
		{Name: "a problem of a follower", Args: clitest.Words("health"), Status: 2, Answers: map[string]string{"GET /v1/health/failing?explain": `{"Services":[{"Service":"consul","Status":"critical","Checks":[{"CheckID":"_problem"}]}],
			"Problems":[{"Text":"s2 cannot write.","Advice":"Check it.","Detail":"read-only"}]}`}, Out: "s2 cannot write.\n  Why: read-only\n  Check it.\n"},
		{Name: "writes fail", Args: clitest.Words("health"), Status: 2, Out: "Writes are failing.\nThe disks are full.\n",
			Answers: map[string]string{"GET /v1/health/failing?explain": `{"Problems":[{"Text":"The disks are full.","StopsWrites":true}]}`}},
		{Name: "a service without a leader", Args: clitest.Words("health web"), Status: 1, Out: "Writes are failing.\nNo leader.\n", Answers: map[string]string{
			"GET /v1/health/failing?filter=CheckID+%3D%3D+%22%22&explain": `{"Unanswered":true,"Problems":[{"Text":"No leader.","StopsWrites":true}]}`}},
		{Name: "no server", Args: clitest.Words("health"), Status: 1, Answers: map[string]string{"GET /v1/health/failing?explain": `{"Unanswered":true,"CatalogNotRead":true,"Problems":[{"Text":"No server.","StopsWrites":true}]}`},
			Out: "Writes are failing.\nNo server.\nThe state of nodes and services is unknown.\n"},
		{Name: "no backup", Args: clitest.Words("health"), Status: 2, Answers: map[string]string{"GET /v1/health/failing?explain": `{"Backup":{"Interval":"1h0m0s","Error":"the disk is full"}}`},
			Out: "No backup has succeeded yet; one is due every 1h0m0s.\n  Why: the disk is full\n  Fix the cause, which is also in the leader's log. The leader retries automatically.\n"},
		{Name: "as JSON", Args: clitest.Words("health -json"), Status: 2, Answers: map[string]string{"GET /v1/health/failing?explain": `{"Services":[{"Status":"warning"}]}`}, Out: `{"Services":[{"Status":"warning"}]}` + "\n"},
		{Name: "an error", Args: clitest.Words("health"), Status: 1, ErrOut: "Error getting the health status: Unexpected response code: 500 (boom)\n"},
		{Name: "a service", Args: clitest.Words("health web"), Status: 2, Answers: map[string]string{"GET /v1/health/service/web": "[" + web("a", "passing") + "," + web("b", "warning") + "]"},
			Out: "web: 1 of 2 instances not healthy\n\nInstance  Node  State    Since  Why\nweb-b     b     warning  -      disk\nweb-a     a     passing  -      -\n"},
		{Name: "a healthy service", Args: clitest.Words("health web"), Answers: map[string]string{"GET /v1/health/service/web": "[" + web("a", "passing") + "]"},
			Out: "web: 1 instance, all healthy\n\nInstance  Node  State    Since  Why\nweb-a     a     passing  -      -\n"},
		{Name: "no such service", Args: clitest.Words("health wbe"), Status: 1, Answers: map[string]string{"GET /v1/health/service/wbe": "[]"}, ErrOut: "~no such service in the catalog. To list them"},
		{Name: "a node", Args: clitest.Words("health -node=n/1"), Status: 2, Answers: map[string]string{"GET /v1/internal/ui/node/n/1": `{"Node":"n/1","Address":"192.0.2.1","Checks":[{"Name":"up","Status":"passing"},{"Name":"q","ServiceID":"web","Status":"critical","Notes":"reason"}]}`},
			Out: "n/1 (192.0.2.1): 1 of 2 checks not healthy\n\nCheck  Service  State     Since  Why\nq      web      critical  -      q: reason\nup     -        passing   -      -\n"},
		{Name: "no such node", Args: clitest.Words("health -node=x"), Status: 1, Answers: map[string]string{"GET /v1/internal/ui/node/x": "404 ", "GET /v1/health/failing": `{"Lost":{"Servers":[{"Node":"s3"}]}}`}, ErrOut: "~no such node. To list them"},
		{Name: "the node is a lost server", Args: clitest.Words("health -node=s3"), Status: 2, Answers: map[string]string{"GET /v1/internal/ui/node/s3": "404 ", "GET /v1/health/failing": `{"Lost":{"Servers":[{"Node":"s3"}]}}`},
			Out: "s3 has been lost since -; no other server may fail.\n  Start it again, or start a new server. If it will not come back: lictor force-leave s3\n"},
		{Name: "maintenance", Args: clitest.Words("health"), Answers: map[string]string{"GET /v1/health/failing?explain": `{"Services":[{"Service":"web","Status":"critical","Instances":2,"Failing":1,"Maintenance":1,"Checks":[` + stopped + `,` + reason + `]}]}`},
			Out: "Everything that is not in maintenance is healthy.\n\nService  State        Since  Failing  On  Why\nweb      maintenance  -      1 of 2   a   Maintenance: new disk\n"},
		{Name: "a failure beside maintenance", Args: clitest.Words("health"), Status: 2, Answers: map[string]string{"GET /v1/health/failing?explain": `{"Nodes":[{"Node":"a","Status":"critical","Checks":[` + reason + `]}],
			"Services":[{"Service":"web","Status":"critical","Instances":2,"Failing":2,"Maintenance":1,"OnNodes":2,"Checks":[` + reason + `,{"Node":"b","Name":"disk","Status":"warning"}]}]}`},
			Out: "Not healthy: 1 service\n\nNode  State        Since  Runs  Why\na     maintenance  -      -     Maintenance: new disk\n\nService  State    Since  Failing  On  Why\nweb      warning  -      1 of 2   b   disk\n"},
		{Name: "a service in maintenance", Args: clitest.Words("health web"), Status: 2, Answers: map[string]string{"GET /v1/health/service/web": `[{"Node":{"Node":"a"},"Service":{"ID":"web","Service":"web"},"Checks":[` + stopped + `,` + reason + `]}]`},
			Out: "web: 1 of 1 instance in maintenance\n\nInstance  Node  State        Since  Why\nweb       a     maintenance  -      Maintenance: new disk\n"},
		{Name: "both", Args: clitest.Words("health -node=x y"), Status: 1, ErrOut: "~Specify either a service or -node"},
	})
}

func TestHealthText(t *testing.T) {
	t.Parallel()
	now := time.Date(2001, 2, 3, 4, 15, 6, 0, time.UTC)
	r, err := readFailing([]byte(failingAnswer), now)
	if err != nil {
		t.Fatal(err)
	}
	const want = `Not healthy: 1 node and 1 service

Node   State     Since           Runs      Why
web-3  critical  04:05:06 (10m)  api, web  alive: no answer …

Service  State     Since           Failing  On            Why
web      critical  04:05:06 (10m)  2 of 5   web-2, web-3  alive: no answer …`
	if got := r.text(120); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	r, err = readFailing([]byte(`{"Services":[{"Service":"web","Status":"critical","Checks":[{"Node":"a"},{"Node":"b"},{"Node":"c"},{"Node":"d"}],"MoreChecks":96,"OnNodes":90}]}`), now)
	if err != nil || !strings.Contains(r.text(80), "a, b, c and 87 more") || !strings.Contains(r.text(0), "a, b, c, d and 86 more") {
		t.Errorf("an answer without all nodes: %v\n%s", err, r.text(80))
	}
	long := healthTable{head: []string{"Why"}}
	for range maxHealthRows + 5 {
		long.rows = append(long.rows, healthRow{Trouble: wire.Trouble{Status: wire.HealthCritical}, cells: []string{strings.Repeat("é", 100)}})
	}
	r = &healthReport{title: "x", tables: []healthTable{long}}
	short, all := r.text(80), r.text(0)
	if strings.Count(short, "\n") != 2*maxHealthRows+3 || !strings.Contains(short, "and 5 more: use -all") || strings.Contains(short, strings.Repeat("é", 80)) {
		t.Errorf("without -all:\n%s", short)
	}
	if strings.Count(all, strings.Repeat("é", 100)) != len(long.rows) {
		t.Errorf("with -all:\n%s", all)
	}
	for ago, want := range map[time.Duration]string{
		-time.Second: "04:15:07 (0s)", 59 * time.Second: "04:14:07 (59s)", 19 * time.Hour: "09:15:06 (19h)", 20 * time.Hour: "2001-02-02 08:15 (20h)", 72 * time.Hour: "2001-01-31 04:15 (3d)",
	} {
		if got := cli.SinceText(now.Add(-ago).Format(time.RFC3339), now); got != want {
			t.Errorf("%s ago: %q, want %q", ago, got, want)
		}
	}
}

// The cause of a failure is shown at each width, and no line is longer than the terminal.
func TestHealthKeepsTheCause(t *testing.T) {
	t.Parallel()
	const url = "http://127.0.0.1:8080/a/long/path/to/the/page/that/says/whether/this/service/is/well"
	for why, cause := range map[string]string{
		`Get "` + url + `": dial tcp 127.0.0.1:8080: connect: connection refused`:            "connection refused",
		`Get "` + url + `": context deadline exceeded`:                                       "context deadline exceeded",
		"HTTP GET " + url + ": 503 Service Unavailable Output: " + strings.Repeat("<p>", 99): "503 Service Unavailable",
		strings.Repeat("a long way ", 30) + "disk full\nsecond line":                         "disk full",
	} {
		why = "Service 'web' check: " + why
		table := healthTable{
			head: []string{"Service", "State", "Since", "Why"},
			rows: []healthRow{{cells: []string{"web", "critical", "04:05:06 (10m)", why}}},
		}
		for _, width := range []int{60, 80, 120} {
			text := table.text(width)
			if !strings.Contains(text, cause) || slices.ContainsFunc(strings.Split(text, "\n"), func(l string) bool { return len([]rune(l)) > width }) {
				t.Errorf("width %d:\n%s", width, text)
			}
		}
		if text := table.text(0); !strings.HasSuffix(text, strings.ReplaceAll(why, "\n", " ")) {
			t.Errorf("without a terminal:\n%s", text)
		}
		table.text(1) // does not panic
	}
}

// What the token may not read may fail.
func TestHealthHidden(t *testing.T) {
	t.Parallel()
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Consul-Results-Filtered-By-ACLs", "true")
		switch r.URL.Path {
		case "/v1/health/failing":
			fmt.Fprint(w, "{}")
		case "/v1/health/service/web":
			fmt.Fprint(w, `[{"Node":{"Node":"a"},"Service":{"ID":"web-1","Service":"web"},"Checks":[]}]`)
		default:
			fmt.Fprint(w, `{"Node":"a"}`)
		}
	}))
	t.Cleanup(srv.Close)
	for _, args := range []string{"health", "health web", "health -node=a"} {
		got := clitest.Run(t, nil, map[string]string{"LICTOR_HTTP_ADDR": srv.URL}, strings.Fields(args)...)
		if got.Status != 2 || !strings.HasPrefix(got.Out, "Nothing that this token can read is failing.\n") || strings.Contains(got.Out, "healthy") {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

// watchHealth runs health -watch, and interrupts it after a number of requests.
func watchHealth(t *testing.T, api *clitest.FakeAPI, requests int) clitest.Outcome {
	t.Helper()
	ctx, interrupt := context.WithCancel(t.Context())
	ended := make(chan clitest.Outcome, 1)
	go func() {
		ended <- clitest.RunWithInput(ctx, nil, "", map[string]string{"LICTOR_HTTP_ADDR": api.Addr}, "health", "-watch")
	}()
	expect.Eventually(t, "the command sends its requests", func() bool { return len(api.Requests()) >= requests || len(ended) > 0 })
	interrupt()
	return <-ended
}

// The end of -watch says nothing about the health.
func TestHealthWatchInterrupted(t *testing.T) {
	t.Parallel()
	api := clitest.ServeAPI(t, map[string]string{"GET /v1/health/failing?explain": failingAnswer})
	if got := watchHealth(t, api, 1); got.Status != 0 || got.ErrOut != "" {
		t.Errorf("%+v", got)
	}
}

// -watch shows an answer again only if it has changed.
func TestHealthWatch(t *testing.T) {
	t.Parallel()
	api := clitest.ServeAPI(t, map[string]string{"GET /v1/health/failing?explain": `{"Nodes":[],"Services":[]}`, "GET /v1/health/failing?index=7&wait=10000ms&explain": `{"Nodes":[],"Services":[]}`})
	got := watchHealth(t, api, 3)
	if got.Out != "Everything is healthy.\n" || got.Status != 0 {
		t.Errorf("%+v", got)
	}
}

// After an error, -watch shows the answer even if it is the same as before.
func TestHealthWatchShowsRecovery(t *testing.T) {
	t.Parallel()
	// The blocking query has no answer here, so every second request fails.
	api := clitest.ServeAPI(t, map[string]string{"GET /v1/health/failing?explain": `{}`, "GET /v1/health/failing?wait=10000ms&explain": `{}`})
	got := watchHealth(t, api, 4)
	if strings.Count(got.Out, "Everything is healthy.\n") < 2 || got.ErrOut == "" {
		t.Errorf("%+v", got)
	}
}

// An agent can have a service or a check that the catalog lacks. The report names the problems that can cause that. They come from the
// symptoms that the agent announces, so all agents show them. Only the agent itself adds the error.
func TestHealthOfWhatIsNotInTheCatalog(t *testing.T) {
	t.Parallel()
	const otherInstance = `[{"Node":{"Node":"c2"},"Service":{"ID":"db","Service":"db"},"Checks":[]}]`
	for symptom, isCause := range map[health.Symptom]bool{
		health.Unsynced: true, health.DeadToken: true, health.Refused: true, health.Disconnected: true, health.OtherCluster: true,
		health.Expired: true, health.NotSaved: false, health.Expiring: false, health.Overdue: false, health.CAExpiring: false,
	} {
		for _, ownError := range []error{nil, errors.New("the agent's own error")} {
			var failing wire.Failing
			problems := health.Agent{Name: "c1", Symptoms: []health.Observation{{Symptom: symptom, Err: ownError}}}.Problems()
			failing.SetProblems(problems)
			body, _ := json.Marshal(failing)
			api := clitest.ServeAPI(t, map[string]string{
				"GET /v1/health/failing?filter=CheckID+%3D%3D+%22%22&explain": string(body),
				"GET /v1/health/service/web":                                  "[]",
				"GET /v1/health/service/db":                                   otherInstance,
				"GET /v1/internal/ui/node/c1":                                 `{"Node":"c1","Checks":[]}`,
				"GET /v1/internal/ui/node/c2":                                 `{"Node":"c2","Checks":[]}`,
			})
			for _, tt := range []struct {
				command     string
				showsCauses bool
				status      []int
			}{
				{"health web", true, []int{1}},
				{"health -node=c1", true, []int{0, 2}},
				{"health db", false, []int{0}},
				{"health -node=c2", false, []int{0}},
			} {
				got := clitest.Run(t, nil, map[string]string{"LICTOR_HTTP_ADDR": api.Addr}, clitest.Words(tt.command)...)
				p, output := problems[0], got.Out+got.ErrOut
				isShown := strings.Contains(output, p.Text) && strings.Contains(output, p.Advice) && strings.Contains(output, p.Detail)
				if isShown != (isCause && tt.showsCauses) || !slices.Contains(tt.status, got.Status) {
					t.Errorf("%s with the symptom %q: %+v", tt.command, symptom, got)
				}
				if strings.Contains(output, "instances on c1 may be missing") != (isCause && tt.command == "health db") {
					t.Errorf("%s with the symptom %q, the notice about other instances: %+v", tt.command, symptom, got)
				}
			}
		}
	}
}

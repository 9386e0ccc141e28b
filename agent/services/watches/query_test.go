package watches_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/go-hclog"

	"lictor/agent/httpapi/inprocess"
	"lictor/agent/services/watches"
)

// response is what the HTTP API answers to one request. A status of 0 means 200.
type response struct {
	status int
	index  uint64
	body   string
}

// transcript is what a watch has done.
type transcript struct {
	requests []string // the token and the URI of each request
	inputs   []string // the index and the data of each run of the handler
	log      string
}

// runWatch runs a watch with the given JSON fields in simulated time. It stops the watch at the first request for which no
// response is left.
func runWatch(t *testing.T, fields string, responses ...response) transcript {
	t.Helper()
	var mu sync.Mutex // guards got.inputs
	var got transcript
	handler := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		data, _ := io.ReadAll(r.Body)
		mu.Lock()
		defer mu.Unlock()
		got.inputs = append(got.inputs, r.Header.Get("X-Consul-Index")+" "+string(data))
	}))
	defer handler.Close()
	def, err := parse(t, `{`+fields+`,"handler_type":"http","http_handler_config":{"path":"`+handler.URL+`"}}`)
	if err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		serve := func(w http.ResponseWriter, r *http.Request) {
			got.requests = append(got.requests, strings.TrimSpace(r.Header.Get("X-Consul-Token")+" "+r.RequestURI))
			if len(responses) == 0 {
				stop()
				<-r.Context().Done()
				return
			}
			next := responses[0]
			responses = responses[1:]
			w.Header().Set("X-Consul-Index", fmt.Sprint(next.index))
			w.Header().Set("X-Consul-LastContact", "0")
			if next.status != 0 {
				w.WriteHeader(next.status)
			}
			_, _ = io.WriteString(w, next.body)
		}
		set := watches.New(watches.Config{
			API: inprocess.RoundTripper(http.HandlerFunc(serve)),
			Log: hclog.New(&hclog.LoggerOptions{Name: "watches", Output: &log, DisableTime: true}),
		})
		set.Replace([]*watches.Definition{def})
		if err := set.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	mu.Lock()
	defer mu.Unlock()
	got.log = log.String()
	return got
}

// input returns what a handler gets: an index, and the data as the client library's type writes it.
func input(t *testing.T, index string, data any) string {
	t.Helper()
	text, err := json.Marshal(data)
	if err != nil {
		t.Fatal(err)
	}
	return index + " " + string(text) + "\n"
}

func equal(t *testing.T, what string, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s:\n got %q\nwant %q", what, got, want)
	}
}

// Two events, and the indexes that the API derives from their IDs.
const (
	eventID1, eventIndex1 = "00000000-0000-0000-0000-000000000009", 9
	eventID2, eventIndex2 = "00000000-0000-0000-0000-000000000004", 4
	oneEvent              = `[{"ID":"` + eventID1 + `"}]`
	twoEvents             = `[{"ID":"` + eventID1 + `"},{"ID":"` + eventID2 + `"}]`
)

func TestRequestsAndInputOfEachType(t *testing.T) {
	const check = `[{"CheckID":"c"}]`
	checks := []*api.HealthCheck{{CheckID: "c"}}
	for _, c := range []struct {
		fields        string
		response      response
		first, second string // the requests
		input         string
	}{
		{`"type":"key","key":"/a","stale":true,"datacenter":"dc2","token":"t"`, response{index: 7, body: `[{"Key":"a","Value":"eA=="}]`},
			"t /v1/kv/a?dc=dc2&stale=", "t /v1/kv/a?dc=dc2&index=7&stale=", input(t, "7", api.KVPair{Key: "a", Value: []byte("x")})},
		{`"type":"key","key":"missing"`, response{status: 404, index: 7},
			"/v1/kv/missing", "/v1/kv/missing?index=7", "7 null\n"},
		{`"type":"keyprefix","prefix":"a/","stale":true`, response{index: 7, body: `[{"Key":"a/b"}]`},
			"/v1/kv/a/?recurse=&stale=", "/v1/kv/a/?index=7&recurse=&stale=", input(t, "7", api.KVPairs{{Key: "a/b"}})},
		{`"type":"keyprefix","prefix":"/"`, response{status: 404, index: 7},
			"/v1/kv/?recurse=", "/v1/kv/?index=7&recurse=", "7 null\n"},
		{`"type":"services","filter":"f","stale":true`, response{index: 7, body: `{"web":["a"]}`},
			"/v1/catalog/services?filter=f&stale=", "/v1/catalog/services?filter=f&index=7&stale=", `7 {"web":["a"]}` + "\n"},
		{`"type":"nodes","filter":"f","stale":true`, response{index: 7, body: `[{"Node":"n"}]`},
			"/v1/catalog/nodes?filter=f&stale=", "/v1/catalog/nodes?filter=f&index=7&stale=", input(t, "7", []api.Node{{Node: "n"}})},
		{`"type":"service","service":"web","tag":"a"`, response{index: 7, body: `[{"Checks":` + check + `}]`},
			"/v1/health/service/web?tag=a", "/v1/health/service/web?index=7&tag=a", input(t, "7", []api.ServiceEntry{{Checks: checks}})},
		{`"type":"service","service":"web","tag":["a","b"],"passingonly":true,"filter":"f","stale":true`, response{index: 7, body: `[]`},
			"/v1/health/service/web?filter=f&passing=1&stale=&tag=a&tag=b",
			"/v1/health/service/web?filter=f&index=7&passing=1&stale=&tag=a&tag=b", "7 []\n"},
		{`"type":"checks"`, response{index: 7, body: check},
			"/v1/health/state/any", "/v1/health/state/any?index=7", input(t, "7", checks)},
		{`"type":"checks","state":"critical","filter":"f","stale":true`, response{index: 7, body: check},
			"/v1/health/state/critical?filter=f&stale=", "/v1/health/state/critical?filter=f&index=7&stale=", input(t, "7", checks)},
		{`"type":"checks","service":"web"`, response{index: 7, body: check},
			"/v1/health/checks/web", "/v1/health/checks/web?index=7", input(t, "7", checks)},
		{`"type":"event","name":"deploy"`, response{index: eventIndex1, body: oneEvent},
			"/v1/event/list?name=deploy", "/v1/event/list?index=9&name=deploy", input(t, "9", []api.UserEvent{{ID: eventID1}})},
		{`"type":"connect_roots"`, response{index: 7, body: `{"ActiveRootID":"r"}`},
			"/v1/agent/connect/ca/roots", "/v1/agent/connect/ca/roots?index=7", input(t, "7", api.CARootList{ActiveRootID: "r"})},
		{`"type":"connect_roots"`, response{index: 0, body: `{}`},
			"/v1/agent/connect/ca/roots", "/v1/agent/connect/ca/roots", input(t, "0", api.CARootList{})},
		{`"type":"agent_service","service_id":"w1"`, response{body: `{"ID":"w1","ContentHash":"abc"}`},
			"/v1/agent/service/w1", "/v1/agent/service/w1?hash=abc", input(t, "abc", api.AgentService{ID: "w1", ContentHash: "abc"})},
	} {
		t.Run(c.fields, func(t *testing.T) {
			got := runWatch(t, c.fields, c.response, c.response) // the second response is that of a query that has timed out
			equal(t, "requests", got.requests, c.first, c.second, c.second)
			equal(t, "inputs", got.inputs, c.input)
			if got.log != "" {
				t.Errorf("logged %q", got.log)
			}
		})
	}
}

func TestHandlerFollowsTheHashOfAService(t *testing.T) {
	got := runWatch(t, `"type":"agent_service","service_id":"w"`,
		response{body: `{"ContentHash":"b"}`}, response{body: `{"ContentHash":"a"}`})
	equal(t, "requests", got.requests, "/v1/agent/service/w", "/v1/agent/service/w?hash=b", "/v1/agent/service/w?hash=a")
	equal(t, "inputs", got.inputs, input(t, "b", api.AgentService{ContentHash: "b"}), input(t, "a", api.AgentService{ContentHash: "a"}))
}

var failure = response{status: 500, body: "boom"}

func TestUnchangedDataRunsNoHandlerAfterAnError(t *testing.T) {
	services := response{index: 7, body: `{}`}
	got := runWatch(t, `"type":"services"`, services, failure, services)
	equal(t, "inputs of services", got.inputs, "7 {}\n")

	service := response{body: `{"ContentHash":"a"}`}
	got = runWatch(t, `"type":"agent_service","service_id":"w"`, service, failure, service)
	equal(t, "inputs of agent_service", got.inputs, input(t, "a", api.AgentService{ContentHash: "a"}))
}

func TestHandlerGetsNoOldEventsAfterAnError(t *testing.T) {
	both := response{index: eventIndex2, body: twoEvents}
	got := runWatch(t, `"type":"event"`, response{index: eventIndex1, body: oneEvent}, failure, both, both)
	equal(t, "inputs", got.inputs, input(t, "9", []api.UserEvent{{ID: eventID1}}), input(t, "4", []api.UserEvent{{ID: eventID2}}))
}

func TestFailedQueriesAreLogged(t *testing.T) {
	got := runWatch(t, `"type":"nodes"`, failure, failure)
	for _, want := range []string{
		`[ERROR] watches.watch: Watch errored: type=nodes `,
		` error="Unexpected response code: 500 (boom)" retry=5s`,
		` error="Unexpected response code: 500 (boom)" retry=20s`,
	} {
		if !strings.Contains(got.log, want) {
			t.Errorf("the log lacks %q:\n%s", want, got.log)
		}
	}
}

func TestParametersOfEachType(t *testing.T) {
	values := map[string]string{
		"key": `"a"`, "prefix": `"a"`, "service": `"a"`, "service_id": `"a"`, "state": `"a"`, "name": `"a"`, "filter": `"a"`,
		"tag": `[]`, "stale": "true", "passingonly": "true", "datacenter": `"a"`, "token": `"a"`,
	}
	for _, c := range []struct{ watchType, required, optional string }{
		{"key", "key", "stale"},
		{"keyprefix", "prefix", "stale"},
		{"services", "", "stale filter"},
		{"nodes", "", "stale filter"},
		{"service", "service", "stale filter tag passingonly"},
		{"checks", "", "stale filter service state"},
		{"event", "", "name"},
		{"connect_roots", "", ""},
		{"agent_service", "", "service_id"},
	} {
		fields := `"args":["true"],"type":"` + c.watchType + `"`
		if c.required != "" {
			want := "must specify a single " + c.required + " to watch"
			if _, err := parse(t, "{"+fields+`,"name":"a"}`); fmt.Sprint(err) != want {
				t.Errorf("%s: %v, want %q", c.watchType, err, want)
			}
			fields += `,"` + c.required + `":"a"`
		}
		accepted := strings.Fields("datacenter token " + c.required + " " + c.optional)
		for name, value := range values {
			want := "invalid parameters: [" + name + "]"
			if slices.Contains(accepted, name) {
				want = "<nil>"
			}
			if _, err := parse(t, "{"+fields+`,"`+name+`":`+value+"}"); fmt.Sprint(err) != want {
				t.Errorf("%s with %s: %v, want %s", c.watchType, name, err, want)
			}
		}
	}
}

package rehearsal

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/acl"
	"lictor/agent/httpapi/inprocess"
	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	"lictor/agent/server/state"
	"lictor/internal/memory"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

const (
	accessor = "aaaaaaaa-0000-4000-8000-000000000001"
	secret   = "5ec2e700-0000-4000-8000-000000000001"
	session  = "5e551011-0000-4000-8000-000000000001"
	query    = "00e27000-1111-4000-8000-000000000001"
)

// cluster stands for a running cluster. It answers as Lictor does, unless a test says otherwise.
type cluster struct {
	t       *testing.T
	machine *fsm.FSM
	live    http.Handler

	// around is called in place of each request, one at a time. It returns the body, and calls answer to get Lictor's.
	around func(path string, answer func() string) string
	status map[string][]int // of the next answers, by path
	token  string           // the answer about the caller's token

	mu        sync.Mutex // held during a request
	index     uint64
	snapshots int
	tail      string // is appended to the state in a snapshot
}

func newCluster(t *testing.T) *cluster {
	machine := fsm.New(hclog.NewNullLogger())
	c := &cluster{t: t, machine: machine, around: func(_ string, answer func() string) string { return answer() }}
	c.token = `{"Policies":[{"ID":"` + wire.ACLManagementPolicy + `"}]}`
	c.register("web", wire.HealthPassing)
	c.set("a/1", "first")
	c.set("a/2", "second")
	c.apply(fsm.Session, &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{ID: session, Node: "n1", Behavior: "release"}})
	c.apply(fsm.PreparedQuery, &wire.PreparedQueryRequest{Op: wire.QueryCreate, KeepToken: true, Query: wire.PreparedQuery{ID: query, Name: "q", Token: secret, Service: wire.ServiceQuery{Service: "web"}}})
	c.index++
	s := machine.State()
	if err := errors.Join(
		s.ACLPolicySet(c.index, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: wire.ACLManagementPolicy, Name: "all", Rules: `acl = "write"`}}}),
		s.ACLTokenSet(c.index, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{{AccessorID: accessor, SecretID: secret}}})); err != nil {
		t.Fatal(err)
	}
	methods, err := newServer(machine.State, acl.Deny)
	if err != nil {
		t.Fatal(err)
	}
	if c.live, err = newHandler(methods, unrestrictedSecret); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *cluster) apply(kind fsm.MessageType, msg any) {
	c.index++
	p, err := c.machine.Encode(kind, msg)
	if err == nil {
		err, _ = c.machine.Apply(&raft.Log{Index: c.index, Type: raft.LogCommand, Data: p.Entries[0]}).(error)
	}
	if err != nil {
		c.t.Error(err)
	}
}

func (c *cluster) set(key, value string) {
	c.apply(fsm.KVS, &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: key, Value: []byte(value)}})
}

func (c *cluster) delete(key string) {
	c.apply(fsm.KVS, &wire.KVSRequest{Op: wire.KVDelete, DirEnt: wire.DirEntry{Key: key}})
}

func (c *cluster) register(service, status string, tags ...string) {
	c.apply(fsm.Register, &wire.RegisterRequest{
		Node: "n1", Address: "10.0.0.1", Service: &wire.NodeService{ID: service, Service: service, Port: 80, Tags: tags, Meta: map[string]string{"password": "hunter2"}},
		Check: &wire.HealthCheck{Node: "n1", CheckID: "check-" + service, ServiceID: service, Status: status},
	})
}

type sink struct{ bytes.Buffer }

func (*sink) ID() string    { return "" }
func (*sink) Cancel() error { return nil }
func (*sink) Close() error  { return nil }

func (c *cluster) save(w io.Writer) {
	c.snapshots++
	var s sink
	snap, err := c.machine.Snapshot()
	if err == nil {
		defer snap.Release()
		err = snap.Persist(&s)
	}
	s.WriteString(c.tail)
	if err := errors.Join(err, archive.Write(w, &raft.SnapshotMeta{Index: c.index, Term: 1, Size: int64(s.Len())}, &s, true)); err != nil {
		c.t.Error(err)
	}
}

func (c *cluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.Method != http.MethodGet {
		c.t.Errorf("%s %s may change the cluster", r.Method, r.URL)
	}
	path, got := r.URL.Path, httptest.NewRecorder()
	if next := c.status[path]; len(next) > 0 {
		c.status[path] = next[1:]
		http.Error(w, "no", next[0])
		return
	}
	if r.URL.Query().Has("keys") {
		path += "?keys"
	}
	if filter := r.URL.Query().Get("filter"); filter != "" {
		path = filter
	}
	body := c.around(path, func() string {
		switch path {
		case "/v1/snapshot":
			c.save(got)
		case "/v1/acl/token/self":
			return c.token
		case "/v1/agent/members":
			return "[]"
		default:
			c.live.ServeHTTP(got, r)
		}
		return got.Body.String()
	})
	w.Header().Set("X-Consul-Index", got.Header().Get("X-Consul-Index"))
	w.WriteHeader(got.Code)
	io.WriteString(w, body)
}

func (c *cluster) try(ctx context.Context) (*Report, error) {
	return Run(ctx, API{Client: &http.Client{Transport: inprocess.RoundTripper(c)}, URL: url.URL{Scheme: "http", Host: "localhost"}}, Options{}, func(string) {})
}

// rehearse returns the report, and its differences as lines.
func (c *cluster) rehearse() (r *Report, lines []string) {
	c.t.Helper()
	r, err := c.try(c.t.Context())
	if err != nil {
		c.t.Fatal(err)
	}
	for _, d := range r.Differences {
		lines = append(lines, fmt.Sprintf("%s|%s|%s|%s|%s", d.Kind, d.Object, d.Field, d.Cluster, d.Lictor))
	}
	all, _ := json.Marshal(r)
	for _, hidden := range []string{secret, query, "hunter", "Zmlyc3Q=", "b3RoZXI="} {
		if bytes.Contains(all, []byte(hidden)) {
			c.t.Errorf("the report has %s: %s", hidden, all)
		}
	}
	return r, lines
}

// replacing makes the cluster answer with something else than Lictor, at the paths that begin with prefix.
func (c *cluster) replacing(prefix, pattern, by string) {
	next, re := c.around, regexp.MustCompile(pattern)
	c.around = func(path string, answer func() string) string {
		body := next(path, answer)
		if strings.HasPrefix(path, prefix) {
			return re.ReplaceAllString(body, by)
		}
		return body
	}
}

// changing changes the cluster before and after it answers at a path.
func (c *cluster) changing(at string, before, after func()) {
	next := c.around
	c.around = func(path string, answer func() string) string {
		if path == at {
			before()
			defer after()
		}
		return next(path, answer)
	}
}

func countOf(r *Report, kind string) Count {
	if i := slices.IndexFunc(r.Objects, func(c Count) bool { return c.Kind == kind }); i >= 0 {
		return r.Objects[i]
	}
	return Count{}
}

func TestTheSameAnswers(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	r, differences := c.rehearse()
	want := []Count{
		{Kind: "keys", Same: 2}, {Kind: "nodes", Same: 1}, {Kind: "services", Same: 1}, {Kind: "instances", Same: 1}, {Kind: "checks", Same: 1},
		{Kind: "sessions", Same: 1}, {Kind: "queries", Same: 1}, {Kind: "tokens", Same: 1}, {Kind: "policies", Same: 1},
		{Kind: "filtered lists", Same: 11},
	}
	if !r.Passed() || differences != nil || !slices.Equal(r.Objects, want) || c.snapshots != 1 || r.Snapshot.Index != c.index {
		t.Errorf("after %d snapshots: %+v", c.snapshots, r)
	}
}

func TestDifferences(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ prefix, pattern, by, want string }{
		"a value":              {"/v1/kv/", `Zmlyc3Q=`, `b3RoZXI=`, "keys|a/1|Value|(not shown)|(not shown)"},
		"an index":             {"/v1/kv/", `"ModifyIndex":3`, `"ModifyIndex":2`, "keys|a/2|ModifyIndex|2|3"},
		"a key that is lost":   {"/v1/kv/", `^\[\{`, `[{"Key":"lost","CreateIndex":1,"ModifyIndex":1},{`, "keys|lost||exists|missing"},
		"a session too many":   {"/v1/session/", `(?s).+`, `[]`, "sessions|" + session + "||missing|exists"},
		"an address":           {"/v1/catalog/nodes", `10.0.0.1`, `10.0.0.2`, `nodes|n1|Address|"10.0.0.2"|"10.0.0.1"`},
		"the tags":             {"/v1/catalog/services", `\[\]`, `["hunter3"]`, "services|web|Tags|a list of 1|empty"},
		"health":               {"/v1/health/service/", `passing`, `critical`, `instances|web on n1|Checks.check-web.Status|"critical"|"passing"`},
		"a check too many":     {"/v1/health/service/", `"Checks":\[.*\]\}\]`, `"Checks":[]}]`, `instances|web on n1|Checks.check-web|empty|(not shown)`},
		"a port":               {"/v1/catalog/service/", `"ServicePort":80`, `"ServicePort":81`, "instances|web on n1|ServicePort|81|80"},
		"metadata too many":    {"/v1/health/service/", `"password":"hunter2"`, ``, "instances|web on n1|Service.Meta.password|empty|(not shown)"},
		"the token of a query": {"/v1/query", secret, `hunter3`, "queries|q 00e27000...|Token|(not shown)|(not shown)"},
		"a secret":             {"/v1/acl/token", secret, `hunter3`, "tokens|" + accessor + "|SecretID|(not shown)|(not shown)"},
		"the rules":            {"/v1/acl/policy/", `write`, `read`, "policies|all|Rules|(not shown)|(not shown)"},
		"a filter":             {"Checks.Status == passing", `"Node":"n1"`, `"Node":"n2"`, "filtered lists|/v1/health/service/web?filter=Checks.Status == passing|Selected|(not shown)|(not shown)"},
		"a field that is lost": {"/v1/acl/token", `"Local"`, `"Legacy":true,"Local"`, "tokens|" + accessor + "|Legacy|true|empty"},

		"a field of a later release":     {"/v1/acl/tokens", `"SecretID":"[^"]*",`, ``, ""},
		"the same, through a new client": {"/v1/acl/tokens", secret, ``, ""},
		"another way to write nothing":   {"/v1/health/", `"(Meta|Tags|ServiceTags)":(null|\{\}|\[\])`, `"$1":null`, ""},
		"an empty field that is no more": {"/v1/acl/token", `"Local"`, `"Rules":"","Local"`, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, busy := range []bool{false, true} {
				c := newCluster(t)
				c.replacing(test.prefix, test.pattern, test.by)
				if busy {
					c.changing("/v1/kv/", func() { c.set("hot", "1") }, func() { c.set("hot", "2") })
				}
				if r, got := c.rehearse(); strings.Join(got, "\n") != test.want || r.Passed() != (test.want == "") {
					t.Errorf("busy %t: passed %t, with %q", busy, r.Passed(), got)
				}
			}
		})
	}
}

// The cluster changes before and after it answers.
func TestChangesAreNoDifferences(t *testing.T) {
	t.Parallel()
	type change = func(*cluster)
	set := func(key, value string) change { return func(c *cluster) { c.set(key, value) } }
	remove := func(key string) change { return func(c *cluster) { c.delete(key) } }
	check := func(status string, tags ...string) change {
		return func(c *cluster) { c.register("web", status, tags...) }
	}
	moved := func(address string) change {
		return func(c *cluster) { c.apply(fsm.Register, &wire.RegisterRequest{Node: "n1", Address: address}) }
	}
	nothing := func(*cluster) {}
	for name, test := range map[string]struct {
		path          string
		before, after change
		want          Count
	}{
		"changed":                  {"/v1/kv/", set("a/1", "x"), nothing, Count{Kind: "keys", Same: 2}},
		"created":                  {"/v1/kv/", set("new", "x"), nothing, Count{Kind: "keys", Same: 3}},
		"deleted":                  {"/v1/kv/", remove("a/1"), nothing, Count{Kind: "keys", Same: 2}},
		"changed twice":            {"/v1/kv/", set("a/1", "x"), set("a/1", "y"), Count{Kind: "keys", Same: 1, Changing: 1}},
		"changed and changed back": {"/v1/kv/", set("a/1", "x"), set("a/1", "first"), Count{Kind: "keys", Same: 1, Changing: 1}},
		"changed and deleted":      {"/v1/kv/", set("a/1", "x"), remove("a/1"), Count{Kind: "keys", Same: 1, Changing: 1}},
		"created and deleted":      {"/v1/kv/", set("new", "x"), remove("new"), Count{Kind: "keys", Same: 2, Changing: 1}},
		"deleted and created":      {"/v1/kv/", remove("a/1"), set("a/1", "first"), Count{Kind: "keys", Same: 1, Changing: 1}},
		"a check flaps":            {"/v1/health/service/web", check("critical"), check("passing"), Count{Kind: "instances", Changing: 1}},
		"a tag comes and goes":     {"/v1/catalog/services", check("passing", "tag"), check("passing"), Count{Kind: "services", Changing: 1}},
		"a node moves, and back":   {"/v1/catalog/service/web", moved("10.0.0.2"), moved("10.0.0.1"), Count{Kind: "instances", Changing: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			c.changing(test.path, func() { test.before(c) }, func() { test.after(c) })
			if r, got := c.rehearse(); !r.Passed() || countOf(r, test.want.Kind) != test.want {
				t.Errorf("%+v, with %q", r.Objects, got)
			}
		})
	}
}

func TestAChangeHidesNoDifference(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.changing("/v1/kv/", func() { c.set("a/1", "x") }, func() {})
	c.replacing("/v1/kv/", `"Key":"a/1","Flags":0`, `"Key":"a/1","Flags":7`)
	c.replacing("/v1/kv/", `^\[\{`, `[{"Key":"lost","CreateIndex":1,"ModifyIndex":999},{`)
	if _, got := c.rehearse(); !slices.Equal(got, []string{"keys|a/1|Flags|7|0", "keys|lost||exists|missing"}) {
		t.Errorf("%q", got)
	}
}

// The clock of the cluster is behind, and it still shows a token that has ended here.
func TestATokenEnds(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.replacing("/v1/acl/tokens", `^\[`, `[{"AccessorID":"ended","CreateIndex":1,"ExpirationTime":"`+time.Now().Format(time.RFC3339)+`"},`)
	if r, got := c.rehearse(); !r.Passed() || countOf(r, "tokens").Changing != 1 {
		t.Errorf("%+v, with %q", r.Objects, got)
	}
}

func TestATokenThatMayNotReadEverything(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.token = `{"Policies":[{"ID":"backup"}]}`
	c.replacing("/v1/kv/", `(?s).+`, `[]`)
	if r, got := c.rehearse(); r.Passed() || got != nil || countOf(r, "keys") != (Count{Kind: "keys", Hidden: 2}) {
		t.Errorf("%+v, with %q", r.Objects, got)
	}
}

func TestWhatIsInTheWay(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.apply(fsm.Register, &wire.RegisterRequest{Node: "n1", Address: "10.0.0.1", Service: &wire.NodeService{ID: "gate", Service: "gate", Kind: "mesh-gateway"}})
	if r, _ := c.rehearse(); r.Passed() || !slices.Equal(r.InTheWay, []string{"Lictor does not support the mesh gateway gate on node n1"}) || countOf(r, "keys").Same != 2 {
		t.Errorf("%+v", r)
	}
	c.tail = "\x40\x80"
	if r, _ := c.rehearse(); r.Passed() || len(r.InTheWay) != 1 || !strings.Contains(r.InTheWay[0], "type 64") {
		t.Errorf("%+v", r)
	}
}

func TestErrorsOfTheCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.status = map[string][]int{"/v1/query": {500, 429}, "/v1/snapshot": {500}}
		if r, _ := c.rehearse(); !r.Passed() || countOf(r, "queries").Same != 1 {
			t.Errorf("after an election: %+v", r)
		}
		for code, times := range map[int]int{403: 1, 404: 1, 500: attempts} {
			c.status = map[string][]int{"/v1/query": slices.Repeat([]int{code}, times)}
			if _, err := c.try(t.Context()); status(err) != code || !strings.Contains(err.Error(), "/v1/query") {
				t.Errorf("status %d: %v", code, err)
			}
		}
	})
}

func TestInterrupted(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	for _, path := range []string{"/v1/snapshot", "/v1/kv/", "/v1/health/service/web"} {
		c := newCluster(t)
		ctx, cancel := context.WithCancel(t.Context())
		c.changing(path, func() {}, cancel)
		if _, err := c.try(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("at %s: %v", path, err)
		}
		if left, _ := os.ReadDir(dir); len(left) > 0 {
			t.Errorf("at %s: left %s behind", path, left[0].Name())
		}
	}
}

func TestKeyQuestions(t *testing.T) {
	t.Parallel()
	for names, want := range map[string]string{
		"a|b":                     "*",
		"a|a/1|a/2|a/3|ab|b":      "a a/1* a/2* a/3* ab* b*",
		"x/.a|x/.b|x/c":           "x/.a* x/.b* x/c*",
		"äa|äb|öa":                "ä* ö*",
		"a b|a c|a d|e":           "a b* a c* a d* e*",
		"a//1|a//2|a//3|b":        "a/* b*",
		"a/1|a/2|a/\xff|a/\x00|b": "a/* b*",
	} {
		var all []sizedKey
		for _, name := range slices.Sorted(strings.SplitSeq(names, "|")) {
			all = append(all, sizedKey{name, 1})
		}
		var got []string
		for _, q := range keyQuestions("", all, 2) {
			got = append(got, strings.TrimPrefix(q.path, "/v1/kv/")+strings.Replace(q.query, "recurse", "*", 1))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%q: %q, want %s", names, got, want)
		}
	}
}

func TestTooLittleMemory(t *testing.T) {
	t.Parallel()
	_, err := memory.Read()
	expect.Supported(t, err)
	if checkMemory(1<<10, 10) != nil || checkMemory(1<<50, 10) == nil || checkMemory(1<<10, 1<<31-1) == nil {
		t.Error("neither the bytes nor the records alone may exceed the memory")
	}
}

// Consul 1.7 resets some connections for snapshots after it has accepted them.
func TestSnapshotThatIsCutOff(t *testing.T) {
	t.Parallel()
	for _, kept := range []int{0, 5, 100} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t)
			c.around = func(path string, answer func() string) string {
				body := answer()
				if path == "/v1/snapshot" && c.snapshots == 1 {
					return body[:kept]
				}
				return body
			}
			if r, err := c.try(t.Context()); err != nil || !r.Passed() {
				t.Errorf("with %d bytes of the first snapshot: %+v, %v", kept, r, err)
			}
		})
	}
}

package httpapi

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// fill puts an instance of each service on a node, with a check of its own and one of the node.
func fill(t *testing.T, s *servers, node string, ofNode *wire.HealthCheck, services map[string]*wire.HealthCheck) {
	t.Helper()
	ofNode.Node, ofNode.CheckID = node, wire.SerfHealth
	regs := []*wire.RegisterRequest{{Node: node, Address: "192.0.2.1", Check: ofNode}}
	for name, c := range services {
		c.Node, c.CheckID, c.ServiceID, c.ServiceName = node, name+" answers", name+"-1", name
		regs = append(regs, &wire.RegisterRequest{Node: node, Address: "192.0.2.1", Service: &wire.NodeService{ID: name + "-1", Service: name}, Check: c})
	}
	for _, r := range regs {
		// A check fails since the time of its log entry, which simulated Raft leaves out.
		at, _ := time.Parse(time.RFC3339, r.Check.Since)
		encoded, err := s.raft.FSM.Encode(fsm.Register, r)
		must(t, err)
		s.raft.FSM.Apply(&raft.Log{Index: uint64(s.changes.Add(1)) + 1, Data: encoded.Entries[0], AppendedAt: at})
	}
}

// withConsulServers returns an API whose servers have no method for what fails.
func withConsulServers(t *testing.T) (*API, *fake) {
	a, f := cachedAPI(t, Data{})
	f.refuse = map[string]error{"Health.Failing": rpc.RemoteError("rpc error making call: rpc: can't find method Health.Failing")}
	return a, f
}

func getFailing(t *testing.T, a *API, query string) (wire.Failing, string) {
	t.Helper()
	resp := serveOne(t, a, "/v1/health/failing"+query)
	var f wire.Failing
	if err := json.NewDecoder(resp.Body).Decode(&f); err != nil || resp.StatusCode != http.StatusOK || f.Nodes == nil || f.Services == nil {
		t.Fatalf("%s %+v %v", resp.Status, f, err)
	}
	return f, resp.Header.Get("X-Consul-Index")
}

func TestFailing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := withConsulServers(t)
		ok := func() *wire.HealthCheck { return &wire.HealthCheck{Status: wire.HealthPassing} }
		bad := func(status, since string) *wire.HealthCheck {
			return &wire.HealthCheck{Status: status, Since: since, Output: "no answer"}
		}
		fill(t, f.servers, "n1", ok(), map[string]*wire.HealthCheck{"web": ok(), "db": ok()})
		got, index := getFailing(t, a, "")
		if len(got.Nodes)+len(got.Services) > 0 {
			t.Errorf("in a healthy cluster: %+v", got)
		}
		// A request that waits is answered as soon as something fails.
		answered := make(chan wire.Failing)
		go func() {
			news, _ := getFailing(t, a, "?index="+index)
			answered <- news
		}()
		time.Sleep(time.Second)
		begun := time.Now()
		fill(t, f.servers, "n2", bad(wire.HealthCritical, "2026-01-01T00:00:05Z"), map[string]*wire.HealthCheck{"web": ok(), "api": ok()})
		if news := <-answered; len(news.Nodes) != 1 || time.Since(begun) > 0 {
			t.Errorf("after %s: %+v", time.Since(begun), news)
		}
		fill(t, f.servers, "n3", ok(), map[string]*wire.HealthCheck{"web": bad(wire.HealthCritical, "2026-01-01T00:00:01Z"), "db": bad(wire.HealthWarning, "")})
		got, _ = getFailing(t, a, "")
		if len(got.Nodes) != 1 || fmt.Sprint(got.Nodes[0].Node, got.Nodes[0].Services, got.Nodes[0].Since) != "n2[api web]2026-01-01T00:00:05Z" {
			t.Errorf("nodes: %+v", got.Nodes)
		}
		// Only one of the three instances of web is well. It fails since its first instance does.
		var services []string
		for _, s := range got.Services {
			services = append(services, fmt.Sprintf("%s: %d of %d, %s since %q, %d checks", s.Service, s.Failing, s.Instances, s.Status, s.Since, len(s.Checks)))
		}
		want := `["api: 1 of 1, critical since \"2026-01-01T00:00:05Z\", 1 checks" "web: 2 of 3, critical since \"2026-01-01T00:00:01Z\", 2 checks" "db: 1 of 2, warning since \"\", 1 checks"]`
		if fmt.Sprintf("%q", services) != want {
			t.Errorf("services:\n%q\nwant\n%s", services, want)
		}
	})
}

// The servers know best what fails, and have to be asked only once.
func TestFailingFromServers(t *testing.T) {
	a, f := cachedAPI(t, Data{})
	fill(t, f.servers, "n1", &wire.HealthCheck{Status: wire.HealthCritical}, nil)
	if got, _ := getFailing(t, a, ""); len(got.Nodes) != 1 || f.servers.count("Health.ChecksInState") > 0 {
		t.Errorf("%+v", got)
	}
}

// What an answer costs does not grow with the cluster, nor without end with what fails.
func TestFailingIsBounded(t *testing.T) {
	const mostDetails = 50 // nodes about which the servers are asked again
	a, f := withConsulServers(t)
	for i := range 2 * mostDetails {
		fill(t, f.servers, fmt.Sprint("n", i), &wire.HealthCheck{Status: wire.HealthCritical}, map[string]*wire.HealthCheck{"web": {Status: wire.HealthPassing}})
	}
	got, _ := getFailing(t, a, "")
	if len(got.Nodes) != 2*mostDetails || len(got.Services) != 1 || len(got.Services[0].Checks) != 20 || got.Services[0].Failing != 2*mostDetails {
		t.Errorf("%d nodes, services: %+v", len(got.Nodes), got.Services)
	}
	if n := f.servers.count("Catalog.NodeServices"); n != mostDetails || got.NodesNotRead != mostDetails {
		t.Errorf("the servers were asked %d times, and %d nodes were not read", n, got.NodesNotRead)
	}
}

// What fails is more important than what runs there, and how many instances there are.
func TestFailingWithoutDetails(t *testing.T) {
	a, f := withConsulServers(t)
	fill(t, f.servers, "n1", &wire.HealthCheck{Status: wire.HealthCritical}, map[string]*wire.HealthCheck{"web": {Status: wire.HealthCritical}})
	f.refuse["Catalog.NodeServices"], f.refuse["Health.ServiceNodes"] = wire.ErrBusy, wire.ErrBusy
	got, _ := getFailing(t, a, "")
	if len(got.Nodes) != 1 || len(got.Services) != 1 || got.NodesNotRead != 1 || got.Services[0].Instances != 0 {
		t.Errorf("%+v", got)
	}
}

// during is a backend that does something after the first call of a method.
type during struct {
	Backend
	method string
	do     func()
	once   sync.Once
}

func (d *during) RPC(ctx context.Context, method string, args, reply any) error {
	err := d.Backend.RPC(ctx, method, args, reply)
	if method == d.method {
		d.once.Do(d.do)
	}
	return err
}

// A check that changes its state while the states are read is in the answer.
func TestFailingWhileItChanges(t *testing.T) {
	for _, states := range [][2]string{{wire.HealthWarning, wire.HealthCritical}, {wire.HealthCritical, wire.HealthWarning}} {
		a, f := withConsulServers(t)
		fill(t, f.servers, "n1", &wire.HealthCheck{Status: states[0]}, nil)
		a = withBackend(t, a, &during{Backend: f, method: "Health.ChecksInState", do: func() {
			fill(t, f.servers, "n1", &wire.HealthCheck{Status: states[1]}, nil)
		}})
		if got, _ := getFailing(t, a, ""); len(got.Nodes) != 1 || got.Nodes[0].Status != states[1] || len(got.Nodes[0].Checks) != 1 {
			t.Errorf("from %s to %s: %+v", states[0], states[1], got)
		}
	}
}

// Nobody gets half an answer because his request has ended.
func TestFailingEndsWithTheRequest(t *testing.T) {
	a, f := withConsulServers(t)
	fill(t, f.servers, "n1", &wire.HealthCheck{Status: wire.HealthCritical}, nil)
	ctx, end := context.WithCancel(t.Context())
	a = withBackend(t, a, &during{Backend: f, method: "Catalog.NodeServices", do: end})
	w := httptest.NewRecorder()
	a.serveHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "/v1/health/failing", nil))
	if w.Code == http.StatusOK {
		t.Errorf("%d %s", w.Code, w.Body)
	}
}

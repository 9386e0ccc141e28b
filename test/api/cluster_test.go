package api

import (
	"errors"
	"fmt"
	"net"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness"
)

// leader waits until every server that is up names the same leader, which is not
// the one given, and returns it.
func leader(t *testing.T, servers []*harness.Agent, not *harness.Agent) *harness.Agent {
	t.Helper()
	var found *harness.Agent
	harness.Must(t, harness.Poll("a leader", func() error {
		who := ""
		for _, a := range servers {
			if a == not || !a.Up() {
				continue
			}
			var addr string
			if err := a.GetJSON("/v1/status/leader", &addr); err != nil {
				return err
			}
			host, _, _ := net.SplitHostPort(addr)
			if host == "" || who != "" && who != host {
				return fmt.Errorf("%s says %q", a.Name, addr)
			}
			who = host
		}
		for _, a := range servers {
			if a.IP == who && a != not {
				found = a
				return nil
			}
		}
		return fmt.Errorf("%q leads", who)
	}))
	return found
}

func serversOf(c *harness.Cluster) (list []*harness.Agent) {
	for _, a := range c.Agents() {
		if a.Server {
			list = append(list, a)
		}
	}
	return list
}

// A follower that was away for longer than the leader keeps its log gets a
// snapshot; it rejoins with its old data directory. When it is the only server
// left, writes say that there is no leader, and stale reads go on.
func TestFollowerFarBehindCatchesUpBySnapshot(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	e, c := throughClient(t, map[string]any{
		"raft_snapshot_threshold": 20, "raft_snapshot_interval": "1s", "raft_trailing_logs": 10,
		// Entries that were given up can be read until the file they are in is deleted.
		"raft_logstore": map[string]any{"wal": map[string]any{"segment_size_mb": 1}},
	})
	servers := serversOf(c)
	lead := leader(t, servers, nil)
	client := connect(t, lead)
	filler := strings.Repeat("x", 32<<10)
	put := func(key string) {
		t.Helper()
		_, err := client.KV().Put(&api.KVPair{Key: key, Value: []byte(key + filler)}, nil)
		harness.Must(t, err)
	}
	put("before")
	away := servers[0]
	if away == lead {
		away = servers[1]
	}
	away.Kill()
	info := func(a *harness.Agent, key string) int {
		var self struct{ Stats map[string]map[string]string }
		if err := a.GetJSON("/v1/agent/self", &self); err != nil {
			return 0
		}
		n, _ := strconv.Atoi(self.Stats["raft"][key])
		return n
	}
	behind := info(lead, "last_log_index")
	for i := range 200 {
		put(fmt.Sprintf("while-away/%d", i))
	}
	harness.Must(t, harness.Poll("the leader to have taken a snapshot", func() error {
		if n := info(lead, "last_snapshot_index"); n <= behind+50 {
			return fmt.Errorf("the last one is of index %d, the follower went at %d", n, behind)
		}
		return nil
	}))
	mark := away.Log().Mark()
	harness.Must(t, away.Start())
	harness.Must(t, harness.Poll("the follower to have everything", func() error {
		b, err := away.Get("/v1/kv/while-away/199?stale&raw")
		if err == nil && string(b) != "while-away/199"+filler {
			err = fmt.Errorf("it has %d bytes", len(b))
		}
		return err
	}))
	if _, err := away.Log().Wait(mark, `(?i)install.*snapshot|snapshot.*(install|restor)`); err != nil {
		t.Error(err)
	}
	if b, err := away.Get("/v1/kv/before?stale&raw"); err != nil || string(b) != "before"+filler {
		t.Errorf("what was there before: %d bytes, %v", len(b), err)
	}

	// Until it has caught up, other servers answer for it. The leader has no last contact.
	last := info(lead, "last_log_index")
	harness.Must(t, harness.Poll("the follower to apply the entries after the snapshot", func() error {
		if applied := info(away, "applied_index"); applied < last {
			return fmt.Errorf("it is at %d of %d", applied, last)
		}
		return nil
	}))
	stale := &api.QueryOptions{AllowStale: true}
	harness.Must(t, harness.Poll("the follower to answer stale reads itself", func() error {
		_, meta, err := connect(t, away).KV().Get("before", stale)
		if err == nil && meta.LastContact == 0 {
			err = errors.New("the leader has answered")
		}
		return err
	}))
	for _, s := range servers {
		if s != away {
			s.Kill()
		}
	}
	write := func() error {
		_, err := e.KV().Put(&api.KVPair{Key: "q", Value: []byte("w")}, nil)
		return err
	}
	harness.Must(t, harness.Poll("the loss of the leader to show", func() error {
		err := write()
		if err == nil {
			return errors.New("a write was taken")
		}
		if code(err) != 500 || !strings.Contains(err.Error(), "No cluster leader") {
			return err
		}
		return nil
	}))
	// A follower that has had only a snapshot from its leader waits for the election timeout, which is longer than the write has waited.
	harness.Must(t, harness.Poll("the follower to give up its leader", func() error {
		p, meta, err := e.KV().Get("before", stale)
		if err != nil || p == nil || string(p.Value) != "before"+filler {
			t.Fatalf("a stale read without a leader: %+v, %v", meta, err)
		}
		if meta.KnownLeader {
			return errors.New("it still knows a leader")
		}
		return nil
	}))
	harness.Must(t, lead.Start())
	harness.Must(t, harness.Poll("writes to go on", write))
}

// A client agent is killed, dies for longer, and leaves.
func TestClientAgentRestartsDiesAndLeaves(t *testing.T) {
	t.Parallel()
	c := harness.New(t, t.TempDir())
	s, a := c.AddServer("s1"), c.AddClient("c1")
	steady(s, a)
	start(t, c, map[string]any{"bootstrap": true})
	server := connect(t, s)
	passes := func(service string) {
		t.Helper()
		harness.Must(t, harness.Poll("the service "+service+" to pass", func() error {
			list, _, err := server.Health().Service(service, "", true, nil)
			if err == nil && (len(list) != 1 || list[0].Node.Node != a.Name) {
				err = fmt.Errorf("%d instances pass", len(list))
			}
			return err
		}))
	}
	agent := connect(t, a).Agent()
	harness.Must(t, agent.ServiceRegister(&api.AgentServiceRegistration{
		ID: "kept", Name: "kept", Port: 1, Check: &api.AgentServiceCheck{CheckID: "kept-ttl", TTL: "10m"},
	}))
	harness.Must(t, agent.UpdateTTL("kept-ttl", "all is well", "pass"))
	passes("kept")

	// After a crash it has its services back, and the state of TTL checks.
	a.Kill()
	harness.Must(t, a.Start())
	checks, err := connect(t, a).Agent().Checks()
	if err != nil || checks["kept-ttl"] == nil || checks["kept-ttl"].Status != "passing" || checks["kept-ttl"].Output != "all is well" {
		t.Errorf("after the restart: %+v, %v", checks["kept-ttl"], err)
	}
	passes("kept")

	// Its node goes critical, and is removed. When it comes back, it registers its services again.
	a.Kill()
	serf := func(want string) {
		t.Helper()
		harness.Must(t, harness.Poll("serfHealth of the client to be "+want, func() error {
			checks, _, err := server.Health().Node(a.Name, nil)
			if err == nil && !slices.ContainsFunc(checks, func(ch *api.HealthCheck) bool { return ch.CheckID == "serfHealth" && ch.Status == want }) {
				err = fmt.Errorf("%+v", checks)
			}
			return err
		}))
	}
	serf("critical")
	if list, _, err := server.Health().Service("kept", "", true, nil); err != nil || len(list) != 0 {
		t.Errorf("a service on a dead node passes: %d, %v", len(list), err)
	}
	_, err = server.Catalog().Deregister(&api.CatalogDeregistration{Node: a.Name}, nil)
	harness.Must(t, err)
	harness.Must(t, a.Start())
	serf("passing")
	passes("kept")

	// It answers until it has gone, and is gone from the catalog with all it had.
	leaveUnderLoad(t, a)
	harness.Must(t, harness.Poll("the member to have left", func() error {
		members, err := s.Members(false)
		if err == nil && members[a.Name] != "left" {
			err = errors.New(members[a.Name])
		}
		return err
	}))
	harness.Must(t, harness.Poll("the node to be gone", func() error {
		n, _, err := server.Catalog().Node(a.Name, nil)
		if err == nil && n != nil {
			err = errors.New("it is still there")
		}
		return err
	}))
}

// A server that leaves gracefully never costs the cluster its quorum, and the
// leader hands over before it goes. The cluster keeps its CA through it all, and
// through a restart.
func TestServersLeaveOneAfterTheOther(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	e, c := throughClient(t, nil)
	var ca api.CARootList
	harness.Must(t, harness.Poll("the cluster's CA", func() error {
		list, _, err := e.Agent().ConnectCARoots(nil)
		if err == nil && len(list.Roots) != 1 {
			err = fmt.Errorf("%d certificates", len(list.Roots))
		}
		if err == nil {
			ca = *list
		}
		return err
	}))
	sameCA := func(a *harness.Agent) {
		t.Helper()
		list, _, err := connect(t, a).Connect().CARoots(nil)
		harness.Must(t, err)
		if !reflect.DeepEqual(*list, ca) {
			t.Errorf("%s: the CA is %+v, want %+v", a.Name, *list, ca)
		}
	}
	servers := serversOf(c)
	left := servers
	for len(left) > 1 {
		lead := leader(t, left, nil)
		r, err := lead.CLI(c.Dir, "leave")
		harness.Must(t, err)
		if r.Code != 0 {
			t.Fatalf("leave of %s: %d %s", lead.Name, r.Code, r.Stderr)
		}
		if status, err := lead.Wait(); err != nil || status != 0 {
			t.Fatalf("%s ended with %d, %v", lead.Name, status, err)
		}
		var rest []*harness.Agent
		for _, a := range left {
			if a != lead {
				rest = append(rest, a)
			}
		}
		left = rest
		next := connect(t, leader(t, left, nil))
		_, err = next.KV().Put(&api.KVPair{Key: "left", Value: []byte(lead.Name)}, nil)
		harness.Must(t, err)
		harness.Must(t, harness.Poll(lead.Name+" to be out of the Raft configuration", func() error {
			conf, err := next.Operator().RaftGetConfiguration(nil)
			if err == nil && len(conf.Servers) != len(left) {
				err = fmt.Errorf("%d servers", len(conf.Servers))
			}
			return err
		}))
		sameCA(left[0])
	}
	_, err := left[0].Stop(syscall.SIGTERM)
	harness.Must(t, err)
	harness.Must(t, left[0].Start())
	leader(t, left, nil)
	sameCA(left[0])
}

func TestSessionsEnd(t *testing.T) {
	t.Parallel()
	e := oneServer(t, map[string]any{"session_ttl_min": "1s"})
	t.Run("lock-delay", func(t *testing.T) { t.Parallel(); lockDelay(t, e) })
	t.Run("TTL", func(t *testing.T) { t.Parallel(); sessionTTL(t, e) })
}

// After its session was invalidated, a key cannot be locked for the lock-delay.
func lockDelay(t *testing.T, e *env) {
	session := func(delay time.Duration) string {
		id, _, err := e.Session().CreateNoChecks(&api.SessionEntry{Node: "s1", LockDelay: delay}, nil)
		harness.Must(t, err)
		return id
	}
	acquire := func(id string) bool {
		ok, _, err := e.KV().Acquire(&api.KVPair{Key: "delayed", Session: id}, nil)
		harness.Must(t, err)
		return ok
	}
	const delay = 2 * time.Second
	first, second := session(delay), session(delay)
	if !acquire(first) {
		t.Fatal("a free key could not be locked")
	}
	begun := time.Now()
	_, err := e.Session().Destroy(first, nil)
	harness.Must(t, err)
	harness.Must(t, harness.Poll("the lock-delay to pass", func() error {
		if !acquire(second) {
			return errors.New("refused")
		}
		return nil
	}))
	if took := time.Since(begun); took < delay { // a busy machine only makes it longer
		t.Errorf("it was locked %s after its session had been invalidated", took)
	}
	// A clean release has no delay.
	if ok, _, err := e.KV().Release(&api.KVPair{Key: "delayed", Session: second}, nil); err != nil || !ok {
		t.Fatalf("release: %t, %v", ok, err)
	}
	if !acquire(session(0)) {
		t.Error("a released key could not be locked at once")
	}
}

// A session with a TTL that nobody renews ends and gives back what it held.
func sessionTTL(t *testing.T, e *env) {
	id, _, err := e.Session().CreateNoChecks(&api.SessionEntry{Node: "s1", TTL: "1s", LockDelay: time.Millisecond}, nil)
	harness.Must(t, err)
	if ok, _, err := e.KV().Acquire(&api.KVPair{Key: "ttl", Session: id}, nil); err != nil || !ok {
		t.Fatalf("acquire: %t, %v", ok, err)
	}
	harness.Must(t, harness.Poll("the session to end", func() error {
		s, _, err := e.Session().Info(id, nil)
		if err == nil && s != nil {
			err = errors.New("it is still there")
		}
		return err
	}))
	if p, _, err := e.KV().Get("ttl", nil); err != nil || p == nil || p.Session != "" {
		t.Errorf("the key: %+v, %v", p, err)
	}
}

//go:build linux && scale

package scale

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"lictor/agent/encryption/report"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// Exit statuses of commands. With 2, a command has done its work, and says that something is not as it should be.
var success, successOrWarning = []int{0}, []int{0, 2}

func testClusterWithTokens(t *testing.T, results *table) {
	c := newCluster(t, results, true)
	c.measure(t, "all join with a token", 70*time.Second, func(ctx context.Context) { c.startAll(ctx, t, c.lights, c.token) })
	c.awaitMembers(t, c.lights, "alive")
	t.Run("idle", c.testIdle)
	t.Run("front-page", c.testFrontPage)
	t.Run("health", c.testHealth)
	t.Run("status", c.testStatus)
	t.Run("report", c.testReport)
	t.Run("gossip-key", c.testGossipKey)
	t.Run("ca", c.testCA)
	t.Run("evict-client", c.testEvictClient)
	t.Run("leader-killed", c.testLeaderKilled)
	t.Run("evict-server", c.testEvictServer)
	t.Run("vanish", c.testVanish)
}

func testClusterInPlaintext(t *testing.T, results *table) {
	c := newCluster(t, results, false)
	c.measure(t, "all join in plaintext", 0, func(ctx context.Context) { c.startAll(ctx, t, c.lights, "") })
	c.awaitMembers(t, c.lights, "alive")
	t.Run("secure", c.testSecure)
	t.Run("servers-frozen", c.testServersFrozen)
	t.Run("evict-after-stall", c.testEvictAfterStall)
}

func (c *cluster) testIdle(t *testing.T) {
	c.measure(t, "idle", 0, func(context.Context) { time.Sleep(*idleTime) }) // real time: the length of the measurement
	c.noteFootprint(t)
}

func (c *cluster) testFrontPage(t *testing.T) {
	leader := c.leader(t)
	c.measure(t, "the front page", 200*time.Millisecond, func(ctx context.Context) {
		_, _, err := leader.Request(ctx, http.MethodGet, "/ui/", nil)
		harness.Must(t, err)
	})
	// The page makes the server ask all agents in the background. This command waits for that, so that the next rows do not.
	c.mustRun(patiently(t), t, leader, successOrWarning, "encryption", "status")
}

func (c *cluster) testHealth(t *testing.T) {
	leader := c.leader(t)
	// Agents that this process has starved during the join say so, until their next announcement.
	ctx := patiently(t)
	harness.Must(t, await(ctx, "a healthy cluster", []*harness.Agent{leader}, func(s *harness.Agent) error {
		r, err := c.run(ctx, s, "health")
		return errors.Join(err, unless(r.Code == 0, "%s", shorten(r.Stdout)))
	}))
	c.measure(t, "lictor health", 200*time.Millisecond, func(ctx context.Context) { c.mustRun(ctx, t, leader, success, "health") })
}

func (c *cluster) testStatus(t *testing.T) {
	leader := c.leader(t)
	c.measure(t, "encryption status", 5*time.Second, func(ctx context.Context) {
		r := c.mustRun(ctx, t, leader, successOrWarning, "encryption", "status", "-json")
		var status struct {
			Rows    []struct{ Source string }
			Verdict wire.EncryptionVerdict
		}
		harness.Must(t, json.Unmarshal([]byte(r.Stdout), &status))
		answers := slices.DeleteFunc(status.Rows, func(row struct{ Source string }) bool { return row.Source != wire.EncryptionFromReport })
		if want := len(c.lights) + 3; len(answers) != want || !status.Verdict.Strict {
			t.Fatalf("%d of %d agents have answered; strict: %t %s", len(answers), want, status.Verdict.Strict, status.Verdict.Weakest)
		}
	})
}

func (c *cluster) testReport(t *testing.T) {
	leader := c.leader(t)
	c.measure(t, "encryption report", 5*time.Second, func(ctx context.Context) {
		r := c.mustRun(ctx, t, leader, success, "encryption", "report", "-json")
		var doc report.Report
		harness.Must(t, json.Unmarshal([]byte(r.Stdout), &doc))
		strict := slices.DeleteFunc(doc.Members, func(m report.Member) bool { return m.Result != report.Strict })
		if want := len(c.lights) + 3; len(strict) != want {
			t.Fatalf("%d of %d agents are proven to be strict: %s", len(strict), want, shorten(fmt.Sprint(doc.Summary, doc.Findings)))
		}
	})
}

// withSomeOff measures a change while 1 % of the clients are down. change returns what the operator is told, which must name them.
// Then they start again, and must follow.
func (c *cluster) withSomeOff(t *testing.T, name string, change func(ctx context.Context, leader *harness.Agent, off []*light) harness.Result) {
	leader, off := c.leader(t), c.switchOffOnePercent(t)
	defer func() { // also if the change has failed, for the sake of the next rows
		c.measure(t, name+": 1 % return", 0, func(ctx context.Context) {
			c.startAll(ctx, t, off, "")
			awaitEncryption(ctx, t, off, leader)
		})
	}()
	c.measure(t, name, time.Minute, func(ctx context.Context) {
		r := change(ctx, leader, off)
		awaitEncryption(ctx, t, c.running(), leader)
		wantNamed(t, r, off)
	})
}

// wantNamed wants a command to name light agents. It may shorten a long list.
func wantNamed(t *testing.T, r harness.Result, lights []*light) {
	t.Helper()
	output := r.Stdout + r.Stderr
	if !slices.ContainsFunc(lights, func(l *light) bool { return strings.Contains(output, l.name) }) {
		t.Fatalf("the command names none of the %d agents that are down:\n%s", len(lights), shorten(output))
	}
}

func (c *cluster) testSecure(t *testing.T) {
	c.withSomeOff(t, "lictor secure", func(ctx context.Context, leader *harness.Agent, _ []*light) harness.Result {
		var counting sync.WaitGroup
		defer counting.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		counting.Go(func() { c.noteSteps(ctx) })
		return c.mustRun(ctx, t, leader, successOrWarning, "secure", "-yes")
	})
}

// noteSteps notes what lictor secure costs before its final verification, whose probes are connections too.
func (c *cluster) noteSteps(ctx context.Context) {
	begin, dials := time.Now(), tcpDials()
	isStrict := func(l *light) error { return unless(l.encryption().RPC == "strict", "%s is not", l.name) }
	if await(ctx, "strict agents", c.running(), isStrict) == nil {
		c.results.note("In lictor secure, all agents were strict after %.0f s and %.2f connections for each. The rest is the verification.",
			time.Since(begin).Seconds(), float64(tcpDials()-dials)/float64(len(c.lights)))
	}
}

// testGossipKey waits for the agents and not only for the command, which leaves a slow rotation to the leader and exits with 2.
func (c *cluster) testGossipKey(t *testing.T) {
	c.withSomeOff(t, "a new gossip key", func(ctx context.Context, leader *harness.Agent, _ []*light) harness.Result {
		old := encryptionOf(t, leader).Key
		hasOnlyNewKey := func(name string, e wire.EncryptionRow) error {
			return unless(e.Key != old && len(e.OtherKeys) == 0, "%s has %s and %v", name, e.Key, e.OtherKeys)
		}
		r := c.mustRun(ctx, t, leader, successOrWarning, "keyring", "-rotate")
		if r.Code != 0 {
			c.results.note("lictor keyring -rotate ended before the rotation, whose time is in the table.")
		}
		harness.Must(t, await(ctx, "the servers to drop the key "+old, c.servers.Running(), func(s *harness.Agent) error {
			return hasOnlyNewKey(s.Name, encryptionOf(t, s))
		}))
		harness.Must(t, await(ctx, "the clients to drop the key "+old, c.running(), func(l *light) error {
			return hasOnlyNewKey(l.name, l.encryption())
		}))
		return r
	})
}

// evict evicts a machine, which must replace the gossip key. The command waits for as long as the eviction makes progress.
func (c *cluster) evict(ctx context.Context, t *testing.T, leader *harness.Agent, name string) harness.Result {
	old := encryptionOf(t, leader).Key
	r := c.mustRun(ctx, t, leader, success, "evict", "-yes", name)
	if now := encryptionOf(t, leader); now.Key == old || len(now.OtherKeys) > 0 {
		t.Fatalf("the leader had the key %s, and has %s and %v:\n%s", old, now.Key, now.OtherKeys, shorten(r.Stdout+r.Stderr))
	}
	return r
}

func (c *cluster) testCA(t *testing.T) {
	c.withSomeOff(t, "a new CA", func(ctx context.Context, leader *harness.Agent, _ []*light) harness.Result {
		old := encryptionOf(t, leader).CA
		c.mustRun(ctx, t, leader, success, "authority", "rotate")
		harness.Must(t, await(ctx, "certificates from the new CA", c.servers.Running(), func(s *harness.Agent) error {
			return unless(encryptionOf(t, s).CA != old, "%s has the old one", s.Name)
		}))
		awaitEncryption(ctx, t, c.running(), leader)
		return c.mustRun(ctx, t, leader, []int{1, 2}, "authority", "rotate", "-finish") // it refuses, and names those who are down
	})
	c.measure(t, "the old CA is dropped", time.Minute, func(ctx context.Context) {
		c.mustRun(ctx, t, c.leader(t), success, "authority", "rotate", "-finish")
		harness.Must(t, await(ctx, "the agents to trust one CA", c.running(), func(l *light) error {
			trusts := l.encryption().Trusts
			return unless(len(trusts) == 1, "%s trusts %v", l.name, trusts)
		}))
	})
}

func (c *cluster) testEvictClient(t *testing.T) {
	stolen := c.switchOff(t, 1)[0]
	c.withSomeOff(t, "evict a client", func(ctx context.Context, leader *harness.Agent, _ []*light) harness.Result {
		return c.evict(ctx, t, leader, stolen.name)
	})
}

// testEvictServer evicts the server that was killed.
func (c *cluster) testEvictServer(t *testing.T) {
	i := slices.IndexFunc(c.servers.Agents(), func(s *harness.Agent) bool { return !s.Up() })
	if i < 0 {
		t.Skip("it follows leader-killed")
	}
	stolen, leader := c.servers.Agents()[i], c.leader(t)
	c.sim.declareFailed(stolen.Name)
	old := encryptionOf(t, leader).CA
	c.withSomeOff(t, "evict a server", func(ctx context.Context, leader *harness.Agent, _ []*light) harness.Result {
		return c.evict(ctx, t, leader, stolen.Name)
	})
	if encryptionOf(t, leader).CA == old {
		t.Error("the cluster has the CA whose key the server knows")
	}
}

// testServersFrozen stops all servers for so long that gossip drops them, and the clients give up their calls. The row's time includes
// the freeze.
func (c *cluster) testServersFrozen(t *testing.T) {
	c.measure(t, "all servers are frozen for 40 s: all connected", frozenFor+20*time.Second, func(ctx context.Context) {
		c.freezeServers(t)
		c.awaitConnected(ctx, t, "witness-of-freeze")
	})
}

const frozenFor = 40 * time.Second

func (c *cluster) freezeServers(t *testing.T) {
	signalAll := func(signal syscall.Signal) {
		for _, s := range c.servers.Running() {
			harness.Must(t, s.Signal(signal))
		}
	}
	signalAll(syscall.SIGSTOP)
	time.Sleep(frozenFor) // real time: the length of the fault
	signalAll(syscall.SIGCONT)
}

// testEvictAfterStall evicts a client as soon as the servers have a leader again. The row's time includes the freeze.
func (c *cluster) testEvictAfterStall(t *testing.T) {
	if encryptionOf(t, c.leader(t)).RPC != "strict" {
		t.Skip("it follows secure")
	}
	stolen := c.switchOff(t, 1)[0]
	c.measure(t, "all servers are frozen for 40 s: a client is evicted", frozenFor+time.Minute, func(ctx context.Context) {
		c.freezeServers(t)
		harness.Must(t, await(ctx, "a write", c.servers.Running(), func(s *harness.Agent) error {
			_, _, err := s.Request(ctx, http.MethodPut, "/v1/kv/thawed", nil)
			return err
		}))
		leader := c.leader(t)
		c.evict(ctx, t, leader, stolen.name)
		awaitEncryption(ctx, t, c.running(), leader)
	})
}

func (c *cluster) testLeaderKilled(t *testing.T) {
	leader, writers := c.leader(t), c.running()[:1]
	c.measure(t, "the leader is killed: all connected", 30*time.Second, func(ctx context.Context) {
		killed := time.Now()
		leader.Kill()
		harness.Must(t, await(ctx, "a write through a client", writers, func(l *light) error {
			req := &wire.KVSRequest{Datacenter: "dc1", Op: "set", DirEnt: wire.DirEntry{Key: "first"}}
			return l.agent.RPC(ctx, wire.MethodKVSApply, req, new(bool))
		}))
		c.results.note("After the leader was killed, the first write through a client succeeded in %.2f s.", time.Since(killed).Seconds())
		c.awaitConnected(ctx, t, "witness-of-kill")
	})
}

// awaitConnected adds an instance on a new node to each service, as soon as the servers accept writes. An agent is connected when its
// program has seen that instance.
func (c *cluster) awaitConnected(ctx context.Context, t *testing.T, node string) {
	ops := []any{map[string]any{"Node": map[string]any{"Verb": "set", "Node": map[string]any{"Node": node, "Address": "127.255.255.1"}}}}
	for lights := range slices.Chunk(c.lights, instances) {
		service := map[string]any{"ID": lights[0].service, "Service": lights[0].service}
		ops = append(ops, map[string]any{"Service": map[string]any{"Verb": "set", "Node": node, "Service": service}})
	}
	harness.Must(t, await(ctx, "the new instances to be stored", slices.Collect(slices.Chunk(ops, 64)), func(ops []any) error {
		body, _ := json.Marshal(ops)
		_, _, err := c.servers.Running()[0].Request(ctx, http.MethodPut, "/v1/txn", body)
		return err
	}))
	harness.Must(t, await(ctx, "the agents to see a change", c.running(), func(l *light) error { return l.seesHealthy(node, 0) }))
}

// testVanish measures from the moment in which gossip declares a third of the agents failed.
func (c *cluster) testVanish(t *testing.T) {
	var gone, staying []*light
	for i, l := range c.running() {
		if i%3 == 0 {
			gone = append(gone, l)
		} else {
			staying = append(staying, l)
		}
	}
	resolver := newResolver(c.leader(t))
	stopAll(gone)
	c.measure(t, "a third vanish: out of DNS", 10*time.Second, func(ctx context.Context) {
		for _, l := range gone {
			c.sim.declareFailed(l.name)
		}
		harness.Must(t, await(ctx, "the agents to be out of DNS", gone, func(l *light) error { return resolver.want(l, false) }))
	})
	harness.Must(t, await(patiently(t), "the other agents to be in DNS", staying, func(l *light) error { return resolver.want(l, true) }))
}

// resolver asks a server for the addresses of services.
type resolver struct {
	server string
	last   map[string][]string // the last answer for each service
}

func newResolver(server *harness.Agent) *resolver {
	return &resolver{server: server.Addr("8600"), last: map[string][]string{}}
}

// want returns an error unless the service of l has its address, or lacks it. It asks only if the last answer does not show that.
func (r *resolver) want(l *light, listed bool) error {
	if addrs, asked := r.last[l.service]; asked && slices.Contains(addrs, l.ip.String()) == listed {
		return nil
	}
	reply, _, err := (&dns.Client{Net: "tcp"}).Exchange(new(dns.Msg).SetQuestion(l.service+".service.consul.", dns.TypeA), r.server)
	if err != nil {
		return err
	}
	if reply.Rcode == dns.RcodeServerFailure {
		return errors.New("the server has failed to answer")
	}
	var addrs []string
	for _, record := range reply.Answer {
		addrs = append(addrs, record.(*dns.A).A.String())
	}
	r.last[l.service] = addrs
	return unless(slices.Contains(addrs, l.ip.String()) == listed, "%s is at %s, and %s has %v", l.name, l.ip, l.service, addrs)
}

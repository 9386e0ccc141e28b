//go:build linux && scale

package scale

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/agent"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// cluster is three servers and their light agents.
type cluster struct {
	servers *harness.Cluster
	lights  []*light
	sim     *simulation
	token   string   // with which the light agents join; "" in plaintext
	log     warnings // of the light agents
	results *table
	nextOff int // the first light agent that has not been switched off yet
}

// newCluster starts the servers, and configures the light agents. It stops all of them when t is done.
func newCluster(t *testing.T, results *table, withTokens bool) *cluster {
	c := &cluster{servers: harness.New(t, t.TempDir()), results: results}
	c.servers.CheckAtEnd()
	prepareHeap(results.agents)
	c.startServers(t, withTokens)

	gossiping, endGossip := context.WithCancel(context.Background())
	t.Cleanup(endGossip)
	var err error
	c.sim, err = simulate(gossiping)
	harness.Must(t, err)

	dir, err := os.MkdirTemp("/dev/shm", "lictor-scale-") // real agents do not share one disk
	if err != nil {
		dir = t.TempDir()
	}
	t.Cleanup(func() {
		stopAll(c.lights)
		os.RemoveAll(dir)
		c.lights = nil
		debug.FreeOSMemory()
	})
	for n := range results.agents {
		l := newLight(n, dir)
		harness.Must(t, l.configure(c.sim.port.number, c.servers.Agents()))
		c.lights = append(c.lights, l)
	}
	return c
}

func (c *cluster) startServers(t *testing.T, withTokens bool) {
	ctx := patiently(t)
	for n := range 3 {
		s := c.servers.AddServer(fmt.Sprintf("server-%d", n+1))
		s.Set(map[string]any{"enable_debug": *profiles != "", "autopilot": map[string]any{"server_stabilization_time": "1s"}})
		switch {
		case !withTokens:
			harness.Must(t, s.Start("-bootstrap-expect=3"))
		case n == 0:
			harness.Must(t, s.Start("-authority"))
		default:
			s.Env("LICTOR_JOIN_TOKEN=" + c.joinToken(ctx, t, "-server"))
			harness.Must(t, s.Start())
		}
	}
	harness.Must(t, await(ctx, "three voters", c.servers.Agents(), func(s *harness.Agent) error {
		var voters []string
		err := s.GetJSON("/v1/status/peers", &voters)
		return errors.Join(err, unless(len(voters) == 3, "%s knows %v", s.Name, voters))
	}))
	if withTokens {
		c.token = c.joinToken(ctx, t, fmt.Sprint("-uses=", c.results.agents), "-ttl=24h")
	}
}

func (c *cluster) joinToken(ctx context.Context, t *testing.T, args ...string) (token string) {
	harness.Must(t, await(ctx, "a join token", c.servers.Agents()[:1], func(s *harness.Agent) error {
		r, err := c.run(ctx, s, append([]string{"join-token", "create"}, args...)...)
		token = strings.TrimSpace(r.Stdout)
		return errors.Join(err, unless(r.Code == 0, "%s", r.Stderr))
	}))
	return token
}

// leader waits for a leader that runs, and returns it.
func (c *cluster) leader(t *testing.T) (leader *harness.Agent) {
	running := c.servers.Running()
	harness.Must(t, await(patiently(t), "a leader", running[:1], func(s *harness.Agent) error {
		var addr string
		err := s.GetJSON("/v1/status/leader", &addr)
		i := slices.IndexFunc(running, func(s *harness.Agent) bool { return s.Addr(harness.RPCPort) == addr })
		if i >= 0 {
			leader = running[i]
		}
		return errors.Join(err, unless(i >= 0, "%s follows %q", s.Name, addr))
	}))
	return leader
}

// run runs a command on a server, until ctx ends.
func (c *cluster) run(ctx context.Context, on *harness.Agent, args ...string) (harness.Result, error) {
	cmd := exec.CommandContext(ctx, filepath.Join(c.servers.BinDir(), "lictor"), args...)
	cmd.Env = []string{"LICTOR_HTTP_ADDR=" + on.Addr(harness.HTTPPort), "LICTOR_RPC_ADDR=" + on.Addr(harness.LocalPort)}
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	if _, exited := errors.AsType[*exec.ExitError](err); exited {
		err = ctx.Err()
	}
	return harness.Result{Stdout: stdout.String(), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}, err
}

// mustRun runs a command on a server, and ends the test unless it exits with one of the statuses.
func (c *cluster) mustRun(ctx context.Context, t *testing.T, on *harness.Agent, statuses []int, args ...string) harness.Result {
	t.Helper()
	r, err := c.run(ctx, on, args...)
	if err != nil || !slices.Contains(statuses, r.Code) {
		t.Fatalf("lictor %.100s: exit status %d, %v\n%s\n%s", strings.Join(args, " "), r.Code, err, shorten(r.Stdout), shorten(r.Stderr))
	}
	return r
}

// shorten returns the beginning and the end of a long output.
func shorten(text string) string {
	const kept = 2000
	if len(text) <= 2*kept {
		return text
	}
	return text[:kept] + "\n...\n" + text[len(text)-kept:]
}

// running returns the light agents that run.
func (c *cluster) running() []*light {
	return slices.DeleteFunc(slices.Clone(c.lights), func(l *light) bool { return l.agent == nil })
}

// startAll starts light agents as fast as this process can, without waiting for the servers. Then it waits until all are in the catalog.
func (c *cluster) startAll(ctx context.Context, t *testing.T, lights []*light, token string) {
	t.Helper()
	errs := make([]error, len(lights))
	var starting sync.WaitGroup
	for i, l := range lights {
		awaitProcessor(ctx)
		if errs[i] = ctx.Err(); errs[i] != nil {
			continue
		}
		starting.Go(func() { errs[i] = l.start(ctx, token, agent.Options{Output: &c.log, AdjustLAN: c.sim.adjust}) })
	}
	starting.Wait()
	if errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil }); len(errs) > 0 {
		t.Fatalf("%d of %d agents did not start, the first because: %v", len(errs), len(lights), errs[0])
	}
	harness.Must(t, await(ctx, "the agents to be in the catalog", lights, (*light).isInCatalog))
}

// awaitProcessor returns when few goroutines wait for a processor. Real agents have their own: none of them runs into a timeout
// because the others make their keys. It also returns when ctx ends.
func awaitProcessor(ctx context.Context) {
	for runnableGoroutines() > 16 && ctx.Err() == nil {
		time.Sleep(time.Millisecond) // real time: this throttles the load, so it looks often and has no deadline
	}
}

// runnableGoroutines returns how many goroutines wait for a processor.
func runnableGoroutines() uint64 {
	waiting := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}}
	metrics.Read(waiting)
	return waiting[0].Value.Uint64()
}

func stopAll(lights []*light) {
	var stopping sync.WaitGroup
	for _, l := range lights {
		stopping.Go(l.stop)
	}
	stopping.Wait()
}

// switchOff stops n light agents that have not been off before, and waits until the servers see them as failed.
func (c *cluster) switchOff(t *testing.T, n int) []*light {
	var off []*light
	for ; len(off) < n; c.nextOff++ {
		off = append(off, c.lights[c.nextOff])
	}
	stopAll(off)
	for _, l := range off {
		c.sim.declareFailed(l.name)
	}
	c.awaitMembers(t, off, "failed")
	return off
}

// switchOffOnePercent is switchOff for a hundredth of the light agents.
func (c *cluster) switchOffOnePercent(t *testing.T) []*light {
	return c.switchOff(t, max(1, len(c.lights)/100))
}

// awaitMembers waits until all servers see light agents with a status.
func (c *cluster) awaitMembers(t *testing.T, lights []*light, status string) {
	t.Helper()
	harness.Must(t, await(patiently(t), "members to be "+status, c.servers.Running(), func(s *harness.Agent) error {
		members, err := s.Members(false)
		if i := slices.IndexFunc(lights, func(l *light) bool { return members[l.name] != status }); err == nil && i >= 0 {
			return fmt.Errorf("%s sees %s as %q", s.Name, lights[i].name, members[lights[i].name])
		}
		return err
	}))
}

// encryptionOf returns what a server says of itself.
func encryptionOf(t *testing.T, s *harness.Agent) wire.EncryptionRow {
	t.Helper()
	var status wire.EncryptionStatus
	harness.Must(t, await(patiently(t), "a server's encryption", []*harness.Agent{s}, func(s *harness.Agent) error {
		return s.GetJSON("/v1/agent/encryption", &status)
	}))
	return status.Rows[0]
}

// awaitEncryption waits until light agents are strict, and have the gossip key and the CA of a server.
func awaitEncryption(ctx context.Context, t *testing.T, lights []*light, server *harness.Agent) {
	t.Helper()
	describe := func(r wire.EncryptionRow) string {
		return fmt.Sprintf("gossip %s with the key %s, RPC %s with a certificate from %s", r.Gossip, r.Key, r.RPC, r.CA)
	}
	theirs := encryptionOf(t, server)
	theirs.Gossip, theirs.RPC = "strict", "strict"
	harness.Must(t, await(ctx, "the agents to have "+describe(theirs), lights, func(l *light) error {
		own := describe(l.encryption())
		return unless(own == describe(theirs), "%s has %s", l.name, own)
	}))
}

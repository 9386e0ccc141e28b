// Package harness runs whole agents for tests: the program that main builds, as
// real processes on addresses of their own.
//
// Every Cluster takes a free /24 of 127.0.0.0/8 and gives each agent one
// address of it, so all agents of all clusters can use the standard ports
// (8300, 8301, 8302, 8400, 8500, 8600), tests can run side by side, and the guides'
// configuration files can be used as they are. Addresses like these exist
// without any setup on Linux; where they do not, tests are skipped.
//
// Nothing here waits for a length of time: Poll waits for a condition and gives
// up after Patience. Close stops every agent and frees everything; the log of
// each agent is printed if the test failed. It is no sandbox: a process that a
// test starts is an ordinary process of the user who runs the test.
package harness

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/test/harness/expect"
	"lictor/test/harness/logreader"
)

// Patience is how long Poll waits for something that ought to happen. It is
// long because a machine under load, with the race detector on, is slow; a
// test that passes never waits that long.
const Patience = 3 * time.Minute

// Pace is the pause between two requests of a client that sends them all the time. Without
// it, a few clients take the processors from every other test.
const Pace = 50 * time.Millisecond

// pollEvery is the shortest pause between two looks at a condition, and pollRarely the
// longest. A pause is as long as the look before it took, so that polls leave a busy machine
// time for what they wait for.
const pollEvery, pollRarely = 50 * time.Millisecond, time.Second

// Poll calls ok until it returns nil. After Patience it returns ok's last
// error, with what in front of it.
func Poll(what string, ok func() error) error {
	deadline := time.Now().Add(Patience)
	for {
		begin := time.Now()
		err := ok()
		if err == nil {
			return nil
		}
		if s, ok := errors.AsType[stop](err); ok {
			return fmt.Errorf("%s: %w", what, s.error)
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("waited %s for %s: %w", Patience, what, err)
		}
		time.Sleep(min(max(pollEvery, time.Since(begin)), pollRarely)) // real time: the pause between two looks
	}
}

// stop is an error that makes waiting on pointless.
type stop struct{ error }

// Main is for TestMain: it runs the tests and removes the program.
func Main(m *testing.M) int {
	go heart.beat()
	defer func() {
		if built.dir != "" {
			os.RemoveAll(built.dir)
		}
	}()
	return m.Run()
}

// Long skips a test under -short, which keeps the checks of each change short.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("make test-long runs it")
	}
}

// Parallel is for TestMain, before Main: n tests that call t.Parallel run at once, unless the command
// line says how many. It suits tests that wait for agents much more than they compute.
func Parallel(n int) {
	flag.Parse()
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == "test.parallel" })
	if !given {
		flag.Set("test.parallel", fmt.Sprint(n))
	}
}

// ShareMachine is Parallel for the packages that go test runs side by side, and that start a cluster in almost every test. Each runs
// only a few tests at once, and fewer if the long tests are among them. awaitCapacity holds tests back if that is still too much.
func ShareMachine() {
	flag.Parse()
	if testing.Short() {
		Parallel(3)
	} else {
		Parallel(2)
	}
}

// Cluster is a set of agents in one /24. Its methods may be called from several
// goroutines.
type Cluster struct {
	Dir string // everything the agents write is below it

	// Logs says what the Raft logs and snapshots of the servers may hold. They are read when t is done, after the agents
	// have stopped. A test that damages one removes it.
	Logs logreader.Reader
	// MayDiverge is set by a test that gives servers different data. In all other tests, a leader that reports it is a fault.
	MayDiverge bool
	// MayNotDecode is set by a test that sends Consul a message which it cannot decode. All other tests fail on DecodingErrors.
	MayNotDecode bool
	// Dial opens the connections for the test's requests to the HTTP API. It may be nil.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)

	t      testing.TB
	prefix string // "127.x.y.", or that of its network
	bin    string
	net    *network // nil: the agents share the loopback interface

	mu      sync.Mutex // guards the fields below
	agents  []*Agent
	apiCert [2]string
	token   string // for requests to the API
	closed  bool
}

// New makes an empty cluster below dir and closes it when t is done. If it finds no free addresses
// like 127.1.2.3, t fails on Linux, and is skipped on other systems.
func New(t testing.TB, dir string) *Cluster {
	t.Helper()
	bin, err := Binary()
	if err != nil {
		t.Fatal(err)
	}
	awaitCapacity(t)
	prefix, taken, err := freePrefix()
	expect.Supported(t, err)
	c := &Cluster{Dir: dir, Logs: logreader.Reader{Sparse: true}, t: t, prefix: prefix, bin: bin}
	t.Cleanup(func() {
		c.Close()
		taken.Close()
		c.readLogs()
		if err := c.DecodingErrors(); err != nil && !c.MayNotDecode {
			t.Error(err)
		}
		if t.Failed() {
			c.dumpLogs()
		}
	})
	return c
}

// readLogs makes the test fail if a server has written what servers of Consul could not go on with. If one of the servers
// was Consul's, that has shown itself, and the logs have what another release writes.
func (c *Cluster) readLogs() {
	if slices.ContainsFunc(c.Agents(), func(a *Agent) bool { return a.Server && a.wasConsul() }) {
		return
	}
	for _, a := range c.Agents() {
		if !a.Server {
			continue
		}
		if err := c.Logs.Dir(a.dataDir()); err != nil && !errors.Is(err, logreader.ErrNoLog) {
			c.t.Errorf("the Raft data of %s is not as Consul writes it:\n%v", a.Name, err)
		}
	}
}

// CheckAtEnd makes the test fail if an agent has raced or panicked. It closes the cluster first, when the test is done.
func (c *Cluster) CheckAtEnd() {
	c.t.Cleanup(func() {
		c.Close()
		if err := c.Healthy(); err != nil {
			c.t.Error(err)
		}
	})
}

// freePrefix finds a /24 that no other cluster has taken, and in which nothing listens on the
// ports that agents use. It is taken until the listener is closed, also for other test programs.
func freePrefix() (string, net.Listener, error) {
	var last error
	for range 20 {
		prefix := fmt.Sprintf("127.%d.%d.", 1+rand.IntN(254), rand.IntN(256))
		var taken net.Listener
		if taken, last = net.Listen("tcp", prefix+"255:"+RPCPort); last != nil {
			continue
		}
		if last = free(prefix + "1"); last == nil {
			return prefix, taken, nil
		}
		taken.Close()
	}
	return "", nil, fmt.Errorf("no loopback addresses for agents: %w. If a program has this port on all addresses, stop it", last)
}

var agentPorts = []string{RPCPort, LANPort, WANPort, LocalPort, HTTPPort, "8600"}

func free(ip string) error {
	for _, port := range agentPorts {
		ln, err := net.Listen("tcp", net.JoinHostPort(ip, port))
		if err != nil {
			return err
		}
		ln.Close()
	}
	return nil
}

// IP is the nth address of the cluster's network. Agents take them from 1
// upwards; from 100 on they are for what a test runs beside its agents.
func (c *Cluster) IP(n int) string { return fmt.Sprintf("%s%d", c.prefix, n) }

// BinDir is the folder of the program, for a PATH.
func (c *Cluster) BinDir() string { return c.bin }

// AddServer adds a server agent; it is not started.
func (c *Cluster) AddServer(name string) *Agent { return c.add(name, true) }

// AddClient adds a client agent; it is not started.
func (c *Cluster) AddClient(name string) *Agent { return c.add(name, false) }

func (c *Cluster) add(name string, server bool) *Agent {
	c.mu.Lock()
	defer c.mu.Unlock()
	a := &Agent{
		Name: name, Server: server, Dir: filepath.Join(c.Dir, name),
		IP: c.IP(len(c.agents) + 1), Datacenter: "dc1",
		c: c, log: &Log{}, overlay: map[string]any{},
	}
	if c.net != nil {
		var err error
		if a.link, err = c.net.join(a.IP); err != nil {
			c.t.Fatal(err)
		}
	}
	c.agents = append(c.agents, a)
	return a
}

// Agents are all agents in the order they were added.
func (c *Cluster) Agents() []*Agent {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.agents)
}

// Running are the agents that run and are not being restarted.
func (c *Cluster) Running() []*Agent {
	return slices.DeleteFunc(c.Agents(), func(a *Agent) bool { return !a.Up() })
}

// Agent finds one by name.
func (c *Cluster) Agent(name string) (*Agent, error) {
	for _, a := range c.Agents() {
		if a.Name == name {
			return a, nil
		}
	}
	return nil, fmt.Errorf("no agent %q", name)
}

// APICert sets the certificate and key that Get and an Observer present to the
// HTTPS API.
func (c *Cluster) APICert(certFile, keyFile string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.apiCert = [2]string{certFile, keyFile}
}

// Token has every later request to the API of an agent send this token.
func (c *Cluster) Token(secret string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.token = secret
}

// WaitMembers waits until every running agent of each datacenter sees exactly
// the running agents of its datacenter as alive.
func (c *Cluster) WaitMembers() error {
	running := c.Running()
	for _, a := range running {
		err := Poll(a.Name+" to see the cluster", func() error {
			members, err := a.Members(false)
			if err != nil {
				return err
			}
			for _, other := range running {
				if other.Datacenter == a.Datacenter && members[other.Name] != "alive" {
					return fmt.Errorf("%s sees %s as %q", a.Name, other.Name, members[other.Name])
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// StartAll starts every agent that does not run, servers first as they were
// added, and waits until all see each other.
func (c *Cluster) StartAll() error {
	for _, a := range c.Agents() {
		if !a.Up() {
			if err := a.Start(); err != nil {
				return err
			}
		}
	}
	return c.WaitMembers()
}

// Close kills what still runs and waits for it. It may be called again.
func (c *Cluster) Close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	for _, a := range c.Agents() {
		a.Kill()
	}
}

// raceMark is how a data race shows in a log.
const raceMark = "WARNING: DATA RACE"

// Healthy reports what no agent may ever have written: a data race, a panic, or that servers have different data.
func (c *Cluster) Healthy() error {
	var errs []error
	marks := []string{raceMark, "\npanic: ", "\nfatal error: ", "panic in a method", "panic in the HTTP API"}
	if !c.MayDiverge {
		marks = append(marks, "other data than the majority", "have different data, and no majority")
	}
	for _, a := range c.Agents() {
		log := startCrash.ReplaceAllString(a.log.String(), "")
		for _, bad := range marks {
			if strings.Contains("\n"+log, bad) {
				errs = append(errs, fmt.Errorf("%s logged %q:\n%s", a.Name, strings.TrimSpace(bad), after(log, strings.TrimSpace(bad))))
			}
		}
	}
	return errors.Join(errs...)
}

func after(log, mark string) string {
	i := strings.Index(log, mark)
	return log[i:min(len(log), i+4000)]
}

// dumpLogs prints the end of every agent's log, and the last errors before that.
func (c *Cluster) dumpLogs() {
	for _, a := range c.Agents() {
		lines := strings.SplitAfter(a.log.String(), "\n")
		end := max(0, len(lines)-80)
		before := slices.DeleteFunc(lines[:end:end], func(line string) bool { return !strings.Contains(line, "[ERROR]") })
		c.t.Logf("---- log of %s (%s) ----\n%s", a.Name, a.IP, strings.Join(append(before[max(0, len(before)-20):], lines[end:]...), ""))
	}
}

// Must ends the test if err is not nil.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// NewChecked makes an empty cluster in a folder of its own and, at the end of the
// test, checks that no agent has raced or panicked.
func NewChecked(t *testing.T) *Cluster {
	t.Helper()
	c := New(t, t.TempDir())
	c.CheckAtEnd()
	return c
}

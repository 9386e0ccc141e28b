package histories

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
)

// history is a cluster, and what the test has done to it. Only the goroutine of the test uses it.
type history struct {
	t       *testing.T
	cluster *harness.Cluster
	random  *rand.Rand
	clocks  *harness.Clocks // nil if the clocks cannot be changed
	began   time.Time

	members []*machine // the honest machines of both datacenters
	remote  *machine   // the only server of dc2, or nil
	evicted []*machine
	thieves []*machine // the evicted machines, and their copies

	access      *accessControl // nil in a cluster without access control
	healthAsked time.Time      // when followAdvice last ran lictor health

	serial   int           // the last number in a name, an address or a file name
	moment   int           // a counter that orders admissions, evictions and backups
	fresh    int           // the value of the key "fresh"
	snapshot string        // the file of the last snapshot
	oldCAs   int           // the rotations of the CA since the last -finish
	ahead    time.Duration // how far all clocks have jumped for good

	mayTakeKeyOfRemote bool // the servers have gone back since the last rotation of the gossip key, and dc2 may have a later key
}

// machine is an agent, and what the test knows about it.
type machine struct {
	*harness.Agent
	running     bool
	cutOff      bool // a partition separates it from the operator and the quorum
	autoEncrypt bool
	isForgotten bool // the servers have gone back to a time before its admission
	formerNames []string
	clockError  time.Duration // the difference from the other clocks
	// The servers of dc1 and their addresses, when the machine was stopped.
	knownServers   []*machine
	knownAddresses []string
	admittedAt     int // history.moment at its admission
	launchMark     int // the position in its log at its last start
	forgottenMark  int // the position in its log when the servers last forgot it

	theft *theft // nil for an honest machine
	seen  progress
	token tokenNeed
}

// role says whether a machine is a client or a server.
type role int

const (
	asClient role = iota
	asServer
)

func (m *machine) role() role {
	if m.Server {
		return asServer
	}
	return asClient
}

func newHistory(t *testing.T, seed uint64, clocks *harness.Clocks) *history {
	h := &history{t: t, cluster: harness.NewChecked(t), random: rand.New(rand.NewPCG(seed, 0)), clocks: clocks, began: time.Now()}
	t.Cleanup(func() {
		if t.Failed() && *logFolder != "" {
			for _, a := range h.cluster.Agents() {
				name := fmt.Sprintf("%s-%d-%s.log", path.Dir(t.Name()), seed, a.Name)
				harness.Must(t, os.WriteFile(filepath.Join(*logFolder, name), []byte(a.Log().String()), 0o600))
			}
		}
	})
	return h
}

// record adds an event to the log of the test.
func (h *history) record(format string, args ...any) {
	h.t.Helper()
	h.t.Logf("%s (%3.0fs) %s", time.Now().Format("15:04:05.000"), time.Since(h.began).Seconds(), fmt.Sprintf(format, args...))
}

func (h *history) nextSerial() int {
	h.serial++
	return h.serial
}

func (h *history) nextMoment() int {
	h.moment++
	return h.moment
}

func (h *history) oneIn(n int) bool { return h.random.IntN(n) == 0 }

func pick[T any](h *history, list []T) T { return list[h.random.IntN(len(list))] }

func filter(list []*machine, keep func(*machine) bool) []*machine {
	return slices.DeleteFunc(slices.Clone(list), func(m *machine) bool { return !keep(m) })
}

func without(list []*machine, m *machine) []*machine {
	return filter(list, func(other *machine) bool { return other != m })
}

func isRunning(m *machine) bool { return m.running }
func isPresent(m *machine) bool { return m.running && !m.cutOff }
func isAbsent(m *machine) bool  { return !isPresent(m) }
func isCutOff(m *machine) bool  { return m.cutOff }
func isClient(m *machine) bool  { return !m.Server }
func isServer(m *machine) bool  { return m.Server }

func addresses(list []*machine) (ips []string) {
	for _, m := range list {
		ips = append(ips, m.IP)
	}
	return ips
}

// servers returns the honest servers of dc1.
func (h *history) servers() []*machine { return filter(without(h.members, h.remote), isServer) }

func (h *history) clients() []*machine { return filter(h.members, isClient) }

func (h *history) presentServers() []*machine { return filter(h.servers(), isPresent) }

func (h *history) remoteIsAbsent() bool { return h.remote != nil && isAbsent(h.remote) }

// rotationWouldWait reports whether an agent is absent that could not fetch a new gossip key later.
func (h *history) rotationWouldWait() bool {
	return h.remoteIsAbsent() || slices.ContainsFunc(h.members, func(m *machine) bool { return m.autoEncrypt && isAbsent(m) })
}

// await waits for a condition. It ends the test at once if an honest agent has exited by itself, or has gone back to an earlier
// statement.
func (h *history) await(what string, ok func() error) {
	h.t.Helper()
	began := time.Now()
	harness.Await(h.t, what, func() error {
		for _, m := range filter(h.members, isRunning) {
			if m.Exited() {
				h.t.Fatalf("%s has exited:\n%s", m.Name, m.Log().Tail(5))
			}
		}
		h.checkStatementNumbers()
		err := ok()
		if err != nil && time.Since(began) > *within {
			h.recordHealth()
			h.t.Fatalf("waited %s for %s: %v", *within, what, err)
		}
		return err
	})
}

// newMachine configures an agent, and does not start it.
func (h *history) newMachine(name string, r role) *machine {
	add := h.cluster.AddClient
	if r == asServer {
		add = h.cluster.AddServer
	}
	a := add(name)
	a.Alone = true
	a.Set(harness.SteadyLeader)
	a.Set(harness.QuickProbes)
	a.Set(harness.Keys{"leave_on_terminate": r == asClient})
	if r == asServer {
		a.Set(harness.Keys{"autopilot": harness.Keys{"server_stabilization_time": "100ms"}, "retry_interval_wan": "500ms"})
		a.Set(harness.Keys{"server_rejoin_age_max": "87600h"}) // by default, a server refuses to start after a jump of a week
	}
	if h.access != nil {
		a.Set(h.access.settings(r))
	}
	harness.Must(h.t, os.MkdirAll(a.Dir, 0o700))
	return &machine{Agent: a, admittedAt: h.nextMoment()}
}

func (h *history) newName(r role) string {
	if r == asServer {
		return fmt.Sprint("s", h.nextSerial())
	}
	return fmt.Sprint("c", h.nextSerial())
}

func (h *history) newMember(r role) *machine {
	m := h.newMachine(h.newName(r), r)
	h.members = append(h.members, m)
	return m
}

// createCluster makes an encrypted cluster with up to three servers and two clients, and sometimes a second datacenter.
func (h *history) createCluster() {
	servers := pick(h, []int{1, 2, 3, 3, 3})
	if h.oneIn(4) {
		h.createWithSecure(servers)
	} else {
		h.createWithAuthority(servers)
	}
	h.admit(asClient)
	if h.remote == nil { // the other kind of cluster has a client from its plaintext days
		h.admit(asClient)
	}
	h.awaitHonestMembers()
}

func (h *history) createWithAuthority(servers int) {
	first := h.newMember(asServer)
	h.record("create a cluster on %s", first.Name)
	h.launch(first, nil, "-authority")
	h.awaitHonestMembers()
	for range servers - 1 {
		h.admit(asServer)
	}
}

func (h *history) createWithSecure(servers int) {
	for range servers {
		h.newMember(asServer).Set(harness.Keys{"bootstrap_expect": servers})
	}
	client := h.newMember(asClient)
	h.remote = h.newMachine("remote", asServer)
	h.remote.Set(harness.Keys{"datacenter": "dc2", "bootstrap_expect": 1})
	h.members = append(h.members, h.remote)
	h.record("create a plaintext cluster with %d servers, %s and a second datacenter, and secure it", servers, client.Name)
	for _, m := range h.members {
		h.launch(m, addresses(h.servers()))
	}
	h.awaitHonestMembers()
	h.operate(h.servers()[0], "secure -yes")
	for _, s := range h.servers() {
		s.Set(harness.Keys{"bootstrap_expect": 0}) // the number of servers is going to change
	}
}

// admit starts a new machine with a join token. Its later starts have none.
func (h *history) admit(r role) *machine {
	servers := h.presentServers()
	m := h.newMember(r)
	h.record("admit %s", m.Name)
	if r == asClient {
		m.Set(checksCallers)
		m.seen.refuses = map[*theft]bool{}
	}
	h.launchWithToken(m, servers)
	return m
}

// launchWithToken starts a machine with a new join token from some servers, and with their addresses.
func (h *history) launchWithToken(m *machine, servers []*machine) {
	token := harness.JoinToken(h.t, h.cluster, servers[0].Agent, append(h.access.flags(), fmt.Sprint("-server=", m.Server))...)
	harness.Must(h.t, m.Put(map[string][]byte{"token": []byte(token)}))
	h.launch(m, addresses(servers), "-join-token-file=token")
}

// launch starts the process of a machine, with addresses of dc1 to join.
func (h *history) launch(m *machine, join []string, flags ...string) {
	joinFlag := "-retry-join="
	if m == h.remote {
		joinFlag = "-retry-join-wan="
	}
	for _, ip := range join {
		if ip != m.IP {
			flags = append(flags, joinFlag+ip)
		}
	}
	m.Wrap()
	if off := h.ahead + m.clockError; off != 0 && h.clocks != nil {
		h.clocks.Set(m.Agent, off)
	}
	m.launchMark = m.Log().Mark()
	harness.Must(h.t, m.Launch(flags...))
	m.running = true
}

// start starts an honest member again. Its retry_join has the evicted servers first, and then the addresses that it knew. It gets
// the present addresses only if no honest server runs at one of those.
func (h *history) start(m *machine) {
	join := m.knownAddresses
	if !slices.ContainsFunc(h.presentServers(), func(s *machine) bool { return slices.Contains(join, s.IP) }) {
		join = addresses(h.servers())
	}
	join = append(addresses(filter(filter(h.thieves, isServer), isRunning)), join...)
	h.record("start %s at %s, joining %v", m.Name, m.IP, join)
	h.launch(m, join)
}

// stop ends an honest member, if it runs. With SIGTERM, a client leaves the cluster. A server always keeps its vote.
func (h *history) stop(m *machine, signal syscall.Signal) {
	if !m.running {
		return
	}
	h.record("stop %s (%s)", m.Name, signal)
	_, err := m.Stop(signal)
	harness.Must(h.t, err)
	m.running = false
	if !m.cutOff {
		m.knownServers, m.knownAddresses = h.servers(), addresses(h.servers())
	}
}

// copyFolder copies a folder, and gives the files new dates. It tries again if a running agent renames a file meanwhile.
func (h *history) copyFolder(from, to string) {
	h.await("a copy of "+from, func() error {
		harness.Must(h.t, os.RemoveAll(to))
		if out, err := exec.Command("cp", "-R", from, to).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

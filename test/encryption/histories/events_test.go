package histories

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"lictor/test/harness"
)

const (
	maxServers = 4
	maxClients = 3
	maxOldCAs  = 3 // with so many, the cluster refuses a further rotation
	day        = 24 * time.Hour
)

// event is a kind of event. It happens to one of its candidates, and cannot happen if there is none.
type event struct {
	weight     int
	candidates []*machine
	happen     func(*machine)
}

// events returns all kinds of events. For a command, the candidates are the servers on which the operator can run it.
func (h *history) events() []event {
	servers, local := h.runningServers(), without(h.members, h.remote)
	clients := filter(local, func(m *machine) bool { return !m.Server })
	dispensable := filter(h.members, h.mayBeOff)
	onlyIf := func(possible bool) []*machine { return filter(servers, func(*machine) bool { return possible }) }
	return []event{
		{3, onlyIf(len(h.servers()) < maxServers), func(*machine) { h.admit(asServer) }},
		{2, onlyIf(len(clients) < maxClients), func(*machine) { h.admit(asClient) }},
		{8, filter(dispensable, isRunning), h.stopOrKill},
		{3, filter(h.members, isOff), h.start},
		{2, onlyIf(len(servers) > 1), h.makeLeader},
		{2, onlyIf(!h.remoteIsOff()), h.rotateGossipKey}, // the rotation waits for all datacenters
		{3, servers, h.rotateCA},
		{3, clients, h.evict},
		{5, filter(h.servers(), h.mayEvictServer), h.evict},
		{1, filter(h.evicted, func(*machine) bool { return !h.remoteIsOff() }), h.evictAgain},
		{3, onlyIf(h.snapshot == ""), h.saveSnapshot},
		{3, onlyIf(h.snapshot != ""), h.restoreSnapshot},
		{3, without(dispensable, h.remote), h.rename},
		{2, without(dispensable, h.remote), h.changeAddress},
		{2, dispensable, h.moveDataFolder},
		{2, filter(h.members, isRunning), h.jumpClock},
	}
}

func (h *history) randomEvent() {
	var lots []event
	for _, e := range h.events() {
		if len(e.candidates) > 0 {
			lots = append(lots, slices.Repeat([]event{e}, e.weight)...)
		}
	}
	e := pick(h, lots)
	e.happen(pick(h, e.candidates))
}

func isMajority(part, all []*machine) bool { return 2*len(part) > len(all) }

// mayBeOff reports whether dc1 has a quorum without a machine.
func (h *history) mayBeOff(m *machine) bool {
	return isMajority(without(h.runningServers(), m), h.servers())
}

// mayEvictServer reports whether the promises hold after the eviction of a server. The other servers must have a quorum, and
// thieves must not get a majority of the servers that a stopped member knows.
func (h *history) mayEvictServer(victim *machine) bool {
	isStolen := func(s *machine) bool { return s == victim || slices.Contains(h.evicted, s) }
	for _, m := range filter(without(h.members, victim), isOff) {
		if isMajority(filter(m.knownServers, isStolen), m.knownServers) {
			return false
		}
	}
	return isMajority(without(h.runningServers(), victim), without(h.servers(), victim))
}

func (h *history) stopOrKill(m *machine) {
	h.stop(m, pick(h, []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL}))
}

func (h *history) makeLeader(server *machine) {
	h.record("make %s the leader", server.Name)
	harness.MakeLeader(h.t, server.Agent)
}

func (h *history) rotateGossipKey(server *machine) {
	h.record("keyring -rotate on %s", server.Name)
	h.operate(server, "keyring -rotate")
}

func (h *history) rotateCA(server *machine) {
	h.record("authority rotate on %s", server.Name)
	h.operate(server, "authority rotate")
	h.oldCAs++
	if !h.oneIn(3) || h.oldCAs == maxOldCAs {
		h.oldCAs = 0
		h.record("authority rotate -finish -force on %s", server.Name)
		h.operate(server, "authority rotate -finish -force")
	}
}

func (h *history) saveSnapshot(server *machine) {
	h.snapshot = fmt.Sprint("snapshot-", h.nextSerial())
	h.record("save %s on %s", h.snapshot, server.Name)
	h.operate(server, "snapshot save", h.snapshot)
}

func (h *history) restoreSnapshot(server *machine) {
	h.record("restore %s on %s", h.snapshot, server.Name)
	h.operate(server, "snapshot restore", h.snapshot)
	if h.oneIn(2) {
		h.snapshot = ""
	}
}

func (h *history) rename(m *machine) {
	h.stopOrKill(m)
	name := h.newName(m.Server)
	h.record("rename %s to %s", m.Name, name)
	m.formerNames, m.Name = append(m.formerNames, m.Name), name
	h.start(m)
}

func (h *history) changeAddress(m *machine) {
	h.stopOrKill(m)
	m.IP = h.cluster.IP(100 + h.nextSerial())
	h.record("give %s a new address", m.Name)
	h.start(m)
}

func (h *history) moveDataFolder(m *machine) {
	h.stopOrKill(m)
	h.record("replace the data folder of %s with a copy", m.Name)
	old := m.DataDir() + ".old"
	harness.Must(h.t, os.Rename(m.DataDir(), old))
	h.copyFolder(old, m.DataDir())
	harness.Must(h.t, os.RemoveAll(old))
	h.start(m)
}

// jumpClock sets the clock of one machine ahead for a moment, or all clocks for a moment or for good. An agent gets another clock
// only at its start. Four days outlast a certificate, and forty days outlast the absence that the roster allows.
func (h *history) jumpClock(m *machine) {
	jump := pick(h, []time.Duration{4 * day, 40 * day})
	if h.oneIn(3) {
		h.record("set the clock of %s %d days ahead", m.Name, jump/day)
		m.clockError = jump
		h.stop(m, syscall.SIGKILL)
		mark := m.Log().Mark()
		h.start(m)
		h.await(m.Name+" to run, or to wait for the right time", func() error {
			if strings.Contains(m.Log().Since(mark), "compare the clocks") {
				return nil
			}
			_, err := m.Get("/v1/agent/self")
			return err
		})
		h.record("correct the clock of %s", m.Name)
		m.clockError = 0
		h.restart(m)
		return
	}
	h.shiftAllClocks(jump)
	if h.oneIn(2) {
		h.checkPromises()
		h.shiftAllClocks(-jump)
	}
}

func (h *history) shiftAllClocks(by time.Duration) {
	h.record("shift all clocks by %d days", by/day)
	h.ahead += by
	h.restart(filter(h.members, isRunning)...)
}

func (h *history) restart(machines ...*machine) {
	for _, m := range machines {
		h.stop(m, syscall.SIGKILL)
	}
	for _, m := range machines {
		h.start(m)
	}
}

// evict evicts a member by one of its names, and starts a thief with the files that the member had before. If the member runs, it
// goes on running, as a second thief.
func (h *history) evict(victim *machine) {
	if h.remote != nil && h.oneIn(2) {
		h.stopOrKill(h.remote)
	}
	h.stopThieves(victim.Server)
	thief, awaited := h.steal(victim), h.awaitedBy(victim)
	h.members = without(h.members, victim)
	server, name := pick(h, h.runningServers()), pick(h, append([]string{victim.Name}, victim.formerNames...))
	h.record("evict %s by the name %s on %s (running: %v)", victim.Name, name, server.Name, victim.running)
	h.evicted, h.thieves = append(h.evicted, victim), append(h.thieves, victim, thief)
	switch {
	case len(awaited) > 0:
		h.evictWithout(awaited, server, name)
	case h.oneIn(3):
		h.interruptEviction(server, name)
		fallthrough
	default:
		h.operate(server, "evict -yes", name)
	}
	h.checkThieves() // the promise holds as soon as the command has ended
	h.startThief(thief)
}

// awaitedBy returns the stopped members without which the eviction of a victim may remain incomplete. dc2 trusts a stolen CA while
// it is off. The statement that removes a server needs the signatures of a majority of all servers, and the victim signs nothing.
func (h *history) awaitedBy(victim *machine) (awaited []*machine) {
	if !h.mayBeOff(victim) {
		awaited = filter(h.servers(), isOff)
	}
	if h.remoteIsOff() {
		awaited = append(awaited, h.remote)
	}
	return awaited
}

// evictWithout evicts a member while the awaited members are off. If the command says that something remains, it must succeed once
// they are back. In both cases they are off afterwards, so that later events do not depend on the result.
func (h *history) evictWithout(awaited []*machine, server *machine, name string) {
	words := "evict -yes"
	if h.remoteIsOff() {
		h.record("  with -force, because dc2 is off")
		words += " -force"
	}
	err := h.command(server, words, name)
	if err == nil {
		return
	}
	h.record("  is not complete: %v", err)
	for _, m := range awaited {
		h.start(m)
	}
	h.operate(server, "evict -yes", name)
	h.checkPromises()
	for _, m := range awaited {
		known := m.knownServers
		h.stop(m, syscall.SIGKILL)
		m.knownServers = known
	}
}

// interruptEviction restarts the leader as soon as an eviction has made a new secret. The cluster must go on by itself.
func (h *history) interruptEviction(leader *machine, name string) {
	h.makeLeader(leader)
	before, stolenKeys := h.secretsOf(leader), h.gossipKeys(leader)
	result := make(chan error, 1)
	run := func() { result <- h.command(leader, "evict -yes", name) }
	go run()
	var lastError error
	h.await("the eviction to begin", func() error {
		if h.secretsOf(leader) != before {
			return nil
		}
		select {
		case lastError = <-result:
			go run()
		default:
		}
		return errors.Join(errors.New("the CA and the gossip keys are unchanged"), lastError)
	})
	h.restart(leader)
	<-result
	h.await("the eviction to go on without the command", func() error {
		if slices.Contains(h.gossipKeys(leader), stolenKeys[0]) {
			return errors.New("the stolen gossip key still counts")
		}
		return harness.ReachesLeader(leader.Agent)
	})
}

// evictAgain repeats a completed eviction, which must change nothing.
func (h *history) evictAgain(victim *machine) {
	server := pick(h, h.runningServers())
	h.record("evict %s again on %s", victim.Name, server.Name)
	before := h.secretsOf(server)
	h.operate(server, "evict -yes", victim.Name)
	if after := h.secretsOf(server); after != before {
		h.t.Fatalf("the repeated eviction has replaced a secret: %+v, before %+v", after, before)
	}
}

// finish starts all honest members, and then lets each thief try once more.
func (h *history) finish() {
	for _, m := range filter(h.members, isOff) {
		h.start(m)
	}
	h.checkPromises()
	for _, thief := range h.thieves {
		h.stopThieves(thief.Server)
		h.startThief(thief)
		h.checkPromises()
	}
	h.record("end")
}

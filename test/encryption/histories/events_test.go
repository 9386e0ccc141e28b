package histories

import (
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
	servers, clients := h.presentServers(), h.clients()
	dispensable := filter(h.members, h.mayBeAbsent)
	return []event{
		{3, h.serversIf(len(h.servers()) < maxServers), func(*machine) { h.admit(asServer) }},
		{2, h.serversIf(len(clients) < maxClients), func(*machine) { h.admit(asClient) }},
		{8, filter(dispensable, isPresent), h.stopOrKill},
		{3, filter(h.members, isAbsent), h.start},
		{2, h.serversIf(len(servers) > 1), h.makeLeader},
		{2, h.serversIf(!h.rotationWouldWait()), h.rotateGossipKey},
		{3, servers, h.rotateCA},
		{3, clients, h.evict},
		{5, filter(h.servers(), h.mayEvictServer), h.evict},
		{1, filter(h.evicted, func(*machine) bool { return !h.remoteIsAbsent() }), h.evictAgain},
		{3, h.serversIf(h.snapshot == ""), h.saveSnapshot},
		{3, h.serversIf(h.snapshot != ""), h.restoreSnapshot},
		{3, without(dispensable, h.remote), h.rename},
		{2, without(dispensable, h.remote), h.changeAddress},
		{2, dispensable, h.moveDataFolder},
		{2, filter(h.members, isPresent), h.jumpClock},
	}
}

// serversIf returns the candidates for an event that is possible or not.
func (h *history) serversIf(possible bool) []*machine { return onlyIf(possible, h.presentServers()) }

func onlyIf(possible bool, list []*machine) []*machine {
	return filter(list, func(*machine) bool { return possible })
}

// oneOf lets a random event happen.
func (h *history) oneOf(events []event) {
	var lots []event
	for _, e := range events {
		if len(e.candidates) > 0 {
			lots = append(lots, slices.Repeat([]event{e}, e.weight)...)
		}
	}
	e := pick(h, lots)
	e.happen(pick(h, e.candidates))
}

func isMajority(part, all []*machine) bool { return 2*len(part) > len(all) }

// mayBeAbsent reports whether dc1 has a quorum without a machine.
func (h *history) mayBeAbsent(m *machine) bool {
	return isMajority(without(h.presentServers(), m), h.servers())
}

// mayEvictServer reports whether the promises hold after the eviction of a server. The other servers must have a quorum, and
// thieves must not get a majority of the servers that a stopped member knows.
func (h *history) mayEvictServer(victim *machine) bool {
	isStolen := func(s *machine) bool { return s == victim || slices.Contains(h.evicted, s) }
	for _, m := range filter(without(h.members, victim), isAbsent) {
		if isMajority(filter(m.knownServers, isStolen), m.knownServers) {
			return false
		}
	}
	return isMajority(without(h.presentServers(), victim), without(h.servers(), victim))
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
	if h.mayTakeKeyOfRemote { // that is a rotation too, and clients ignore a plan that has gone back for half a minute
		h.repeatUntilDone(server, "keyring -rotate")
		h.mayTakeKeyOfRemote = false
	} else {
		h.operate(server, "keyring -rotate")
	}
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
	name := h.newName(m.role())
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
// only at its start. Four days make a renewal overdue. Forty days outlast a certificate, and the absence that the roster allows.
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
	h.restart(filter(h.members, isPresent)...)
}

func (h *history) restart(machines ...*machine) {
	for _, m := range machines {
		h.stop(m, syscall.SIGKILL)
	}
	for _, m := range machines {
		h.start(m)
	}
}

// startAbsent starts all honest members that are down, and waits until they are back.
func (h *history) startAbsent() {
	for _, m := range filter(h.members, isAbsent) {
		h.start(m)
	}
	h.checkPromises()
}

// finish starts all honest members, and then lets each thief try once more.
func (h *history) finish() {
	h.startAbsent()
	for _, thief := range h.thieves {
		h.stopThieves(thief.role())
		h.startThief(thief)
		h.checkPromises()
	}
	h.record("end")
}

package histories

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// This file has the recoveries of the guides quorum.md and restore.md, and older disks.

// past is a time to which a recovery takes the servers back.
type past struct {
	moment    int
	statement wire.Statement
}

// now returns the present time of a server that has applied all changes.
func (h *history) now(server *machine) past {
	h.checkPromises()
	return past{h.nextMoment(), storedStatement(server.DataDir())}
}

// goBackTo notes that the servers forget what has happened since a time. Later evictions are void, so the operator blocks their
// servers. Members that know more than the servers may need a join token.
func (h *history) goBackTo(then past) {
	for _, thief := range h.thieves {
		if thief.theft.promisedAt > then.moment {
			thief.theft.promisedAt, thief.theft.undone = 0, true
		}
	}
	h.stopThieves(asServer)
	for _, m := range slices.Concat(h.clients(), filter(h.members, func(m *machine) bool { return m == h.remote })) {
		if m.isForgotten || m.admittedAt > then.moment {
			m.isForgotten, m.forgottenMark = true, m.Log().Mark()
		}
		if m == h.remote || m.admittedAt > then.moment || statementNumber(m.DataDir()) > then.statement.Number {
			m.token.possible, m.token.logMark = true, m.Log().Mark()
		}
	}
	h.mayTakeKeyOfRemote = h.remote != nil
	h.oldCAs = maxOldCAs - 1 // the number is unknown, so the next rotation drops all old CAs
}

// lose ends servers that will not come back.
func (h *history) lose(servers []*machine) {
	for _, s := range servers {
		h.record("lose %s", s.Name)
		s.Kill()
		s.running, h.members = false, without(h.members, s)
	}
}

// startAlone starts a stopped server with a peers.json that names only itself.
func (h *history) startAlone(server *machine) {
	h.record("write peers.json for %s", server.Name)
	id, err := os.ReadFile(filepath.Join(server.DataDir(), "node-id"))
	harness.Must(h.t, err)
	peers := fmt.Appendf(nil, `[{"id": %q, "address": %q}]`, id, server.Addr(harness.RPCPort))
	harness.Must(h.t, os.WriteFile(filepath.Join(server.DataDir(), "raft", "peers.json"), peers, 0o600))
	server.allowGoingBack()
	h.start(server)
}

// finishRecovery waits for the members, repeats the evictions that the servers have forgotten, and removes or evicts the lost servers.
func (h *history) finishRecovery(lost []*machine) {
	h.awaitHonestMembers()
	h.finishEvictions()
	server := h.presentServers()[0]
	lost = filter(lost, func(m *machine) bool { return m.IP != server.IP })
	if len(lost) > 0 && h.access == nil && !h.remoteIsAbsent() && !h.oneIn(3) {
		h.steal(lost[0])
		lost[0].theft.undone = true // the servers may be back at a time before its admission
		h.finishEvictions()
		lost = lost[1:]
	}
	for _, m := range lost {
		_, err := h.try(server, "force-leave -prune", m.Name)
		h.record("force-leave %s: %v", m.Name, err) // a new cluster may not know the name
	}
}

// stopSurvivor stops the server that a recovery will use. Half of the time, it then misses some events.
func (h *history) stopSurvivor(survivor *machine) past {
	h.grow()
	then := h.now(survivor)
	h.stop(survivor, syscall.SIGKILL)
	if h.oneIn(2) {
		h.changeTrust(1 + h.random.IntN(2))
	}
	return then
}

// loseMajority recovers with peers.json from the loss of all other servers.
func (h *history) loseMajority(survivor *machine) {
	then := h.stopSurvivor(survivor)
	lost := without(h.servers(), survivor)
	h.lose(lost)
	h.goBackTo(then)
	h.startAlone(survivor)
	h.finishRecovery(lost)
}

// stealMajority lets all other servers be stolen, and go on running as a cluster. The operator blocks them, recovers with peers.json and
// evicts them. Then the block ends. No member is down meanwhile, because it would rightly follow the majority.
func (h *history) stealMajority(survivor *machine) {
	then := h.stopSurvivor(survivor)
	for _, m := range without(filter(h.members, isAbsent), survivor) {
		h.start(m)
	}
	h.checkPromises()
	h.goBackTo(then)
	stolen := without(h.servers(), survivor)
	for _, s := range stolen {
		h.steal(s)
	}
	h.cutOff(stolen...)
	h.startAlone(survivor)
	h.finishRecovery(nil)

	for _, m := range h.clients() {
		m.token = tokenNeed{} // it has seen the evictions, so nothing that the thieves do may cost it a token
	}
	rotations := pick(h, []int{0, 1, 10})
	if h.remote != nil { // a rotation would wait for dc2
		rotations = 0
	}
	h.record("the thieves rotate their gossip key %d times", rotations)
	for range rotations {
		h.await("a rotation by the thieves", func() error {
			_, err := h.command(stolen[0], "keyring -rotate")
			return err
		})
	}
	h.reconnect()
	if h.oneIn(2) {
		h.restart(pick(h, h.members))
	}
	h.watch(45 * time.Second) // a member gives silent servers half a minute
	h.checkPromises()
	h.stopThieves(asServer)
}

// copyDisk copies the data directory of a running server, as a snapshot of its volume would.
func (h *history) copyDisk(server *machine) {
	h.record("copy the disk of %s", server.Name)
	harness.Must(h.t, server.Signal(syscall.SIGSTOP))
	h.copyFolder(server.DataDir(), server.DataDir()+".copy")
	harness.Must(h.t, server.Signal(syscall.SIGCONT))
}

func (h *history) restoreDisk(server *machine) {
	h.stop(server, syscall.SIGKILL)
	h.record("give %s its older disk", server.Name)
	h.copyFolder(server.DataDir()+".copy", server.DataDir())
	server.allowGoingBack()
}

// leaveAndReturn restarts a server that leaves the cluster when it stops. That causes statements which change no trust.
func (h *history) leaveAndReturn(server *machine) {
	h.record("%s leaves", server.Name)
	h.operate(server, "leave")
	h.stop(server, syscall.SIGKILL)
	h.start(server)
	h.checkPromises()
}

func hasSameTrust(a, b wire.Statement) bool {
	return a.CAs == b.CAs && a.GossipKey == b.GossipKey && a.Revocations == b.Revocations
}

// olderDisks takes all servers back to earlier copies of their disks.
func (h *history) olderDisks(server *machine) {
	h.startAbsent()
	then, servers := h.now(server), h.servers()
	for _, s := range servers {
		h.copyDisk(s)
	}
	if len(servers) > 2 {
		h.leaveAndReturn(without(servers, server)[0])
	}
	h.changeTrust(1 + h.random.IntN(2))
	if len(servers) > 2 && h.oneIn(2) && h.access == nil { // the older disks know this server as a voter
		h.evict(pick(h, filter(without(servers, server), h.mayEvictServer)))
		h.checkPromises()
	}
	if h.remote != nil {
		h.watch(5 * time.Second) // dc2 may learn only now that a CA was dropped
	}
	var followers []*machine // the clients that need no join token. One that is off may come after the next revocation
	if hasSameTrust(storedStatement(server.DataDir()), then.statement) {
		followers = filter(h.clients(), func(m *machine) bool { return isPresent(m) && m.admittedAt < then.moment && !m.token.possible })
	}
	for _, s := range h.servers() {
		h.restoreDisk(s)
	}
	h.goBackTo(then)
	for _, s := range h.servers() {
		h.start(s)
	}
	for _, m := range followers {
		m.token = tokenNeed{}
		h.await(m.Name+" to follow the older disks", func() error {
			own, theirs := statementNumber(m.DataDir()), statementNumber(server.DataDir())
			if own != 0 && own != theirs { // a client with auto_encrypt has no statement
				return fmt.Errorf("it is at statement %d, and %s at %d", own, server.Name, theirs)
			}
			return nil
		})
	}
	if len(h.servers()) < len(servers) {
		if h.remote != nil && !h.remote.running { // the eviction waits for it
			h.start(h.remote)
		}
		h.finishEvictions()
	}
	h.finishRecovery(nil)
}

// oneOlderDisk takes one server back, while the others have a leader. The cluster forgets nothing.
func (h *history) oneOlderDisk(server *machine) {
	h.grow()
	h.copyDisk(server)
	h.changeTrust(1 + h.random.IntN(2))
	h.restoreDisk(server)
	h.start(server)
}

// restoreIntoNewCluster loses all servers. A new server gets the address of one, the CA's key and a snapshot.
func (h *history) restoreIntoNewCluster(old *machine) {
	h.grow()
	then := h.now(old)
	h.saveSnapshot(old)
	key, err := os.ReadFile(filepath.Join(old.DataDir(), "authority", "ca-key.pem"))
	harness.Must(h.t, err)
	h.changeTrust(h.random.IntN(2))
	if clients := filter(h.clients(), isPresent); len(clients) > 0 && !h.oneIn(3) {
		h.stopOrKill(pick(h, clients))
	}
	lost := h.servers()
	h.lose(lost)
	h.goBackTo(then)
	for _, m := range h.members {
		for stolen := range m.seen.refuses {
			if stolen.promisedAt == 0 { // members follow the new cluster, and the guide says that such a machine is valid again
				delete(m.seen.refuses, stolen)
			}
		}
	}

	server := h.newMember(asServer)
	server.IP = old.IP
	h.record("create a new cluster on %s at the address of %s, with the old CA", server.Name, old.Name)
	harness.Must(h.t, os.MkdirAll(filepath.Join(server.DataDir(), "authority"), 0o700))
	harness.Must(h.t, os.WriteFile(filepath.Join(server.DataDir(), "authority", "ca-key.pem"), key, 0o600))
	if h.ahead != 0 || h.oneIn(4) { // only agents get the wrong clock
		h.restoreThroughAgent(server)
	} else {
		h.restoreWithInit(server)
	}
	h.finishRecovery(lost)
	h.startAbsent()
}

func (h *history) restoreWithInit(server *machine) {
	h.record("init -restore=%s on %s", h.snapshot, server.Name)
	r, err := server.Init("-restore=" + filepath.Join(h.cluster.Dir, h.snapshot))
	if err != nil || r.Code != 0 {
		h.t.Fatalf("init exits with %d (%v): %s", r.Code, err, r.Stderr)
	}
	h.launch(server, nil)
}

// restoreThroughAgent creates an empty cluster that nobody can reach, and restores the snapshot through its API.
func (h *history) restoreThroughAgent(server *machine) {
	h.block([]*machine{server}, slices.Concat(h.members, h.thieves), "")
	h.launch(server, nil, "-authority", "-bootstrap-expect=1")
	h.await("a leader", func() error { return harness.ReachesLeader(server.Agent) })
	h.restoreSnapshot(server)
	h.restart(server)
	h.reconnect()
}

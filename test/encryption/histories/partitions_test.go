package histories

import (
	"errors"
	"slices"
	"syscall"
	"time"

	"lictor/test/harness"
)

// partition cuts off some members, changes the trust of the others, and lets the links return, often in stages. The operator's side
// keeps the quorum.
func (h *history) partition(*machine) {
	h.grow()
	far := []*machine{pick(h, h.clients())}
	if !h.oneIn(4) {
		far = append(far, pick(h, h.servers()))
	}
	if h.remote != nil && h.oneIn(2) {
		far = append(far, h.remote)
	}
	h.cutOff(far...)
	for range 1 + h.random.IntN(2) {
		if !slices.ContainsFunc(h.evicted, func(m *machine) bool { return !isEvicted(m) }) { // other commands wait for an open eviction
			h.oneOf(h.eventsInPartition())
		}
	}
	late, clients := filter(h.servers(), isCutOff), filter(h.clients(), isPresent)
	if len(clients) > 0 && !h.oneIn(3) {
		h.restartOnFarSide(pick(h, clients))
	}
	if len(late) > 0 && !h.oneIn(3) {
		h.returnWithoutLeader(late[0])
	}
	h.reconnect()
	h.awaitHonestMembers()
	h.finishEvictions()
}

func (h *history) eventsInPartition() []event {
	return []event{
		{1, h.serversIf(!h.rotationWouldWait()), h.rotateGossipKey},
		{1, h.serversIf(h.access == nil), h.rotateCA},
		{4, filter(h.clients(), isCutOff), h.revoke},
		{5, filter(h.clients(), isCutOff), h.evictInPartition},
		{1, h.clients(), h.evictInPartition},
		{2, onlyIf(h.access == nil, filter(filter(h.servers(), isCutOff), h.mayEvictServer)), h.evictInPartition},
	}
}

// evictInPartition tries to evict a machine, which stays on its side and goes on running.
func (h *history) evictInPartition(victim *machine) {
	h.stopThieves(victim.role())
	h.steal(victim)
	h.applyPartition()
	h.tryEviction(pick(h, h.presentServers()), victim, h.remoteIsAbsent() || h.oneIn(3))
}

// returnWithoutLeader lets a server that has missed changes return while it cannot get the log. The thieves reach only that server.
func (h *history) returnWithoutLeader(late *machine) {
	servers := h.presentServers()
	h.await(late.Name+" to be down in gossip", func() error {
		if seesAlive(servers[0], late) == nil {
			return errors.New("it is alive")
		}
		return nil
	})
	h.record("take %s out of the voters, as autopilot would", late.Name)
	h.operate(servers[0], "force-leave", late.Name)
	harness.AwaitVoters(h.t, servers[0].Agent, len(servers))
	down := pick(h, servers)
	h.stop(down, syscall.SIGKILL)
	h.await("the leader's lease to end", func() error {
		var leader string
		if err := without(servers, down)[0].GetJSON("/v1/status/leader", &leader); err != nil || leader == "" {
			return err
		}
		return errors.New("the leader is " + leader)
	})
	h.record("the link of %s returns", late.Name)
	h.block(slices.Concat(h.thieves, filter(h.clients(), isCutOff)), servers, "")
	if !h.oneIn(3) { // otherwise it may find the others only with its next attempt to reconnect
		h.restart(late)
	}
	h.watch(10 * time.Second)
	for _, thief := range filter(h.thieves, isRunning) {
		thief.Kill()
		h.record("restart the thief %s", thief.Name)
		h.launch(thief, []string{late.IP})
	}
	h.watch(10 * time.Second)
	h.start(down)
}

// restartOnFarSide restarts a client where it reaches only machines that are behind it.
func (h *history) restartOnFarSide(client *machine) {
	h.stop(client, syscall.SIGKILL)
	h.cutOff(client)
	h.start(client)
	h.watch(10 * time.Second)
}

// evictWithoutGossip forces an eviction while Raft works, but most servers cannot gossip with anybody.
func (h *history) evictWithoutGossip(leader *machine) {
	h.grow()
	h.makeLeader(leader)
	victim := pick(h, h.clients())
	h.stop(victim, syscall.SIGKILL)
	h.stopThieves(asClient)
	thief := h.steal(victim)
	h.record("block the gossip of all followers")
	h.block(without(h.servers(), leader), h.members, gossipOnly)
	h.tryEviction(leader, victim, true)
	h.reconnect()
	h.awaitHonestMembers()
	h.finishEvictions()
	h.startThief(thief)
}

// evictInBothDatacenters forces an eviction in each datacenter while they are apart.
func (h *history) evictInBothDatacenters(server *machine) {
	h.grow()
	farClient := h.newMachine(h.newName(asClient), asClient)
	farClient.Set(harness.Keys{"datacenter": h.remote.Datacenter})
	h.record("admit %s to dc2", farClient.Name)
	h.launchWithToken(farClient, []*machine{h.remote})
	h.await(farClient.Name+" to join", func() error { return seesAlive(h.remote, farClient) })

	h.stopThieves(asClient)
	client := pick(h, h.clients())
	copies := []*machine{h.steal(client), h.steal(farClient)}
	h.cutOff(h.remote, farClient)
	h.tryEviction(server, client, true)
	h.tryEviction(h.remote, farClient, true)
	h.reconnect()
	h.awaitHonestMembers()
	h.finishEvictions()
	for _, thief := range copies {
		h.startThief(thief)
	}
}

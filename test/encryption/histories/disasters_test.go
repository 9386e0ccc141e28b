package histories

import (
	"flag"
	"fmt"
	"testing"
)

var disasterCount = flag.Uint64("disasters", 0, "the number of histories with disasters, which need a network namespace of their own")

// disastersInHistory is small, because most disasters wait for the agents' own timers.
const disastersInHistory = 2

func TestDisasters(t *testing.T) {
	if *disasterCount == 0 {
		t.Skip("make test-disasters runs it")
	}
	needPrivateNetwork(t)
	for n := range *disasterCount {
		seed := *firstSeed + n
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			t.Parallel()
			t.Logf("to repeat: make test-disasters SEED=%d DISASTERS=1", seed)
			h := newHistory(t, seed, nil)
			h.createFirewall()
			h.createAnyCluster()
			for range disastersInHistory {
				h.changeTrust(h.random.IntN(2))
				h.oneOf(h.disasters())
				h.checkPromises()
			}
			h.finish()
		})
	}
}

// createAnyCluster creates a cluster with a second datacenter, one with access control, or one with neither.
func (h *history) createAnyCluster() {
	switch servers := pick(h, []int{1, 3}); h.random.IntN(4) {
	case 0:
		h.createWithSecure(servers)
	case 1:
		h.enableAccessControl()
		h.createWithAuthority(servers)
		h.admitAutomatically(true)
		h.admitAutomatically(false)
	default:
		h.createWithAuthority(servers)
	}
	h.admitClients()
	h.awaitHonestMembers()
}

// disasters returns all kinds of disasters. Each begins and ends without a partition. Clients with a ca_file cannot drop a CA by
// themselves, so a cluster with access control changes its CA only in evictServerWithACLs.
func (h *history) disasters() []event {
	servers, mayChangeCA := h.presentServers(), h.access == nil
	return []event{
		{7, servers, h.partition},
		{1, servers, h.evictWithoutGossip},
		{6, h.serversIf(h.remote != nil), h.evictInBothDatacenters},
		{2, h.clients(), h.evictTwo},
		{2, servers, h.loseMajority},
		{3, h.serversIf(mayChangeCA), h.stealMajority},
		{4, h.serversIf(h.access != nil), h.evictServerWithACLs},
		{2, servers, h.olderDisks},
		{1, servers, h.oneOlderDisk},
		{3, h.serversIf(mayChangeCA && h.remote == nil), h.restoreIntoNewCluster},
	}
}

// changeTrust lets some everyday events happen. They leave the servers as they are.
func (h *history) changeTrust(events int) {
	for range events {
		h.oneOf([]event{
			{3, h.serversIf(!h.rotationWouldWait()), h.rotateGossipKey},
			{2, h.serversIf(h.access == nil), h.rotateCA},
			{3, onlyIf(h.remote == nil, h.clients()), h.evict},
			{1, onlyIf(!h.remoteIsAbsent(), h.clients()), func(m *machine) { h.revoke(m); h.finishEvictions() }},
			{1, h.serversIf(len(h.clients()) < maxClients), func(*machine) { h.admitClient() }},
			{2, filter(h.clients(), isPresent), h.stopOrKill},
		})
		h.checkPromises()
	}
}

// grow starts all members, and admits new ones until there are three servers and two clients.
func (h *history) grow() {
	h.startAbsent()
	for len(h.servers()) < 3 {
		h.admit(asServer)
	}
	h.admitClients()
	h.checkPromises()
}

func (h *history) admitClients() {
	for len(h.clients()) < 2 {
		h.admitClient()
	}
}

func (h *history) admitClient() {
	if h.access != nil {
		h.admitAutomatically(h.oneIn(2) && !h.access.refusesAutoEncrypt)
	} else {
		h.admit(asClient)
	}
}

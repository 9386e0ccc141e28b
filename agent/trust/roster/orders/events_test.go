package orders

import "slices"

// This file names the events. Progress has three priorities, which keeps the search small: prompt, ordinary and patient. A disturbance can
// put a prompt event off (latePublishing), or bring a patient one forward (waitsInVain, surveysOfDatacenters).

// promptEvents returns the events that come before all other progress. Only a disturbance can be faster.
func promptEvents() (events []event) {
	for dc := range dcID(2) {
		events = append(events, byLeader(dc, "publishes", func(w *world, dc dcID) {
			if !w.dcs[dc].publishesLate {
				w.publish(dc)
			}
		})...)
	}
	return events
}

// progressIn returns the events that happen sooner or later.
func progressIn(sc scenario) (events []event) {
	nodes := sc.nodes | sc.later
	for dc := range dcID(2) {
		if nodes&nodesIn[dc] == 0 {
			continue
		}
		events = slices.Concat(events,
			byLeader(dc, "is told to evict the stolen machines", (*world).evictAll),
			byLeader(dc, "takes a step of the eviction", (*world).takeEvictionStep),
			byLeader(dc, "takes a step of the key change", (*world).leadKeyChange),
			byLeader(dc, "is asked again for the result", (*world).reportEvictions),
			byLeader(dc, "publishes after the delay", func(w *world, dc dcID) {
				w.dcs[dc].publishesLate = false
				w.publish(dc)
			}),
		)
	}
	return slices.Concat(events,
		each(nodes&^sc.stolen, "starts", (*world).resume),
		isReconnected(nodes&^sc.longOutages),
		list(event{"the thief shows a lost statement", (*world).thiefShowsStatement}),
		each(nodes&^sc.stolen, "is no longer slow", func(w *world, n node) { w.agents[n].slow = false }),
		each(nodes&^sc.stolen, "tries to catch up", func(w *world, n node) { w.catchUp(n, impatient) }),
		each(nodes&^sc.stolen&allServers, "is elected", func(w *world, n node) {
			if w.dcs[n.dc()].leader == nobody {
				w.elect(n)
			}
		}),
		each(nodes&^sc.stolen&allServers&nodesIn[dc1], "is recovered with peers.json", func(w *world, n node) {
			if w.needsRecovery() {
				w.usePeersJSON(n)
			}
		}),
	)
}

// patientIn returns the events that happen when there is no other progress.
func patientIn(sc scenario) (events []event) {
	for dc := range dcID(2) {
		events = slices.Concat(events,
			byLeader(dc, "ends a change that the other datacenter has ended", (*world).endOrphanedChange),
			byLeader(dc, "is told to run lictor authority trust", (*world).trustAgain),
		)
	}
	nodes := slices.Collect((sc.nodes | sc.later).all)
	return slices.Concat(events, isReconnected(sc.longOutages), surveysOfDatacenters, waitsInVain(nodes...),
		each(setOf(nodes...), "is restarted with a join token", (*world).giveToken))
}

func isReconnected(nodes set[node]) []event {
	return each(nodes, "is reconnected", func(w *world, n node) { w.agents[n].apart = false })
}

func each(nodes set[node], what string, apply func(*world, node)) (events []event) {
	for n := range nodes.all {
		events = append(events, event{n.String() + " " + what, func(w *world) { apply(w, n) }})
	}
	return events
}

// byLeader returns an event that needs a leader.
func byLeader(dc dcID, what string, apply func(*world, dcID)) []event {
	return list(event{"the leader of " + dc.String() + " " + what, func(w *world) {
		if w.dcs[dc].leader != nobody {
			apply(w, dc)
		}
	}})
}

// The disturbances.

func stops(nodes ...node) []event { return each(setOf(nodes...), "stops", (*world).stop) }

func isCutOff(nodes ...node) []event {
	return each(setOf(nodes...), "is cut off", func(w *world, n node) { w.agents[n].apart = w.agents[n].status != absent })
}

func isSlow(nodes ...node) []event {
	return each(setOf(nodes...), "is slow", func(w *world, n node) { w.agents[n].slow = w.agents[n].status == running })
}

func takesOver(nodes ...node) []event {
	return each(setOf(nodes...), "takes over as the leader", (*world).elect)
}

func takesOverWithoutCAKey(n node) []event {
	return each(setOf(n), "takes over as the leader, without the key of the new CA", (*world).electWithoutCAKey)
}

func joins(n node) []event { return each(setOf(n), "joins", (*world).admit) }

func isStolen(nodes ...node) []event { return each(setOf(nodes...), "is stolen", (*world).steal) }

func isForcedOut(nodes ...node) []event {
	return each(setOf(nodes...), "is evicted with -force", func(w *world, n node) { w.evict(n, true) })
}

func isForcedOutWhileApart(nodes ...node) []event {
	return each(setOf(nodes...), "is evicted with -force", func(w *world, n node) {
		if !w.leadersTalk() {
			w.evict(n, true)
		}
	})
}

func getsOlderDisk(nodes ...node) []event {
	return each(setOf(nodes...), "gets an older disk", (*world).restoreDisk)
}

func getsToken(nodes ...node) []event {
	return each(setOf(nodes...), "is restarted with a join token at once", (*world).giveTokenUnasked)
}

// getsPeersJSON leaves out a server whose log is ahead of its keyring: see the package comment.
func getsPeersJSON(nodes ...node) []event {
	return each(setOf(nodes...), "becomes the only server with peers.json", func(w *world, n node) {
		if a := &w.agents[n]; a.status != absent && !a.log.chain.ReplacesGossipKey(keyID(a.keyring.primary)) {
			w.usePeersJSON(n)
		}
	})
}

// waitsInVain is a survey during which no further server comes back.
func waitsInVain(nodes ...node) []event {
	return each(setOf(nodes...), "waits for the silent servers, and decides", func(w *world, n node) { w.catchUp(n, hasWaited) })
}

func trustsThief(n node) []event {
	return slices.Concat(
		each(setOf(n), "renews at the thief", func(w *world, n node) {
			if w.agents[n].status == running {
				w.renewAtThief(n)
			}
		}),
		each(setOf(n), "gets no revocations from the thief", func(w *world, n node) { w.sendRevocations(n, 0) }),
		each(setOf(n), "gets revocations of the honest servers from the thief", func(w *world, n node) {
			w.sendRevocations(n, w.agents[n].revoked|w.honest()&allServers)
		}),
	)
}

func asksStale(n, server node) []event {
	return each(setOf(n), "gets the plan from "+server.String(), func(w *world, n node) { w.askStaleServer(n, server) })
}

func thiefLies() (events []event) {
	for _, l := range lies {
		events = append(events, event{"from now on, the thief " + l.name, func(w *world) { w.thief.lie = l }})
	}
	return events
}

var (
	newCluster = list(event{"all servers are lost, and a snapshot is restored on s4", (*world).restoreIntoNewCluster})
	olderDisks = list(event{"all servers get older disks", (*world).restoreAllDisks})
	// sameTrust stands for a server that leaves and comes back, or gets another address.
	sameTrust = byLeader(dc1, "needs a statement that changes no trust", func(w *world, dc dcID) {
		w.commit(dc, func(l *log) { l.minNumber = l.chain.Number + 1 })
	})
	keyRotation = byLeader(dc1, "rotates the gossip key", (*world).rotateGossipKey)
	caRotation  = slices.Concat(byLeader(dc1, "rotates the CA", (*world).rotateCA), byLeader(dc1, "drops the old CAs", (*world).finishRotation))

	surveysOfDatacenters = slices.Concat(
		byLeader(dc1, "asks the other datacenter", func(w *world, dc dcID) { w.followDatacenter(dc, hasWaited) }),
		byLeader(dc2, "asks the other datacenter", func(w *world, dc dcID) { w.followDatacenter(dc, hasWaited) }),
	)
	latePublishing        = byLeader(dc1, "is late with its statements", func(w *world, dc dcID) { w.dcs[dc].publishesLate = true })
	troubleWithStatements = slices.Concat(
		byLeader(dc1, "publishes with only its own signature", func(w *world, dc dcID) { w.publishWith(dc, setOf(w.dcs[dc].leader)) }),
		byLeader(dc1, "writes a draft, and is interrupted", func(w *world, dc dcID) {
			draft := w.draft(dc)
			w.commit(dc, func(l *log) { l.draft = draft })
		}),
	)
)

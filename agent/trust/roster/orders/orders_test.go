package orders

import (
	"flag"
	"slices"
	"testing"
)

var boundFlag = flag.Int("disturbances", -1, "the bound for all scenarios of TestAllOrders")

// scenario is one small model.
type scenario struct {
	name         string
	nodes        set[node] // the machines at the start
	stolen       set[node] // those of them that are stolen at once
	later        set[node] // machines that a disturbance adds
	longOutages  set[node] // these are reconnected only when nothing else can happen
	lie          *lie      // what the thief answers from the start, or nil
	disturbances []event
	short, long  int // how many disturbances a history may have, with and without -short
}

var (
	stolenClient = scenario{
		name: "a stolen client", nodes: setOf(s1, s2, s3, c1, c2), stolen: setOf(c2), short: 2, long: 3,
		disturbances: slices.Concat(stops(s1, s3, c1), isCutOff(s1, s3, c1), asksStale(c1, s3)),
	}
	forcedEviction = scenario{
		name: "a forced eviction", nodes: setOf(s1, s2, s3, c2), stolen: setOf(c2), short: 2, long: 3,
		disturbances: slices.Concat(isForcedOut(c2), isSlow(s1, s2, s3), stops(s3), takesOver(s3)),
	}
	changingKeys = scenario{
		name: "an eviction during a rotation", nodes: setOf(s1, s2, s3, c2), stolen: setOf(c2), short: 2, long: 3,
		disturbances: slices.Concat(keyRotation, latePublishing, isCutOff(s3), takesOver(s3)),
	}
	stolenServer = scenario{
		name: "a stolen server", nodes: setOf(s1, s2, s3, c1), stolen: setOf(s3), short: 1, long: 2,
		disturbances: slices.Concat(stops(s2, c1), isSlow(s2), takesOver(s2), takesOverWithoutCAKey(s2),
			latePublishing, troubleWithStatements, caRotation, isForcedOut(s3)),
	}
	lyingServer = scenario{
		name: "a stolen server that lies", nodes: setOf(s1, s2, s3, c1), stolen: setOf(s3), short: 1, long: 3,
		disturbances: slices.Concat(thiefLies(), trustsThief(c1), stops(s2, c1), isCutOff(c1), waitsInVain(s1, c1)),
	}
	oneOfTwo = scenario{
		name: "one of two servers is stolen", nodes: setOf(s1, s2, c1), stolen: setOf(s2), short: 2, long: 3,
		disturbances: slices.Concat(thiefLies(), stops(s1, c1), isCutOff(c1), waitsInVain(s1, c1)),
	}
	twoOfThree = scenario{
		name: "two of three servers are stolen", nodes: setOf(s1, s2, s3, c1), stolen: setOf(s2, s3), short: 1, long: 3,
		disturbances: slices.Concat(thiefLies(), trustsThief(c1), stops(s1, c1), isCutOff(c1), waitsInVain(s1, c1)),
	}
	secondTheft = scenario{
		name: "a second theft", nodes: setOf(s1, s2, s3, c1, c2), stolen: setOf(s3), short: 1, long: 2,
		disturbances: slices.Concat(isStolen(s2, c2), stops(c1)),
	}
	olderDisk = scenario{
		name: "an older disk on the only server", nodes: setOf(s1, c1, c2), short: 2, long: 3,
		disturbances: slices.Concat(getsOlderDisk(s1, c1), keyRotation, caRotation, isStolen(c2)),
	}
	rolledBack = scenario{
		name: "older disks on all servers", nodes: setOf(s1, s2, s3, c1), short: 2, long: 4,
		disturbances: slices.Concat(sameTrust, olderDisks, keyRotation, stops(c1)),
	}
	lostEviction = scenario{
		name: "older disks lose an eviction", nodes: setOf(s1, c1, c2), short: 3, long: 4,
		disturbances: slices.Concat(sameTrust, olderDisks, isStolen(c2), stops(c1)),
	}
	replayedLoss = scenario{
		name: "a replay of lost statements", nodes: setOf(s1, c1, c2), lie: replay, short: 3, long: 4,
		disturbances: slices.Concat(sameTrust, olderDisks, keyRotation, getsToken(c1), stops(c2)),
	}
	remoteLoss = scenario{
		name: "two datacenters and older disks", nodes: setOf(s1, c1, r1), short: 2, long: 4,
		disturbances: slices.Concat(sameTrust, olderDisks, surveysOfDatacenters, keyRotation),
	}
	staleRecovery = scenario{
		name: "peers.json, or an older disk, on one server of three", nodes: setOf(s1, s2, s3, c1, c2), stolen: setOf(c2), short: 2, long: 3,
		disturbances: slices.Concat(getsPeersJSON(s3), getsOlderDisk(s3), isCutOff(s3), isSlow(s3)),
	}
	newStart = scenario{
		name: "a restore into a new cluster", nodes: setOf(s1, s2, c1), later: setOf(s4, c2), short: 2, long: 3,
		disturbances: slices.Concat(newCluster, isStolen(s2), stops(c1), joins(c2), keyRotation),
	}
	twoDatacenters = scenario{
		name: "two datacenters and a stolen client", nodes: setOf(s1, c2, r1), stolen: setOf(c2), short: 2, long: 3,
		disturbances: slices.Concat(isCutOff(r1), isForcedOut(c2), isSlow(r1), surveysOfDatacenters, getsOlderDisk(s1)),
	}
	twoThefts = scenario{
		name: "a stolen client in each datacenter", nodes: setOf(s1, c2, r1, r2), stolen: setOf(c2, r2), longOutages: setOf(r1), short: 1, long: 3,
		disturbances: slices.Concat(isCutOff(r1), isForcedOutWhileApart(c2, r2)),
	}
	remoteTheft = scenario{
		name: "two datacenters and a stolen server", nodes: setOf(s1, s2, s3, r1), stolen: setOf(s3), short: 2, long: 3,
		disturbances: slices.Concat(isCutOff(r1), isForcedOut(s3), thiefLies(), surveysOfDatacenters),
	}

	scenarios = list(stolenClient, forcedEviction, changingKeys, stolenServer, lyingServer, oneOfTwo, twoOfThree, secondTheft,
		olderDisk, rolledBack, lostEviction, replayedLoss, remoteLoss, staleRecovery, newStart, twoDatacenters, twoThefts, remoteTheft)
)

func (sc scenario) bound() int {
	switch {
	case *boundFlag >= 0:
		return *boundFlag
	case testing.Short():
		return sc.short
	}
	return sc.long
}

func TestAllOrders(t *testing.T) {
	for _, sc := range scenarios {
		t.Run(sc.name, func(t *testing.T) {
			states, v := explore(sc, 0, sc.bound(), "")
			t.Logf("disturbances: %d, states: %d", sc.bound(), states)
			if v != nil {
				t.Fatal(v)
			}
		})
	}
}

// rules are things that the callers of package roster must do. The model asks world.obeys at the place of each.
type rules uint32

const (
	replaceStolenCA rules = 1 << iota
	closeRoster
	decideOnce
	refuseWhileBehind
	refuseWithoutLeader
	requireSameStatement
	matchRevocations
	trustStatedServers
	stateMajorityKey
	stateKeyBeforeRemoval
	stateRemovalBeforeEnd
	dropRemovedKeys
	nameKeyHolders
	tokenResetsTrust
	recoveryResetsTrust
	jumpAfterRestore
	jumpAfterRollback
	branchAfterRollback
	branchBeforeJoin
	nameDivergedMembers
	awaitRemoteStatement
	reuniteDatacenters
)

// TestEachRuleIsNeeded shows that the search can find faults: it takes out one rule at a time. With -v, it prints a history for each.
func TestEachRuleIsNeeded(t *testing.T) {
	for _, tc := range []struct {
		name    string
		without rules
		in      scenario
		bound   int
		want    breach
	}{
		{"the CA of a stolen server is replaced", replaceStolenCA, stolenServer, 0, thiefHasCA},
		{"the roster is closed meanwhile", closeRoster, stolenServer, 0, thiefHasCA},
		{"a member decides once", decideOnce, twoOfThree, 1, memberGoesBack},
		{"its number does not go down", decideOnce, twoOfThree, 1, numberGoesDown},
		// Either check alone is enough in this scenario.
		{"a late server hands out nothing", refuseWhileBehind | refuseWithoutLeader, stolenClient, 2, thiefHasStatedKey},
		{"a stale server takes no revocation away", requireSameStatement | matchRevocations, stolenClient, 3, memberForgets},
		{"a member takes no answer before it has decided", requireSameStatement, twoOfThree, 0, memberIsUndecided},
		{"the thief cannot revoke the servers in the statement", trustStatedServers, lyingServer, 1, memberStaysOut},
		{"the thief takes no revocation away", matchRevocations, lyingServer, 1, memberForgets},
		{"a majority of the servers states the gossip key", stateMajorityKey, changingKeys, 2, thiefHasStatedKey},
		{"the new key is stated before the old one is removed", stateKeyBeforeRemoval, forcedEviction, 3, memberStaysOut},
		{"the removal is stated before the change ends", stateRemovalBeforeEnd, forcedEviction, 3, neverEnds},
		{"a member drops the removed keys", dropRemovedKeys, stolenClient, 1, memberKeepsKey},
		{"status 0 needs all running servers", nameKeyHolders, forcedEviction, 2, serverHasKeyAtExit},
		{"-force does not leave out most servers", nameKeyHolders | stateKeyBeforeRemoval | stateRemovalBeforeEnd, forcedEviction, 3, serversKeepKey},
		{"status 0 needs all running datacenters", nameKeyHolders, twoDatacenters, 2, otherDCKeepsKey},
		{"a join token resets trust after an older disk", tokenResetsTrust, olderDisk, 2, tokenDoesNotHelp},
		{"a join token resets trust after peers.json", tokenResetsTrust, staleRecovery, 2, tokenDoesNotHelp},
		{"peers.json resets the trust of its server", recoveryResetsTrust, oneOfTwo, 3, neverEnds},
		{"the numbers jump after a restore", jumpAfterRestore, newStart, 1, needlessToken},
		{"the numbers jump after a rollback", jumpAfterRollback, rolledBack, 2, needlessToken},
		{"the servers leave a statement from which they have lost others", branchAfterRollback, replayedLoss, 2, memberIsReplayed},
		{"they do so before a join token resets trust", branchBeforeJoin, replayedLoss, 3, memberIsReplayed},
		{"evict names the members that need a join token", nameDivergedMembers, newStart, 3, promiseIsFalse},
		{"a datacenter follows the statements before it takes part", awaitRemoteStatement, remoteTheft, 3, otherDCTrustsCA},
		{"datacenters with different keys get a new one", reuniteDatacenters, twoThefts, 3, datacentersPart},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if testing.Short() && tc.bound > tc.in.short {
				t.Skipf("make test-long runs it, with %d disturbances", tc.bound)
			}
			states, v := explore(tc.in, tc.without, tc.bound, tc.want)
			if v == nil || v.breach != tc.want {
				t.Fatalf("want %q, got %v", tc.want, v)
			}
			t.Logf("after %d states: %v", states, v)
		})
	}
}

package roster_test

import (
	"flag"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"testing"

	"lictor/agent/identity/roster"
)

// This file searches all orders of events in a cluster of three servers and two clients. A thief has all files of one machine. The
// search checks two promises:
//
//  1. The leader finishes an eviction by itself, and then nothing that the thief has gives access.
//  2. After that, an honest member is back with one attempt, whatever it has missed, and also if the thief answers first.
//
// The decisions are made by package roster and by enroll.Findings.Witnesses. Their callers are modelled: the servers in
// orders_cluster_test.go, and the members and the thief's lies in orders_member_test.go. Each function names the code that it stands for.
//
// The bound limits the disturbances in a history, not its length. Any number of progress events may come between them.
//
// The model leaves out:
//
//   - Raft. All running servers see the same state. The thief is never the leader, and lies only to clients.
//   - What the thief writes before the roster closes, such as a row for a further key.
//   - Clusters in which no majority can sign, and restores into a new cluster. TestFollow has those cases.
//   - Time, renames, new servers, a second theft, other datacenters, hand-made certificates and older releases.

var boundFlag = flag.Int("disturbances", 0, "the bound of TestAllOrders; 0 means the default")

func bound() int {
	switch {
	case *boundFlag > 0:
		return *boundFlag
	case testing.Short():
		return 2
	}
	return 3
}

func TestAllOrders(t *testing.T) {
	for _, stolen := range list(s3, c1) {
		t.Run("thief of "+stolen.String(), func(t *testing.T) {
			if v := explore(t, newWorld(stolen, noRule), bound()); v != nil {
				t.Fatal(v)
			}
		})
	}
}

// rule is something that the callers of package roster must do.
type rule uint8

const (
	noRule rule = iota
	replaceStolenCA
	closeRoster
	closeLateServer
	recordCAFirst
	keepRosterInRestore
	rememberForks
	ignoreLateLeaderKey
	publishKeyInChange
	vouchByStatedCAs
	checkPlanSender
)

// TestEachRuleIsNeeded shows that the search can find faults. With -v, it prints a history for each rule.
func TestEachRuleIsNeeded(t *testing.T) {
	for _, tc := range []struct {
		name    string
		without rule
		stolen  node
		bound   int
		want    breach
	}{
		{"the CA of a stolen server is replaced", replaceStolenCA, s3, 0, thiefHasCA},
		{"the roster is closed meanwhile", closeRoster, s3, 0, thiefHasCA},
		{"it stays closed on a server that is late", closeLateServer, s3, 1, thiefHasCA},
		{"a new CA is recorded before it is active", recordCAFirst, s3, 0, thiefHasCA},
		{"a restore keeps the roster", keepRosterInRestore, c1, 1, thiefIsMember},
		{"a member remembers its forks", rememberForks, s3, 1, memberStaysOut},
		{"a late leader does not publish its gossip key", ignoreLateLeaderKey, c1, 2, thiefHasGossipKey},
		{"a gossip key is published before its change ends", publishKeyInChange, c1, 4, memberStaysOut},
		{"only the CAs of the statement prove a server", vouchByStatedCAs, s3, 1, memberStaysOut},
		{"that also holds in a query for the plan", checkPlanSender, s3, 3, memberStaysOut},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if testing.Short() && tc.bound > bound() {
				t.Skipf("needs %d disturbances", tc.bound)
			}
			v := explore(t, newWorld(tc.stolen, tc.without), tc.bound)
			if v == nil || v.breach != tc.want {
				t.Fatalf("want %q, got %v", tc.want, v)
			}
			t.Log(v)
		})
	}
}

// event changes a world. An event that is not possible leaves the world as it is.
type event struct {
	name  string
	apply func(*world)
}

// eventsFor returns the events that happen sooner or later, and those that may happen.
func eventsFor(honest set[node]) (progress, disturbances []event) {
	progress = []event{
		{"evict", (*world).evict},
		{"the leader begins a step", (*world).beginStep},
		{"the leader ends the step", (*world).endStep},
		{"the change of the gossip key ends", (*world).settleGossipKey},
		{"signatures arrive again", func(w *world) { w.losesSignatures = false }},
	}
	disturbances = []event{
		{"admit c2", func(w *world) { w.admit(c2) }},
		{"rotate the CA", (*world).rotateCA},
		{"finish the rotation of the CA", (*world).finishRotation},
		{"rotate the gossip key", (*world).rotateGossipKey},
		{"restore the first snapshot", (*world).restore},
		{"signatures get lost", func(w *world) { w.losesSignatures = true }},
	}
	for n := range honest.all {
		add := func(events *[]event, what string, apply func(*world)) {
			*events = append(*events, event{n.String() + " " + what, apply})
		}
		add(&progress, "starts", func(w *world) { w.start(n) })
		add(&progress, "catches up", func(w *world) { w.catchUp(n, network{}) })
		add(&disturbances, "stops", func(w *world) { w.stop(n) })
		add(&disturbances, "loses messages", func(w *world) { w.disconnect(n) })
		add(&disturbances, "asks for statements, and its renewal is lost", func(w *world) { w.catchUp(n, network{losesRenewal: true}) })
		if allServers.has(n) {
			add(&disturbances, "becomes the leader", func(w *world) { w.elect(n) })
			add(&disturbances, "becomes the leader, without the new CA's key", func(w *world) { w.electWithoutCAKey(n) })
			continue
		}
		add(&disturbances, "renews at the thief", func(w *world) { w.renewAtThief(n) })
		for _, l := range lies {
			add(&disturbances, "first hears the thief, who "+l.name, func(w *world) { w.catchUp(n, network{lie: l}) })
			add(&disturbances, "only hears the thief, who "+l.name, func(w *world) { w.catchUp(n, network{lie: l, onlyThief: true}) })
			add(&disturbances, "gets the plan from the thief, who "+l.name, func(w *world) { w.queryThief(n, l) })
		}
	}
	return progress, disturbances
}

// breach is a way to break a promise.
type breach string

const (
	evictionIsStuck   breach = "promise 1: the eviction does not end"
	thiefHasCA        breach = "promise 1: the thief has the key of a CA in use"
	thiefIsMember     breach = "promise 1: the thief can renew his certificate"
	thiefHasGossipKey breach = "promise 1: the thief has the gossip key"
	memberStaysOut    breach = "promise 2: a member does not come back"
)

// check returns how w breaks a promise, or "". isFinal means that no progress event changes w.
func (w world) check(isFinal bool) (_ breach, detail string) {
	ranOutOfSecrets := w.lastCA+1 == thiefCA || w.lastKey+1 == thiefKey
	switch {
	case ranOutOfSecrets, isFinal && !w.evicted:
		return evictionIsStuck, ""
	case !w.evicted:
		return "", ""
	case w.loot.caKeys&w.cas != 0:
		return thiefHasCA, ""
	case w.mayRenew(w.stolen, w.leader):
		return thiefIsMember, ""
	}
	for key := range w.loot.gossipKeys.all {
		if key == w.gossipKey || keyID(key) == w.chain.newest.GossipKey {
			return thiefHasGossipKey, ""
		}
	}
	return w.checkComeback()
}

// checkComeback ends all outages, and gives each member one attempt against each lie. The servers come first.
func (w world) checkComeback() (_ breach, detail string) {
	w.losesSignatures = false
	for n := range w.honest().all {
		w.start(n)
	}
	w.react()
	for n := range w.honest().all {
		if w.members[n].status == outside {
			continue
		}
		if !allServers.has(n) {
			for _, l := range lies {
				trial := w
				if trial.catchUp(n, network{lie: l}); !trial.isBack(n) {
					return memberStaysOut, fmt.Sprintf("%s first hears the thief, who %s", n, l.name)
				}
			}
		}
		if w.catchUp(n, network{}); !w.isBack(n) {
			return memberStaysOut, fmt.Sprintf("%s tries to catch up", n)
		}
	}
	return "", ""
}

// visit is a state, and the way by which the search has first reached it.
type visit struct {
	world
	from *visit
	by   *event
}

type violation struct {
	breach breach
	detail string
	at     *visit
}

var stepNames = list("Idle", "Revoke", "MakeCA", "DropOldCAs", "CloseOldCAs", "MakeGossipKey", "AwaitGossipKey", "Finish")

func (v *violation) String() string {
	lines := list(v.detail)
	for at := v.at; at.from != nil; at = at.from {
		line := at.by.name
		if at.from.step.kind == roster.Idle && at.step.kind != roster.Idle {
			line += ": " + stepNames[at.step.kind]
		}
		lines = append(lines, line)
	}
	slices.Reverse(lines)
	return strings.TrimSpace(string(v.breach) + "\n  " + strings.Join(lines, "\n  "))
}

// explore searches breadth first: all states without a disturbance, then those with one, and so on. It returns a violation with the
// fewest disturbances, or nil. It knows a state by a hash of 64 bits: among ten million states, one run in 300,000 has a collision.
func explore(t *testing.T, start world, bound int) *violation {
	progress, disturbances := eventsFor(start.honest())
	seed, transitions := maphash.MakeSeed(), 0
	seen, queue := map[uint64]bool{maphash.Comparable(seed, start): true}, list(&visit{world: start})
	expand := func(from *visit, events []event) (hasSuccessor bool) {
		var w world
		for i := range events {
			w = from.world
			if events[i].apply(&w); w == from.world {
				continue
			}
			w.react()
			transitions++
			hasSuccessor = hasSuccessor || w != from.world
			if hash := maphash.Comparable(seed, w); !seen[hash] {
				seen[hash], queue = true, append(queue, &visit{w, from, &events[i]})
			}
		}
		return hasSuccessor
	}
	for level := 0; ; level++ {
		for i := 0; i < len(queue); i++ {
			at := queue[i]
			if breach, detail := at.check(!expand(at, progress)); breach != "" {
				t.Logf("disturbances: %d, found after %d states", level, len(seen))
				return &violation{breach, detail, at}
			}
		}
		t.Logf("disturbances: %d, states: %d, transitions: %d", level, len(seen), transitions)
		if level == bound {
			return nil
		}
		lastLevel := queue
		queue = nil
		for _, at := range lastLevel {
			expand(at, disturbances)
		}
	}
}

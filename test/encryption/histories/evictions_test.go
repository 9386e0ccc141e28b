package histories

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"lictor/test/harness"
)

// evict evicts a member by one of its names, and starts a thief with the files that the member had before. If the member runs, it
// goes on running, as a second thief.
func (h *history) evict(victim *machine) {
	if h.remote != nil && h.oneIn(2) {
		h.stopOrKill(h.remote)
	}
	h.stopThieves(victim.role())
	awaited := h.awaitedBy(victim)
	thief := h.steal(victim)
	server, name := pick(h, h.presentServers()), pick(h, append([]string{victim.Name}, victim.formerNames...))
	h.record("evict %s by the name %s on %s (running: %v)", victim.Name, name, server.Name, victim.running)
	switch {
	case len(awaited) > 0:
		h.evictWithout(awaited, server, victim, name)
	case h.oneIn(3):
		h.interruptEviction(server, name)
		fallthrough
	default:
		h.operate(server, "evict -yes", name)
	}
	h.promise(victim)
	h.startThief(thief)
}

// awaitedBy returns the stopped members without which the eviction of a victim may remain incomplete. dc2 trusts a stolen CA while
// it is off. The statement that removes a server needs the signatures of a majority of all servers, and the victim signs nothing.
// A server that is off may be able to form a quorum with a stolen one.
func (h *history) awaitedBy(victim *machine) (awaited []*machine) {
	if victim.Server || !h.mayBeAbsent(victim) {
		awaited = filter(h.servers(), isAbsent)
	}
	if h.remoteIsAbsent() {
		awaited = append(awaited, h.remote)
	}
	return awaited
}

// evictWithout evicts a member while the awaited members are off. If the command says that something remains, it must succeed once
// they are back. In both cases they are off afterwards, so that later events do not depend on the result.
func (h *history) evictWithout(awaited []*machine, server, victim *machine, name string) {
	words := "evict -yes"
	if h.remoteIsAbsent() {
		h.record("  with -force, because dc2 is off")
		words += " -force"
	}
	_, err := h.try(server, words, name)
	if err == nil {
		return
	}
	h.record("  is not complete: %v", err)
	for _, m := range awaited {
		h.start(m)
	}
	h.repeatUntilDone(server, "evict -yes", name)
	h.promise(victim)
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
	run := func() {
		_, err := h.command(leader, "evict -yes", name)
		result <- err
	}
	began := time.Now()
	go run()
	h.await("the eviction to begin", func() error {
		hasEnded := len(result) > 0 // before the look at the secrets, because the command may change them and end meanwhile
		if h.secretsOf(leader) != before {
			return nil
		}
		if hasEnded {
			harness.FailSince(h.t, began, fmt.Errorf("evict has ended with the error %v, want a new CA or gossip key first", <-result))
			began = time.Now()
			go run()
		}
		return errors.New("the CA and the gossip keys are unchanged")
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
	server := pick(h, h.presentServers())
	h.record("evict %s again on %s", victim.Name, server.Name)
	before := h.secretsOf(server)
	h.operate(server, "evict -yes", victim.Name)
	if after := h.secretsOf(server); after != before {
		h.t.Fatalf("the repeated eviction has replaced a secret: %+v, before %+v", after, before)
	}
}

// tryEviction runs evict once, at a time when it may remain incomplete. It reports whether the exit status was 0.
func (h *history) tryEviction(server, victim *machine, force bool) bool {
	words := "evict -yes"
	if force {
		words += " -force"
	}
	h.record("%s %s on %s", words, victim.Name, server.Name)
	if _, err := h.try(server, words, victim.Name); err != nil {
		h.record("  is not complete: %v", err)
		return false
	}
	h.promise(victim)
	return true
}

// evictedWithoutRecord matches the output of a finished eviction whose only way in is a certificate with another name.
var evictedWithoutRecord = regexp.MustCompile(`(\S+) can still get in if it has one of these:\n  A certificate with another name.*\n` +
	`All .* use only the new gossip key .*\n\S+ is no longer in the member list or the catalog\.\n`)

// onlyLacksRecordOfVictim reports whether an eviction is complete, except that the servers have no record of the victim.
func (h *history) onlyLacksRecordOfVictim(output string) bool {
	match := evictedWithoutRecord.FindStringSubmatch(output)
	return match != nil && slices.ContainsFunc(h.evicted, func(m *machine) bool { return m.Name == match[1] && m.isUnrecorded() })
}

// isUnrecorded reports whether nothing on the servers binds a client to its name. They lose its row and its join token, or the ACL token of
// a client with auto_encrypt, if they go back to a time before its admission. A new join token makes a new record.
func (m *machine) isUnrecorded() bool {
	return m.isForgotten && !strings.Contains(m.Log().Since(m.forgottenMark), "==> Joined datacenter")
}

// finishEvictions repeats each eviction that has not exited with 0, or that a recovery has undone. An older disk may not know the machine.
// The command must say so, and promises nothing.
func (h *history) finishEvictions() {
	for _, victim := range filter(h.evicted, func(m *machine) bool { return m.theft.promisedAt == 0 }) {
		server := pick(h, h.presentServers())
		if victim.Datacenter != server.Datacenter {
			server = h.remote
		}
		h.record("finish the eviction of %s on %s", victim.Name, server.Name)
		isUnknown := false
		h.awaitWithAdvice("the eviction of "+victim.Name, func() error {
			output, err := h.try(server, "evict -yes", victim.Name)
			if isUnknown = victim.theft.undone && strings.Contains(output, "has no record of "+victim.Name); isUnknown {
				return nil
			}
			return err
		})
		if isUnknown {
			h.record("  the cluster does not know it")
			h.forgetTheft(victim)
		} else {
			h.promise(victim)
		}
	}
}

// evictTwo steals a second machine, and evicts both at the same time. Both go on running.
func (h *history) evictTwo(client *machine) {
	h.startAbsent()
	secondRole := asClient
	if h.oneIn(2) && h.access == nil {
		secondRole = asServer
	}
	second := h.admit(secondRole)
	h.checkPromises()
	h.stopThieves(asClient)
	h.stopThieves(asServer)
	copies := []*machine{h.steal(client), h.steal(second)}
	h.record("evict %s and %s at the same time", client.Name, second.Name)
	var commands sync.WaitGroup
	victims, errs := []*machine{client, second}, make([]error, 2)
	for i, victim := range victims {
		server := pick(h, h.presentServers())
		commands.Go(func() { _, errs[i] = h.command(server, "evict -yes", victim.Name) })
	}
	commands.Wait()
	for i, victim := range victims {
		if errs[i] == nil {
			h.promise(victim)
		}
	}
	h.finishEvictions()
	for _, thief := range copies {
		h.startThief(thief)
	}
}

// revoke revokes the certificates of a stolen client. It keeps its gossip key until finishEvictions.
func (h *history) revoke(victim *machine) {
	h.stop(victim, syscall.SIGKILL)
	h.steal(victim)
	server := pick(h, h.presentServers())
	h.record("revoke %s on %s", victim.Name, server.Name)
	h.operate(server, "authority revoke", victim.Name)
	h.awaitRefusals(victim.theft)
}

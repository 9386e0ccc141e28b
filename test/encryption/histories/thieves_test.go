package histories

import (
	"crypto/tls"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"lictor/test/harness"
)

// theft is what a stolen machine and its copy have in common.
type theft struct {
	name        string
	certificate *tls.Certificate // nil if the machine had none on its disk
	promisedAt  int              // history.moment when evict exited with 0; until then, it is 0 and the thief may have access
	undone      bool             // a recovery has undone an eviction of the machine
}

// steal takes a victim from the honest members. It returns a machine with the victim's name, settings and a copy of its files. That
// machine also has the victim's address, if that is free.
func (h *history) steal(victim *machine) *machine {
	thief := h.newMachine("copy-of-"+victim.Name, victim.role())
	thief.Set(harness.Keys{"node_name": victim.Name, "datacenter": victim.Datacenter})
	if !victim.running {
		thief.IP = victim.IP
	}
	h.copyFolder(victim.DataDir(), thief.DataDir())
	h.copyFolder(filepath.Join(victim.Dir, "consul.d"), filepath.Join(thief.Dir, "consul.d"))
	victim.theft = &theft{name: victim.Name}
	thief.theft, thief.cutOff = victim.theft, victim.cutOff
	file := filepath.Join(thief.DataDir(), "authority", "member.pem")
	if certificate, err := tls.LoadX509KeyPair(file, file); err == nil {
		victim.theft.certificate = &certificate
	}
	h.members, h.evicted, h.thieves = without(h.members, victim), append(h.evicted, victim), append(h.thieves, victim, thief)
	return thief
}

// joinOutcome matches the log line with the result of an attempt to join, or to renew a certificate before that.
var joinOutcome = regexp.MustCompile(`joined|join failed|The request to the server at \S+ failed|no server has issued`)

// startThief starts a thief with the addresses of its honest servers. It waits until the thief has tried to join, or has exited.
func (h *history) startThief(thief *machine) {
	h.record("start the thief %s at %s", thief.Name, thief.IP)
	var flags []string
	if thief.Server && h.remote != nil {
		flags = append(flags, "-retry-join-wan="+h.remote.IP)
	}
	mark := thief.Log().Mark()
	join := h.servers()
	if thief.Datacenter != "dc1" {
		join = []*machine{h.remote}
	}
	h.launch(thief, addresses(join), flags...)
	h.await(thief.Name+" to try to join", func() error {
		if !thief.Exited() && !joinOutcome.MatchString(thief.Log().Since(mark)) {
			return errors.New("its log has no result")
		}
		return nil
	})
}

// stopThieves kills the thieves of one role. Different stolen servers could have a quorum, so only stealMajority runs them together.
func (h *history) stopThieves(r role) {
	for _, thief := range h.thieves {
		if thief.role() == r {
			thief.Kill()
			thief.running = false
		}
	}
}

// checkThieves checks the first promise: no thief reads fresh data, or has a gossip key that an honest server accepts.
func (h *history) checkThieves() {
	h.writeFresh()
	for _, thief := range filter(h.thieves, isEvicted) {
		if thief.running && h.thiefReads(thief) {
			h.t.Fatalf("the thief %s reads a fresh key", thief.Name)
		}
	}
	h.checkGossipKeys()
}

func isEvicted(thief *machine) bool { return thief.theft.promisedAt > 0 }

// checkGossipKeys is the part of checkThieves that needs no leader.
func (h *history) checkGossipKeys() {
	for _, thief := range filter(h.thieves, isEvicted) {
		if file := h.fileWithGossipKey(thief); file != "" {
			h.t.Fatalf("the thief %s has a gossip key of the cluster in %s", thief.Name, file)
		}
	}
}

func (h *history) thiefReads(thief *machine) bool {
	return slices.ContainsFunc(h.datacenters(), func(s *machine) bool { return h.readFresh(thief, s.Datacenter, thiefReadTimeout) == nil })
}

// fileWithGossipKey returns a file of the thief that has a gossip key of a present server, or of dc2 while that runs. It returns "" if
// there is none.
func (h *history) fileWithGossipKey(thief *machine) (found string) {
	var keys []string
	for _, server := range filter(h.members, func(m *machine) bool { return m.Server && isPresent(m) || m == h.remote && m.running }) {
		keys = append(keys, h.gossipKeys(server)...)
	}
	harness.WalkLive(h.t, thief.DataDir(), func(path string, d fs.DirEntry) error {
		if d.IsDir() && d.Name() == "raft" {
			return fs.SkipDir // it is large, and package agent/trust checks that it has no secrets
		}
		if !d.Type().IsRegular() {
			return nil
		}
		content, err := os.ReadFile(path)
		if slices.ContainsFunc(keys, func(key string) bool { return strings.Contains(string(content), key) }) {
			found = path
		}
		return err
	})
	return found
}

// promise notes that evict has exited with 0 for a victim. The promise holds from this moment on.
func (h *history) promise(victim *machine) {
	victim.theft.promisedAt = h.nextMoment()
	h.checkThieves()
	if victim.Datacenter == "dc1" { // other datacenters do not learn of revocations
		h.awaitRefusals(victim.theft)
	}
}

// forgetTheft removes a stolen machine and its copy from the history.
func (h *history) forgetTheft(victim *machine) {
	for _, thief := range filter(h.thieves, func(m *machine) bool { return m.theft == victim.theft }) {
		thief.Kill()
		h.thieves = without(h.thieves, thief)
	}
	h.evicted = without(h.evicted, victim)
}

package histories

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"lictor/test/harness"
)

func (h *history) checkPromises() {
	h.awaitHonestMembers()
	h.checkThieves()
}

// datacenters returns a running server of each datacenter that is on.
func (h *history) datacenters() []*machine {
	servers := h.runningServers()[:1]
	if h.remote != nil && h.remote.running {
		servers = append(servers, h.remote)
	}
	return servers
}

// writeFresh gives the key "fresh" a value that it has never had, in each datacenter that is on.
func (h *history) writeFresh() {
	h.fresh++
	for _, server := range h.datacenters() {
		h.await("a write on "+server.Name, func() error {
			_, err := server.Do("PUT", "/v1/kv/fresh", fmt.Append(nil, h.fresh))
			return err
		})
	}
}

// readFresh returns an error unless a machine reads the last value of writeFresh. The read is stale, so a server answers from its
// own data, and shows whether it gets the Raft log.
func (h *history) readFresh(m *machine, dc string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(h.t.Context(), timeout)
	defer cancel()
	value, _, err := m.Request(ctx, "GET", "/v1/kv/fresh?raw&stale&dc="+dc, nil)
	if err == nil && string(value) != fmt.Sprint(h.fresh) {
		return fmt.Errorf("it reads %q, want %d", value, h.fresh)
	}
	return err
}

const (
	honestReadTimeout = 10 * time.Second
	// thiefReadTimeout ends a read that an agent holds while it looks for a server. The thief tries again after each event.
	thiefReadTimeout = 300 * time.Millisecond
)

// awaitHonestMembers checks the second promise: each running member reads fresh data, and is alive in gossip. Each server has a vote.
func (h *history) awaitHonestMembers() {
	h.writeFresh()
	for _, m := range filter(h.members, isRunning) {
		for _, server := range h.datacenters() {
			dc := server.Datacenter
			h.await(m.Name+" to read a fresh key of "+dc, func() error { return h.readFresh(m, dc, honestReadTimeout) })
		}
		for _, server := range h.runningServers() {
			h.await(m.Name+" to be alive in gossip", func() error { return errors.Join(seesAlive(server, m), seesAlive(m, server)) })
		}
	}
	h.await("exactly the honest servers to have a vote", h.checkVoters)
}

// seesAlive returns an error unless a machine sees another alive, at its present address.
func seesAlive(observer, m *machine) error {
	const alive = 1
	name, wan := m.Name, observer.Datacenter != m.Datacenter
	if wan {
		name += "." + m.Datacenter
	}
	list, err := observer.MemberList(wan)
	i := slices.IndexFunc(list, func(seen harness.Member) bool { return seen.Name == name })
	switch {
	case err != nil:
		return err
	case i < 0:
		return fmt.Errorf("%s does not know %s", observer.Name, name)
	case list[i].Status != alive || list[i].Addr != m.IP:
		return fmt.Errorf("%s sees %s at %s with the status %d", observer.Name, name, list[i].Addr, list[i].Status)
	}
	return nil
}

func (h *history) checkVoters() error {
	type peer struct {
		Address string
		Voter   bool
	}
	var raft struct{ Servers []peer }
	if err := h.runningServers()[0].GetJSON("/v1/operator/raft/configuration", &raft); err != nil {
		return err
	}
	lacksVote := func(s *machine) bool { return !slices.Contains(raft.Servers, peer{s.Addr(harness.RPCPort), true}) }
	if len(raft.Servers) != len(h.servers()) || slices.ContainsFunc(h.servers(), lacksVote) {
		return fmt.Errorf("the peers are %v, want %v", raft.Servers, addresses(h.servers()))
	}
	return nil
}

// steal returns a machine with the name of the victim and a copy of its files. It also has the victim's address, if that is free.
func (h *history) steal(victim *machine) *machine {
	thief := h.newMachine("copy-of-"+victim.Name, victim.Server)
	thief.Set(harness.Keys{"node_name": victim.Name})
	if !victim.running {
		thief.IP = victim.IP
	}
	h.copyFolder(victim.DataDir(), thief.DataDir())
	return thief
}

// joinOutcome matches the log line with the result of an attempt to join, or to renew a certificate before that.
var joinOutcome = regexp.MustCompile(`joined|join failed|Asking the server at \S+ failed`)

// startThief starts a thief with the addresses of all honest servers. It waits until the thief has tried to join, or has exited.
func (h *history) startThief(thief *machine) {
	h.record("start the thief %s at %s", thief.Name, thief.IP)
	var flags []string
	if thief.Server && h.remote != nil {
		flags = append(flags, "-retry-join-wan="+h.remote.IP)
	}
	mark := thief.Log().Mark()
	h.launch(thief, addresses(h.servers()), flags...)
	h.await(thief.Name+" to try to join", func() error {
		if !thief.Exited() && !joinOutcome.MatchString(thief.Log().Since(mark)) {
			return errors.New("its log has no result")
		}
		return nil
	})
}

// stopThieves kills the thieves of one role. Two different stolen servers never run together, because they could have a quorum.
func (h *history) stopThieves(server bool) {
	for _, thief := range h.thieves {
		if thief.Server == server {
			thief.Kill()
			thief.running = false
		}
	}
}

// checkThieves checks the first promise: no thief reads fresh data, or has a gossip key that an honest server accepts.
func (h *history) checkThieves() {
	h.writeFresh()
	for _, thief := range h.thieves {
		if thief.running && h.thiefReads(thief) {
			h.t.Fatalf("the thief %s reads a fresh key", thief.Name)
		}
		if file := h.fileWithGossipKey(thief); file != "" {
			h.t.Fatalf("the thief %s has a gossip key of the cluster in %s", thief.Name, file)
		}
	}
}

func (h *history) thiefReads(thief *machine) bool {
	return slices.ContainsFunc(h.datacenters(), func(s *machine) bool { return h.readFresh(thief, s.Datacenter, thiefReadTimeout) == nil })
}

// fileWithGossipKey returns a file of the thief that has a gossip key of a running server of dc1, or "".
func (h *history) fileWithGossipKey(thief *machine) (found string) {
	var keys []string
	for _, server := range h.runningServers() {
		keys = append(keys, h.gossipKeys(server)...)
	}
	harness.WalkLive(h.t, thief.DataDir(), func(path string, d fs.DirEntry) error {
		if d.IsDir() && d.Name() == "raft" {
			return fs.SkipDir // it is large, and package identity checks that it has no secrets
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

// gossipKeys returns the keys of a machine's LAN pool.
func (h *history) gossipKeys(m *machine) (keys []string) {
	text, err := m.Keyring("local")
	harness.Must(h.t, err)
	harness.Must(h.t, json.Unmarshal([]byte(text), &keys))
	return keys
}

// secrets identifies the signing CA and the gossip keys.
type secrets struct{ ca, gossipKeys string }

func (h *history) secretsOf(server *machine) secrets {
	var roots struct{ ActiveRootID string }
	h.await("the CAs", func() error { return server.GetJSON("/v1/connect/ca/roots", &roots) })
	return secrets{roots.ActiveRootID, strings.Join(h.gossipKeys(server), " ")}
}

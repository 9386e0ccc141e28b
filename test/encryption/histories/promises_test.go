package histories

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/test/harness"
)

func (h *history) checkPromises() {
	h.awaitHonestMembers()
	h.checkThieves()
	h.checkRefusals()
}

// datacenters returns a running server of each datacenter that is on.
func (h *history) datacenters() []*machine {
	servers := h.presentServers()[:1]
	if h.remote != nil && isPresent(h.remote) {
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
	honestReadTimeout = 3 * time.Second
	// thiefReadTimeout ends a read that an agent holds while it looks for a server. The thief tries again after each event.
	thiefReadTimeout = 300 * time.Millisecond
)

// awaitHonestMembers checks the third promise: each present member is back, and each server has a vote.
func (h *history) awaitHonestMembers() {
	h.awaitPresentMembers()
	h.await("exactly the honest servers to have a vote", h.checkVoters)
}

// awaitPresentMembers waits until each present member reads fresh data, and is alive in gossip.
func (h *history) awaitPresentMembers() {
	h.writeFresh()
	for _, m := range filter(h.members, isPresent) {
		for _, server := range h.datacenters() {
			dc := server.Datacenter
			h.awaitWithAdvice(m.Name+" to read a fresh key of "+dc, func() error { return h.readFresh(m, dc, honestReadTimeout) })
		}
		for _, server := range h.presentServers() {
			h.awaitWithAdvice(m.Name+" to be alive in gossip", func() error { return errors.Join(seesAlive(server, m), seesAlive(m, server)) })
		}
		m.seen.mayGoBack = false
	}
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
	if err := h.presentServers()[0].GetJSON("/v1/operator/raft/configuration", &raft); err != nil {
		return err
	}
	lacksVote := func(s *machine) bool { return !slices.Contains(raft.Servers, peer{s.Addr(harness.RPCPort), true}) }
	if len(raft.Servers) != len(h.servers()) || slices.ContainsFunc(h.servers(), lacksVote) {
		return fmt.Errorf("the peers are %v, want %v", raft.Servers, addresses(h.servers()))
	}
	return nil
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

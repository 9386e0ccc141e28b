package evict

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/state"
	"lictor/agent/trust/roster"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file is only for machines without a row in the roster: those with hand-made certificates, and those that have not run since a build
// without a roster. The cluster knows them by their names alone.

// showsTracesOfServer reports whether a node without a row is or was a server, as far as this datacenter can tell.
func (e *Evictor) showsTracesOfServer(node string) bool {
	s := e.cfg.State()
	if r := s.Revocation(node); r != nil && r.Server {
		return true
	}
	if _, plan := s.SecurePlan(nil); plan != nil && roster.HasName(plan.Servers, node) {
		return true
	}
	if m := members.Named(e.cfg.Plan.Members(), node); m != nil && m.Tags["role"] == members.RoleServer {
		return true
	}
	return e.isLost(node) || slices.ContainsFunc(e.tokensUsedBy(node), func(t *wire.JoinToken) bool { return t.Server })
}

// tokensUsedBy returns the join tokens with which an agent has got a certificate for this name.
func (e *Evictor) tokensUsedBy(node string) []*wire.JoinToken {
	_, tokens := e.cfg.State().JoinTokens(nil)
	return slices.DeleteFunc(tokens, func(t *wire.JoinToken) bool {
		return !slices.ContainsFunc(t.UsedBy, func(u wire.JoinTokenUse) bool { return wire.SameName(u.Node, node) })
	})
}

// isDisguisedServer reports whether the member m, which may be nil, is the Raft server s, although no member announces itself as
// that server. This happens if m claims to be a client, or announces another ID.
func isDisguisedServer(m *serf.Member, s *wire.RaftServer) bool {
	if m == nil || s.Node != wire.UnknownServer {
		return false
	}
	return s.ID == m.Tags["id"] || hasHost(m, s.Address)
}

// enlistWait is how long an eviction waits for agents that have just started to get their rows.
const enlistWait = 10 * time.Second

// awaitRows waits until all live agents that depend on the cluster's CAs have rows. An agent without a row gets no certificate from a CA that
// replaces a stolen one. It also waits for servers that are down, because a new CA would invalidate the join token with which one is about to
// rejoin. With force, it waits only for servers that have not reported their keys yet.
func (e *Evictor) awaitRows(ctx context.Context, force bool) error {
	ctx, cancel := context.WithTimeout(ctx, enlistWait)
	defer cancel()
	servers, err := e.cfg.RaftServers(ctx)
	if err != nil {
		return err
	}
	var missing []string
	var advice string
	done := e.cfg.Plan.Await(ctx, time.Second, func(state.WatchSet) int {
		missing, advice, err = e.agentsWithoutRows(context.WithoutCancel(ctx), servers, force)
		return len(missing)
	})
	if !done {
		return fmt.Errorf("these agents would get no certificate from a new CA: %s. %s", plural.ShortList(missing), advice)
	}
	if err == nil {
		e.awaited.Clear()
	}
	return err
}

// agentsWithoutRows is one pass of awaitRows. It returns the agents to wait for, each with the reason, and what the operator can do.
func (e *Evictor) agentsWithoutRows(ctx context.Context, servers []*wire.RaftServer, force bool) (missing []string, advice string, _ error) {
	cas, evicted := e.cfg.Certificates.CAs(), e.cfg.State().EvictedNames()
	hasRow := e.cfg.Certificates.NamesWithRows()
	lacksRow := func(r *wire.EncryptionRow) bool {
		usesRow := hasRow[wire.Fold(r.Node)] && (r.CertIssued || r.TagMayLag) // an adopted agent may keep a hand-made certificate
		return !usesRow && !r.IsAway() && !roster.HasName(evicted, r.Node)
	}
	agents, err := e.cfg.Agents.AskOnly(ctx, lacksRow)
	if err != nil {
		return nil, "", err
	}
	advice, canSpareServer := adviseForce, hasServerToSpare(servers, agents)
	for i := range agents {
		a := &agents[i]
		isInRaft := slices.ContainsFunc(servers, func(s *wire.RaftServer) bool { return s.ID == a.ID })
		var why string
		switch {
		case !lacksRow(a):
		case a.CertIssued && isInRaft:
			why = "this server must report its key first, even with -force"
		case force:
		case isInRaft && !canSpareServer && (e.cannotFollow(a.Node) || slices.Contains(cas, a.CA)):
			why, advice = "this server must rejoin, but not yet", adviseSpareServer
		case e.cannotFollow(a.Node):
			why = "it cannot follow the servers: rejoin it with a join token"
		case a.CertIssued: // it has just started, or is not back yet after a restore
			why = "it has not reported its key yet"
		case a.CA == "":
			why = "it does not report which CA it needs"
		case slices.Contains(cas, a.CA):
			why = "its certificate was created manually: rejoin it with a join token"
		}
		if why != "" {
			missing = append(missing, a.Node+" ("+why+")")
		}
		e.noteAwaited(a, why != "")
	}
	if force {
		return missing, advice, nil
	}
	isEvicted := func(node string) bool { return roster.HasName(evicted, node) || e.wasEvictedSinceJoin(node) }
	isSettled := func(node string) bool { return hasRow[wire.Fold(node)] || isEvicted(node) }
	for _, node := range e.downServers(servers, isSettled) {
		missing = append(missing, node+" (this server is down: start it, or remove it with lictor force-leave)")
	}
	if len(missing) == 0 { // so no awaited agent is running
		for _, node := range slices.DeleteFunc(e.awaitedNames(), isEvicted) {
			missing = append(missing, node+" (it is down: start it, with a join token if it needs one, or evict it too)")
		}
	}
	return missing, advice, nil
}

// downServers returns the names of the failed servers that the cluster expects back: those in Raft, and those that it counts as lost. Gossip
// keeps the former names of a server for days, so it leaves out a server if isSettled is true for any name with the same node ID.
func (e *Evictor) downServers(inRaft []*wire.RaftServer, isSettled func(node string) bool) (nodes []string) {
	isExpected := map[string]bool{} // by node ID
	for _, s := range inRaft {
		isExpected[s.ID] = true
	}
	for _, s := range e.cfg.State().Lost().Servers {
		isExpected[s.ID] = true
	}
	servers := slices.DeleteFunc(e.cfg.Plan.Members(), func(m serf.Member) bool { return m.Tags["role"] != members.RoleServer })
	for _, m := range servers {
		if m.Status == serf.StatusAlive || isSettled(m.Name) {
			delete(isExpected, m.Tags["id"])
		}
	}
	for _, m := range servers {
		if m.Status == serf.StatusFailed && isExpected[m.Tags["id"]] {
			nodes = append(nodes, m.Name)
		}
	}
	slices.Sort(nodes)
	return nodes
}

const (
	adviseForce = "Restart servers one at a time. If you can do without these agents, run it with -force"
	// adviseSpareServer does not offer -force, which would cut off a server that the quorum needs.
	adviseSpareServer = "A server can rejoin with a join token only while the others have a leader, and the cluster has no server to spare. " +
		"First add servers (lictor join-token create -server), until this command tells you to rejoin"
)

// hasServerToSpare reports whether the voters keep their quorum if another one stops.
func hasServerToSpare(servers []*wire.RaftServer, agents []wire.EncryptionRow) bool {
	voters, alive := 0, 0
	for _, s := range servers {
		if !s.Voter {
			continue
		}
		voters++
		if slices.ContainsFunc(agents, func(a wire.EncryptionRow) bool { return a.ID == s.ID && !a.IsAway() }) {
			alive++
		}
	}
	return alive-1 > voters/2
}

// noteAwaited remembers an agent that the eviction waits for. The operator will now upgrade or rejoin it, which stops it, and a new CA in just
// that moment would void its certificate or its join token. Servers that rejoin are left to downServers.
func (e *Evictor) noteAwaited(a *wire.EncryptionRow, isMissing bool) {
	hasSpoken := a.Report != nil || e.cannotFollow(a.Node) // otherwise it may be dead, or the former name of a member
	switch {
	case isMissing && hasSpoken && (a.CertIssued || !a.Server):
		e.awaited.Store(a.Node, true)
	case !isMissing && !a.IsAway():
		e.awaited.Delete(a.Node)
	}
}

func (e *Evictor) awaitedNames() (nodes []string) {
	for node := range e.awaited.Range {
		nodes = append(nodes, node.(string))
	}
	slices.Sort(nodes)
	return nodes
}

package evict

import (
	"context"
	"fmt"
	"slices"

	"lictor/agent/members"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/roster"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

// This file finds the members of which an eviction must not promise that they come back by themselves: servers that the thief could
// win, and copies of the evicted machine.

// findAbsentServers returns the names of the servers that are off, and could form a quorum with the evicted machine.
func (e *Evictor) findAbsentServers(goal *wire.Eviction) (names []string) {
	if !goal.HadCAKey {
		return nil
	}
	s := e.cfg.State()
	newest, nameOf := statements.Newest(s), map[string]string{}
	var absent []roster.AbsentServer
	for _, row := range e.cfg.Certificates.MemberRows() {
		isOff := len(members.Live(e.cfg.MembersNamed(row.Node))) == 0 || e.wasLeftBehind(goal, row.Node)
		if row.Server && isOff {
			absent = append(absent, roster.AbsentServer{Key: row.Key, IsExpected: newest.HasServer(row.Key) || e.isLost(row.Node)})
			nameOf[row.Key] = row.Node
		}
	}
	if len(absent) == 0 {
		return nil
	}
	stolenKeys := slices.Clone(goal.Keys)
	for earlier := range s.FinishedEvictions() {
		stolenKeys = append(stolenKeys, earlier.Keys...)
	}
	for _, open := range s.Evictions(nil) {
		stolenKeys = append(stolenKeys, open.Keys...)
	}
	for _, key := range roster.QuorumWithThief(s.PublishedStatements(), stolenKeys, absent) {
		names = append(names, nameOf[key])
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// wasLeftBehind reports whether a forced eviction has changed the gossip key without a member. Gossip still shows it as alive for a while.
func (e *Evictor) wasLeftBehind(goal *wire.Eviction, node string) bool {
	return goal.Result.Keys != nil && slices.ContainsFunc(goal.Result.Keys.Left, func(w wire.SecureWaiting) bool {
		return w.Datacenter == e.cfg.Datacenter && wire.SameName(w.Node, node)
	})
}

// stillAbsent returns those of the servers that are neither back in the cluster, nor revoked.
func (e *Evictor) stillAbsent(ctx context.Context, names []string) (absent []string) {
	ctx, cancel := context.WithTimeout(ctx, keyHolderTimeout)
	defer cancel()
	for _, name := range names {
		isMember := slices.ContainsFunc(e.cfg.Certificates.MemberRows(), func(row *wire.RosterRow) bool { return row.Server && wire.SameName(row.Node, name) })
		if isMember && !e.isBack(ctx, name) {
			absent = append(absent, name)
		}
	}
	return absent
}

// isBack reports whether a former server runs as a client, or answers with a certificate from the new CA.
func (e *Evictor) isBack(ctx context.Context, node string) bool {
	live := members.Live(e.cfg.MembersNamed(node))
	if len(live) == 0 {
		return false
	}
	m := members.Parse(live[0])
	if m.Role != members.RoleServer {
		return true
	}
	_, err := e.askAboutItself(ctx, e.cfg.Datacenter, m.RPCAddr.String())
	return err == nil
}

func describeAbsentServer(server, evicted string) string {
	return fmt.Sprintf("A quorum with server %s, which has missed the eviction. First block %s in a firewall, and only then start %[1]s. "+
		"If that server will not come back, erase its data_dir, and run: lictor authority revoke %[3]s", server, evicted, shell.Argument(server))
}

// nameCopies adds to the result of an eviction the members that have used the machine's key under other names. They are shut out with it.
// They are not among the names of the eviction, because a thief could claim the name of an honest agent that has no row.
func (e *Evictor) nameCopies(goal *wire.Eviction) {
	var copies []string
	hasRow := e.cfg.Certificates.NamesWithRows()
	for _, key := range goal.Keys {
		if row := e.cfg.State().RosterRow(key); row != nil {
			copies = append(copies, row.OtherNames...)
		}
	}
	copies = slices.DeleteFunc(copies, func(name string) bool {
		return roster.HasName(goal.Names, name) || hasRow[wire.Fold(name)] || !e.listsNode(name)
	})
	if len(copies) == 0 {
		return
	}
	r := &goal.Result
	r.Rejoin = slices.DeleteFunc(slices.Clone(r.Rejoin), func(line string) bool { return roster.HasName(copies, nodeIn(line)) })
	for _, name := range copies {
		r.Rejoin = append(r.Rejoin, name+" (it has used the key of the evicted machine)")
	}
	if r.Keys == nil {
		return
	}
	isCopy := func(dc, node string) bool { return dc == e.cfg.Datacenter && roster.HasName(copies, node) }
	keys := *r.Keys // the advice for these two lists is to wait
	keys.Left = slices.DeleteFunc(slices.Clone(keys.Left), func(w wire.SecureWaiting) bool { return isCopy(w.Datacenter, w.Node) })
	keys.Away = slices.DeleteFunc(slices.Clone(keys.Away), func(a wire.AwayAgent) bool { return isCopy(a.Datacenter, a.Node) })
	r.Keys = &keys
}

package leader

import (
	"slices"

	"lictor/agent/members"
	"lictor/agent/server/state"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file decides what gossip may do to a node of the catalog. Every agent chooses the name, the ID and the address that it announces,
// and no token is checked for that. So with access control, gossip must not give a member the services of another node.
//
// Gossip can still delete the node of any member, by saying that the member has left. An agent that runs registers its services again.

// A claim is what gossip says about a member, with what the leader knows from other sources.
type claim struct {
	member members.Member
	// named is the node with the member's name. sameID is the node that has the member's ID under another name, and that the store
	// deletes when the member is registered.
	named, sameID catalogEntry

	accessControl bool
	// rowsNamed returns the rows of the roster's members that have a name. The first call in a round reads the whole roster.
	rowsNamed func(name string) []*wire.RosterRow
	// wasFound is set if named was in the catalog before an agent got its name, with a join token or by a rename.
	wasFound bool

	isLeader      bool // the member is this server
	isInRaft      bool // the member is a server that has confirmed its ID and its address over RPC
	ownerIsAlive  bool // gossip has a live member with the name, the ID and the address of named
	serverIsAlive bool // gossip has a live server with the name of named
}

// A verdict is what the leader does about a claim.
type verdict uint8

const (
	follow      verdict = iota // write what gossip says, as Consul does
	refuse                     // leave the catalog alone
	markDown                   // mark the node as failed, because its machine is not in gossip
	replaceNode                // delete the node with its services, and register the member
)

// decide is the whole rule. If it does not let gossip change a node, the member's agent can do that, with its certificate or its ACL token.
// The next check then finds that gossip and the catalog agree.
func (c claim) decide() verdict {
	node := c.named.node
	switch {
	case !c.accessControl, c.isLeader:
		return follow
	case c.isExternal(c.named):
		return refuse
	case !c.member.Alive():
		return follow // that changes neither an address nor an ID
	case c.sameID.node != nil && !c.mayRename():
		return refuse
	case c.replacesServer():
		return replaceNode
	case node == nil, c.hasAddressOf(node) && c.fitsIDOf(node):
		return follow
	case len(c.rowsNamed(node.Node)) == 0, c.isServerOfRoster():
		return follow

	// The node is that of a member of the roster, and gossip has another ID or another address.
	case c.ownerIsAlive: // gossip has the name in two spellings
		return refuse
	case c.fitsIDOf(node) && isOnlyFromGossip(node): // its agent cannot write the node, but can register its services again
		return replaceNode
	case node.ID == "": // a program has overwritten the node. It keeps its sessions, and its agent repairs it
		return refuse
	}
	return markDown
}

func (c claim) hasIDOf(n *wire.Node) bool      { return wire.SameName(n.ID, c.member.ID) }
func (c claim) fitsIDOf(n *wire.Node) bool     { return n.ID == "" || c.hasIDOf(n) }
func (c claim) hasAddressOf(n *wire.Node) bool { return n.Address == memberAddr(c.member.Member) }

// isExternal reports whether e is a node that has never been a member's. An agent may register its node before the leader adds the check
// serfHealth, and that node is not external.
func (c claim) isExternal(e catalogEntry) bool {
	if e.node == nil || e.health != nil {
		return false
	}
	return !(hasAgentMeta(e.node) && c.hasIDOf(e.node) && c.hasAddressOf(e.node))
}

// mayRename reports whether the member may take the ID of a node with another name. A member that is renamed tells the roster itself.
func (c claim) mayRename() bool {
	old := c.sameID
	return !c.isExternal(old) && (c.hasAddressOf(old.node) || len(c.rowsNamed(old.node.Node)) == 0)
}

// replacesServer reports whether a client has got the name of a server's node, whatever its ID is. Its certificate does not let it write that
// node (see roster.OwnsNode). So the old services would count as healthy again, and no agent would check or remove them. The node of a
// client is already deleted when the join token is used.
func (c claim) replacesServer() bool {
	return c.wasFound && c.named.service != nil && c.member.Role == members.RoleClient && !c.serverIsAlive
}

// isServerOfRoster reports whether Raft vouches for the member's ID and address, and the roster for its name.
func (c claim) isServerOfRoster() bool {
	return c.isInRaft && slices.ContainsFunc(c.rowsNamed(c.member.Name), func(row *wire.RosterRow) bool { return row.Server })
}

// hasAgentMeta reports whether an agent or the leader has registered a node.
func hasAgentMeta(n *wire.Node) bool { return hasMeta(n, wire.SegmentMeta) || hasMeta(n, versionMeta) }

// isOnlyFromGossip reports whether the leader has registered a node, and its agent never has.
func isOnlyFromGossip(n *wire.Node) bool {
	return hasMeta(n, versionMeta) && !hasMeta(n, wire.SegmentMeta)
}

func hasMeta(n *wire.Node, key string) bool {
	_, ok := n.Meta[key]
	return ok
}

// claimOf gathers the facts about a member. e is the catalog's entry with its name.
func (m *memberSync) claimOf(member members.Member, e catalogEntry) claim {
	s := m.state()
	c := claim{
		member: member, named: e, accessControl: m.cfg.AccessControl,
		rowsNamed: func(name string) []*wire.RosterRow { return m.rowsByName()[wire.Fold(name)] },
		isLeader:  member.Name == m.cfg.Node,
		isInRaft:  member.RPCAddr.IsValid() && m.inClusterAtGossipAddr(member),
	}
	if name, isRenamed := m.renamed(member); isRenamed {
		c.sameID = m.catalogEntryOf(name)
	}
	if e.node == nil {
		return c
	}
	if found := s.FoundNode(member.Name); found != nil {
		c.wasFound = found.Remains(s.OldestOfNode(nil, member.Name))
	}
	for _, other := range members.Live(m.cfg.LAN.MembersNamed(member.Name)) {
		c.ownerIsAlive = c.ownerIsAlive || wire.SameName(other.Tags["id"], e.node.ID) && memberAddr(other) == e.node.Address
		c.serverIsAlive = c.serverIsAlive || other.Tags["role"] == members.RoleServer
	}
	return c
}

// memberRowsByName returns the rows of the roster's members, by their present names in lower case.
func memberRowsByName(s *state.Store) map[string][]*wire.RosterRow {
	_, revocations := s.Revocations(nil)
	rows := map[string][]*wire.RosterRow{}
	for row := range s.RosterRows() {
		if name := wire.Fold(row.Node); roster.IsMember(row, revocations) {
			rows[name] = append(rows[name], row)
		}
	}
	return rows
}

package roster

import (
	"slices"

	"lictor/rpc/wire"
)

// This file says which node of the catalog a member may keep without an ACL token: the one with its name, unless that node was somebody
// else's when the member got the name. Whoever has a join token chooses a name freely, and so does a member that renames itself.
//
// All machines that were admitted under one name count as that node, until they are evicted: a newcomer may be the successor of the others.

// OwnsNode reports whether the member of a row owns the node with its name. found is the record about that name, and may be nil. oldest is
// the lowest CreateIndex of the node, its services and its checks, or 0 if there is no such node.
func OwnsNode(row *wire.RosterRow, found *wire.FoundNode, oldest uint64) bool {
	if row.Server { // it can write anything, through Raft
		return true
	}
	isRenamed := !wire.SameName(row.Node, row.CertName)
	if isRenamed && !row.NameWasFree {
		return false
	}
	return !found.Remains(oldest) || slices.Contains(found.Owners, row.Key)
}

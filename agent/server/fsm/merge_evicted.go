package fsm

import (
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file finds the nodes of a snapshot whose machines the cluster has evicted since. Only a restore sees both states, so it records these
// nodes, and the leader then deletes them like any other node, with their services, sessions and locks.

// removedMachine is a machine whose certificates the current cluster has revoked, and whose node it has removed.
type removedMachine struct {
	revocation      *wire.Revocation
	savedNode       *wire.Node       // the snapshot's node with its name, or nil
	savedRevocation *wire.Revocation // may be nil
}

// removedMachines has such machines by their names in lower case.
type removedMachines map[string]*removedMachine

func removedMachinesIn(current *state.Snapshot) removedMachines {
	removed := removedMachines{}
	for obj := range current.Membership() {
		if r, ok := obj.(*wire.Revocation); ok {
			removed[wire.Fold(r.Node)] = &removedMachine{revocation: r}
		}
	}
	for n := range current.Nodes() {
		if m := removed[wire.Fold(n.Node)]; m != nil && n.CreateIndex <= m.revocation.ModifyIndex { // it may have got a new certificate
			delete(removed, wire.Fold(n.Node))
		}
	}
	return removed
}

// addSaved records an object of the snapshot, if it is the node or the revocation of one of the machines.
func (removed removedMachines) addSaved(obj any) {
	switch o := obj.(type) {
	case *wire.Node:
		if m := removed[wire.Fold(o.Node)]; m != nil && o.PeerName == "" {
			m.savedNode = o
		}
	case *wire.Revocation:
		if m := removed[wire.Fold(o.Node)]; m != nil {
			m.savedRevocation = o
		}
	}
}

// isRestored reports whether the snapshot has a node with the machine's name that is older than the revocation. It compares only indexes
// within the snapshot, because those of a cluster that was created again have nothing to do with them.
func (m *removedMachine) isRestored() bool {
	if m.savedNode == nil {
		return false
	}
	isRevokedLater := m.savedRevocation == nil || m.savedRevocation.Time.Before(m.revocation.Time)
	return isRevokedLater || m.savedNode.CreateIndex <= m.savedRevocation.ModifyIndex
}

// noteEvictedNodes records the restored nodes that the leader must delete. In the snapshot of an unrelated cluster, the same name is another
// machine.
func (m *merging) noteEvictedNodes(lastIndex uint64) {
	isPredecessor := m.sameCA || m.saved.identity.Named() && m.saved.identity.ID == m.current.identity.From
	if m.isOfOtherCluster() && !isPredecessor {
		return
	}
	nodes := state.EvictedNodes{}
	for _, machine := range m.removed {
		if machine.isRestored() {
			nodes[machine.savedNode.Node] = machine.savedNode.ModifyIndex
		}
	}
	if len(nodes) > 0 {
		m.setNotes(lastIndex, nodes.Change())
	}
}

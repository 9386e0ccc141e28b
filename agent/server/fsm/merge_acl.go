package fsm

import (
	"slices"
	"time"

	"lictor/rpc/wire"
)

// This file decides which access control a cluster has after an operator's restore, and counts what differs from the snapshot.

// writeAccessControl writes the ACL objects that the cluster has after a restore, and records the choice in report. A
// snapshot from before the ACL bootstrap never replaces the present objects: anyone could then bootstrap again and get
// a management token. operatorAsked is the argument withACL of Merge, whose comment gives the reasons for the three outcomes.
func (m *merging) writeAccessControl(operatorAsked bool, report *wire.RestoreReport) {
	replace := operatorAsked || m.isOfOtherCluster()
	hasManagement := m.saved.bootstrap != 0 && m.saved.anonymous != nil
	// A secondary datacenter has no management token of its own, and copies all but its local objects from the primary one.
	secondary := m.saved.bootstrap == 0 && m.now.bootstrap == 0
	saved, now := m.saved.acl, m.now.acl
	if secondary {
		saved, now = localObjects(saved), localObjects(now)
	}
	hasLocalObjects := secondary && len(saved) > 0
	switch {
	case hasManagement && replace, hasManagement && m.hasOtherTokens():
		// The saved objects replace all present ones.
		m.write(saved...)
		report.ACL = wire.ACLRestored
	case hasLocalObjects && replace, hasLocalObjects && len(now) == 0:
		// In a secondary datacenter, the replicated objects stay, and only the local ones are replaced.
		m.write(slices.DeleteFunc(m.now.acl, isLocal)...)
		m.write(saved...)
		report.ACL = wire.ACLLocalRestored
	default:
		// The present objects stay. If the saved ones differ, the report says whether the operator could have restored them.
		m.write(m.now.acl...)
		if !countDifferences(saved, now, report) {
			return
		}
		report.ACL = wire.ACLUnusable
		if hasManagement || hasLocalObjects {
			report.ACL = wire.ACLKept
		}
	}
}

// isOfOtherCluster reports whether the cluster identities show that another cluster saved the snapshot. A snapshot
// without an identity can be this cluster's own only if this cluster once ran without an identity.
func (m *merging) isOfOtherCluster() bool {
	saved, now := m.saved.identity, m.now.identity
	if saved.Named() {
		return saved.ID != now.ID
	}
	return now.Named() && now.From != wire.FromUnnamed
}

// hasOtherTokens reports whether the ACLs of the snapshot and those of the cluster were set up independently, or the
// cluster has none yet. It compares the creation times of the anonymous tokens, which are never the same in two
// clusters.
func (m *merging) hasOtherTokens() bool {
	return m.now.bootstrap == 0 || m.now.anonymous == nil || !m.now.anonymous.CreateTime.Equal(m.saved.anonymous.CreateTime)
}

// isLocal reports whether an ACL object is local to its datacenter, and not replicated from the primary datacenter.
func isLocal(obj any) bool {
	switch o := obj.(type) {
	case *wire.ACLToken:
		return o.Local
	case *wire.ACLAuthMethod, *wire.ACLBindingRule:
		return true
	}
	return false
}

func localObjects(all []any) []any {
	return slices.DeleteFunc(slices.Clone(all), func(obj any) bool { return !isLocal(obj) })
}

// aclObject names an object of access control.
type aclObject struct{ kind, id string }

// modifyIndexes returns the index of the last change of each object. It leaves out tokens that have expired.
func modifyIndexes(objects []any) map[aclObject]uint64 {
	indexes, now := map[aclObject]uint64{}, time.Now()
	for _, obj := range objects {
		switch o := obj.(type) {
		case *wire.ACLToken:
			if !o.Expired(now) {
				indexes[aclObject{"token", o.AccessorID}] = o.ModifyIndex
			}
		case *wire.ACLPolicy:
			indexes[aclObject{"policy", o.ID}] = o.ModifyIndex
		case *wire.ACLRole:
			indexes[aclObject{"role", o.ID}] = o.ModifyIndex
		case *wire.ACLAuthMethod:
			indexes[aclObject{"auth method", o.Name}] = o.ModifyIndex
		case *wire.ACLBindingRule:
			indexes[aclObject{"binding rule", o.ID}] = o.ModifyIndex
		}
	}
	return indexes
}

// countDifferences adds the differences between the saved objects and the present ones to the report, and reports whether there are any.
func countDifferences(saved, now []any, report *wire.RestoreReport) (differ bool) {
	savedIndexes, presentIndexes := modifyIndexes(saved), modifyIndexes(now)
	for obj, index := range savedIndexes {
		if present, ok := presentIndexes[obj]; !ok || present != index {
			report.LeftOut[obj.kind]++
			differ = true
		}
	}
	for obj := range presentIndexes {
		if _, ok := savedIndexes[obj]; !ok {
			report.Kept[obj.kind]++
			differ = true
		}
	}
	return differ
}

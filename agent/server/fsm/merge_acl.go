package fsm

import (
	"slices"
	"time"

	"lictor/rpc/wire"
)

// This file decides which access control a cluster has after an operator's restore, and counts what differs from the snapshot.
// The "saved" objects are those in the snapshot, and the "current" objects are those that the cluster has before the restore.

// writeAccessControl writes the ACL objects that the cluster has after a restore, and records the choice in report. The current
// objects normally stay, so that a deleted token does not come back. The saved objects are wanted instead if the operator has
// asked for them, or if the snapshot is from another cluster, of which this cluster is the successor or the standby.
//
//   - A snapshot with a management token replaces all objects if the saved ones are wanted, or if this cluster has no ACLs of
//     the same origin.
//   - In a secondary datacenter, a snapshot with local objects replaces only the local objects. It does so if the saved ones
//     are wanted, or if the datacenter has no local objects.
//   - Any other snapshot replaces nothing, even if the operator asks. After a restore of ACLs from before their bootstrap,
//     anyone could bootstrap again and get a management token.
func (m *merging) writeAccessControl(operatorAsked bool, report *wire.RestoreReport) {
	wantsSaved := operatorAsked || m.isOfOtherCluster()
	savedHasManagement := m.saved.bootstrapIndex != 0 && m.saved.anonymousToken != nil
	// A secondary datacenter has no management token of its own, and copies all but its local objects from the primary one.
	isSecondary := m.saved.bootstrapIndex == 0 && m.current.bootstrapIndex == 0
	// saved and current are the objects that a restore can replace.
	saved, current := m.saved.acl, m.current.acl
	if isSecondary {
		saved, current = localObjects(saved), localObjects(current)
	}
	savedHasLocal := isSecondary && len(saved) > 0
	switch {
	case savedHasManagement && wantsSaved, savedHasManagement && m.haveUnrelatedACLs():
		// The saved objects replace all current ones.
		m.write(saved...)
		report.ACL = wire.ACLRestored
	case savedHasLocal && wantsSaved, savedHasLocal && len(current) == 0:
		// In a secondary datacenter, the replicated objects stay, and only the local ones are replaced.
		m.write(slices.DeleteFunc(m.current.acl, isLocal)...)
		m.write(saved...)
		report.ACL = wire.ACLLocalRestored
	default:
		// The current objects stay. If the saved ones differ, the report says whether the operator could have restored them.
		m.write(m.current.acl...)
		differ := reportDifferences(saved, current, report)
		if !differ {
			return
		}
		report.ACL = wire.ACLUnusable // the saved objects could not have been restored
		if savedHasManagement || savedHasLocal {
			report.ACL = wire.ACLKept
		}
	}
}

// isOfOtherCluster reports whether the cluster identities show that another cluster saved the snapshot. A snapshot
// without an identity can be this cluster's own only if this cluster once ran without an identity.
func (m *merging) isOfOtherCluster() bool {
	saved, current := m.saved.identity, m.current.identity
	if saved.Named() {
		return saved.ID != current.ID
	}
	return current.Named() && current.From != wire.FromUnnamed
}

// haveUnrelatedACLs reports whether the ACLs of the snapshot and those of the cluster were set up independently, or the
// cluster has none yet. It compares the creation times of the anonymous tokens, which are never the same in two
// clusters.
func (m *merging) haveUnrelatedACLs() bool {
	return m.current.bootstrapIndex == 0 || m.current.anonymousToken == nil || !m.current.anonymousToken.CreateTime.Equal(m.saved.anonymousToken.CreateTime)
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

func localObjects(objects []any) []any {
	return slices.DeleteFunc(slices.Clone(objects), func(obj any) bool { return !isLocal(obj) })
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

// reportDifferences adds the differences between the saved objects and the current ones to the report, and returns true if
// there are any.
func reportDifferences(saved, current []any, report *wire.RestoreReport) (differ bool) {
	savedIndexes, currentIndexes := modifyIndexes(saved), modifyIndexes(current)
	for obj, index := range savedIndexes {
		if currentIndex, ok := currentIndexes[obj]; !ok || currentIndex != index {
			report.LeftOut[obj.kind]++
			differ = true
		}
	}
	for obj := range currentIndexes {
		if _, ok := savedIndexes[obj]; !ok {
			report.Kept[obj.kind]++
			differ = true
		}
	}
	return differ
}

package fsm

import (
	"slices"
	"time"

	"lictor/agent/server/fsm/oldformat"
	"lictor/rpc/wire"
)

// This file decides which access control a cluster has after an operator's restore, and counts what differs from the snapshot.
// The "saved" objects are those in the snapshot, and the "current" objects are those that the cluster has before the restore.

// writeAccessControl writes the ACL objects that the cluster has after a restore, and records the choice in report. The current
// objects stay, so that a deleted token does not come back, unless the operator asks for the saved ones, or this is the first restore
// of another cluster's data. Then:
//
//   - A snapshot with a management token replaces all objects.
//   - In a secondary datacenter, a snapshot with local objects replaces only the local objects.
//   - Any other snapshot replaces nothing, even if the operator asks. After a restore of ACLs from before their bootstrap,
//     anyone could bootstrap again and get a management token.
func (m *merging) writeAccessControl(operatorAsked bool, report *wire.RestoreReport) {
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
	case savedHasManagement && (operatorAsked || m.haveUnrelatedACLs()):
		// The saved objects replace all current ones.
		report.ACL, report.Evicted = wire.ACLRestored, m.evictedWithTokens(saved)
		m.write(saved...)
	case savedHasLocal && (operatorAsked || m.isFirstFromOtherCluster()):
		// In a secondary datacenter, the replicated objects stay, and only the local ones are replaced.
		report.ACL, report.Evicted = wire.ACLLocalRestored, m.evictedWithTokens(saved)
		m.write(slices.DeleteFunc(m.current.acl, isLocal)...)
		m.write(saved...)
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

// isFirstFromOtherCluster reports whether another cluster saved the snapshot, and this cluster has restored no such snapshot before. A
// secondary datacenter cannot use haveUnrelatedACLs, because its anonymous token is a copy of the primary's.
func (m *merging) isFirstFromOtherCluster() bool {
	from := m.current.identity.From
	return m.isOfOtherCluster() && (from == "" || from == wire.FromUnnamed)
}

// haveUnrelatedACLs reports whether the ACLs of the snapshot and those of the cluster were set up independently, or the
// cluster has none yet. It compares the creation times of the anonymous tokens, which are never the same in two
// clusters. The first restore brings the saved anonymous token, so the result is false for each later one.
func (m *merging) haveUnrelatedACLs() bool {
	return m.current.bootstrapIndex == 0 || m.current.anonymousToken == nil || !m.current.anonymousToken.CreateTime.Equal(m.saved.anonymousToken.CreateTime)
}

// evictedWithTokens returns the sorted names of the evicted machines that may know one of the deleted tokens among these objects.
func (m *merging) evictedWithTokens(restored []any) (nodes []string) {
	isCurrent := map[string]bool{} // by secret: a replacement may have the same accessor ID, as those of auto_config do
	for _, obj := range m.current.acl {
		if t, ok := obj.(*wire.ACLToken); ok {
			isCurrent[t.SecretID] = true
		}
	}
	methods := map[string]*wire.ACLAuthMethod{}
	for _, obj := range restored {
		if method, ok := obj.(*wire.ACLAuthMethod); ok {
			methods[method.Name] = method
		}
	}
	now := time.Now()
	willWork := func(t *wire.ACLToken) bool {
		return !t.Expired(now) || oldformat.HasIdleExpiry(t, methods[t.AuthMethod])
	}
	oldest := now
	for _, obj := range restored {
		if t, ok := obj.(*wire.ACLToken); ok && willWork(t) && !isCurrent[t.SecretID] && t.CreateTime.Before(oldest) {
			oldest = t.CreateTime
		}
	}
	for _, e := range m.evictions {
		hasNoCutoff := e.ACLCutoff.Time.IsZero() // the eviction of a server is not finished, or an earlier build has stored it
		if oldest.Before(now) && (hasNoCutoff || oldest.Before(e.ACLCutoff.Time)) {
			nodes = append(nodes, e.Node)
		}
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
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

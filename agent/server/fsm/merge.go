package fsm

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// Merge writes the snapshot that an operator's restore installs. It combines two sources: saved is the operator's
// snapshot, and now is the current state. format1 says whether the cluster has format 1, and last is the index of its last log entry.
//
// The data comes from saved. The join tokens, CA certificates, revocations and the encryption plan come from now. An
// old snapshot must not decide who belongs to the cluster: it could bring back a used join token, a replaced CA, or a
// revoked certificate.
//
// For the same reason, ACL tokens and policies come from now: a deleted token does not come back, and no holder of a
// current token is locked out, including the operator. They come from saved if withACL is true, if the snapshot is from
// another cluster (of which this cluster is the successor or the standby), or if this cluster has no ACLs of the same
// origin. In each case the snapshot must have a management token. A secondary datacenter has none, and replicates most
// ACL objects from the primary datacenter. It gets only the saved local tokens, auth methods and binding rules.
//
// If a lost cluster was created again with its old CA, its old certificates are valid again, so the saved revocations
// are restored too. If such a cluster has no encryption plan, it gets the saved plan, provided that this plan had
// reached strict: the plan holds the CAs of the other datacenters, and says whether the API uses HTTPS.
//
// Three more things keep their current values (a note is a piece of Lictor's system metadata: see state/notes.go):
//   - Existing network areas, because an old snapshot could turn off their TLS.
//   - The note about lost servers, because a restore does not change the set of servers.
//   - The note about backups, because a cluster that is restored for a trial must not treat the backups of the original
//     cluster as its own.
//
// The cluster keeps its identity, and adds a reference to the cluster of the snapshot, so that the client agents of
// that cluster may move to this one.
func Merge(to io.Writer, saved io.Reader, now *state.Snapshot, withACL, format1 bool, last uint64) (*wire.RestoreReport, error) {
	m := &merging{out: newWriter(to, format1, last), mayGoBack: now.MayGoBack()}
	m.begin(now)
	if _, err := readRecords(saved, func(r Record) error { return r.putObjects(m.addSaved) }); err != nil {
		return nil, err
	}
	m.createdByConsul = m.createdByConsul || state.RegisteredByOldConsul(m.consulServices)
	if m.mayGoBack && !m.createdByConsul { // the restored state would not show that the cluster may go back to Consul
		return nil, fmt.Errorf("%w (restoring the snapshot of a cluster that Consul has not founded)", wire.ErrMayGoBack)
	}
	// The remaining decisions need facts from the whole snapshot. They follow the rules in the comment above.
	if m.sameCA {
		m.write(m.revocations...)
	}
	savedPlanIsStrict := m.plan != nil && m.plan.Settled && m.plan.Step == wire.SecureStrict
	if m.sameCA && !m.hasPlan && savedPlanIsStrict {
		m.plan.Keys = wire.KeyChange{} // the new cluster has a gossip key of its own
		m.write(&state.ScopeIndex{Name: state.SecurePlanScope, Index: last}, m.plan)
	}
	report := &wire.RestoreReport{LeftOut: map[string]int{}, Kept: map[string]int{}, OtherCA: m.hasCA && !m.sameCA}
	if m.lostJoinTokens > 0 {
		report.LeftOut["join token"] = m.lostJoinTokens
	}
	m.writeAccessControl(withACL, report)
	at := wire.RaftIndex{CreateIndex: last, ModifyIndex: last}
	if m.createdByConsul && !m.mayGoBack && !m.finished {
		// The snapshot is from Consul, but this cluster cannot go back to Consul. Mark the takeover as finished, so
		// that the cluster keeps using the features that only Lictor has.
		m.write(state.NewMetadata(state.FinishedKey, "true", at))
	}
	m.write(m.metadata...)
	if m.now.identity.Named() {
		change := state.IdentityChange(m.now.identity.AfterRestore(m.saved.identity))
		m.write(state.NewMetadata(change.Key, string(change.Value), at))
	}
	// If the two sides have different IDs for their backups, the snapshot is from another cluster (see state.Store.WasRestored).
	takesNotes := !m.mayGoBack && !format1 // see FSM.TakesNotes
	if m.saved.backups != m.now.backups && !m.markedRestored && takesNotes {
		m.write(state.NewMetadata(state.RestoredKey, "true", at))
	}
	return report, m.out.end()
}

// indexSurvivesRestore reports whether the named index belongs to data that a restore does not change.
func indexSurvivesRestore(name string) bool {
	return state.IsMembershipScope(name) || name == counterRoots || name == counterProvider || name == counterSerial
}

// objectSurvivesRestore reports whether a restore leaves k unchanged. That is true for the CA that Consul shares with this cluster, for
// the token that Consul servers use among themselves, and for Lictor's notes.
func objectSurvivesRestore(k *state.ConsulObject) bool {
	switch k.MetadataKey() {
	case state.ManagementToken, state.FinishedKey, state.LostKey, state.BackupsKey,
		state.RestoredKey, state.IdentityKey, state.LeftBehindKey:
		return true
	}
	return k.Kind == state.KindCARoot || k.Kind == state.KindCAKey || k.Kind == state.KindCAConfig
}

// merging holds the state of one call of Merge.
type merging struct {
	out        writer
	now, saved mergeSide

	// These fields describe the present cluster.
	areaPeers      map[string]bool // datacenters with a network area
	cas            map[string]bool // IDs of the CAs
	revoked        map[string]bool // nodes with a revocation, in lower case
	joinTokens     map[string]bool // IDs of the join tokens
	metadata       []any           // metadata to keep; written late, because it follows the nodes in a snapshot
	hasPlan        bool
	mayGoBack      bool // the cluster may go back to Consul, so it gets no data that only Lictor has
	finished       bool // the cluster has finished a takeover
	markedRestored bool // the cluster has state.RestoredKey

	// These fields describe the saved snapshot.
	lostJoinTokens  int // number of unexpired join tokens that the present cluster lacks
	hasCA           bool
	sameCA          bool  // the snapshot has one of the present CAs
	revocations     []any // the saved revocations of nodes that the present cluster has not revoked
	plan            *wire.SecurePlan
	consulServices  []*wire.NodeService // the instances with the name "consul"
	createdByConsul bool                // the restored state will show that Consul created the cluster
}

// mergeSide holds the facts that Merge collects twice: for the present cluster and for the saved snapshot.
type mergeSide struct {
	acl       []any  // the objects of access control, and their indexes
	bootstrap uint64 // the index of state.ACLBootstrapScope
	anonymous *wire.ACLToken
	backups   string // state.Backups.Cluster
	identity  wire.ClusterIdentity
}

// addACL adds an object of access control, or one of their indexes.
func (s *mergeSide) addACL(obj any) {
	s.acl = append(s.acl, obj)
	if i, ok := obj.(*state.ScopeIndex); ok && i.Name == state.ACLBootstrapScope {
		s.bootstrap = i.Index
	}
	if t, ok := obj.(*wire.ACLToken); ok && t.AccessorID == wire.ACLAnonymousAccessor {
		s.anonymous = t
	}
}

// readNote records the ID of the cluster's backups or the cluster's identity, if k is the note that has it.
func (s *mergeSide) readNote(k *state.ConsulObject) {
	switch k.MetadataKey() {
	case state.BackupsKey:
		s.backups = cmp.Or(s.backups, state.BackupsIn(k).Cluster)
	case state.IdentityKey:
		s.identity = state.IdentityIn(k)
	}
}

// write writes objects. After an error, out.end returns it.
func (m *merging) write(objects ...any) {
	for _, obj := range objects {
		m.out.put(obj)
	}
}

// begin writes the parts of the present state that a restore keeps, and collects the facts that later decisions need.
func (m *merging) begin(now *state.Snapshot) {
	m.areaPeers, m.cas, m.revoked = map[string]bool{}, map[string]bool{}, map[string]bool{}
	m.joinTokens = map[string]bool{}
	for name, idx := range now.Indexes() {
		if indexSurvivesRestore(name) {
			m.write(&state.ScopeIndex{Name: name, Index: idx})
		} else if state.IsACLScope(name) {
			m.now.addACL(&state.ScopeIndex{Name: name, Index: idx})
		}
	}
	for obj := range now.AccessControl() {
		m.now.addACL(obj)
	}
	for obj := range now.Membership() {
		m.write(obj)
		switch o := obj.(type) {
		case *wire.Area:
			m.areaPeers[o.PeerDatacenter] = true
		case *wire.JoinToken:
			m.joinTokens[o.ID] = true
		case *wire.CARoot:
			m.cas[o.ID] = true
		case *wire.Revocation:
			m.revoked[wire.Fold(o.Node)] = true
		case *wire.SecurePlan:
			m.hasPlan = true
		}
	}
	for k := range now.ConsulObjects() {
		m.now.readNote(k)
		m.markedRestored = m.markedRestored || k.MetadataKey() == state.RestoredKey
		m.finished = m.finished || k.MetadataKey() == state.FinishedKey
		// Consul's CA configuration survives the restore, and shows that Consul has created the cluster.
		if m.mayGoBack && k.Kind == state.KindCAConfig {
			m.createdByConsul = true
		}
		switch {
		case k.MetadataKey() == state.IdentityKey: // not kept here, because Merge writes a new identity at its end
		case objectSurvivesRestore(k) && k.Kind == state.KindMetadata:
			m.metadata = append(m.metadata, k)
		case objectSurvivesRestore(k):
			m.write(k)
		}
	}
}

// addSaved handles one object of the saved snapshot. The object is written, dropped, or held until the whole snapshot is read.
func (m *merging) addSaved(obj any) error {
	write := false
	switch o := obj.(type) {
	case *state.ScopeIndex:
		if state.IsACLScope(o.Name) {
			m.saved.addACL(o)
		} else {
			// The index without a name is the header of the saved snapshot. The new snapshot has its own header.
			write = o.Name != "" && !indexSurvivesRestore(o.Name)
		}
	case *state.Instance:
		write = true
		if o.Service.Service == wire.ConsulService {
			m.consulServices = append(m.consulServices, o.Service)
		}
	case *wire.JoinToken:
		if !m.joinTokens[o.ID] && o.Expires.After(time.Now()) {
			m.lostJoinTokens++
		}
	case *wire.SecurePlan:
		m.plan = o
	case *wire.CARoot:
		m.hasCA = true
		m.sameCA = m.sameCA || m.cas[o.ID]
	case *wire.Revocation:
		if !m.revoked[wire.Fold(o.Node)] {
			m.revocations = append(m.revocations, o)
		}
	case *wire.Area:
		write = !m.areaPeers[o.PeerDatacenter] && !m.mayGoBack
	case *state.ConsulObject:
		m.saved.readNote(o)
		m.createdByConsul = m.createdByConsul || o.Kind == state.KindFederation
		preventsGoingBack := m.mayGoBack && strings.HasPrefix(o.MetadataKey(), state.LictorPrefix)
		write = !objectSurvivesRestore(o) && !preventsGoingBack
	case *wire.ACLToken, *wire.ACLPolicy, *wire.ACLRole, *wire.ACLAuthMethod, *wire.ACLBindingRule:
		m.saved.addACL(o)
	case *state.ACLTokenUse:
		// The record without an accessor ID says since when uses are tracked. It is dropped, because the uses between the snapshot
		// and the restore are unknown.
		if !m.mayGoBack && o.AccessorID != "" {
			m.saved.addACL(o)
		}
	default:
		write = true
	}
	if !write {
		return nil
	}
	return m.out.put(obj)
}

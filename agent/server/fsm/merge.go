package fsm

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// Merge writes the snapshot that an operator's restore puts in place. It has the data of the
// snapshot saved, but the join tokens, CA certificates, revocations and the plan for encryption of
// the state now. An old snapshot must not decide who belongs to the cluster: it could bring back a
// join token that was used, a CA that was replaced, or a certificate that was revoked.
//
// For the same reason, tokens and policies stay as they are now: a token that was deleted does not
// come back, and nobody who has one now is locked out, including the operator. There is one
// exception. A new cluster that gets the data of another one, which may be lost, also gets its
// tokens and policies. With withACL, every cluster gets them, if the snapshot has a management token. A secondary datacenter
// has none, and copies most of it from the primary one. It gets only its local tokens, auth methods and binding rules.
//
// If a lost cluster was founded anew with its old CA, its certificates are valid again. So are its revocations then.
// It has no plan for encryption of its own, and gets the saved one if that had reached strict: the plan has the CAs of
// the other datacenters, and says whether the API uses HTTPS.
//
// A network area that exists now stays as it is, because an old snapshot could turn off its TLS. So do the
// lost servers, because a restore does not change which servers there are. So does the note about backups: a cluster that
// is restored for a trial must not take the backups of the original for its own.
//
// format1 says whether the cluster has format 1, and last is the index of its last log entry.
func Merge(to io.Writer, saved io.Reader, now *state.Snapshot, withACL, format1 bool, last uint64) error {
	m := &merging{out: newWriter(to, format1, last), mayGoBack: now.MayGoBack()}
	m.begin(now)
	if _, err := readRecords(saved, func(r Record) error { return r.putObjects(m.take) }); err != nil {
		return err
	}
	m.founded = m.founded || state.RegisteredByOldConsul(m.consuls)
	if m.mayGoBack && !m.founded { // nothing would say any more that the way back is open
		return fmt.Errorf("%w (restoring the snapshot of a cluster that Consul has not founded)", wire.ErrMayGoBack)
	}
	if m.sameCA {
		m.write(m.revocations...)
	}
	if p := m.plan; m.sameCA && !m.hasPlan && p != nil && p.Settled && p.Step == wire.SecureStrict {
		p.Keys = wire.KeyChange{} // the new cluster has a gossip key of its own
		m.write(&state.ScopeIndex{Name: state.SecurePlanScope, Index: last}, p)
	}
	m.writeAccessControl(withACL)
	at := wire.RaftIndex{CreateIndex: last, ModifyIndex: last}
	if m.founded && !m.mayGoBack && !m.finished {
		// Only the data is from Consul: this cluster goes on with what it has.
		m.write(state.NewMetadata(state.FinishedKey, "true", at))
	}
	m.write(m.metadata...)
	if m.saved.backups != m.now.backups && !m.marked && !m.mayGoBack && !format1 {
		m.write(state.NewMetadata(state.RestoredKey, "true", at))
	}
	return m.out.end()
}

// staysIndex reports whether an index is that of something that a restore does not change.
func staysIndex(name string) bool {
	return state.SaysWhoBelongs(name) || name == counterRoots || name == counterProvider || name == counterSerial
}

// stays is like staysIndex, for one of Consul's objects. These have the CA that Consul shares with this cluster, a token that
// its servers use among themselves, and Lictor's notes.
func stays(k *state.ConsulObject) bool {
	switch k.MetadataKey() {
	case state.ManagementToken, state.FinishedKey, state.LostKey, state.BackupsKey, state.RestoredKey:
		return true
	}
	return k.Kind == state.KindCARoot || k.Kind == state.KindCAKey || k.Kind == state.KindCAConfig
}

// merging is the work of Merge.
type merging struct {
	out        writer
	now, saved mergeSide

	// These are about the present cluster.
	linked    map[string]bool // datacenters with a network area
	cas       map[string]bool // IDs of the CAs
	revoked   map[string]bool // nodes with a revocation, in lower case
	metadata  []any           // that stays. In a snapshot, it comes after the nodes
	hasPlan   bool
	mayGoBack bool // it may go back to Consul, and so gets no data that only Lictor has
	finished  bool // it has ended a takeover
	marked    bool // it has state.RestoredKey

	// These are about the saved snapshot.
	sameCA      bool  // it has one of the present CAs
	revocations []any // of other nodes than the present ones
	plan        *wire.SecurePlan
	consuls     []*wire.NodeService // the instances with the name "consul"
	founded     bool                // it says that Consul has founded its cluster
}

// mergeSide is what Merge collects of both the present cluster and the saved one.
type mergeSide struct {
	acl       []any  // the objects of access control, and their indexes
	bootstrap uint64 // the index of state.ACLBootstrapScope
	anonymous *wire.ACLToken
	backups   string // state.Backups.Cluster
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

func (s *mergeSide) noteBackups(k *state.ConsulObject) {
	if k.MetadataKey() == state.BackupsKey {
		s.backups = cmp.Or(s.backups, state.BackupsIn(k).Cluster)
	}
}

// write writes objects. After an error, out.end returns it.
func (m *merging) write(objects ...any) {
	for _, obj := range objects {
		m.out.put(obj)
	}
}

// begin writes what stays of the present state, and notes what it needs to know for the rest.
func (m *merging) begin(now *state.Snapshot) {
	m.linked, m.cas, m.revoked = map[string]bool{}, map[string]bool{}, map[string]bool{}
	for name, idx := range now.Indexes() {
		if staysIndex(name) {
			m.write(&state.ScopeIndex{Name: name, Index: idx})
		} else if state.SaysWhoMay(name) {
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
			m.linked[o.PeerDatacenter] = true
		case *wire.CARoot:
			m.cas[o.ID] = true
		case *wire.Revocation:
			m.revoked[wire.Fold(o.Node)] = true
		case *wire.SecurePlan:
			m.hasPlan = true
		}
	}
	for k := range now.ConsulObjects() {
		m.now.noteBackups(k)
		m.marked = m.marked || k.MetadataKey() == state.RestoredKey
		m.finished = m.finished || k.MetadataKey() == state.FinishedKey
		m.founded = m.founded || m.mayGoBack && k.Kind == state.KindCAConfig
		switch {
		case stays(k) && k.Kind == state.KindMetadata:
			m.metadata = append(m.metadata, k)
		case stays(k):
			m.write(k)
		}
	}
}

// take decides about an object of the saved snapshot: it writes it, leaves it out, or keeps it until all are read.
func (m *merging) take(obj any) error {
	write := false
	switch o := obj.(type) {
	case *state.ScopeIndex:
		if state.SaysWhoMay(o.Name) {
			m.saved.addACL(o)
		} else {
			write = o.Name != "" && !staysIndex(o.Name)
		}
	case *state.Instance:
		if write = true; o.Service.Service == wire.ConsulService {
			m.consuls = append(m.consuls, o.Service)
		}
	case *wire.JoinToken:
	case *wire.SecurePlan:
		m.plan = o
	case *wire.CARoot:
		m.sameCA = m.sameCA || m.cas[o.ID]
	case *wire.Revocation:
		if !m.revoked[wire.Fold(o.Node)] {
			m.revocations = append(m.revocations, o)
		}
	case *wire.Area:
		write = !m.linked[o.PeerDatacenter] && !m.mayGoBack
	case *state.ConsulObject:
		m.saved.noteBackups(o)
		m.founded = m.founded || o.Kind == state.KindFederation
		write = !stays(o) && !(m.mayGoBack && strings.HasPrefix(o.MetadataKey(), state.LictorPrefix))
	case *wire.ACLToken, *wire.ACLPolicy, *wire.ACLRole, *wire.ACLAuthMethod, *wire.ACLBindingRule:
		m.saved.addACL(o)
	case *state.ACLTokenUse:
		if !m.mayGoBack && o.AccessorID != "" { // nobody knows the uses between the snapshot and its restore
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

// fromOther reports whether the snapshot has the access control of another cluster than the present one, or
// that has none yet. The anonymous token of each cluster was made at another time.
func (m *merging) fromOther() bool {
	return m.now.bootstrap == 0 || m.now.anonymous == nil || !m.now.anonymous.CreateTime.Equal(m.saved.anonymous.CreateTime)
}

// writeAccessControl writes the access control that the cluster has after a restore. A snapshot from before the
// first management token never replaces what there is: everybody could then make that token again.
func (m *merging) writeAccessControl(restore bool) {
	if m.saved.bootstrap != 0 && m.saved.anonymous != nil && (restore || m.fromOther()) {
		m.write(m.saved.acl...)
		return
	}
	m.write(m.now.acl...)
	present := map[string]bool{}
	for _, obj := range m.now.acl {
		if id, ok := localID(obj); ok {
			present[id] = true
		}
	}
	if m.saved.bootstrap != 0 || m.now.bootstrap != 0 || len(present) > 0 && !restore {
		return
	}
	for _, obj := range m.saved.acl {
		if id, ok := localID(obj); ok && !present[id] {
			m.write(obj)
		}
	}
}

// localID returns the ID or the name of an object, and whether it is one that a secondary datacenter does not copy.
func localID(obj any) (string, bool) {
	switch o := obj.(type) {
	case *wire.ACLToken:
		return o.AccessorID, o.Local
	case *wire.ACLAuthMethod:
		return o.Name, true
	case *wire.ACLBindingRule:
		return o.ID, true
	}
	return "", false
}

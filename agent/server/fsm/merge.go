package fsm

import (
	"cmp"
	"errors"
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
// first says whether the cluster has format 1, and last is the index of its last log entry.
func Merge(to io.Writer, saved io.Reader, now *state.Snapshot, withACL, first bool, last uint64) error {
	m := &merging{writer: newWriter(to, first, last), linked: map[string]bool{}, cas: map[string]bool{}, revoked: map[string]bool{}, present: localACL(now), mayGoBack: now.MayGoBack()}
	for r := range now.CARoots() {
		m.cas[r.ID] = true
	}
	for r := range now.Revocations() {
		m.revoked[wire.Fold(r.Node)] = true
	}
	for name, idx := range now.Indexes() {
		if staysIndex(name) {
			if err := m.writer.Index(name, idx); err != nil {
				return err
			}
		}
	}
	if err := membership(now, m.writer); err != nil {
		return err
	}
	var metadata []*state.ConsulObject // in a snapshot, it comes after the nodes
	for k := range now.ConsulObjects() {
		if stays(k) {
			m.ownBackups = cmp.Or(m.ownBackups, state.BackupsIn(k).Cluster)
			m.marked = m.marked || state.IsRestoredMark(k)
			m.finished = m.finished || state.IsFinished(k)
			m.founded = m.founded || m.mayGoBack && k.Kind == state.KindCAConfig
			if k.Kind == state.KindMetadata {
				metadata = append(metadata, k)
			} else if err := m.writer.Kept(k); err != nil {
				return err
			}
		}
	}
	for a := range now.Areas() {
		m.linked[a.PeerDatacenter] = true
	}
	if _, err := read(saved, m, true); err != nil {
		return err
	}
	m.founded = m.founded || state.RegisteredByOldConsul(m.consuls)
	if m.mayGoBack && !m.founded { // nothing would say any more that the way back is open
		return fmt.Errorf("%w (restoring the snapshot of a cluster that Consul has not founded)", wire.ErrMayGoBack)
	}
	if m.sameCA {
		for _, r := range m.revocations {
			if err := m.writer.Revocation(r); err != nil {
				return err
			}
		}
	}
	if p := m.plan; m.sameCA && now.SecurePlan() == nil && p != nil && p.Settled && p.Step == wire.SecureStrict {
		p.Keys = wire.KeyChange{} // the new cluster has a gossip key of its own
		if err := errors.Join(m.writer.Index(state.SecurePlanScope, last), m.writer.SecurePlan(p)); err != nil {
			return err
		}
	}
	if err := m.accessControl(now, withACL); err != nil {
		return err
	}
	if m.founded && !m.mayGoBack && !m.finished {
		// Only the data is from Consul: this cluster goes on with what it has.
		if err := m.writer.Kept(state.Finished(last)); err != nil {
			return err
		}
	}
	if m.savedBackups != m.ownBackups && !m.marked && !m.mayGoBack && !first {
		metadata = append(metadata, state.RestoredMark(last))
	}
	for _, k := range metadata {
		if err := m.writer.Kept(k); err != nil {
			return err
		}
	}
	return m.writer.end()
}

// staysIndex reports whether an index is that of something that a restore does not change.
func staysIndex(name string) bool {
	return state.SaysWhoBelongs(name) || name == counterRoots || name == counterProvider || name == counterSerial
}

// stays is like staysIndex, for an object that only the family's other programs use. These have the CA that
// they share with this cluster, and a token that their servers use among themselves.
func stays(k *state.ConsulObject) bool {
	switch k.Kind {
	case byte(connectCA), recordProviderState, recordCAConfig:
		return true
	}
	return k.Kind == byte(systemMetadata) && k.Key == state.ManagementToken || state.IsFinished(k) || state.IsLost(k) || state.IsAboutBackups(k)
}

// merging passes on what a restore takes from the saved snapshot.
type merging struct {
	writer
	linked      map[string]bool      // datacenters with a network area
	cas         map[string]bool      // IDs of the present CAs
	revoked     map[string]bool      // nodes with a present revocation, in lower case
	sameCA      bool                 // the saved snapshot has one of the present CAs
	revocations []*wire.Revocation   // saved ones of other nodes
	plan        *wire.SecurePlan     // the saved one
	acl         []func(target) error // the objects of access control
	local       []func(target) error // those that a secondary datacenter does not copy, and that the present cluster does not have
	present     map[string]bool      // IDs and names of such objects in the present cluster
	bootstrap   uint64               // state.Snapshot.ACLBootstrapIndex
	consuls     []*wire.NodeService  // the saved instances with the name "consul"
	anonymous   *wire.ACLToken
	founded     bool // the saved snapshot says that Consul has founded its cluster
	mayGoBack   bool // the present cluster may go back to Consul, and so gets no data that only this program has
	finished    bool // the present cluster has ended a takeover

	ownBackups, savedBackups string // state.Backups.Cluster of the present cluster, and of the saved one
	marked                   bool   // the present cluster has state.RestoredMark
}

func (m *merging) Index(name string, idx uint64) error {
	switch {
	case name == "" || staysIndex(name):
		return nil
	case state.SaysWhoMay(name):
		if name == state.ACLBootstrapScope {
			m.bootstrap = idx
		}
		m.acl = append(m.acl, func(to target) error { return to.Index(name, idx) })
		return nil
	}
	return m.writer.Index(name, idx)
}

func (m *merging) JoinToken(*wire.JoinToken) error { return nil }

func (m *merging) SecurePlan(p *wire.SecurePlan) error {
	m.plan = p
	return nil
}

func (m *merging) Service(node string, svc *wire.NodeService) error {
	if svc.Service == wire.ConsulService {
		m.consuls = append(m.consuls, svc)
	}
	return m.writer.Service(node, svc)
}

func (m *merging) CARoot(r *wire.CARoot) error {
	m.sameCA = m.sameCA || m.cas[r.ID]
	return nil
}

func (m *merging) Revocation(r *wire.Revocation) error {
	if !m.revoked[wire.Fold(r.Node)] {
		m.revocations = append(m.revocations, r)
	}
	return nil
}

func (m *merging) Area(a *wire.Area) error {
	if m.linked[a.PeerDatacenter] || m.mayGoBack {
		return nil
	}
	return m.writer.Area(a)
}

func (m *merging) Kept(k *state.ConsulObject) error {
	m.savedBackups = cmp.Or(m.savedBackups, state.BackupsIn(k).Cluster)
	if stays(k) || m.mayGoBack && k.Kind == state.KindMetadata && strings.HasPrefix(k.Key, state.LictorPrefix) {
		return nil
	}
	m.founded = m.founded || k.Kind == state.KindFederation
	return m.writer.Kept(k)
}

func (m *merging) ACLToken(t *wire.ACLToken) error {
	if t.AccessorID == wire.ACLAnonymousAccessor {
		m.anonymous = t
	}
	if t.Local {
		m.keepLocal(t.AccessorID, func(to target) error { return to.ACLToken(t) })
	}
	return later(m, t, target.ACLToken)
}

func (m *merging) keepLocal(id string, put func(target) error) {
	if !m.present[id] {
		m.local = append(m.local, put)
	}
}

func (m *merging) ACLPolicy(p *wire.ACLPolicy) error { return later(m, p, target.ACLPolicy) }
func (m *merging) ACLRole(r *wire.ACLRole) error     { return later(m, r, target.ACLRole) }
func (m *merging) ACLAuthMethod(a *wire.ACLAuthMethod) error {
	m.keepLocal(a.Name, func(to target) error { return to.ACLAuthMethod(a) })
	return later(m, a, target.ACLAuthMethod)
}
func (m *merging) ACLBindingRule(r *wire.ACLBindingRule) error {
	m.keepLocal(r.ID, func(to target) error { return to.ACLBindingRule(r) })
	return later(m, r, target.ACLBindingRule)
}

func (m *merging) ACLTokenUse(u *state.ACLTokenUse) error {
	if m.mayGoBack {
		return nil
	}
	if u.AccessorID == "" {
		return nil // nobody knows the uses between the snapshot and its restore
	}
	return later(m, u, target.ACLTokenUse)
}

func later[T any](m *merging, obj *T, put func(target, *T) error) error {
	m.acl = append(m.acl, func(to target) error { return put(to, obj) })
	return nil
}

// fromOther reports whether the snapshot has the access control of another cluster than now has, or
// now has none yet. The anonymous token of each cluster was made at another time.
func (m *merging) fromOther(now *state.Snapshot) bool {
	current := now.ACLAnonymous()
	return now.ACLBootstrapIndex() == 0 || current == nil || !current.CreateTime.Equal(m.anonymous.CreateTime)
}

// accessControl writes the access control that the cluster has after a restore. A snapshot from before the
// first management token never replaces what there is: everybody could then make that token again.
func (m *merging) accessControl(now *state.Snapshot, restore bool) error {
	if m.bootstrap != 0 && m.anonymous != nil && (restore || m.fromOther(now)) {
		for _, put := range m.acl {
			if err := put(m.writer); err != nil {
				return err
			}
		}
		return nil
	}
	for name, idx := range now.Indexes() {
		if state.SaysWhoMay(name) {
			if err := m.writer.Index(name, idx); err != nil {
				return err
			}
		}
	}
	if err := accessControl(now, m.writer); err != nil {
		return err
	}
	if m.bootstrap != 0 || now.ACLBootstrapIndex() != 0 || len(m.present) > 0 && !restore {
		return nil
	}
	for _, put := range m.local {
		if err := put(m.writer); err != nil {
			return err
		}
	}
	return nil
}

// localACL returns the IDs and names of the objects that a secondary datacenter does not copy.
func localACL(now *state.Snapshot) map[string]bool {
	ids := map[string]bool{}
	for t := range now.ACLTokens() {
		if t.Local {
			ids[t.AccessorID] = true
		}
	}
	for a := range now.ACLAuthMethods() {
		ids[a.Name] = true
	}
	for r := range now.ACLBindingRules() {
		ids[r.ID] = true
	}
	return ids
}

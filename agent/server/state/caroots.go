package state

import (
	"cmp"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// The CA certificates of a cluster have two possible sources. Lictor stores its own in tableCARoots. A cluster that was taken over
// from Consul has Consul's certificates among the ConsulObjects, and uses those as long as tableCARoots is empty.

// CARoots returns the CA certificates that the cluster trusts, ordered by ID.
func (s *Store) CARoots(ws WatchSet) (uint64, []*wire.CARoot) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, scopeCARoots)
	roots := collect(tableCARoots.list(tx, byID))
	if len(roots) == 0 {
		idx = max(idx, lastIndex(tx, ws, scopeConsul))
		roots = consulRoots(tableConsul.list(tx, byPrefix, string(KindCARoot)))
	}
	return idx, roots
}

// consulRoots decodes Consul's objects of the kind KindCARoot.
func consulRoots(objects iter.Seq[*ConsulObject]) []*wire.CARoot {
	out := []*wire.CARoot{}
	for obj := range objects {
		body, ok := obj.Body.(map[string]any)
		if !ok {
			continue
		}
		textField := func(field string) string { return Text(body, field) }
		timeField := func(field string) (t time.Time) {
			if t.UnmarshalBinary([]byte(textField(field))) != nil {
				return time.Time{}
			}
			return t.UTC()
		}
		active, _ := body["Active"].(bool)
		root := &wire.CARoot{
			ID: obj.Key, Name: textField("Name"), SerialNumber: Number(body, "SerialNumber"), SigningKeyID: textField("SigningKeyID"),
			ExternalTrustDomain: textField("ExternalTrustDomain"), NotBefore: timeField("NotBefore"),
			NotAfter: timeField("NotAfter"), RootCert: wholeLines(textField("RootCert")),
			Active: active, PrivateKeyType: textField("PrivateKeyType"), PrivateKeyBits: int(Number(body, "PrivateKeyBits")),
			RaftIndex: obj.RaftIndex,
		}
		if !active {
			root.Replaced = timeField("RotatedOutAt")
		}
		if certs, ok := body["IntermediateCerts"].([]any); ok {
			for _, c := range certs {
				if pem, ok := c.(string); ok {
					root.IntermediateCerts = append(root.IntermediateCerts, wholeLines(pem))
				}
			}
		}
		out = append(out, root)
	}
	return out
}

// CARootsCounter names the Counter with the Raft index at which Consul has last changed its CA certificates.
const CARootsCounter = "connect-ca-roots"

// withConsulsIndex returns obj with the index that it has on the Consul servers to which the cluster may roll back. Consul 1.7 gives a CA
// configuration that comes with new roots the index after that of the entry. The next change expects that index, so servers
// that differ in it do not all apply that change.
func withConsulsIndex(tx *memdb.Txn, obj *ConsulObject) *ConsulObject {
	cameWithRoots := obj.Kind == KindCAConfig && obj.ModifyIndex == lastIndex(tx, nil, CARootsCounter)
	if !cameWithRoots || !fromBefore(tx, "1.8") {
		return obj
	}
	config := *obj
	config.ModifyIndex++
	return &config
}

// SharedCAKey returns the private key with which this datacenter signs for a CA, or "" if the state does not have it. Only the key of a CA
// that was taken over from Consul is in the state, where all servers share it. The result is in PEM, and begins with the certificates to
// which the key may belong: the intermediate CA of a secondary datacenter, and then the root.
func (s *Store) SharedCAKey(root *wire.CARoot) (pair string) {
	var newest uint64 // earlier configurations of the CA may have left records for the same root
	for k := range tableConsul.list(s.read(nil), byPrefix, string(KindCAKey)) {
		o, _ := k.Body.(map[string]any)
		key := Text(o, "PrivateKey")
		isForRoot := strings.TrimSpace(Text(o, "RootCert")) == strings.TrimSpace(root.RootCert)
		if key != "" && isForRoot && k.ModifyIndex >= newest {
			pair, newest = wholeLines(Text(o, "IntermediateCert"))+wholeLines(root.RootCert)+key, k.ModifyIndex
		}
	}
	return pair
}

// wholeLines ends a text in PEM with a newline, so that another one can follow. Consul stores certificates as operators have given them.
func wholeLines(text string) string {
	if text == "" || strings.HasSuffix(text, "\n") {
		return text
	}
	return text + "\n"
}

// CARootsCAS replaces all CA certificates if expectedIndex is the highest ModifyIndex among them,
// and reports whether it did. If there are no certificates yet, expectedIndex must be 0.
func (w *Write) CARootsCAS(idx, expectedIndex uint64, roots []*wire.CARoot) bool {
	old := collect(tableCARoots.list(w.Txn, byID))
	current := old
	if len(old) == 0 {
		current = w.rules.inheritedRoots()
	}
	createIndexByID := map[string]uint64{} // a certificate that stays keeps its CreateIndex
	var currentIndex uint64
	for _, r := range current {
		createIndexByID[r.ID] = r.CreateIndex
		currentIndex = max(currentIndex, r.ModifyIndex)
	}
	if currentIndex != expectedIndex {
		return false
	}
	for _, r := range old {
		tableCARoots.remove(w, r)
	}
	for _, r := range roots {
		n := *r
		setRaftIndexes(&n.RaftIndex, createIndexByID[n.ID], idx)
		tableCARoots.insert(w, &n)
	}
	w.touch(idx, scopeCARoots)
	return true
}

// inheritedRoots returns Consul's CA certificates. CARootsCAS compares with these until Lictor has written its own.
func (w format2) inheritedRoots() []*wire.CARoot { return consulRoots(w.ConsulObjects(KindCARoot)) }

// dropConsulCAIfUntrusted removes the CA that was taken over from Consul, with its private key, once the cluster has stopped trusting that CA.
func (w *Write) dropConsulCAIfUntrusted(idx uint64) {
	roots := collect(tableCARoots.list(w.Txn, byID))
	for _, old := range consulRoots(w.ConsulObjects(KindCARoot)) {
		if len(roots) == 0 || slices.ContainsFunc(roots, func(r *wire.CARoot) bool { return r.ID == old.ID }) {
			return // the cluster still trusts a certificate of Consul's CA
		}
	}
	for _, kind := range [...]byte{KindCARoot, KindCAKey, KindCAConfig} {
		for k := range w.ConsulObjects(kind) {
			w.DeleteConsulObject(idx, kind, k.Key)
		}
	}
}

// The functions below read lifetimes from Consul's configuration of its CA, which operators can change through Consul's API. It is
// deleted with Consul's CA, because it may contain the private key. So LeafCertTTL, on which programs rely, is first copied to a note.

// CALifetime returns a duration in Consul's configuration of its CA, such as "IntermediateCertTTL", or 0.
func (s *Store) CALifetime(name string) time.Duration {
	return caLifetimeIn(tableConsul.get(s.read(nil), byPrefix, string(KindCAConfig)), name)
}

func caLifetimeIn(config *ConsulObject, name string) time.Duration {
	if config == nil {
		return 0
	}
	body, _ := config.Body.(map[string]any)
	settings, _ := body["Config"].(map[string]any)
	var lifetime time.Duration
	for key := range settings {
		if strings.EqualFold(key, name) { // Consul stores the keys as the operator has written them
			parsed, _ := time.ParseDuration(Text(settings, key))
			lifetime = max(lifetime, parsed, time.Duration(Number(settings, key)))
		}
	}
	return lifetime
}

// leafTTLNote is the note with the key LeafTTLKey.
type leafTTLNote struct{ LeafCertTTL time.Duration }

// defaultLeafTTL is in Consul's configuration if no operator has chosen a lifetime.
const defaultLeafTTL = 72 * time.Hour

// LeafTTL returns the LeafCertTTL that an operator has given to Consul, or 0. isNoted reports whether it will outlast Consul's CA.
func (s *Store) LeafTTL() (ttl time.Duration, isNoted bool) {
	tx := s.read(nil)
	noted := LeafTTLIn(metadata(tx, nil, LeafTTLKey))
	return cmp.Or(noted, LeafTTLIn(tableConsul.get(tx, byPrefix, string(KindCAConfig)))), noted != 0
}

// LeafTTLIn is like LeafTTL for one object, which may be nil, or of any kind.
func LeafTTLIn(obj *ConsulObject) time.Duration {
	switch {
	case obj == nil:
	case obj.MetadataKey() == LeafTTLKey:
		return readNote[leafTTLNote](obj).LeafCertTTL
	case obj.Kind == KindCAConfig:
		if ttl := caLifetimeIn(obj, "LeafCertTTL"); ttl != defaultLeafTTL {
			return ttl
		}
	}
	return 0
}

// LeafTTLChange returns the change that stores the note.
func LeafTTLChange(ttl time.Duration) MetadataChange { return noteChange(LeafTTLKey, leafTTLNote{ttl}) }

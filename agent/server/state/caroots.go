package state

import (
	"iter"
	"slices"
	"strings"
	"time"

	"lictor/rpc/wire"
)

// Kinds of kept objects that belong to the CA of a cluster that another program of the family has founded. Its
// private key is in the state. This program goes on with that CA until the cluster gets another one.
const (
	KindCARoot   byte = 13
	KindCAKey    byte = 14
	KindCAConfig byte = 15
)

// CARoots returns the CA certificates that the cluster trusts, ordered by ID.
func (s *Store) CARoots(ws WatchSet) (uint64, []*wire.CARoot) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, scopeCARoots)
	roots := collect(list[wire.CARoot](tx, tableCARoots, byID))
	if len(roots) == 0 {
		idx = max(idx, lastIndex(tx, ws, tableConsul))
		roots = consulRoots(list[ConsulObject](tx, tableConsul, byPrefix, string(KindCARoot)))
	}
	return idx, roots
}

// consulRoots returns the CA certificates that another program has left.
func consulRoots(kept iter.Seq[*ConsulObject]) []*wire.CARoot {
	out := []*wire.CARoot{}
	for k := range kept {
		o, ok := k.Body.(map[string]any)
		if !ok {
			continue
		}
		text := func(field string) string { return Text(o, field) }
		at := func(field string) (t time.Time) {
			if t.UnmarshalBinary([]byte(text(field))) != nil {
				return time.Time{}
			}
			return t.UTC()
		}
		active, _ := o["Active"].(bool)
		root := &wire.CARoot{
			ID: k.Key, Name: text("Name"), SerialNumber: Number(o, "SerialNumber"), SigningKeyID: text("SigningKeyID"),
			ExternalTrustDomain: text("ExternalTrustDomain"), NotBefore: at("NotBefore"), NotAfter: at("NotAfter"), RootCert: text("RootCert"),
			Active: active, PrivateKeyType: text("PrivateKeyType"), PrivateKeyBits: int(Number(o, "PrivateKeyBits")), RaftIndex: k.RaftIndex,
		}
		if !active {
			root.Replaced = at("RotatedOutAt")
		}
		if certs, ok := o["IntermediateCerts"].([]any); ok {
			for _, c := range certs {
				if pem, ok := c.(string); ok {
					root.IntermediateCerts = append(root.IntermediateCerts, pem)
				}
			}
		}
		out = append(out, root)
	}
	return out
}

// SharedCAKey returns the private key of a CA certificate, in PEM, if another program has left it in the state.
func (s *Store) SharedCAKey(root *wire.CARoot) string {
	for k := range list[ConsulObject](s.read(nil), tableConsul, byPrefix, string(KindCAKey)) {
		o, _ := k.Body.(map[string]any)
		if key := Text(o, "PrivateKey"); key != "" && strings.TrimSpace(Text(o, "RootCert")) == strings.TrimSpace(root.RootCert) {
			return key
		}
	}
	return ""
}

// CARootsCAS replaces all CA certificates if cidx is the highest ModifyIndex among them,
// and reports whether it did. If there are no certificates yet, cidx must be 0.
func (w *Write) CARootsCAS(idx, cidx uint64, roots []*wire.CARoot) bool {
	old := collect(list[wire.CARoot](w.Txn, tableCARoots, byID))
	created := map[string]uint64{}
	var have uint64
	for _, r := range old {
		created[r.ID], have = r.CreateIndex, max(have, r.ModifyIndex)
	}
	if len(old) == 0 && !w.format1 {
		for _, r := range consulRoots(w.ConsulObjects(KindCARoot)) {
			created[r.ID], have = r.CreateIndex, max(have, r.ModifyIndex)
		}
	}
	if have != cidx {
		return false
	}
	for _, r := range old {
		w.remove(tableCARoots, r)
	}
	for _, r := range roots {
		n := *r
		stamp(&n.RaftIndex, created[n.ID], idx)
		w.insert(tableCARoots, &n)
	}
	w.touch(idx, scopeCARoots)
	return true
}

// dropConsulCA removes the CA that another program has left, with its private key, when the cluster no longer
// trusts it.
func (w *Write) dropConsulCA(idx uint64) {
	roots := collect(list[wire.CARoot](w.Txn, tableCARoots, byID))
	for _, old := range consulRoots(w.ConsulObjects(KindCARoot)) {
		if len(roots) == 0 || slices.ContainsFunc(roots, func(r *wire.CARoot) bool { return r.ID == old.ID }) {
			return
		}
	}
	for _, kind := range [...]byte{KindCARoot, KindCAKey, KindCAConfig} {
		for k := range w.ConsulObjects(kind) {
			w.DeleteConsulObject(idx, kind, k.Key)
		}
	}
}

package state

import (
	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// Kinds of kept objects. Those of the CA are in caroots.go.
const (
	KeptIntention   byte = 12 // of Consul before 1.9
	KeptConfigEntry byte = 22 // config entries, which include intentions
	KeptFederation  byte = 30 // other programs write one at each first election
	KeptMetadata    byte = 31
)

// finishedKey is the key of the metadata with which an operator says that the cluster stays with this program.
const finishedKey = OwnPrefix + "only"

// MayGoBack reports whether another program of the family has founded the cluster, and nobody has said yet that
// the cluster stays with this one. Until then, only what the other program knows may be written: its servers
// may come back.
func (s *Store) MayGoBack() bool { return mayGoBack(s.read(nil)) }

// MayGoBack is like Store.MayGoBack.
func (s *Snapshot) MayGoBack() bool { return mayGoBack(s.tx) }

func mayGoBack(tx *memdb.Txn) bool {
	founded := get[Kept](tx, tableKept, byPrefix, string(KeptFederation)) != nil || get[Kept](tx, tableKept, byPrefix, string(KeptCAConfig)) != nil
	return founded && get[Kept](tx, tableKept, byID, string(KeptMetadata), finishedKey) == nil
}

// Finished returns the object that FinishTakeover writes with the log entry at idx.
func Finished(idx uint64) *Kept {
	return &Kept{Kind: KeptMetadata, Key: finishedKey, Body: map[string]any{"Key": finishedKey, "Value": "true"},
		RaftIndex: wire.RaftIndex{CreateIndex: idx, ModifyIndex: idx}}
}

// IsFinished reports whether k is the object that FinishTakeover writes.
func IsFinished(k *Kept) bool { return k.Kind == KeptMetadata && k.Key == finishedKey }

// ManagementToken is the key of the metadata with the secret that Consul's servers use among themselves.
const ManagementToken = "server-management-token"

// ServersToken returns that secret, or "" if there is none. It counts only while the cluster may go back. expired
// reports whether there is one that does not count any more.
func (s *Store) ServersToken(ws WatchSet) (secret string, expired bool) {
	tx := s.read(ws)
	k := watch[Kept](tx, ws, tableKept, byID, string(KeptMetadata), ManagementToken)
	watch[Kept](tx, ws, tableKept, byID, string(KeptMetadata), finishedKey)
	if k == nil || !mayGoBack(tx) {
		return "", k != nil
	}
	secret, _ = k.Body.(map[string]any)["Value"].(string)
	return secret, false
}

// FinishTakeover is the change that ends MayGoBack.
func FinishTakeover() OwnChange { return OwnChange{Key: finishedKey, Value: []byte("true")} }

package state

import (
	"slices"

	"github.com/hashicorp/go-memdb"
	"golang.org/x/mod/semver"

	"lictor/rpc/wire"
)

// Kinds of kept objects. Those of the CA are in caroots.go.
const (
	KindIntention   byte = 12 // of Consul before 1.9
	KindConfigEntry byte = 22 // config entries, which include intentions
	KindFederation  byte = 30 // other programs write one at each first election
	KindMetadata    byte = 31
)

// finishedKey is the key of the metadata with which an operator says that the cluster stays with this program.
const finishedKey = LictorPrefix + "only"

// MayGoBack reports whether another program of the family has founded the cluster, and nobody has said yet that
// the cluster stays with this one. Until then, only what the other program knows may be written: its servers
// may come back.
func (s *Store) MayGoBack() bool { return mayGoBack(s.read(nil)) }

// MayGoBack is like Store.MayGoBack.
func (s *Snapshot) MayGoBack() bool { return mayGoBack(s.tx) }

func mayGoBack(tx *memdb.Txn) bool {
	return get[ConsulObject](tx, tableConsul, byID, string(KindMetadata), finishedKey) == nil && foundedByConsul(tx)
}

// foundedByConsul reports whether the state has what only a leader of Consul writes. From release 1.8 on, that is the
// state of the federation. Consul 1.7 without a CA leaves nothing but the form in which it registers its servers.
func foundedByConsul(tx *memdb.Txn) bool {
	if get[ConsulObject](tx, tableConsul, byPrefix, string(KindFederation)) != nil || get[ConsulObject](tx, tableConsul, byPrefix, string(KindCAConfig)) != nil {
		return true
	}
	return get[wire.CARoot](tx, tableCARoots, byID) == nil && RegisteredByOldConsul(consulServices(tx))
}

// Keys in the metadata of the service "consul". This program writes both.
const (
	RaftVersionMeta = "raft_version" // only very old releases of Consul do not write it
	ReadReplicaMeta = "read_replica" // Consul writes it from release 1.9 on
)

// RegisteredByOldConsul reports whether a leader of Consul before 1.9 has registered a server. services are all
// instances with the name "consul".
func RegisteredByOldConsul(services []*wire.NodeService) bool {
	return slices.ContainsFunc(ofServers(services), hasOldForm)
}

func hasOldForm(server *wire.NodeService) bool { return server.Meta[ReadReplicaMeta] == "" }

// consulServices returns all instances with the name "consul".
func consulServices(tx *memdb.Txn) (all []*wire.NodeService) {
	for i := range list[instance](tx, tableServices, byName, wire.ConsulService) {
		all = append(all, i.svc)
	}
	return all
}

// ofServers returns the instances that stand for servers. Users may register others, which lack the metadata of a leader.
func ofServers(services []*wire.NodeService) []*wire.NodeService {
	all := slices.DeleteFunc(slices.Clone(services), func(svc *wire.NodeService) bool {
		return svc.ID != wire.ConsulService || svc.Service != wire.ConsulService
	})
	return preferring(all, func(svc *wire.NodeService) bool { return svc.Meta[RaftVersionMeta] != "" })
}

// preferring returns the instances that fit, or all if none does. It changes all.
func preferring(all []*wire.NodeService, fits func(*wire.NodeService) bool) []*wire.NodeService {
	if !slices.ContainsFunc(all, fits) {
		return all
	}
	return slices.DeleteFunc(all, func(svc *wire.NodeService) bool { return !fits(svc) })
}

// OldestServer returns the service "consul" that names the oldest release, or nil if the catalog has no server. While
// the cluster may go back, that is the release of Consul to which it would go: the leader leaves these services as they are.
func (s *Store) OldestServer() *wire.NodeService {
	all := preferring(ofServers(consulServices(s.read(nil))), hasOldForm)
	if len(all) == 0 {
		return nil
	}
	return slices.MinFunc(all, func(a, b *wire.NodeService) int { return semver.Compare(releaseOf(a), releaseOf(b)) })
}

// FromBefore reports whether the cluster may go back to a release of Consul that is older than one such as "1.10".
func (s *Store) FromBefore(release string) bool {
	oldest := s.OldestServer()
	return oldest != nil && semver.Compare(releaseOf(oldest), "v"+release) < 0 && s.MayGoBack()
}

// releaseOf returns the release of a server for package semver. Very old ones have none, which sorts first.
func releaseOf(server *wire.NodeService) string { return "v" + server.Meta["version"] }

// Finished returns the object that FinishTakeover writes with the log entry at idx.
func Finished(idx uint64) *ConsulObject {
	return &ConsulObject{Kind: KindMetadata, Key: finishedKey, Body: map[string]any{"Key": finishedKey, "Value": "true"},
		RaftIndex: wire.RaftIndex{CreateIndex: idx, ModifyIndex: idx}}
}

// IsFinished reports whether k is the object that FinishTakeover writes.
func IsFinished(k *ConsulObject) bool { return k.Kind == KindMetadata && k.Key == finishedKey }

// ManagementToken is the key of the metadata with the secret that Consul's servers use among themselves.
const ManagementToken = "server-management-token"

// ServersToken returns that secret, or "" if there is none. It counts only while the cluster may go back. expired
// reports whether there is one that does not count any more.
func (s *Store) ServersToken(ws WatchSet) (secret string, expired bool) {
	tx := s.read(ws)
	k := watch[ConsulObject](tx, ws, tableConsul, byID, string(KindMetadata), ManagementToken)
	watch[ConsulObject](tx, ws, tableConsul, byID, string(KindMetadata), finishedKey)
	if k == nil || !mayGoBack(tx) {
		return "", k != nil
	}
	secret, _ = k.Body.(map[string]any)["Value"].(string)
	return secret, false
}

// FinishTakeover is the change that ends MayGoBack.
func FinishTakeover() MetadataChange { return MetadataChange{Key: finishedKey, Value: []byte("true")} }

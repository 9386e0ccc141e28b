package state

import (
	"slices"

	"github.com/hashicorp/go-memdb"
	"golang.org/x/mod/semver"

	"lictor/rpc/wire"
)

// MayGoBack reports whether Consul has founded the cluster, and nobody has said yet that the cluster stays with Lictor.
// Until then, only what Consul knows may be written: its servers may come back.
func (s *Store) MayGoBack() bool { return mayGoBack(s.read(nil)) }

// MayGoBack is like Store.MayGoBack.
func (s *Snapshot) MayGoBack() bool { return mayGoBack(s.tx) }

func mayGoBack(tx *memdb.Txn) bool {
	return metadata(tx, nil, FinishedKey) == nil && foundedByConsul(tx)
}

// foundedByConsul reports whether the state has what only a leader of Consul writes. From release 1.8 on, that is the
// state of the federation. Consul 1.7 without a CA leaves nothing but the form in which it registers its servers.
func foundedByConsul(tx *memdb.Txn) bool {
	if tableConsul.get(tx, byPrefix, string(KindFederation)) != nil || tableConsul.get(tx, byPrefix, string(KindCAConfig)) != nil {
		return true
	}
	return tableCARoots.get(tx, byID) == nil && RegisteredByOldConsul(consulServices(tx))
}

// Keys in the metadata of the service "consul". Lictor writes both.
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
	for i := range tableServices.list(tx, byName, wire.ConsulService) {
		all = append(all, i.Service)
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

// ManagementToken is the key of the metadata with the secret that Consul's servers use among themselves.
const ManagementToken = "server-management-token"

// ServersToken returns that secret, or "" if there is none. It counts only while the cluster may go back. expired
// reports whether there is one that does not count any more.
func (s *Store) ServersToken(ws WatchSet) (secret string, expired bool) {
	tx := s.read(ws)
	k := metadata(tx, ws, ManagementToken)
	metadata(tx, ws, FinishedKey)
	if k == nil || !mayGoBack(tx) {
		return "", k != nil
	}
	return k.metadataValue(), false
}

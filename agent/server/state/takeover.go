package state

import (
	"slices"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
	"lictor/version"
)

// This file finds out from the state whether the cluster is being taken over from Consul, and from which release. Consul writes no
// mark for that, so the answer comes from data that only Consul's leaders write, and from the metadata of the service "consul",
// under which a leader registers the servers.

// MayRollBack reports whether Consul has created the cluster, and no operator has finished the takeover yet. Until then,
// the cluster may roll back to Consul, so only data that Consul understands may be written.
func (s *Store) MayRollBack() bool { return mayRollBack(s.read(nil)) }

// MayRollBack is like Store.MayRollBack.
func (s *Snapshot) MayRollBack() bool { return mayRollBack(s.tx) }

func mayRollBack(tx *memdb.Txn) bool {
	return metadata(tx, nil, FinishedKey) == nil && createdByConsul(tx)
}

// createdByConsul reports whether the state has data that only a Consul leader writes: a federation state (from release
// 1.8 on) or a CA configuration. Consul 1.7 without a CA can be recognized only by the metadata with which it registers
// its servers.
func createdByConsul(tx *memdb.Txn) bool {
	if tableConsul.get(tx, byPrefix, string(KindFederation)) != nil || tableConsul.get(tx, byPrefix, string(KindCAConfig)) != nil {
		return true
	}
	// Only Lictor writes tableCARoots, and not while the cluster may roll back to Consul. So a certificate there rules out a takeover,
	// whatever the metadata of the servers says.
	hasLictorCA := tableCARoots.get(tx, byID) != nil
	return !hasLictorCA && RegisteredByOldConsul(consulServices(tx))
}

// Keys in the metadata of the service "consul". Lictor writes both.
const (
	RaftVersionMeta = "raft_version" // only very old releases of Consul do not write it
	ReadReplicaMeta = "read_replica" // Consul writes it from release 1.9 on
)

// RegisteredByOldConsul reports whether a leader of Consul before 1.9 has registered a server. services are all
// instances with the name "consul".
func RegisteredByOldConsul(services []*wire.NodeService) bool {
	return slices.ContainsFunc(serverInstances(services), lacksReadReplicaMeta)
}

// lacksReadReplicaMeta reports whether a server was registered by a leader of Consul before 1.9.
func lacksReadReplicaMeta(server *wire.NodeService) bool { return server.Meta[ReadReplicaMeta] == "" }

// consulServices returns all instances with the name "consul".
func consulServices(tx *memdb.Txn) (instances []*wire.NodeService) {
	for i := range tableServices.list(tx, byName, wire.ConsulService) {
		instances = append(instances, i.Service)
	}
	return instances
}

// serverInstances returns the instances that represent servers. Users may register other instances named "consul", but those
// lack the metadata that a leader writes. If no instance has that metadata, a very old Consul has registered the servers, and no
// instance is left out for lack of metadata.
func serverInstances(services []*wire.NodeService) []*wire.NodeService {
	instances := slices.DeleteFunc(slices.Clone(services), func(svc *wire.NodeService) bool {
		return svc.ID != wire.ConsulService || svc.Service != wire.ConsulService
	})
	return filterIfAny(instances, func(svc *wire.NodeService) bool { return svc.Meta[RaftVersionMeta] != "" })
}

// filterIfAny returns the matching instances, or all instances if no instance matches. It modifies the slice that it is given.
func filterIfAny(instances []*wire.NodeService, matches func(*wire.NodeService) bool) []*wire.NodeService {
	if !slices.ContainsFunc(instances, matches) {
		return instances
	}
	return slices.DeleteFunc(instances, func(svc *wire.NodeService) bool { return !matches(svc) })
}

// OldestServer returns the "consul" service instance with the oldest release, or nil if the catalog has no server.
// During a takeover the leader does not update these instances, so the result names the release of Consul to which the
// cluster would roll back.
func (s *Store) OldestServer() *wire.NodeService { return oldestServer(consulServices(s.read(nil))) }

// OldestRelease returns the release of the server that OldestServer would choose, or "". services are all instances with the name "consul".
func OldestRelease(services []*wire.NodeService) string {
	if oldest := oldestServer(services); oldest != nil {
		return releaseOf(oldest)
	}
	return ""
}

func oldestServer(services []*wire.NodeService) *wire.NodeService {
	// The servers that a leader of Consul before 1.9 has registered are preferred, if there are any.
	instances := filterIfAny(serverInstances(services), lacksReadReplicaMeta)
	if len(instances) == 0 {
		return nil
	}
	return slices.MinFunc(instances, func(a, b *wire.NodeService) int { return version.Compare(releaseOf(a), releaseOf(b)) })
}

// FromBefore reports whether the cluster may roll back to a release of Consul that is older than release, such as "1.10".
func (s *Store) FromBefore(release string) bool { return fromBefore(s.read(nil), release) }

func fromBefore(tx *memdb.Txn, release string) bool {
	oldest := oldestServer(consulServices(tx))
	return oldest != nil && version.Compare(releaseOf(oldest), release) < 0 && mayRollBack(tx)
}

// IgnoresLegacyRules reports whether a release lacks Consul's legacy ACL system. Lictor's servers are registered with such a
// release too, so the caller must know that the data is Consul's.
func IgnoresLegacyRules(release string) bool {
	return release != "" && version.Compare(release, "1.11") >= 0
}

// releaseOf returns the version with which a server is registered. Very old Consul servers have none, which sorts first.
func releaseOf(server *wire.NodeService) string { return server.Meta["version"] }

// ManagementToken is the key of the system metadata that has the secret that Consul's servers use among themselves.
const ManagementToken = "server-management-token"

// ServersToken returns the secret under ManagementToken, or "" if there is none. The secret is valid only while the
// cluster may roll back to Consul. expired reports whether a secret is stored but has lost its validity.
func (s *Store) ServersToken(ws WatchSet) (secret string, expired bool) {
	tx := s.read(ws)
	entry := metadata(tx, ws, ManagementToken)
	metadata(tx, ws, FinishedKey) // only adds a watch, so that the end of the takeover wakes the caller
	if entry == nil || !mayRollBack(tx) {
		return "", entry != nil
	}
	return entry.metadataValue(), false
}

package telemetry

import (
	"math"
	"strings"

	"github.com/hashicorp/go-metrics"
)

// kind is the kind of a metric.
type kind uint8

const (
	counter kind = iota
	gauge
	sample // a summary in Prometheus
)

// reporters says which agents have a metric.
type reporters uint8

const (
	every   reporters = iota
	servers           // all servers; Prometheus shows 0 until the first value
	leaders           // a gauge that only the leader sets; elsewhere it has no value
)

// metric is one metric that Consul documents.
type metric struct {
	kind      kind
	reporters reporters
	name      string // without the prefix
	label     string // a label that always has the same value: "node" or "datacenter"
	help      string
}

// documented lists the metrics that Consul documents and that apply to Lictor. Prometheus has them from the first
// scrape on, so that dashboards and alerts can tell "never happened" from "missing". Other metrics of the gossip and
// Raft libraries are not in the list. The metrics of the service mesh, peering and Consul Enterprise do not exist here.
//
// No label has values from untrusted input. So, unlike in Consul, catalog.service.query does not name the service.
var documented = []metric{
	{sample, every, "api.http", "", "Time to serve an HTTP request, by method and path, in ms."},
	{gauge, every, "agent.tls.cert.expiry", "", "Seconds until the agent's TLS certificate or one of its CAs expires."},
	{gauge, every, "version", "", "The agent's version, in the labels."},
	{sample, every, "acl.ResolveToken", "", "Time to look up a token's permissions, in ms."},
	{counter, every, "acl.token.cache_hit", "", "Token lookups served from the cache."},
	{counter, every, "acl.token.cache_miss", "", "Token lookups sent to the servers."},
	{counter, every, "acl.blocked.node.registration", "", "Updates of the node that its token did not permit."},
	{counter, every, "acl.blocked.service.registration", "", "Registrations of services that their token did not permit."},
	{counter, every, "acl.blocked.service.deregistration", "", "Removals of services that their token did not permit."},
	{counter, every, "acl.blocked.check.registration", "", "Registrations of checks that their token did not permit."},
	{counter, every, "acl.blocked.check.deregistration", "", "Removals of checks that their token did not permit."},
	{gauge, every, "cache.entries_count", "", "Responses in the agent's cache."},
	{counter, every, "cache.bypass", "", "Reads that bypassed the cache."},
	{counter, every, "cache.fetch_success", "", "Successful cache refreshes."},
	{counter, every, "cache.fetch_error", "", "Failed cache refreshes."},
	{counter, every, "cache.evict_expired", "", "Unused cache entries that expired."},
	{counter, every, "client.rpc", "", "Calls from this client to servers."},
	{counter, every, "client.rpc.exceeded", "", "Calls refused by the agent's own rate limit."},
	{counter, every, "client.rpc.failed", "", "Failed calls to servers."},
	{counter, every, "client.api.catalog_register", "node", "Requests to register in the catalog."},
	{counter, every, "client.api.catalog_deregister", "node", "Requests to deregister from the catalog."},
	{counter, every, "client.api.catalog_datacenters", "node", "Requests for the list of datacenters."},
	{counter, every, "client.api.catalog_nodes", "node", "Requests for the list of nodes."},
	{counter, every, "client.api.catalog_services", "node", "Requests for the list of services."},
	{counter, every, "client.api.catalog_service_nodes", "node", "Requests for the nodes of a service."},
	{counter, every, "client.api.catalog_node_services", "node", "Requests for the services of a node."},
	{counter, every, "client.api.catalog_node_service_list", "node", "Requests for the list of services of a node."},
	{counter, every, "client.api.success.catalog_register", "node", "Successful requests to register in the catalog."},
	{counter, every, "client.api.success.catalog_deregister", "node", "Successful requests to deregister from the catalog."},
	{counter, every, "client.api.success.catalog_datacenters", "node", "Successful requests for the list of datacenters."},
	{counter, every, "client.api.success.catalog_nodes", "node", "Successful requests for the list of nodes."},
	{counter, every, "client.api.success.catalog_services", "node", "Successful requests for the list of services."},
	{counter, every, "client.api.success.catalog_service_nodes", "node", "Successful requests for the nodes of a service."},
	{counter, every, "client.api.success.catalog_node_services", "node", "Successful requests for the services of a node."},
	{counter, every, "client.api.success.catalog_node_service_list", "node", "Successful requests for the list of services of a node."},
	{counter, every, "client.rpc.error.catalog_register", "node", "Failed requests to register in the catalog."},
	{counter, every, "client.rpc.error.catalog_deregister", "node", "Failed requests to deregister from the catalog."},
	{counter, every, "client.rpc.error.catalog_datacenters", "node", "Failed requests for the list of datacenters."},
	{counter, every, "client.rpc.error.catalog_nodes", "node", "Failed requests for the list of nodes."},
	{counter, every, "client.rpc.error.catalog_services", "node", "Failed requests for the list of services."},
	{counter, every, "client.rpc.error.catalog_service_nodes", "node", "Failed requests for the nodes of a service."},
	{counter, every, "client.rpc.error.catalog_node_services", "node", "Failed requests for the services of a node."},
	{counter, every, "client.rpc.error.catalog_node_service_list", "node", "Failed requests for the list of services of a node."},
	{sample, every, "dns.domain_query", "", "Time to answer a DNS query in the agent's domain, in ms."},
	{sample, every, "dns.ptr_query", "", "Time to answer a reverse DNS query, in ms."},
	{counter, every, "dns.stale_queries", "", "DNS answers with data older than 5 s."},
	{counter, every, "grpc.client.connection.count", "", "Streaming connections opened to servers."},
	{gauge, every, "grpc.client.connections", "", "Open streaming connections to servers."},
	{counter, every, "grpc.client.request.count", "", "Streams requested from servers."},

	{gauge, servers, "server.isLeader", "", "1 if this server is the leader."},
	{gauge, servers, "server.writes_fail", "", "1 if a write through this server would fail."},
	{gauge, servers, "server.problem", "",
		"1 for each problem or notice that lictor health reports, except over-limit, by kind and agent."},
	{gauge, leaders, "autopilot.healthy", "", "1 if all servers are healthy."},
	{gauge, leaders, "autopilot.failure_tolerance", "", "How many servers can fail without losing quorum."},
	{gauge, servers, "members.servers", "datacenter", "Live servers in the LAN pool."},
	{gauge, servers, "members.clients", "datacenter", "Live clients in the LAN pool."},
	{gauge, servers, "members.servers_lost", "datacenter", "Servers that are down, and have neither left nor been replaced."},
	{gauge, servers, "members.clients_lost", "datacenter", "Clients that are down and have not left."},
	{gauge, servers, "members.server_lost_seconds", "", "How long each lost server has been down."},
	{gauge, servers, "backup.age_seconds", "", "Time since the last good backup. 0 if backups are off."},
	{gauge, servers, "backup.interval_seconds", "", "The backup interval. 0 if backups are off."},
	{gauge, servers, "state.nodes", "datacenter", "Nodes in the catalog."},
	{gauge, servers, "state.services", "datacenter", "Service names in the catalog."},
	{gauge, servers, "state.service_instances", "datacenter", "Service instances in the catalog."},
	{gauge, servers, "state.billable_service_instances", "datacenter", "Service instances, excluding proxies and servers."},
	{gauge, servers, "state.kv_entries", "datacenter", "Keys in the key-value store."},
	{sample, servers, "kvs.apply", "", "Time to write to the key-value store, in ms."},
	{sample, servers, "txn.apply", "", "Time to run a transaction that writes, in ms."},
	{sample, servers, "txn.read", "", "Time to run a transaction that only reads, in ms."},
	{sample, servers, "catalog.register", "", "Time to register in the catalog, in ms."},
	{sample, servers, "catalog.deregister", "", "Time to deregister from the catalog, in ms."},
	{counter, servers, "catalog.service.query", "", "Reads of a service in the catalog."},
	{counter, servers, "catalog.service.query-tag", "", "Reads of a service with one tag."},
	{counter, servers, "catalog.service.query-tags", "", "Reads of a service with tags."},
	{counter, servers, "catalog.service.not-found", "", "Reads of a service without instances."},
	{sample, servers, "session.apply", "", "Time to create or destroy a session, in ms."},
	{sample, servers, "session.renew", "", "Time to renew a session, in ms."},
	{gauge, servers, "session_ttl.active", "", "Sessions with a TTL that the leader tracks."},
	{sample, servers, "session_ttl.invalidate", "", "Time to remove an expired session, in ms."},
	{sample, servers, "prepared-query.apply", "", "Time to change a prepared query, in ms."},
	{sample, servers, "prepared-query.execute", "", "Time to run a prepared query, in ms."},
	{sample, servers, "prepared-query.execute_remote", "", "Time to run a prepared query for another datacenter, in ms."},
	{sample, servers, "prepared-query.explain", "", "Time to explain a prepared query, in ms."},
	{sample, servers, "acl.login", "", "Time to log in, in ms."},
	{sample, servers, "acl.logout", "", "Time to log out, in ms."},
	{sample, servers, "acl.token.upsert", "", "Time to write a token, in ms."},
	{sample, servers, "acl.token.clone", "", "Time to copy a token, in ms."},
	{sample, servers, "acl.token.delete", "", "Time to delete a token, in ms."},
	{sample, servers, "acl.policy.upsert", "", "Time to write a policy, in ms."},
	{sample, servers, "acl.policy.delete", "", "Time to delete a policy, in ms."},
	{sample, servers, "acl.role.upsert", "", "Time to write a role, in ms."},
	{sample, servers, "acl.role.delete", "", "Time to delete a role, in ms."},
	{sample, servers, "acl.authmethod.upsert", "", "Time to write an auth method, in ms."},
	{sample, servers, "acl.authmethod.delete", "", "Time to delete an auth method, in ms."},
	{sample, servers, "acl.bindingrule.upsert", "", "Time to write a binding rule, in ms."},
	{sample, servers, "acl.bindingrule.delete", "", "Time to delete a binding rule, in ms."},
	{sample, servers, "fsm.register", "", "Time to apply a registration to the state, in ms."},
	{sample, servers, "fsm.deregister", "", "Time to apply a deregistration to the state, in ms."},
	{sample, servers, "fsm.kvs", "", "Time to apply a write of a key to the state, by operation, in ms."},
	{sample, servers, "fsm.session", "", "Time to apply a change of a session to the state, by operation, in ms."},
	{sample, servers, "fsm.tombstone", "", "Time to remove the tombstones of deleted keys from the state, by operation, in ms."},
	{sample, servers, "fsm.coordinate.batch-update", "", "Time to apply coordinates to the state, in ms."},
	{sample, servers, "fsm.prepared-query", "", "Time to apply a change of a prepared query to the state, by operation, in ms."},
	{sample, servers, "fsm.txn", "", "Time to apply a transaction to the state, in ms."},
	{sample, servers, "fsm.autopilot", "", "Time to apply autopilot's settings to the state, in ms."},
	{sample, servers, "fsm.acl.token", "", "Time to apply a change of tokens to the state, by operation, in ms."},
	{sample, servers, "fsm.acl.policy", "", "Time to apply a change of policies to the state, by operation, in ms."},
	{sample, servers, "fsm.acl.role", "", "Time to apply a change of roles to the state, by operation, in ms."},
	{sample, servers, "fsm.acl.bindingrule", "", "Time to apply a change of binding rules to the state, by operation, in ms."},
	{sample, servers, "fsm.acl.authmethod", "", "Time to apply a change of auth methods to the state, by operation, in ms."},
	{sample, servers, "fsm.persist", "", "Time to write the state into a snapshot, in ms."},
	{sample, servers, "leader.barrier", "", "Time for a new leader to apply earlier entries, in ms."},
	{sample, servers, "leader.reconcile", "", "Time to compare all members with the catalog, in ms."},
	{sample, servers, "leader.reconcileMember", "", "Time to compare one member with the catalog, in ms."},
	{sample, servers, "leader.reapTombstones", "", "Time to remove tombstones of deleted keys, in ms."},
	{gauge, leaders, "leader.replication.acl-policies.status", "",
		"1 if the last replication of policies from the primary datacenter succeeded."},
	{gauge, leaders, "leader.replication.acl-policies.index", "", "The last replicated index of policies."},
	{gauge, leaders, "leader.replication.acl-roles.status", "",
		"1 if the last replication of roles from the primary datacenter succeeded."},
	{gauge, leaders, "leader.replication.acl-roles.index", "", "The last replicated index of roles."},
	{gauge, leaders, "leader.replication.acl-tokens.status", "",
		"1 if the last replication of tokens from the primary datacenter succeeded."},
	{gauge, leaders, "leader.replication.acl-tokens.index", "", "The last replicated index of tokens."},
	{counter, servers, "raft.apply", "", "Entries the leader added to the Raft log."},
	{sample, servers, "raft.commitTime", "", "Time to commit a Raft log entry, in ms."},
	{sample, servers, "raft.leader.lastContact", "", "Time since the leader heard from a majority, in ms."},
	{gauge, servers, "raft.leader.oldestLogAge", "", "Age of the oldest Raft log entry, in ms."},
	{counter, servers, "raft.state.leader", "", "Elections this server won."},
	{counter, servers, "raft.leader.resigned", "", "Times this leader stepped down because it could not write."},
	{counter, servers, "raft.damage_found", "", "Times this server found its Raft files damaged while running."},
	{counter, servers, "raft.state.candidate", "", "Elections this server started."},
	{gauge, servers, "raft.applied_index", "", "Index of the last applied entry."},
	{gauge, servers, "raft.last_index", "", "Index of the last Raft log entry."},
	{gauge, servers, "raft.fsm.lastRestoreDuration", "", "Duration of the last snapshot restore, in ms."},
	{sample, servers, "raft.rpc.installSnapshot", "", "Time to install a snapshot from the leader, in ms."},
	{sample, servers, "raft.snapshot.persist", "", "Time to write a snapshot to disk, in ms."},
	{counter, servers, "raft.wal.log_appends", "", "Writes to the Raft log on disk."},
	{counter, servers, "raft.wal.log_entries_written", "", "Entries written to the Raft log on disk."},
	{counter, servers, "raft.wal.log_entry_bytes_written", "", "Bytes of entries written to the Raft log on disk."},
	{counter, servers, "rpc.accept_conn", "", "Connections to the RPC port."},
	{counter, servers, "rpc.raft_handoff", "", "Raft connections to the RPC port."},
	{counter, servers, "rpc.request", "", "RPC requests."},
	{counter, servers, "rpc.request_error", "", "Failed RPC requests."},
	{counter, servers, "rpc.query", "", "Reads. A blocking query counts once."},
	{counter, servers, "rpc.cross-dc", "", "Calls to other datacenters."},
	{gauge, servers, "rpc.queries_blocking", "", "Blocking queries in progress."},
	{sample, servers, "rpc.consistentRead", "", "Time to confirm leadership for a consistent read, in ms."},
	{counter, servers, "grpc.server.connection.count", "", "Streaming connections accepted from agents."},
	{gauge, servers, "grpc.server.connections", "", "Open streaming connections from agents."},
	{counter, servers, "grpc.server.request.count", "", "Streaming requests from agents."},
	{counter, servers, "grpc.server.stream.count", "", "Streams opened to agents."},
	{gauge, servers, "grpc.server.streams", "", "Open streams to agents."},
}

// defineDocumented adds the documented metrics of an agent.
func (p *promSink) defineDocumented(prefix string, agent Agent) {
	for _, m := range documented {
		if m.reporters != every && !agent.Server {
			continue
		}
		var labels []metrics.Label
		switch m.label {
		case "node":
			labels = []metrics.Label{{Name: m.label, Value: agent.Node}}
		case "datacenter":
			labels = []metrics.Label{{Name: m.label, Value: agent.Datacenter}}
		}
		labels = validLabels(labels)
		name := m.key()
		if prefix != "" {
			name = append([]string{prefix}, name...)
		}
		p.define(m.kind, name, labels, m.help)
	}
}

func (m metric) key() []string { return strings.Split(m.name, ".") }

// NotLeading clears the gauges that only the leader sets. Otherwise a former leader would keep reporting its last
// values, and the 0 on all other servers would look like an unhealthy cluster.
func NotLeading() {
	for _, m := range documented {
		if m.reporters == leaders {
			metrics.SetGauge(m.key(), float32(math.NaN()))
		}
	}
}

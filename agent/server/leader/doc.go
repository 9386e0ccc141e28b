// Package leader has the duties that only the leader of a datacenter may do. It writes what gossip says about members
// into the catalog and the Raft configuration, expires sessions, deletes tombstones, and decides which servers vote.
// Package consensus elects the leader, package gossip finds out who is alive, and package members reads their tags.
//
// The package also has a few things that every server does: it diagnoses the cluster, reports metrics, and reconnects
// with the other servers in gossip.
//
// # Terms
//
//   - A server is in the cluster if it is in the Raft configuration. It is in gossip if the LAN pool lists it.
//   - A poll is the call of Status.RaftStats with which autopilot regularly checks each server.
//   - In a takeover, Lictor replaces the servers of a running Consul cluster. Until the operator finishes the takeover,
//     the cluster may roll back to Consul (state.Store.MayRollBack).
//
// # When a member fails
//
// Serf marks the member as failed, and the leader notes its name. It checks the noted members in rounds, so that Raft batches the
// writes, and all members every minute, or at once if events were lost. After it has made sure that its own gossip works, and has pinged
// the member, it writes the check serfHealth as critical. The node and its services stay in the catalog, but the store ends the sessions
// that depend on the check, and DNS leaves out the services. A server is first recorded as lost, and autopilot decides about its removal.
//
// # Map of the source files
//
// Begin with leader.go, which starts and stops the duties.
//
// From gossip to the catalog:
//
//	changes.go       collects gossip events
//	members.go       checks the members in rounds
//	catalog.go       writes one member into the catalog
//	claims.go        decides what gossip may do to a node
//	failuretests.go  pings a member before it is marked as failed
//	reach.go         makes sure that the leader's own gossip works
//	rejoin.go        reconnects with servers that are missing from gossip
//
// The servers of the cluster:
//
//	view.go          what Raft, gossip and the polls say about the servers
//	poll.go          asks the servers for their state
//	servers.go       adds servers to the Raft configuration, and removes them
//	removal.go       refuses to remove a voter that the quorum needs
//	protections.go   the security settings that a new server must have
//	autopilot.go     connects the library raft-autopilot
//	pilotraft.go     keeps autopilot from bringing back a removed server
//	promote.go       makes a stable server a voter
//	lost.go          the record of servers that have failed and are not replaced yet
//	silent.go        a critical check for voters that do not answer
//	identity.go      the identity of the cluster
//	handover.go      chooses a successor, and transfers the leadership
//	diskpressure.go  free disk space of the cluster
//
// Other duties:
//
//	sessions.go      session TTLs
//	tombstones.go    deletes the tombstones of keys
//	coordinates.go   writes network coordinates in batches
//	takeover.go      sharing a cluster with servers of Consul
//
// For operators:
//
//	operator.go      RPC methods about Raft and autopilot
//	facts.go         gives the view to the rules of package health
//	elections.go     when the last leaders were elected
//	diagnose.go      whether a write would succeed, and why not
//	measure.go       metrics
package leader

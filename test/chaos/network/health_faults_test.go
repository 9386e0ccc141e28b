//go:build linux && network

package network

// breakage is a fault that lictor health has to name.
type breakage struct {
	name          string
	in            recipe
	at            role // the agent concerned: the place that the problem has to name
	begin, repair action

	// kinds has the kinds of problems that name the cause, separated by spaces. A healthy server has to report one of them.
	kinds string
	// ownKinds has further kinds with which the agent concerned may describe its own state. These need no place.
	ownKinds string
	// alert is the rule that has to fire. By default it is any rule whose alert has one of the kinds as a label.
	alert  string
	traits trait
}

type trait int

const (
	unfelt       trait = 1 << iota // programs may go on without an error. Any other fault has to make a program fail
	everywhere                     // the problem is that of the whole datacenter, and needs no place
	onlyNotice                     // the exit status stays 0
	closedAPI                      // the agent concerned refuses the requests of the test, but not those of commands
	refusesAll                     // the agent concerned refuses even lictor health, with an error that has the kind
	betweenSites                   // the place is the other datacenter
	onlyItsSite                    // the other datacenter need not know
)

func (b breakage) is(t trait) bool { return b.traits&t != 0 }

// What an agent says if it is the one that is refused.
const (
	clientAlone = "unreachable no-server"
	serverAlone = "cut-off no-leader kept-out"
)

var breakages = []breakage{
	// The network
	{name: "server-killed", in: plain, at: aFollower, begin: kill, repair: launch,
		kinds: "silent lost", traits: unfelt},
	{name: "server-cut-off", in: withJoinTokens, at: theLeader, begin: isolate, repair: reconnect,
		kinds: "silent lost", ownKinds: serverAlone},
	{name: "server-rpc-blocked", in: byHand, at: aFollower, begin: blockRPC, repair: reconnect,
		kinds: "silent", ownKinds: serverAlone},
	{name: "server-gossip-blocked", in: byHand, at: aFollower, begin: blockGossip, repair: reconnect,
		kinds: "gossip"},
	{name: "plain-server-gossip-blocked", in: plain, at: aFollower, begin: blockGossip, repair: reconnect,
		kinds: "gossip", ownKinds: "cut-off"}, // the leader refuses its calls, long before its own gossip gives the others up
	{name: "client-cut-off", in: plain, at: aClient, begin: isolate, repair: reconnect,
		kinds: failedNode, ownKinds: clientAlone, alert: "LictorClientLost"},
	{name: "client-rpc-blocked", in: byHand, at: aClient, begin: blockRPC, repair: reconnect,
		kinds: "disconnected", ownKinds: clientAlone},
	{name: "quorum-lost", in: plain, at: aClient, begin: onMajority(kill), repair: onMajority(launch),
		kinds: "no-leader cut-off", alert: "LictorNoLeader", traits: everywhere},
	{name: "leaders-killed", in: plain, at: aClient, begin: deposeLeaders(kill, launch), repair: nothing,
		kinds: "elections", traits: unfelt | everywhere | onlyNotice},
	{name: "leaders-paused", in: plain, at: aClient, begin: deposeLeaders(pause, resume), repair: nothing,
		kinds: "elections", traits: unfelt | everywhere | onlyNotice},

	// Disks
	{name: "disks-slow", in: plain, at: theLeader, begin: onServers(syncs("delay_enter=1200ms")), repair: undo,
		kinds: "slow-writes", traits: unfelt | everywhere},
	{name: "disk-fails", in: plain, at: aFollower, begin: syncs("error=EIO"), repair: undo,
		kinds: "disk", traits: unfelt},
	{name: "disk-full", in: withSmallDisks, at: aFollower, begin: fill("data"), repair: undo,
		kinds: "disk-full disk-low", traits: unfelt},
	{name: "disks-full", in: withSmallDisks, at: theLeader, begin: onServers(fill("data")), repair: undo,
		kinds: "disk-full", traits: everywhere},
	{name: "client-disk-full", in: withSmallDisks, at: aClient, begin: registerOnFullDisk, repair: undo,
		kinds: "data-dir", traits: unfelt},
	{name: "backups-fail", in: withBackups, at: theLeader, begin: onServers(fill("backups")), repair: undo,
		kinds: "backup", traits: unfelt | everywhere},
	{name: "audit-sink-full", in: withAuditLog, at: aClient, begin: fill("audit"), repair: undo,
		kinds: "audit", traits: refusesAll},

	// Certificates and gossip keys
	{name: "client-wrong-ca", in: byHand, at: aClient, begin: useWrongCA, repair: useRightCA,
		kinds: "refused", ownKinds: clientAlone},
	{name: "server-wrong-ca", in: byHand, at: aFollower, begin: useWrongCA, repair: useRightCA,
		kinds: "refused", ownKinds: serverAlone},
	{name: "client-expired", in: byHand, at: aClient, begin: letCertificateExpire, repair: renewCertificate,
		kinds: "certificate refused", ownKinds: clientAlone},
	{name: "server-expired", in: byHand, at: aFollower, begin: letCertificateExpire, repair: renewCertificate,
		kinds: "certificate refused", ownKinds: serverAlone},
	{name: "client-revoked", in: withJoinTokens, at: aClient, begin: revoke, repair: joinAgain,
		kinds: "refused", ownKinds: clientAlone},
	{name: "server-revoked", in: withJoinTokens, at: aFollower, begin: revoke, repair: joinAgain,
		kinds: "refused", ownKinds: serverAlone},
	{name: "client-wrong-key", in: byHand, at: aClient, begin: useWrongKey, repair: useRightKey,
		kinds: "refused", ownKinds: clientAlone},
	{name: "server-wrong-key", in: byHand, at: aFollower, begin: useWrongKey, repair: useRightKey,
		kinds: "refused", ownKinds: serverAlone + " gossip"},
	{name: "server-unprotected", in: byHand, at: aFollower, begin: reload(`verify_incoming = false`), repair: reload(`verify_incoming = true`),
		kinds: "unprotected", traits: unfelt},

	// Tokens
	{name: "agent-token-deleted", in: withTokens, at: aClient, begin: deleteToken("agent"), repair: replaceToken("agent"),
		kinds: "token", traits: unfelt},
	{name: "agent-token-without-rights", in: withTokens, at: aClient, begin: addCheckWithoutRights, repair: undo,
		kinds: "unsynced", traits: unfelt},
	{name: "service-and-token-deleted", in: withTokens, at: aClient, begin: deleteServiceAndToken, repair: registerService,
		kinds: "unsynced"},
	{name: "replication-token-deleted", in: replicating, at: theRemote, begin: deleteToken("replication"), repair: replaceToken("replication"),
		kinds: "replication", traits: unfelt | everywhere | onlyItsSite},

	// Limits
	{name: "write-rate", in: plain, at: theLeader, begin: limitRequests("write_rate = 0.2"), repair: limitRequests("write_rate = -1"),
		kinds: "limit"},
	{name: "read-rate", in: plain, at: theLeader, begin: limitRequests("read_rate = 0.2"), repair: limitRequests("read_rate = -1"),
		kinds: "limit"},
	{name: "rpc-rate", in: plain, at: aClient, begin: limit("rpc_rate = 0.2, rpc_max_burst = 1"), repair: limit("rpc_rate = -1"),
		kinds: "limit"},
	{name: "http-connections", in: plain, at: aClient, begin: useUpConnections, repair: undo,
		kinds: "limit", traits: closedAPI},

	// Datacenters
	{name: "datacenter-cut-off", in: replicating, at: theRemote, begin: isolate, repair: reconnect,
		kinds: "datacenter", traits: betweenSites},
	{name: "datacenter-rpc-blocked", in: federated, at: theRemote, begin: blockRPC, repair: reconnect,
		kinds: "datacenter", traits: betweenSites},
	{name: "area-cut-off", in: withArea, at: theRemote, begin: isolate, repair: reconnect,
		kinds: "datacenter", traits: betweenSites},
}

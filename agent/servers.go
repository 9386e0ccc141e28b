package agent

import (
	"context"
	"io"
	"net/netip"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/dns"
	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// The three interfaces in this file hide whether an agent is a server. On a server agent, localServer implements all three. On a
// client agent, they are remoteServers, clientReports and clientRole. The exported methods are documented on server.Server.

// servers answers the requests that need the servers of this datacenter.
type servers interface {
	Call(ctx context.Context, method string, args, reply any) error
	Snapshot(ctx context.Context, req *wire.SnapshotRequest, archive io.Reader) (*wire.SnapshotResponse, io.ReadCloser, error)
	ImportCA(ctx context.Context, ca []byte, caller wire.WriteRequest) error

	// noneKnown reports whether no server of this datacenter is known.
	noneKnown() bool
	// proveGossipKey returns the proof that this agent has the gossip key. It is valid only for claim, which describes a keyring request.
	proveGossipKey(claim string) []byte
	// resolveFingerprints replaces the key fingerprints in a reply from a remote server with the gossip keys that this agent has.
	resolveFingerprints(reply *wire.KeyringResponses, requestedKey string)
	// stateFor returns the state as the holder of a token may see it, or nil on a client agent, which has no state.
	stateFor(secret string) dns.State
}

// roleReports supplies the parts of an agent's statistics, gossip tags and encryption report that depend on its role.
type roleReports interface {
	AddStats(map[string]map[string]string)
	AddTags(*members.Tags)
	AddEncryption(*encryption.Parts)
	AddInventory(*wire.EncryptionInventory)
	WasRevoked(node string) bool
	KnownProblems() wire.Problems // the problems of the cluster that this agent knows without a call
}

// role runs, reloads and stops what only a server agent has, or what only a client agent has.
type role interface {
	// run starts the tasks of the role.
	run()
	// Notice handles a gossip event.
	Notice(serf.Event)
	// MayRemoveFromWAN returns an error if the token may not force the member to leave the WAN pool.
	MayRemoveFromWAN(ctx context.Context, token, member string) error

	// These methods are for a change of settings or certificates.
	Reload(server.Reloadable) error
	AllowLowerSecurity() // the operator has confirmed the present settings
	// WouldRefuse returns the connected callers that other TLS settings would refuse: those that use TLS, and those that do not.
	WouldRefuse(*tlsutil.Configurator) (refused, plaintext []netip.Addr)
	Recheck()    // closes the connections that the current TLS settings would refuse
	RenewConns() // makes Raft reconnect

	// These methods are for leaving and stopping: see stop.go.
	MayLeave(context.Context) error // fails if the quorum needs this agent
	HandOver(context.Context)       // transfers the leadership
	Leave(context.Context)          // gives up the leadership, before the agent leaves gossip
	Drain(context.Context) error    // waits for the last calls, after the agent has left gossip
	Finish(context.Context)         // stops accepting calls, and answers those that have arrived
	Stop()
}

package agent

import (
	"context"
	"io"
	"net/netip"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/config"
	"lictor/agent/dns"
	"lictor/agent/encryption"
	"lictor/agent/httpapi/sockets"
	"lictor/agent/identity"
	"lictor/agent/identity/roster"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/agent/telemetry/health"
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

// partsForServer returns the parts of this agent that the server uses. Parts that are not built yet are nil.
func (a *Agent) partsForServer() server.AgentParts {
	parts := server.AgentParts{
		NodeID: a.nodeID, Log: a.log, TLS: a.tls, Router: a.router, Conns: a.conns,
		Lookup:    lanLookup{a},
		TriedJoin: a.joiner.HasTried, JoinedAll: a.joiner.HasJoinedAll, Rejoins: len(a.earlier.servers) > 0,
		LAN: a.lan, WAN: a.wan, Areas: a.areas, Directory: a.directory,
		Tokens: a.access.Slots, Resolver: a.access.Resolver, Report: &a.access.Report,
		StoredRevocations: func() []*wire.Revocation { return identity.StoredRevocations(identitySettings(a.cfg.Load())) },
		SeenStatement:     func() *roster.Statement { return a.identity.Statement() },
		ManualCAs:         func() []byte { return identity.ManualCAs(identitySettings(a.cfg.Load()), a.tls) },
		RotateKeysEvery:   func() time.Duration { return a.cfg.Load().Gossip.RotateInterval },
		Encryption:        a.gatherer.Rows, EncryptionOf: a.gatherer.RowsOf, LocalEncryption: a.localRow,
		VerifyEncryption: a.verifier.VerifyAsJSON,
		Subscribe:        a.subscribe, Monitor: a.log.Monitor, Info: a.info, Announce: a.announcer.Soon, CloseRefused: a.closeRefused,
		AgentProblems: a.checkup.Problems, OnRequestLimit: func(method string) { a.checkup.NoteLimit(health.RequestLimit, method) },
	}
	if a.cfg.Load().Node.DevKeys {
		parts.DevCA = a.dev.CA
	}
	return parts
}

// lanLookup implements members.Lookup. It reads Agent.lan on each call, so that parts such as the Raft log can be built before
// the pool is opened.
type lanLookup struct{ a *Agent }

func (l lanLookup) Members() []serf.Member                  { return l.a.lan.Members() }
func (l lanLookup) ServerMembers() []serf.Member            { return l.a.lan.ServerMembers() }
func (l lanLookup) MembersNamed(name string) []serf.Member  { return l.a.lan.MembersNamed(name) }
func (l lanLookup) MembersAt(addr netip.Addr) []serf.Member { return l.a.lan.MembersAt(addr) }
func (l lanLookup) MembersCallingFrom(addr netip.Addr) []serf.Member {
	return l.a.lan.MembersCallingFrom(addr)
}
func (l lanLookup) CountMembers(s ...serf.MemberStatus) int { return l.a.lan.CountMembers(s...) }

// startServer makes this agent a server, and starts Raft.
func (a *Agent) startServer(cfg *config.Config, log *server.RaftLog) (identity.Server, error) {
	sc, err := server.Configure(a.partsForServer(), serverSettings(cfg), log)
	if err != nil {
		return nil, err
	}
	s, err := server.New(sc)
	if err != nil {
		return nil, err
	}
	local := localServer{s, a}
	a.servers, a.reports, a.role = local, local, local
	a.access.UseServer(local)
	a.status.OwnServer = s.Call
	return s, nil
}

// localServer is the server of a server agent. Its calls stay within this process, so it needs no proof of the gossip key, and
// has no fingerprints to resolve.
type localServer struct {
	*server.Server
	a *Agent
}

func (s localServer) run()                                             { s.Run(&s.a.lifecycle, s.a.listeners.Sockets(sockets.RPC)[0]) }
func (s localServer) stateFor(secret string) dns.State                 { return s.ViewFor(secret) }
func (localServer) noneKnown() bool                                    { return false }
func (localServer) proveGossipKey(string) []byte                       { return nil }
func (localServer) resolveFingerprints(*wire.KeyringResponses, string) {}

// HasToken implements guard.Server.
func (s localServer) HasToken(secret string) bool {
	_, token := s.State().ACLTokenBySecret(nil, secret)
	return token != nil
}

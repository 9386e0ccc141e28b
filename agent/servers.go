package agent

import (
	"context"
	"io"
	"net/netip"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/config"
	"lictor/agent/dns"
	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/agent/membership"
	"lictor/agent/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// servers answers for the cluster. It has two kinds: localServer, which is this agent's own, and remoteServers for a client agent.
// server.Server describes the exported methods.
type servers interface {
	Call(ctx context.Context, method string, args, reply any) error
	Snapshot(ctx context.Context, req *wire.SnapshotRequest, in io.Reader) (*wire.SnapshotResponse, io.ReadCloser, error)
	ImportCA(ctx context.Context, ca []byte, caller wire.WriteRequest) error
	Authorize(ctx context.Context, secret string) (*acl.Caller, error)
	Known(secret string) *acl.Caller
	WasRevoked(node string) bool

	// absent reports whether no server of this datacenter is known.
	absent() bool
	// prove returns what a request about gossip keys needs to show that this agent has the key.
	prove(claim string) []byte
	// nameKeys replaces the fingerprints in an answer by the keys, if the answer has come over the network and this agent has them.
	nameKeys(reply *wire.KeyringResponses, asked string)
	// askCallerAddr asks another server from which address it sees the calls of this agent.
	askCallerAddr(ctx context.Context, addr *string) error
	// askEncryption asks how the agents encrypt.
	askEncryption(ctx context.Context, req *wire.EncryptionRequest, reply *wire.EncryptionStatus) error
	// stateFor returns the state as the holder of a token may see it, or nil if this agent has none.
	stateFor(secret string) dns.State

	AddStats(map[string]map[string]string)
	AddTags(*members.Tags)
	AddEncryption(*encryption.Parts)
	AddInventory(*wire.EncryptionInventory)

	// run starts the tasks of this kind of agent.
	run()
	Notice(serf.Event)
	Reload(*config.Config) error
	WouldRefuse(*tlsutil.Configurator) (refused, plaintext []netip.Addr)
	Recheck()
	RenewConns()
	HandOver(context.Context)
	Leave(context.Context)
	Drain(context.Context) error
	Finish(context.Context)
	Stop()
}

// forServer returns what the server uses of this agent, as far as it exists.
func (a *Agent) forServer() server.AgentParts {
	parts := server.AgentParts{
		Settings: a.cfg.Load, NodeID: a.nodeID, Log: a.log, TLS: a.tls, Router: a.router, Conns: a.conns,
		Members: func() []serf.Member { return a.lan.Members() }, // the pool is opened after the Raft log
		LAN:     a.lan, WAN: a.wan, Areas: a.areas, Directory: a.directory,
		Tokens: a.access.slots, Resolver: a.access.resolver, Report: &a.access.report,
		ManualCAs:  func() []byte { return membership.ManualCAs(a.cfg.Load(), a.tls) },
		Encryption: a.encryptionRows, LocalEncryption: a.localRow, VerifyEncryption: a.verifyForOthers,
		Subscribe: a.subscribe, Monitor: a.log.Monitor, Info: a.info, Announce: a.announcer.soon, CloseRefused: a.closeRefused,
	}
	if a.dev != nil {
		parts.DevCA = a.dev.CA
	}
	return parts
}

// startServer makes this agent a server, and starts Raft.
func (a *Agent) startServer(log *server.RaftLog) (membership.Server, error) {
	cfg, err := server.Configure(a.forServer(), log)
	if err != nil {
		return nil, err
	}
	s, err := server.New(cfg)
	if err != nil {
		return nil, err
	}
	a.servers = localServer{s, a}
	return s, nil
}

// localServer is the server of a server agent.
type localServer struct {
	*server.Server
	a *Agent
}

func (s localServer) run()                                  { s.Run(&s.a.life, s.a.listeners.ofKind(listenRPC)[0]) }
func (s localServer) stateFor(secret string) dns.State      { return s.ViewFor(secret) }
func (localServer) absent() bool                            { return false }
func (localServer) prove(string) []byte                     { return nil }
func (localServer) nameKeys(*wire.KeyringResponses, string) {}

func (s localServer) askCallerAddr(ctx context.Context, addr *string) error {
	dc := s.a.cfg.Load().Node.Datacenter
	others := s.a.router.Servers(dc)
	if len(others) == 0 {
		return wire.ErrNoServers
	}
	return s.a.router.CallServer(ctx, dc, others[0].Addr, wire.MethodStatusCallerAddress, &wire.Empty{}, addr)
}

func (s localServer) askEncryption(ctx context.Context, req *wire.EncryptionRequest, reply *wire.EncryptionStatus) error {
	return s.Call(ctx, wire.MethodOperatorEncryptionStatus, req, reply)
}

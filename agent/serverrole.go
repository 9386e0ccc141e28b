package agent

import (
	"time"

	"lictor/agent/config"
	"lictor/agent/dns"
	"lictor/agent/httpapi/sockets"
	"lictor/agent/server"
	"lictor/agent/trust"
	"lictor/agent/trust/roster"
	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// partsForServer returns the parts of this agent that the server uses. Parts that are not built yet are nil.
func (a *Agent) partsForServer() server.AgentParts {
	parts := server.AgentParts{
		NodeID: a.nodeID, Log: a.log, TLS: a.tls, Router: a.router, Conns: a.conns,
		Lookup:    lanLookup{a},
		TriedJoin: a.joiner.HasTried, JoinedAll: a.joiner.HasJoinedAll, Rejoins: len(a.earlier.servers) > 0,
		LAN: a.lan, WAN: a.wan, Areas: a.areas, Directory: a.directory,
		Tokens: a.access.Slots, Resolver: a.access.Resolver, Report: &a.access.Report,
		StoredRevocations: func() []*wire.Revocation { return trust.StoredRevocations(trustSettings(a.cfg.Load())) },
		SeenStatement:     func() *roster.Statement { return a.trust.Statement() },
		ManualCAs:         func() []byte { return trust.ManualCAs(trustSettings(a.cfg.Load()), a.tls) },
		RotateKeysEvery:   func() time.Duration { return a.cfg.Load().Gossip.RotateInterval },
		Encryption:        a.gatherer.Rows, EncryptionOf: a.gatherer.RowsOf, LocalEncryption: a.localRow,
		VerifyEncryption: a.verifier.VerifyAsJSON,
		Subscribe:        a.subscribe, Monitor: a.log.Monitor, Info: a.info, Announce: a.announcer.Soon, CloseRefused: a.closeRefused,
		AgentProblems: a.checkup.Problems, Memory: a.memory, OnLimit: a.checkup.NoteLimit, OpenConns: a.openConns, OpenCalls: a.openCalls,
		OnRequestLimit: func(method string) { a.checkup.NoteRateLimit(limit.RequestLimits, method) },
	}
	if a.cfg.Load().Node.DevKeys {
		parts.DevCA = a.dev.CA
	}
	return parts
}

// startServer makes this agent a server, and starts Raft.
func (a *Agent) startServer(cfg *config.Config, log *server.RaftLog) (trust.Server, error) {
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

// Package trust is the servers' half of package agent/trust: it decides who belongs to the cluster, and keeps the cluster private. The package
// itself only builds its parts, and lists their duties:
//
//   - secure takes the cluster from plaintext to strict ("lictor secure"). Its subpackage secureplan keeps the plan, which all parts read.
//   - evict revokes a machine, and replaces each secret that it has had ("lictor evict").
//   - ca rotates, imports and drops the cluster's CAs ("lictor authority rotate").
//   - certificates decides who gets a certificate, and keeps the roster and the join tokens.
//   - gossipkeys lists and changes the gossip keys ("lictor keyring").
//   - statements publishes whom the members must trust, for those that were off.
//   - reports finds out how the agents encrypt and which CAs they trust, and waits for them.
//
// Both halves share three packages. agent/trust/authority has the private key of the CA, and makes the certificates. agent/trust/lifetimes
// says how long they last. agent/trust/roster has the rules that need no clock, network or disk.
//
// The parts share no lock. Their changes exclude each other through the state in Raft, so that the exclusion outlasts a leader:
//
//   - Each write of the CAs or of the plan is a check-and-set.
//   - While a stolen CA is replaced, the servers refuse calls that change the CAs or the target: see certificates.Issuer.GuardMethods.
//   - While the plan has a step to take, an eviction revokes its machine, but makes no new CA or gossip key.
//   - While the gossip key changes, the plan gets no new target.
//
// A hand-made certificate is one that an operator has made, and that the servers have not issued. An agent is away if it is down, but expected
// back.
package trust

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/ca"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/evict"
	"lictor/agent/server/trust/gossipkeys"
	"lictor/agent/server/trust/reports"
	"lictor/agent/server/trust/secure"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// RaftOperator reads and changes the Raft configuration. Only the leader can change it.
type RaftOperator interface {
	RaftGetConfiguration(ctx context.Context, req *wire.DCSpecificRequest, reply *wire.RaftConfiguration) error
	RaftRemovePeerByID(ctx context.Context, req *wire.RaftRemovePeerRequest, reply *wire.Empty) error
	TransferLeader(ctx context.Context, req *wire.TransferLeaderRequest, reply *wire.TransferLeaderResponse) error
}

// Config configures the Parts. All fields are required, except WAN, which is nil if federation is off.
type Config struct {
	call.Server
	LAN, WAN *gossip.Pool
	// Remote returns the pools that have servers of other datacenters.
	Remote func() []*gossip.Pool
	Raft   RaftOperator
	Access *access.ACLSystem
	// MayWriteNotes reports whether the Raft log can store entries that only Lictor knows: see fsm.FSM.MayWriteNotes.
	MayWriteNotes func() bool
	// Migrate returns the current store without the objects of earlier builds, or nil when ctx has ended: see oldformat.Migration.
	Migrate func(ctx context.Context) *state.Store
	// AppliedIndex returns the index of the last log entry that this server has applied.
	AppliedIndex func() uint64

	Settings
}

// Settings are this server's security settings. Encryption is required on servers of a cluster; tests may leave it out.
type Settings struct {
	certificates.Settings
	Datacenters secureplan.Memory // how this server remembers other datacenters across a restart

	PlaintextDev bool       // the server runs with -dev, and has made no keys
	Source       netip.Addr // the source address of outgoing connections; the zero address means any
	// RotateKeysEvery returns encrypt_rotate_interval; 0 means never. It may be nil.
	RotateKeysEvery func() time.Duration

	reports.Sources
}

// Parts has the subpackages of one server. They are safe for concurrent use.
type Parts struct {
	Certificates *certificates.Issuer
	Plan         *secureplan.Store
	Keys         *gossipkeys.Manager
	Statements   *statements.Publisher
	CA           *ca.Rotator
	Evictions    *evict.Evictor
	Secure       *secure.Driver

	consensus call.Consensus
	migrate   func(context.Context) *state.Store
}

// New builds the parts, which add their methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Parts {
	if cfg.SeenStatement == nil {
		cfg.SeenStatement = func() *roster.Statement { return nil }
	}
	p := &Parts{consensus: cfg.Consensus, migrate: cfg.Migrate}
	p.Certificates = certificates.New(certificates.Config{
		Server: cfg.Server, LAN: cfg.LAN, RaftServers: cfg.raftServers, Access: cfg.Access, MayWriteNotes: cfg.MayWriteNotes,
		AppliedIndex: cfg.AppliedIndex, Settings: cfg.Settings.Settings,
		LeaveBehind: func(ctx context.Context, lost wire.StatementRef, shown *wire.SignedStatement) (bool, error) {
			return p.Statements.LeaveBehind(ctx, lost, shown)
		},
	}, calls)
	p.Plan = secureplan.New(secureplan.Config{
		Server: cfg.Server, WAN: cfg.WAN, Remote: cfg.Remote, Access: cfg.Access, Memory: cfg.Datacenters,
		IsInvited: p.Certificates.IsInvited, NamesWithRows: p.Certificates.NamesWithRows, AutoEncrypt: cfg.AutoEncrypt,
	}, calls)
	agents := reports.New(reports.Config{
		Server: cfg.Server, LAN: cfg.LAN, Access: cfg.Access, Plan: p.Plan, AutoEncrypt: cfg.AutoEncrypt, Sources: cfg.Sources,
	}, calls)
	p.Keys = gossipkeys.New(gossipkeys.Config{
		Server: cfg.Server, LAN: cfg.LAN, WAN: cfg.WAN, Access: cfg.Access, Plan: p.Plan, SeenStatement: cfg.SeenStatement,
		RefusesPlaintext: cfg.refusesPlaintext, ServersRefusingCA: agents.ServersRefusingCA, RotateEvery: cfg.RotateKeysEvery, Encryption: cfg.Encryption,
		Statement: func(ctx context.Context) (*roster.Statement, error) { return p.Statements.Current(ctx) },
		AwaitRemoteStatement: func(ctx context.Context, dc string, number uint64) (bool, error) {
			return p.Statements.AwaitRemote(ctx, dc, number)
		},
	}, calls)
	p.Statements = statements.New(statements.Config{
		Server: cfg.Server, LAN: cfg.LAN, WAN: cfg.WAN, TLS: cfg.TLS, Source: cfg.Source, Certificates: p.Certificates, Plan: p.Plan, Keys: p.Keys,
		RaftServers: cfg.raftServers, MayWriteNotes: cfg.MayWriteNotes,
	}, calls)
	p.CA = ca.New(ca.Config{
		Server: cfg.Server, LAN: cfg.LAN, TLS: cfg.TLS, Authority: cfg.Authority, CertifiesClients: cfg.AutoEncrypt || cfg.AutoConfig != nil,
		Raft: cfg.Raft, RaftServers: cfg.raftServers, MayWriteNotes: cfg.MayWriteNotes, PrimaryDatacenter: cfg.Access.PrimaryDatacenter,
		Certificates: p.Certificates, Plan: p.Plan, Agents: agents, AnnounceCAs: p.Keys.AnnounceCAs, PublishStatement: p.Statements.Publish,
	}, calls)
	p.Evictions = evict.New(evict.Config{
		Server: cfg.Server, LAN: cfg.LAN, Remote: cfg.Remote, TLS: cfg.TLS, Access: cfg.Access,
		HasCA: cfg.Authority != nil, AutoEncrypt: cfg.AutoEncrypt, AutoConfig: cfg.AutoConfig, RefusesPlaintext: cfg.refusesPlaintext,
		Raft: cfg.Raft, RaftServers: cfg.raftServers, MayWriteNotes: cfg.MayWriteNotes, AppliedIndex: cfg.AppliedIndex,
		Certificates: p.Certificates, CA: p.CA, Keys: p.Keys, Statements: p.Statements, Plan: p.Plan, Agents: agents,
	}, calls)
	p.Secure = secure.New(secure.Config{
		Server: cfg.Server, LAN: cfg.LAN, TLS: cfg.TLS, Access: cfg.Access, Authority: cfg.Authority, PlaintextDev: cfg.PlaintextDev,
		RefusesPlaintext: cfg.refusesPlaintext, RaftServers: cfg.raftServers, MayWriteNotes: cfg.MayWriteNotes,
		Plan: p.Plan, Certificates: p.Certificates, CA: p.CA, Keys: p.Keys, Agents: agents, GiveUpEvictions: p.Evictions.GiveUp,
	}, calls)
	p.Certificates.GuardMethods()
	return p
}

// Lead runs the leader's duties of all parts. It returns when ctx has ended, and all of them have returned.
//
// Each goal is in Raft, so the next leader goes on with it. Evictions and the plan have separate loops, and an eviction writes into the plan what
// it needs from the other loop. In a single loop, a step that waits for one agent would hold up a revocation, and a stolen CA that one agent still
// accepts would hold up each new gossip key.
func (p *Parts) Lead(ctx context.Context) {
	p.Keys.Reset()
	p.Plan.Reset()
	p.Secure.BeginTerm()
	if p.migrate(ctx) == nil { // evictions and the plan need the invitations that it writes
		return
	}
	var running sync.WaitGroup
	for _, duty := range []func(context.Context){
		p.Evictions.Lead,
		p.Evictions.ForgetRevoked,
		p.Statements.Lead,
		p.Statements.FollowDatacenters,
		p.Certificates.AgeRows,
		p.Certificates.AdvanceIndex,
		p.CA.InheritAfterTakeover,
		p.Secure.Lead,
	} {
		running.Go(func() { duty(ctx) })
	}
	running.Wait()
}

// Problems returns the problems and notices of all parts, if this server is the leader.
func (p *Parts) Problems() wire.Problems {
	if !p.consensus.IsLeader() {
		return nil
	}
	return slices.Concat(p.Evictions.Problems(), p.Certificates.DivergedMembers(), p.CA.Problems(), p.Certificates.Reminders(), p.Keys.OverdueRotation())
}

// refusesPlaintext reports whether this server accepts neither plaintext gossip nor callers without a
// certificate.
func (cfg *Config) refusesPlaintext() bool {
	if cfg.LAN == nil { // only in tests
		return false
	}
	verifiesIncomingGossip, _ := cfg.LAN.Verifies()
	return verifiesIncomingGossip && cfg.TLS.RPC().VerifyIncoming
}

// raftServers returns the servers in the Raft configuration.
func (cfg *Config) raftServers(ctx context.Context) ([]*wire.RaftServer, error) {
	var raft wire.RaftConfiguration
	err := cfg.Raft.RaftGetConfiguration(ctx, &wire.DCSpecificRequest{}, &raft)
	return raft.Servers, err
}

// Package statements publishes the trust statements of this datacenter, and follows those of the others. Package roster has the rules.
//
// The leader writes a statement to Raft, collects the signatures of the servers, and then publishes it. A server signs only what it finds
// in its own state, and a number is written only once. So two different statements with one number cannot both get a majority.
package statements

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/gossipkeys"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/internal/limit/loglimit"
	"lictor/internal/sleep"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config configures a Publisher. All fields are required, except WAN, which is nil if federation is off.
type Config struct {
	call.Server
	LAN, WAN     *gossip.Pool
	TLS          *tlsutil.Configurator
	Source       netip.Addr // the source address of outgoing connections; the zero address means any
	Certificates *certificates.Issuer
	Plan         *secureplan.Store
	Keys         *gossipkeys.Manager
	// RaftServers returns the servers in the Raft configuration.
	RaftServers func(context.Context) ([]*wire.RaftServer, error)
	// MayWriteNotes reports whether the Raft log can store entries that only Lictor knows: see fsm.FSM.MayWriteNotes.
	MayWriteNotes func() bool
}

// Publisher signs, stores and publishes the statements. It is safe for concurrent use.
type Publisher struct {
	cfg   Config
	calls *call.Methods

	publishing   sync.Mutex // held by Publish, and guards the fields below
	completeUpTo uint64     // the statements up to this number need no further signatures
	branchedAt   time.Time  // when this server last began a branch without a jump

	unprovenAt atomic.Pointer[time.Time] // see MembersMayBeDeciding

	following     sync.Mutex   // held while the statement of another datacenter is replaced
	surveyNow     sleep.Signal // makes FollowDatacenters look again
	metDiverged   sync.Map     // see reportDivergedServers
	remoteServers sync.Map     // a *remoteServers for each datacenter
	logLimit      loglimit.Limiter
}

// New returns a Publisher, and adds its methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Publisher {
	p := &Publisher{cfg: cfg, calls: calls}
	calls.Add(
		call.Raw(wire.MethodRosterStatements, call.Free, call.WithPeer(p.offer)),
		call.Unary(calls, wire.MethodRosterSign, call.Free, p.sign), // only for servers
		call.WithCertificate(call.Routed(calls, wire.MethodAuthorityTrustDatacenter, call.To(acl.Operator, acl.Write), nil, p.trustDatacenter)),
	)
	return p
}

// Missing returns the published statements that a caller lacks.
func Missing(s *state.Store, known wire.StatementRef) []wire.SignedStatement {
	_, newest := s.NewestStatement(nil)
	return roster.Missing(known, newest, func(number uint64) *wire.SignedStatement { return s.Statement(nil, number) })
}

// Newest returns the newest published statement, or nil.
func Newest(s *state.Store) *roster.Statement {
	_, number := s.NewestStatement(nil)
	return parse(s.Statement(nil, number))
}

// parse returns nil if signed is nil or malformed.
func parse(signed *wire.SignedStatement) *roster.Statement {
	if signed == nil {
		return nil
	}
	statement, _ := roster.Parse(signed.Text)
	return statement
}

// offer is the handler of Roster.Statements. It answers everybody, and needs no leader.
func (p *Publisher) offer(_ context.Context, _ rpcserver.Peer, known *wire.KnownStatements) (*wire.StatementsReply, error) {
	s := p.cfg.State()
	newest := Newest(s)
	leader, _ := p.cfg.Consensus.Leader()
	reply := &wire.StatementsReply{
		Newest: newest.Ref(), HasLeader: leader != "" && p.cfg.Consensus.CaughtUp(), JoinLAN: gossipAddr(p.cfg.LAN), JoinWAN: gossipAddr(p.cfg.WAN),
	}
	if newest != nil {
		gossipKey, _ := p.cfg.LAN.Fingerprints()
		reply.Outdated = newest.CAs != p.cfg.Plan.LocalCAs() || newest.GossipKey != gossipKey
	}
	if p.cfg.Consensus.CaughtUp() {
		reply.MemberTrust = p.cfg.Certificates.MemberTrust()
	}
	reply.Statements = Missing(s, known.Current)
	if _, plan := s.SecurePlan(nil); plan.HasStep() {
		reply.Step = plan.Step
	}
	return reply, nil
}

// gossipAddr returns this server's address in a pool, which may be nil.
func gossipAddr(pool *gossip.Pool) string {
	if pool == nil {
		return ""
	}
	self := pool.LocalMember()
	return net.JoinHostPort(self.Addr.String(), strconv.Itoa(int(self.Port)))
}

// signTimeout limits the wait for a signature.
const signTimeout = 3 * time.Second

// sign is the handler of Roster.Sign.
func (p *Publisher) sign(ctx context.Context, req *wire.SignStatementRequest, reply *wire.SignStatementReply) (err error) {
	if chain := p.cfg.TLS.Chain(); chain != nil {
		reply.Key = chain[0].RawSubjectPublicKeyInfo
	}
	if primary, others := p.cfg.LAN.Fingerprints(); primary != "" {
		reply.GossipKeys = append([]string{primary}, others...)
	}
	if req.Statement.Number == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, signTimeout)
	defer cancel()
	var statement *roster.Statement
	state.Await(ctx, p.cfg.State, func(s *state.Store, ws state.WatchSet) bool {
		statement = parse(s.Statement(ws, req.Statement.Number))
		return statement != nil
	})
	if statement.Ref() != req.Statement {
		return errors.New("this server does not have that trust statement")
	}
	reply.Signature, err = p.cfg.TLS.SignStatement(statement.Text)
	return err
}

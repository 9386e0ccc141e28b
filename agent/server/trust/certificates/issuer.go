// Package certificates decides who gets a certificate from the cluster's CA: agents that join with a join token, with auto_encrypt or
// with auto_config, agents that renew theirs, services, and servers of Consul. It also gives the private key of the CA to the other
// servers. Package agent/trust/authority makes the certificates, and agent/trust/lifetimes says how long they last.
//
// A member is its identity key, which has a row in the roster: see rows.go. Agents with hand-made certificates, and those that have not
// run since a build without a roster, have no row. For them, a revocation goes by the node name and the join time in the certificate, which renewals keep.
package certificates

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/acl/introtoken"
	"lictor/agent/server/call"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/lifetimes"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/internal/limit/loglimit"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config configures an Issuer. All fields are required. Only tests leave out LAN and Lookup.
type Config struct {
	call.Server
	LAN *gossip.Pool
	// RaftServers returns the servers in the Raft configuration.
	RaftServers func(context.Context) ([]*wire.RaftServer, error)
	Access      Access
	// MayWriteNotes reports whether the Raft log can store entries that only Lictor knows: see fsm.FSM.MayWriteNotes.
	MayWriteNotes func() bool
	// AppliedIndex returns the index of the last log entry that this server has applied.
	AppliedIndex func() uint64
	// LeaveBehind is statements.Publisher.LeaveBehind.
	LeaveBehind func(ctx context.Context, lost wire.StatementRef, shown *wire.SignedStatement) (canFollow bool, _ error)

	Settings
}

// Access gives new client agents their ACL settings and tokens. *access.ACLSystem implements it.
type Access interface {
	Enabled() bool
	ForClients() *wire.MemberACL
	AgentToken(ctx context.Context, node string) (string, error)
}

// Settings are this server's settings for certificates. Domain and TLS are required.
type Settings struct {
	// Domain is this agent's domain. New members get certificates for that domain.
	Domain string
	// AltDomain is another domain under which DNS finds the services and nodes of the cluster, or "".
	AltDomain string
	TLS       *tlsutil.Configurator
	// Authority has the private key of the cluster's CA. It is nil if the cluster has no CA
	// (connect.enabled = false).
	Authority *authority.Authority
	// ManualCAs returns the CAs in this server's own configuration, in PEM. It returns nil if
	// the server has its CAs from the cluster. The default is TLS.Roots.
	ManualCAs func() []byte
	// SeenStatement returns the trust statement that this server's agent follows, or nil.
	SeenStatement func() *roster.Statement
	// Lifetimes says how long certificates are valid, and how long a member may stay away.
	Lifetimes lifetimes.Settings
	// AutoEncrypt is auto_encrypt.allow_tls: client agents get certificates without a join token.
	AutoEncrypt bool
	// AutoConfig verifies the tokens of client agents with auto_config. It is nil if this server
	// gives them no configuration.
	AutoConfig *introtoken.Verifier
}

// Issuer gives out certificates. It is safe for concurrent use.
type Issuer struct {
	cfg          Config
	log          hclog.Logger
	logLimit     loglimit.Limiter // limits log lines that callers can cause
	refusals     *call.Refusals
	calls        *call.Methods
	started      time.Time
	lastSigner   atomic.Pointer[hashedCA] // cache of SignerHash
	endingRows   atomic.Pointer[[]string] // the keys of the rows that will soon end, while AgeRows runs
	joins        joinQueue
	changingRow  sync.Mutex   // held while a row is read, changed and written
	namingMember sync.Mutex   // held while a wire.FoundNode is read and written
	serverAdded  sleep.Signal // see ServerAdded
}

// New returns an Issuer, and adds its methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Issuer {
	if cfg.ManualCAs == nil && cfg.TLS != nil {
		cfg.ManualCAs = cfg.TLS.Roots
	}
	if cfg.Authority != nil {
		cfg.Authority.SetConsulCALookup(func(id string) string { return ConsulCAKeyPair(cfg.State(), id) })
	}
	iss := &Issuer{cfg: cfg, log: cfg.Log, refusals: call.NewRefusals(cfg.Log), calls: calls, started: time.Now()}
	iss.joins.writeLock = make(chan struct{}, 1)
	createToken := call.Routed(calls, wire.MethodAuthorityCreateToken,
		call.Needs(mayCreateJoinToken), iss.checkCreateToken, iss.createToken)
	revokeToken := call.Routed(calls, wire.MethodAuthorityRevokeToken, call.To(acl.Operator, acl.Write), checkRevokeToken, iss.revokeToken)
	calls.Add(
		call.Read(calls, wire.MethodConnectCARoots, call.Free, iss.checkAuthority, iss.caRoots),
		iss.signMethod(),
		call.Routed(calls, wire.MethodConnectCASignIntermediate, call.To(acl.Operator, acl.Write), nil, iss.signIntermediate),
		// The callers of the next methods have no ACL token yet. The request or the connection proves their identity.
		call.Raw(wire.MethodAutoEncryptSign, call.Free, calls.AfterLog(call.WithPeer(iss.autoEncrypt))),
		call.Raw(wire.MethodAutoConfigInitialConfiguration, call.Free, calls.AfterLog(call.WithPeer(iss.initialConfiguration))),
		call.Raw(wire.MethodAuthorityJoin, call.Free, call.WithPeer(iss.join)),
		call.Raw(wire.MethodAuthorityRenew, call.Free, call.WithPeer(iss.renew)),
		call.Raw(wire.MethodAuthorityRenewOnSession, call.Free, iss.renewOnSession),
		call.Raw(wire.MethodAuthorityRenewForElection, call.Free, call.WithPeer(iss.renewForElection)),
		call.Raw(wire.MethodAuthorityKey, call.Free, calls.AfterLog(call.WithPeer(iss.giveCAKey))), // only for servers
		call.Raw(wire.MethodRosterEnlist, call.Free, calls.AfterLog(call.WithPeer(iss.enlist))),
		call.WithCertificate(call.Routed(calls, wire.MethodRosterWrite, call.Free, checkWriteRow, iss.writeRow)), // only for servers
		call.WithCertificate(createToken),
		call.WithCertificate(revokeToken),
		call.Read(calls, wire.MethodAuthorityListTokens, call.To(acl.Operator, acl.Read), nil, listTokens),
		call.Routed(calls, wire.MethodAuthorityListMembers, call.To(acl.Operator, acl.Read), nil, iss.listMembers),
	)
	return iss
}

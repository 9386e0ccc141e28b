// Package trust keeps this agent's credentials for its cluster valid. It does not track other agents: package members does. A
// member is an agent that has a certificate from the cluster's CA.
//
// Before the agent starts, Enroll gets its first certificate and the gossip key. While the agent runs, a Reconciler renews the
// certificate, catches up with changes that the agent has missed, follows the steps of "lictor secure", and refuses revoked
// certificates. It has two goroutines: one learns what the cluster has (watch.go), and one makes the agent agree with that (loop.go).
//
// Three terms recur. The plan (wire.SecurePlan) is the record in Raft that names the current and the target step of "lictor
// secure". Adoption is how an agent of a running cluster gets its first certificate without a join token. A rehearsal is a trial
// TLS handshake with the servers, before a step makes TLS mandatory. A client agent keeps that connection.
//
// The steps are, in this order: plain, servers (the servers have certificates), ready (all agents have certificates), sending (agents
// encrypt what they send), and strict (agents refuse plaintext). A plan is "settled" when all agents have taken its target step.
//
// When all client agents react to the same event, each waits for its time slot: a random moment within a window. The window grows by the
// cost of each agent: the time that the servers need for that agent's work. See spread.go.
package trust

import (
	"context"
	"crypto/x509"
	"iter"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/members"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/internal/limit/loglimit"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config configures a Reconciler. All fields are required, except those that may be nil.
type Config struct {
	Settings func() *Settings // returns the current settings
	TLS      *tlsutil.Configurator
	LAN, WAN *gossip.Pool // WAN is nil on clients and if federation is off
	// Pools returns the agent's gossip pools, the LAN pool first.
	Pools  func() iter.Seq2[gossip.Kind, *gossip.Pool]
	Router *rpcroute.Router
	Conns  *rpcclient.Pool
	Server Server // nil on clients
	// AutoEncrypt has the certificate of an agent with auto_encrypt.tls.
	AutoEncrypt *AutoEncrypt
	// Call makes an RPC to the servers, by the same path as requests to this agent's API.
	Call func(ctx context.Context, method string, args, reply any) error
	// Report returns the value for wire.SecureConfirmation.Report.
	Report func() []byte
	// FollowCluster applies the settings that the cluster has decided, as a reload does.
	FollowCluster func(Lowering) error
	// ReplaceTLS calls replace while no reload runs, and then replaces the connections that need the new certificate. It does
	// nothing if the agent is stopping.
	ReplaceTLS func(replace func() error) error
	// UpdateTLS reloads the certificate and the CAs that the configuration names.
	UpdateTLS func() error
	// CloseRefused closes the open connections that the current TLS settings would refuse.
	CloseRefused func()
	// DeadAgentToken returns the secret of the agent's ACL token if the servers do not know it, and otherwise "".
	DeadAgentToken func() string
	// Unproven is what EnrollOptions.Undecided has got before this start. It may be nil.
	Unproven []*roster.Statement
	Log      hclog.Logger
}

// Lowering says whether new settings from the cluster may reduce the agent's encryption.
type Lowering int

// Only a plan that an operator has asked to lower the encryption allows that.
const (
	RefuseLowering Lowering = iota
	AllowLowering
)

// Server is what a Reconciler needs from the local server. A server agent reads from its own state what a client agent asks for by RPC.
type Server interface {
	// Peers returns the addresses of the servers in the Raft configuration.
	Peers() []string
	// WasRevoked reports whether certificates of a node were revoked.
	WasRevoked(node string) bool
	// WasRecovered reports whether the server has used peers.json at its start.
	WasRecovered() bool
	// MemberTrust returns the fingerprint of the current CAs and revocations: see authority.Trust. It is "" until the server has applied
	// its log. Before that, the state is that of the last snapshot, and may have CAs and revocations from before a change.
	MemberTrust() string
	// GossipKey returns the new gossip key with this fingerprint.
	GossipKey(ctx context.Context, fingerprint string) ([]byte, error)
	// GivesCertificates reports whether this is an issuing server: it gives the other agents their first certificates now.
	GivesCertificates(*wire.SecurePlan) bool
	// AdoptSelf issues the first certificate of the issuing server itself.
	AdoptSelf(node string, request []byte) (*wire.Membership, error)
	// AdoptCA stores the CA, with its private key, that this server has received from the issuing server.
	AdoptCA(ca []byte) error
	// RenewSelf issues a replacement for the server's current certificate, present[0]. request is a certificate request in DER.
	// RenewSelf returns wire.ErrNoCAKey if another server has to issue the certificate.
	RenewSelf(present []*x509.Certificate, request []byte) (*wire.Membership, error)
	// EnlistSelf gets this server its row in the roster.
	EnlistSelf(context.Context, *wire.EnlistRequest) error
}

// Reconciler keeps the certificate, CAs, revocations, gossip keys and encryption step of a running agent in line with its cluster. Its methods
// may be called from any goroutine.
type Reconciler struct {
	cfg        Config
	log        hclog.Logger
	logLimit   loglimit.Limiter
	serverLags func(context.Context) bool // reports whether the agent's server answers a ping late
	position   float64                    // random, between 0 and 1: see ownDelay

	wake     chan struct{}                           // see CheckNow
	endPass  atomic.Pointer[context.CancelFunc]      // see interrupt
	endQuery atomic.Pointer[context.CancelCauseFunc] // see ClusterChanged

	// The fields below say what the cluster has: see watch.go.
	answers    answers
	revoked    revocations
	statements statements

	overdue struct{ member, autoEncrypt atomic.Pointer[error] } // see OverdueRenewal

	requestedRenewals atomic.Int64  // counts the calls of RenewSoon
	refusedAtPlan     atomic.Uint64 // the ModifyIndex of the plan at which all servers have refused a late adoption for good

	// Only the goroutine of Run uses the fields below.
	unconfirmed      bool      // the agent has taken a step, and has not confirmed it to the leader yet
	reportedCAs      string    // the result of describeCAs at the last confirmation, or at the start
	reportedOutdated []string  // the outdated settings in the last confirmation of a step
	divergedSince    time.Time // since when each survey has found servers that the agent cannot follow, or zero
	lastReport       divergenceReport
	unproven         []*roster.Statement // the statements by which the agent limits its servers: see undecided.go
}

// New returns a Reconciler. It applies cfg.Unproven, and does nothing else until Run is called.
func New(cfg Config) *Reconciler {
	rec := &Reconciler{cfg: cfg, log: cfg.Log, serverLags: cfg.Router.ServerLags, position: rand.Float64(), wake: make(chan struct{}, 1)}
	rec.setServerLimit(cfg.Unproven)
	return rec
}

// servers returns the servers that gossip knows in this datacenter, in any status.
func (rec *Reconciler) servers() []members.Member {
	return members.Servers(rec.cfg.LAN.ServerMembers())
}

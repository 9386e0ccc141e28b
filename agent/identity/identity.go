// Package identity keeps this agent's credentials for its cluster valid. It does not track other agents: package members does. A
// member is an agent that has a certificate from the cluster's CA.
//
// Before the agent starts, Enroll gets its first certificate and the gossip key. While the agent runs, a Keeper renews the
// certificate, catches up with changes that the agent has missed, follows the steps of "lictor secure", and refuses revoked
// certificates.
//
// Three terms recur. The plan (wire.SecurePlan) is the record in Raft that names the current and the target step of "lictor
// secure". Adoption is how an agent of a running cluster gets its first certificate without a join token. A rehearsal is a trial
// TLS handshake with the servers, before a step makes TLS mandatory.
//
// The steps are, in this order: plain, servers (the servers have certificates), ready (all agents have certificates), sending (agents
// encrypt what they send), and strict (agents refuse plaintext). A plan is "settled" when all agents have taken its target step.
//
// When all client agents react to the same event, each waits for its "turn": a random moment within a window. The window grows by one
// "share" for each agent, which is the time that the servers need for that agent's work. See spread.go.
package identity

import (
	"context"
	"crypto/x509"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config configures a Keeper. All fields are required, except those that may be nil.
type Config struct {
	Settings func() *Settings // returns the current settings
	TLS      *tlsutil.Configurator
	LAN, WAN *gossip.Pool // WAN is nil on clients and if federation is off
	// Pools returns the agent's gossip pools, the LAN pool first.
	Pools  func() iter.Seq2[gossip.Kind, *gossip.Pool]
	Router *rpc.Router
	Conns  *rpc.Pool
	Server Server // nil on clients
	// AutoEncrypt has the certificate of an agent with auto_encrypt.tls.
	AutoEncrypt *AutoEncrypt
	// Call makes an RPC to the servers, by the same path as requests to this agent's API.
	Call func(ctx context.Context, method string, args, reply any) error
	// FollowCluster applies the settings that the cluster has decided, as a reload does. If mayLower is true, it may reduce the
	// encryption.
	FollowCluster func(mayLower bool) error
	// ReplaceTLS calls replace while no reload runs, and then replaces the connections that need the new certificate. It does
	// nothing if the agent is stopping.
	ReplaceTLS func(replace func() error) error
	// UpdateTLS reloads the certificate and the CAs that the configuration names.
	UpdateTLS func() error
	// CloseRefused closes the open connections that the current TLS settings would refuse.
	CloseRefused func()
	Log          hclog.Logger
}

// Server is what a Keeper needs from the local server. A server agent reads from its own state what a client agent asks for by RPC.
type Server interface {
	// Peers returns the addresses of the servers in the Raft configuration.
	Peers() []string
	// WasRevoked reports whether certificates of a node were revoked.
	WasRevoked(node string) bool
	// MemberTrust returns the fingerprint of the current CAs and revocations, which the server announces in gossip. It is "" until the
	// server has applied its log. Before that, the state is that of the last snapshot, and may have CAs and revocations from before a
	// change. If a server announced those, other agents would renew their certificates.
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

// Keeper keeps the credentials of a running agent valid. Its methods may be called from any goroutine.
type Keeper struct {
	cfg        Config
	log        hclog.Logger
	serverLags func(context.Context) bool // reports whether the agent's server answers a ping late

	changing         sync.Mutex // held while the agent changes its certificate or the settings from the cluster
	revoked          revocations
	renewNow         chan struct{} // wakes Run to check whether the certificate is due
	mustRenew        atomic.Bool   // the certificate has to be renewed now
	gossipRenewalDue atomic.Bool   // gossip has announced other CAs or revocations, and the agent's turn to renew has come
	// unansweredSince is the time of the first in a series of failed queries for the plan. It is nil while the servers answer.
	unansweredSince atomic.Pointer[time.Time]
	missedAdoption  atomic.Bool // the plan has settled without a certificate for this agent: see updateMissedAdoption
	unconfirmed     atomic.Bool // the agent has taken a step, and has not confirmed it to the leader yet
	trust           trustChange
	announced       atomic.Pointer[announcement] // the servers' fingerprints of CAs and revocations, cached by announcedTrust
	// revokedSinceRenewal means that this client agent has learned of a revocation since it got its certificate.
	revokedSinceRenewal atomic.Bool

	statements statements
	// The fields below are from the last answer to a query for the plan.
	mustEnlist      atomic.Bool  // see wire.SecurePlanReply; newEnlistTask resets it
	keyChanges      atomic.Bool  // the cluster is changing its gossip key
	serverGossipKey atomic.Value // the fingerprint of the server's gossip key, as a string
}

// New returns a Keeper. It does nothing until Run is called.
func New(cfg Config) *Keeper {
	return &Keeper{cfg: cfg, log: cfg.Log, serverLags: cfg.Router.ServerLags, renewNow: make(chan struct{}, 1)}
}

// checkEvery is how often the agent checks whether its certificate is due, or whether it has missed something. It reads the clock each time,
// because a timer stops while the machine is suspended.
const checkEvery = 5 * time.Second

// Run keeps the agent's credentials valid until ctx ends. If the cluster does not encrypt yet, Run makes the agent a member when
// the cluster begins to encrypt. It returns an error if the cluster refuses the agent as a copy of another one.
func (k *Keeper) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var steps sync.WaitGroup
	defer steps.Wait()
	defer cancel()
	if !k.cfg.Settings().Dev {
		steps.Go(func() { k.followSecure(ctx) })
	}
	// Each task keeps its own state between two rounds.
	renewMember, renewAutoEncrypt, enlist := k.newRenewalTask(), k.newAutoEncryptTask(), k.newEnlistTask()
	catchUp, adoptIfLeftBehind := k.newCatchUpTask(), k.newLateAdoptionTask()
	ticker := time.NewTicker(checkEvery)
	defer ticker.Stop()
	for ctx.Err() == nil {
		renewMember(ctx)
		renewAutoEncrypt(ctx)
		adoptIfLeftBehind(ctx)
		catchUp.run(ctx)
		if err := enlist(ctx); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
		case <-ticker.C:
		case <-k.renewNow:
		}
	}
	return nil
}

// servers returns the servers that gossip knows in this datacenter, in any status.
func (k *Keeper) servers() []members.Member { return members.Servers(k.cfg.LAN.ServerMembers()) }

// RenewSoon makes Run renew the certificate now. It does not block.
func (k *Keeper) RenewSoon() {
	k.mustRenew.Store(true)
	k.CheckRenewal()
}

// CheckRenewal makes Run check now whether the certificate is due. It does not block.
func (k *Keeper) CheckRenewal() {
	select {
	case k.renewNow <- struct{}{}:
	default:
	}
}

// Package membership keeps this agent's credentials for its cluster valid, and takes no part in gossip about other agents.
// Before the agent starts, Enroll gets its first certificate and the gossip key. While it runs, a Keeper renews the
// certificate, gets gossip keys that the agent has missed, follows the steps that the cluster has decided with
// lictor secure, and refuses revoked certificates.
package membership

import (
	"context"
	"crypto/x509"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config configures a Keeper. All fields are required, except those that may be nil.
type Config struct {
	Settings func() *config.Config // returns those in force
	TLS      *tlsutil.Configurator
	LAN, WAN *gossip.Pool // WAN is nil on clients and if federation is off
	// Pools returns the pools that there are, the LAN pool first.
	Pools  func() iter.Seq2[gossip.Kind, *gossip.Pool]
	Router *rpc.Router
	Conns  *rpc.Pool
	Server Server // nil on clients
	// AutoEncrypt has the certificate of an agent with auto_encrypt.tls.
	AutoEncrypt *AutoEncrypt
	// Call calls a method of the servers as users of this agent do.
	Call func(ctx context.Context, method string, args, reply any) error
	// FollowCluster puts in force what the cluster has decided, as a reload does. lower permits it to
	// reduce the encryption.
	FollowCluster func(lower bool) error
	// ReplaceTLS calls replace with the settings in force, and then replaces the connections that need the new
	// certificate. It does nothing if the agent is stopping.
	ReplaceTLS func(replace func(*config.Config) error) error
	// UpdateTLS reads the certificate and the CAs of the settings again, and uses them.
	UpdateTLS func(*config.Config) error
	// CloseRefused closes the connections that the TLS settings would refuse by now.
	CloseRefused func()
	Log          hclog.Logger
}

// Server is the server of a server agent. It knows from its state what a client agent has to ask for.
type Server interface {
	// Peers returns the addresses of the servers in the Raft configuration.
	Peers() []string
	// WasRevoked reports whether certificates of a node were revoked.
	WasRevoked(node string) bool
	// MemberTrust returns the fingerprint of what members trust, which the server announces in gossip. It is "" until the server
	// has applied its log. Before that, the state is that of the last snapshot, and may have CAs and revocations from
	// before a change. If a server announced those, other agents would renew their certificates.
	MemberTrust() string
	// GossipKey returns the new gossip key with this fingerprint.
	GossipKey(ctx context.Context, fingerprint string) ([]byte, error)
	// GivesCertificates reports whether this is the server that gives the others their first certificates.
	GivesCertificates(*wire.SecurePlan) bool
	// AdoptSelf issues the first certificate of that server. AdoptCA keeps the CA that it has given to another one.
	AdoptSelf(node string, request []byte) (*wire.Membership, error)
	AdoptCA(ca []byte) error
	// RenewSelf replaces the server's certificate. It returns wire.ErrNoCAKey if another server has to do that.
	RenewSelf(present []*x509.Certificate, request []byte) (*wire.Membership, error)
}

// Keeper keeps an agent a member while it runs. Its methods may be called from any goroutine.
type Keeper struct {
	cfg       Config
	log       hclog.Logger
	changing  sync.Mutex // held while the agent changes its certificate or settings from the cluster
	revoked   revocations
	renewNow  chan struct{} // has a value if Run has to look at once whether the certificate is due
	mustRenew atomic.Bool   // the certificate has to be renewed now
}

// New returns a Keeper. It does nothing until Run is called.
func New(cfg Config) *Keeper {
	return &Keeper{cfg: cfg, log: cfg.Log, renewNow: make(chan struct{}, 1)}
}

// Run keeps this agent a member until ctx ends. An agent that is none, because the cluster does not encrypt, becomes
// one when the cluster begins to.
func (k *Keeper) Run(ctx context.Context) error {
	var steps sync.WaitGroup
	defer steps.Wait()
	if !k.cfg.Settings().Node.Dev {
		steps.Go(func() { k.followSecure(ctx) })
	}
	renewMember, renewIssued, getKeys := k.renewCertificate(), k.renewIssued(), k.refreshGossipKeys()
	certificates, keys := time.NewTicker(renewalCheck), time.NewTicker(keysCheck)
	defer certificates.Stop()
	defer keys.Stop()
	renew := func() { renewMember(ctx); renewIssued(ctx) }
	renew()
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-certificates.C:
			renew()
		case <-k.renewNow:
			renew()
		case <-keys.C:
			getKeys(ctx)
		}
	}
	return nil
}

// RenewSoon makes the agent renew its certificate now, and does not wait for that.
func (k *Keeper) RenewSoon() {
	k.mustRenew.Store(true)
	k.CheckRenewal()
}

// CheckRenewal makes Run check now whether the certificate has to be renewed, and does not wait for that.
func (k *Keeper) CheckRenewal() {
	select {
	case k.renewNow <- struct{}{}:
	default:
	}
}

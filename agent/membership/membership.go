// Package membership keeps this agent's credentials for its cluster valid, and takes no part in gossip about other agents.
// Before the agent starts, Enroll gets its first certificate and the gossip key. While it runs, a Keeper renews the
// certificate, gets gossip keys that the agent has missed, follows the steps that the cluster has decided with
// lictor secure, and refuses revoked certificates.
package membership

import (
	"context"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config"
	"lictor/agent/server/consensus"
	"lictor/agent/server/security"
	"lictor/agent/server/state"
	"lictor/gossip"
	"lictor/rpc"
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
	Server *Server // nil on clients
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

// Server has the parts of a server agent that a Keeper needs.
type Server struct {
	Security *security.Enforcer
	Raft     *consensus.Node
	RPC      *rpc.Server
	State    func() *state.Store // returns the current store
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
	k.Look()
}

// Look makes Run look now whether the certificate has to be renewed, and does not wait for that.
func (k *Keeper) Look() {
	select {
	case k.renewNow <- struct{}{}:
	default:
	}
}

// Package ca changes the CA of a running cluster. It prepares and activates a new CA (change.go), drops the old ones when no agent needs them
// (drop.go), keeps their cross-signatures for programs (former.go), and takes over the CA that Consul has left (consul.go). Operators ask for
// these stages, and so do packages evict and secure.
//
// Package agent/trust/authority has the private keys. Package certificates decides who gets one.
package ca

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/call"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/reports"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/trust/authority"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config configures a Rotator. All fields are required, except Authority.
type Config struct {
	call.Server
	LAN *gossip.Pool
	TLS *tlsutil.Configurator
	// Authority has the private keys of the CAs. It is nil if the cluster has no CA.
	Authority *authority.Authority
	// CertifiesClients is true if clients can get certificates with auto_encrypt or auto_config.
	CertifiesClients bool

	Raft interface {
		TransferLeader(context.Context, *wire.TransferLeaderRequest, *wire.TransferLeaderResponse) error
	}
	// RaftServers returns the servers in the Raft configuration.
	RaftServers func(context.Context) ([]*wire.RaftServer, error)
	// MayWriteNotes reports whether the Raft log can store entries that only Lictor knows: see fsm.FSM.MayWriteNotes.
	MayWriteNotes func() bool
	// PrimaryDatacenter returns the name of the primary datacenter.
	PrimaryDatacenter func() string

	Certificates *certificates.Issuer
	Plan         *secureplan.Store
	Agents       *reports.Poller
	// AnnounceCAs is gossipkeys.Manager.AnnounceCAs.
	AnnounceCAs func(ctx context.Context, remainingCA string) (refusers []wire.SecureWaiting)
	// PublishStatement is statements.Publisher.Publish.
	PublishStatement func(context.Context) error
}

// Rotator changes the cluster's CAs. It is safe for concurrent use.
type Rotator struct {
	cfg   Config
	log   hclog.Logger
	calls *call.Methods

	replacingCA      sync.Mutex               // held while Consul's CA is replaced
	consulCAWaitsFor atomic.Pointer[[]string] // the datacenters that still need Consul's CA
	primaryRotated   atomic.Bool              // during a takeover, the primary datacenter has replaced the root that this one signs below
}

// New returns a Rotator, and adds its methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Rotator {
	rot := &Rotator{cfg: cfg, log: cfg.Log, calls: calls}
	calls.Add(rot.methods()...)
	return rot
}

// Problems returns what an operator must know about Consul's CA, stolen CAs and cross-signatures. Only the leader's answer is complete.
func (rot *Rotator) Problems() wire.Problems {
	return slices.Concat(rot.unrenewedConsulCA(), rot.keptConsulCA(), rot.stolenActiveCA(), rot.crossSignatureNotices())
}

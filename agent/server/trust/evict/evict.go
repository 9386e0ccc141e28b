// Package evict shuts a stolen machine out of the cluster. "lictor authority revoke" only revokes its certificates (revoke.go). "lictor evict"
// also replaces each secret that it has had: the CA if it was a server, and the gossip key.
//
// The command writes a goal into Raft, and watches it (command.go). The leader's loop (lead.go) asks roster.NextStep for the next step, takes it
// (steps.go), and records it, so that a new leader can go on. The last step tells the operator which ways into the cluster remain (result.go).
//
// An eviction does not undo what the thief has already read or written.
package evict

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl/introtoken"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/trust/ca"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/gossipkeys"
	"lictor/agent/server/trust/reports"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/server/trust/statements"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config configures an Evictor. All fields are required, except AutoConfig.
type Config struct {
	call.Server
	LAN *gossip.Pool
	// Remote returns the pools that have servers of other datacenters.
	Remote func() []*gossip.Pool
	TLS    *tlsutil.Configurator
	Access *access.ACLSystem

	HasCA       bool                 // false with connect.enabled = false
	AutoEncrypt bool                 // auto_encrypt.allow_tls
	AutoConfig  *introtoken.Verifier // nil if this server gives clients no configuration
	// RefusesPlaintext reports whether this server accepts neither plaintext gossip nor callers without a certificate.
	RefusesPlaintext func() bool

	Raft interface {
		RaftRemovePeerByID(context.Context, *wire.RaftRemovePeerRequest, *wire.Empty) error
		TransferLeader(context.Context, *wire.TransferLeaderRequest, *wire.TransferLeaderResponse) error
	}
	// RaftServers returns the servers in the Raft configuration.
	RaftServers func(context.Context) ([]*wire.RaftServer, error)
	// MayWriteNotes reports whether the Raft log can store entries that only Lictor knows: see fsm.FSM.MayWriteNotes.
	MayWriteNotes func() bool
	// AppliedIndex returns the index of the last log entry that this server has applied.
	AppliedIndex func() uint64

	// An eviction replaces each secret that the machine has had, so it needs the part that owns each one.
	Certificates *certificates.Issuer
	CA           *ca.Rotator
	Keys         *gossipkeys.Manager
	Statements   *statements.Publisher
	Plan         *secureplan.Store
	Agents       *reports.Poller
}

// Evictor revokes and evicts machines. It is safe for concurrent use.
type Evictor struct {
	cfg   Config
	log   hclog.Logger
	calls *call.Methods
	loop  evictionLoop

	// Only Lead uses the fields below.
	announced    sync.Map    // the nodes whose eviction this leader has announced in gossip, and that are not revoked yet
	awaited      sync.Map    // the names of the agents without a row that an eviction waits for
	hasRechecked atomic.Bool // see recheckAll
}

// New returns an Evictor, and adds its methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Evictor {
	e := &Evictor{cfg: cfg, log: cfg.Log, calls: calls}
	calls.Add(e.revokeMethod(), e.evictMethod())
	return e
}

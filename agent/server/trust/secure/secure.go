// Package secure takes a running cluster from plaintext to strict, and back ("lictor secure"). An operator sets a target (target.go). The leader
// writes one step at a time into Raft (lead.go). The agents watch the plan (watch.go), and confirm each step (progress.go).
//
// The steps are, in this order: plain, servers (the servers have certificates), ready (all agents have certificates), sending (agents
// encrypt what they send), and strict (agents refuse plaintext).
//
// The plan (wire.SecurePlan) is the record in Raft of a datacenter's current step and of its target. It is settled when all agents have taken
// its target step. To adopt an agent is to give it its first certificate without a join token. An excepted agent or datacenter is one that
// the operator has named in -except: the steps do not wait for it.
package secure

import (
	"context"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/trust/ca"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/gossipkeys"
	"lictor/agent/server/trust/reports"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/trust/authority"
	"lictor/gossip"
	"lictor/internal/limit/loglimit"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config configures a Driver. All fields are required, except Authority. Only tests leave out LAN and TLS.
type Config struct {
	call.Server
	LAN    *gossip.Pool
	TLS    *tlsutil.Configurator
	Access *access.ACLSystem
	// Authority has the private keys of the CAs. It is nil if the cluster has no CA.
	Authority *authority.Authority
	// PlaintextDev is true if the server runs with -dev, and has made no keys.
	PlaintextDev bool
	// RefusesPlaintext reports whether this server accepts neither plaintext gossip nor callers without a certificate.
	RefusesPlaintext func() bool

	// RaftServers returns the servers in the Raft configuration.
	RaftServers func(context.Context) ([]*wire.RaftServer, error)
	// MayWriteNotes reports whether the Raft log can store entries that only Lictor knows: see fsm.FSM.MayWriteNotes.
	MayWriteNotes func() bool

	Plan         *secureplan.Store
	Certificates *certificates.Issuer
	CA           *ca.Rotator
	Keys         *gossipkeys.Manager
	Agents       *reports.Poller
	// GiveUpEvictions is evict.Evictor.GiveUp.
	GiveUpEvictions func(ctx context.Context, isMeant func(wire.Eviction) bool) error
}

// Driver takes a datacenter from step to step. It is safe for concurrent use.
type Driver struct {
	cfg      Config
	log      hclog.Logger
	logLimit loglimit.Limiter // limits log lines that callers can cause
	refusals *call.Refusals
	calls    *call.Methods
	term     term // what this server has learned since it became the leader

	lastRevoked atomic.Pointer[revokedList] // cache of revokedFingerprint

	configuredCAs    atomic.Value // a string: see CheckConfiguredCAs
	newConfiguredCAs sleep.Signal
}

// New returns a Driver, and adds its methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Driver {
	d := &Driver{cfg: cfg, log: cfg.Log, refusals: call.NewRefusals(cfg.Log), calls: calls}
	calls.Add(d.methods()...)
	d.CheckConfiguredCAs()
	return d
}

func (d *Driver) methods() []call.Method {
	set := call.Routed(d.calls, wire.MethodSecureSet, call.To(acl.Operator, acl.Write), checkSecureSet, d.secureSet)
	set.Handle = call.WithPeer(d.secureSetFromPeer)
	confirm := call.Permitted(call.Routed(d.calls, wire.MethodSecureConfirm, call.Free, nil, d.secureConfirm), d.permitConfirmation)
	return []call.Method{
		set, confirm,
		// Agents follow the plan, and get the gossip key, with their certificates.
		call.Read(d.calls, wire.MethodSecurePlan, call.Free, nil, d.securePlan),
		call.Routed(d.calls, wire.MethodSecureStatus, call.To(acl.Operator, acl.Read), nil, d.secureStatus),
		call.Raw(wire.MethodSecureAdopt, call.Free, d.calls.AfterLog(call.WithPeer(d.adopt))),
		call.Raw(wire.MethodSecureWANKeys, call.Free, call.WithPeer(d.giveWANKeys)), // see Issuer.GuardMethods
	}
}

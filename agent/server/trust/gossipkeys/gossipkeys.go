// Package gossipkeys manages the gossip keys of all datacenters. It lists and changes keys for the keyring command. It also
// rotates the key: the agents fetch the new key over TLS, so a machine that has the old key but no valid certificate does not
// learn the new key.
//
// A rotation is recorded in the plan as a key change (wire.KeyChange). The origin of a change is the datacenter that has made the new
// key, and that leads the change in all datacenters. A change has three phases: install the new key, use it, and remove the old keys.
// The phase wire.KeysSettled means that no change is in progress. A change that evicts stolen machines withholds the new key from the
// nodes in its field Without.
package gossipkeys

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/internal/limit/loglimit"
	"lictor/rpc/wire"
)

// Config configures a Manager. All fields are required, except WAN, which is nil if federation is off.
type Config struct {
	call.Server
	LAN, WAN *gossip.Pool
	Access   *access.ACLSystem
	Plan     *secureplan.Store // the plan records the key change in progress
	// RefusesPlaintext reports whether this server accepts neither plaintext gossip nor callers without a certificate.
	RefusesPlaintext func() bool
	// ServersRefusingCA returns the servers of this datacenter that do not trust ca, which is in PEM.
	ServersRefusingCA func(ctx context.Context, ca []byte) ([]string, error)
	// RotateEvery returns encrypt_rotate_interval; 0 means never. It may be nil.
	RotateEvery func() time.Duration
	// Encryption asks the agents of this datacenter how they encrypt.
	Encryption func(context.Context) ([]wire.EncryptionRow, error)
	// SeenStatement returns the trust statement that this server's agent follows, or nil. It needs no leader.
	SeenStatement func() *roster.Statement
	// Statement and AwaitRemoteStatement are Current and AwaitRemote of statements.Publisher.
	Statement            func(context.Context) (*roster.Statement, error)
	AwaitRemoteStatement func(ctx context.Context, dc string, number uint64) (isLate bool, _ error)
}

// Manager manages the gossip keys. It is safe for concurrent use.
type Manager struct {
	cfg      Config
	log      hclog.Logger
	logLimit loglimit.Limiter // limits log lines that callers can cause
	refusals *call.Refusals
	calls    *call.Methods

	generatedKey atomic.Pointer[[]byte]             // the new key, if this server generated it
	lastPhase    atomic.Pointer[wire.KeyPhaseReply] // the outcome of the last attempt at a phase
	rotationErr  atomic.Pointer[error]              // why the scheduled rotation that is due could not start

	askedOrigin time.Time // when endOrphanedChange last asked the origin of a change; only the leader's loop uses it
}

// New returns a Manager, and adds its methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Manager {
	k := &Manager{cfg: cfg, log: cfg.Log, refusals: call.NewRefusals(cfg.Log), calls: calls}
	keyPhase := call.Routed(calls, wire.MethodSecureKeyPhase, call.Free, nil, k.keyPhase)
	rotateKeys := call.Routed(calls, wire.MethodSecureRotateKeys, call.To(acl.Keyring, acl.Write), nil, k.rotateKeys)
	calls.Add(
		k.keyringMethod(),
		call.Raw(wire.MethodSecureGossipKey, call.Free, calls.UnlessBehind(call.WithPeer(k.giveGossipKey))),
		call.Permitted(keyPhase, k.permitKeyPhase),
		call.Permitted(rotateKeys, k.permitRotation),
	)
	return k
}

// Reset forgets the results of the previous term. A server calls it when it becomes the leader.
func (k *Manager) Reset() {
	k.lastPhase.Store(nil)
	k.rotationErr.Store(nil)
}

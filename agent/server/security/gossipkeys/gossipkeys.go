// Package gossipkeys manages the gossip keys of all datacenters. It lists and changes them as operators ask (the keyring
// command), and replaces them by a new one that the agents get over TLS. So a machine that has the old key, but no valid
// certificate, does not learn the new one.
package gossipkeys

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/security/secureplan"
	"lictor/gossip"
	"lictor/loglimit"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// Config configures a Manager. All fields are required, except WAN, which is nil if federation is off.
type Config struct {
	call.Server
	LAN, WAN *gossip.Pool
	Access   *access.Control
	Plan     *secureplan.Keeper // a change of the key is in the plan
	// RefusesPlaintext reports whether this server accepts neither plaintext gossip nor callers without a certificate.
	RefusesPlaintext func() bool
	// RefuseCA returns the servers of this datacenter that refuse agents with a certificate from a CA in PEM.
	RefuseCA func(ctx context.Context, ca []byte) ([]string, error)
	// RotateEvery returns encrypt_rotate_interval; 0 means never. It may be nil.
	RotateEvery func() time.Duration
}

// Manager manages the gossip keys. It is safe for concurrent use.
type Manager struct {
	cfg      Config
	log      hclog.Logger
	logLimit loglimit.Limiter // limits log lines that callers can cause
	refusals *call.Refusals
	calls    *call.Methods

	made      atomic.Pointer[[]byte]             // the new key, if this server has made it
	lastPhase atomic.Pointer[wire.KeyPhaseReply] // who has done the last phase that was tried

	askedOrigin time.Time // when endForgotten has asked another datacenter; only the leader's loop uses it

	Confirmed secureplan.Confirmations // what agents say about their part in a change of the key
}

// New returns a Manager, and adds its methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Manager {
	k := &Manager{cfg: cfg, log: cfg.Log, refusals: call.NewRefusals(cfg.Log), calls: calls}
	calls.Add(
		k.keyringMethod(),
		call.Raw(wire.MethodSecureGossipKey, call.Free, call.WithPeer(k.giveGossipKey)),
		call.Permitted(call.Routed(calls, wire.MethodSecureKeyPhase, call.Free, nil, k.keyPhase), func(_ context.Context, peer rpc.Peer, req *wire.KeyPhaseRequest) error {
			err := k.mayLeadKeys(peer, req)
			if err != nil {
				k.refusals.Log("lead a change of the gossip key", peer.IP().String(), err)
			}
			return err
		}),
		call.Permitted(call.Routed(calls, wire.MethodSecureRotateKeys, call.To(acl.Keyring, acl.Write), nil, k.rotateKeys), func(_ context.Context, peer rpc.Peer, req *wire.RotateKeysRequest) error {
			if peer.Classes()&(wire.AllowServer|wire.AllowCLI) != 0 || k.cfg.LAN.Proves(req.Claim(), req.Proof) {
				return nil
			}
			k.refusals.Log("change the gossip key", peer.IP().String(), errNoProof)
			return errNoProof
		}),
	)
	return k
}

// Reset forgets what the agents have answered. A server calls it when it becomes the leader.
func (k *Manager) Reset() {
	k.Confirmed.Reset()
	k.lastPhase.Store(nil)
}

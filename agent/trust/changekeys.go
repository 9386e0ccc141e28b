package trust

import (
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/go-hclog"

	"lictor/gossip"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// This file makes the agent take part in a change of the gossip key (lictor keyring -rotate, lictor
// evict). The change has three phases: install the new key, use it, and remove all other keys. The leader begins the next phase
// when all agents have confirmed the current one.

// followKeys performs the current phase of a change of the gossip key, and confirms it to the leader. It reports whether the caller
// has to retry.
// It does nothing if no change is in progress, if the change withholds the new key from this node, or if gossip is not encrypted.
func (f *follower) followKeys(ctx context.Context, plan *wire.SecurePlan) (mustRetry bool) {
	rec, change := f.rec, &plan.Keys
	self := rec.cfg.Settings().Self
	if change.Phase == wire.KeysSettled || change.Lacks(self.Datacenter, self.Node) || !rec.cfg.LAN.Encrypted() {
		return false
	}
	err := rec.changeKeys(ctx, change)
	confirmation := &wire.SecureConfirmation{Index: plan.ModifyIndex, Keys: change.Phase, Key: change.Key}
	if err != nil && f.failures == 0 { // the server may not have the key yet, so the leader is not told of the first failure
		rec.log.Debug("could not take part in the gossip key rotation at once; will try again", "key", change.Key, "error", err)
		return true
	}
	if err != nil {
		rec.log.Warn("could not take part in the gossip key rotation; will try again", "key", change.Key, "error", err)
		confirmation.Error = err.Error()
	}
	_, confirmErr := rec.confirm(ctx, confirmation)
	if confirmErr != nil && ctx.Err() == nil {
		rec.log.Debug("could not tell the leader about a change of the gossip key; will try again", "key", change.Key, "error", confirmErr)
	}
	return err != nil || confirmErr != nil
}

// changeKeys applies the phase of the change to each encrypted gossip pool.
// In the last phase, an enrolled agent also writes the new key into member.json, so that it can start even without its keyring file.
func (rec *Reconciler) changeKeys(ctx context.Context, change *wire.KeyChange) error {
	key, err := rec.newGossipKey(ctx, change.Key)
	if err != nil {
		return fmt.Errorf("get the new gossip key: %w", err)
	}
	apply := map[wire.KeyPhase]func(*gossip.Pool) error{
		wire.KeysInstall: func(p *gossip.Pool) error { return p.InstallKey(key) },
		wire.KeysUse:     func(p *gossip.Pool) error { return p.UseKey(key) },
		wire.KeysRemove:  func(p *gossip.Pool) error { return p.OnlyKey(key) },
	}[change.Phase]
	if apply == nil {
		return fmt.Errorf("this version does not support phase %d", change.Phase)
	}
	for kind, pool := range rec.cfg.Pools() {
		if !pool.Encrypted() {
			continue
		}
		if err := apply(pool); err != nil {
			return fmt.Errorf("%s pool: %w", kind, err)
		}
	}
	if change.Phase != wire.KeysRemove || !rec.cfg.Settings().Enrolled {
		return nil
	}
	return rec.cfg.Settings().Self.SaveGossipKey(key)
}

// oldKeysDuty removes the gossip keys that the statement lists as removed. It is for a member that has missed only the last phase of a
// change, and would go on accepting a stolen key. It acts once for each list, so that an operator can install such a key again.
func (rec *Reconciler) oldKeysDuty() *duty {
	var removed, applied []string
	check := func() *need {
		cfg := rec.cfg.Settings()
		if !cfg.isMember() {
			return nil
		}
		statement := rec.statements.get(cfg.Self)
		if primary, _ := rec.cfg.LAN.Fingerprints(); statement == nil || primary != statement.GossipKey {
			return nil
		}
		if removed = statement.RemovedGossipKeys; slices.Equal(removed, applied) {
			return nil
		}
		return &need{backoff: insistent}
	}
	attempt := func(context.Context) error {
		for _, pool := range rec.cfg.Pools() {
			if err := pool.DropKeys(removed); err != nil {
				return err
			}
		}
		applied = removed
		return nil
	}
	return &duty{check: check, attempt: attempt, logFailure: rec.logAt(hclog.Warn, "could not remove an old gossip key; will try again")}
}

// removedKeyDuty takes a gossip key out of member.json after an operator has removed it from the keyring.
func (rec *Reconciler) removedKeyDuty() *duty {
	var present, compared string // the fingerprints of the keyring: at the last check, and at the last successful attempt
	return &duty{
		check: func() *need {
			if present = fmt.Sprint(rec.cfg.LAN.Fingerprints()); present == compared || !rec.cfg.Settings().Enrolled {
				return nil
			}
			return &need{backoff: insistent}
		},
		attempt: func(context.Context) error {
			keys, _ := rec.cfg.LAN.Keys()
			err := rec.cfg.Settings().Self.ReplaceRemovedGossipKey(keys)
			if err == nil {
				compared = present
			}
			return err
		},
		logFailure: rec.logAt(hclog.Warn, "could not record the gossip key that is in use; will try again"),
	}
}

// newGossipKey returns the gossip key with this fingerprint: from this agent, or from a server.
func (rec *Reconciler) newGossipKey(ctx context.Context, fingerprint string) ([]byte, error) {
	keys, _ := rec.cfg.LAN.Keys()
	if i := slices.IndexFunc(keys, func(key []byte) bool { return gossip.Fingerprint(key) == fingerprint }); i >= 0 {
		return keys[i], nil
	}
	if rec.cfg.Server != nil {
		return rec.cfg.Server.GossipKey(ctx, fingerprint)
	}
	req := &wire.GossipKeyRequest{Key: fingerprint}
	// The agent proves to the server that it has a gossip key of the pool.
	req.Proof = rec.cfg.LAN.Prove(req.Claim())
	var reply wire.GossipKeyReply
	if err := rec.cfg.Router.Call(ctx, wire.MethodSecureGossipKey, req, &reply, rpcroute.CallOptions{}); err != nil {
		return nil, err
	}
	if gossip.Fingerprint(reply.Key) != fingerprint {
		return nil, fmt.Errorf("the server sent a key other than %s", fingerprint)
	}
	return reply.Key, nil
}

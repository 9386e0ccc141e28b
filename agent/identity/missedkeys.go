package identity

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"lictor/agent/identity/enroll"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// This file handles an agent that was down while the cluster changed its gossip keys. The agent cannot gossip any more, but its
// certificate is still valid, so it can fetch the keys over TLS.

// catchUpCheck is how often the agent checks whether it has missed a new gossip key, a step of "lictor secure", or its adoption
// (the first certificate, which "lictor secure" gives to running agents).
const catchUpCheck = 5 * time.Second

// newMissedKeysTask returns a function that fetches the current gossip keys from the servers if a peer has used an unknown key. The
// function must be called regularly.
func (k *Keeper) newMissedKeysTask() func(context.Context) {
	lastCheck := time.Now()
	var attempts pacer
	skippedFetches := 0 // consecutive fetches that were skipped, because one server confirmed this agent's key
	return func(ctx context.Context) {
		now := time.Now()
		if !k.isMember() { // without a certificate, the agent cannot prove to a server who it is
			lastCheck = now
			return
		}
		mayHaveMissedKey := k.cfg.LAN.MetOtherKey(lastCheck) && !k.cfg.LAN.Leaving()
		if !mayHaveMissedKey || !attempts.allow(now) { // allow also records the attempt
			return
		}
		lastCheck = now
		questionCtx, cancel := context.WithTimeout(ctx, keyQuestionTimeout)
		defer cancel()
		if skippedFetches < maxSkippedFetches && k.serverConfirmsKey(questionCtx) {
			skippedFetches++
			return
		}
		skippedFetches = 0
		if err := k.getGossipKeys(ctx); err != nil && ctx.Err() == nil {
			k.log.Warn("others use a gossip key that this agent does not have, "+
				"and no server has told it whether the key has changed; it will ask again", "error", err)
		}
	}
}

// maxSkippedFetches limits how often in a row the agent relies on serverConfirmsKey, because that server may have missed the change too.
const maxSkippedFetches = 3

// keyQuestionTimeout limits the call of serverConfirmsKey.
const keyQuestionTimeout = time.Second

// serverConfirmsKey asks one server for the fingerprint of its gossip key, and reports whether this client agent has the same key. If
// so, the peer with the unknown key has the wrong one, and this agent need not fetch keys. The check matters because one such peer
// sooner or later contacts all members, and each fetch makes a server issue a certificate (see getGossipKeys). On a server, the result is
// always false.
func (k *Keeper) serverConfirmsKey(ctx context.Context) bool {
	dc := k.cfg.Settings().Self.Datacenter
	servers := k.serverAddrs(dc)
	if k.cfg.Server != nil || len(servers) == 0 {
		return false
	}
	req := &wire.SecurePlanRequest{
		KnownRevoked: k.revoked.fingerprint(), QueryOptions: wire.QueryOptions{AllowStale: true, MaxStaleDuration: secureStale},
	}
	var reply wire.SecurePlanReply
	err := k.cfg.Router.CallServer(ctx, dc, servers[0], wire.MethodSecurePlan, req, &reply)
	ownKey, _ := k.cfg.LAN.Fingerprints()
	return err == nil && ownKey != "" && reply.GossipKey == ownKey
}

// getGossipKeys asks one server after the other to renew this agent's certificate, because the answer has the gossip keys. It stops at the
// first answer with newer keys than this agent's, and returns an error if no server answers.
//
// The agent starts using the new certificate only if the keys were newer. Using it replaces the agent's connections, and an
// unauthenticated peer, which can trigger this function, must not be able to cause that.
func (k *Keeper) getGossipKeys(ctx context.Context) error {
	k.changing.Lock()
	defer k.changing.Unlock()
	servers, err := k.otherServers(ctx)
	answered := false
	for _, server := range servers {
		m, askErr := k.renewFrom(ctx, server, func(line string) { k.log.Debug("gossip keys: " + line) })
		if askErr != nil {
			err = errors.Join(err, askErr)
			continue
		}
		answered = true
		if changed, err := k.useGossipKeys(m); changed || err != nil {
			return errors.Join(err, k.useRenewed(m))
		}
	}
	if answered {
		return nil
	}
	return err
}

// renewFrom asks one server once for a new certificate, and stores it. The agent does not use the certificate yet.
func (k *Keeper) renewFrom(ctx context.Context, server enroll.Server, say func(string)) (*wire.Membership, error) {
	cfg := k.cfg.Settings()
	ask := serversWithoutRetry(cfg, say)
	ask.Find = func(context.Context) ([]enroll.Server, error) { return []enroll.Server{server}, nil }
	return cfg.Self.Renew(ctx, ask, k.joinAddrs())
}

// useGossipKeys installs the gossip keys of m in the pools, if they are newer than the keys of the pool.
func (k *Keeper) useGossipKeys(m *wire.Membership) (changed bool, err error) {
	lanKey, _ := k.cfg.LAN.Fingerprints()
	if lanKey == "" || len(m.GossipKeys) == 0 {
		return false, nil
	}
	for kind, pool := range k.cfg.Pools() {
		if primary, _ := pool.Fingerprints(); primary != lanKey {
			continue // the WAN pool has a key of its own
		}
		replaced, err := pool.ReplaceKeys(m.GossipKeys, m.GossipKeysSince)
		if err != nil {
			return changed, err
		}
		if replaced {
			changed = true
			k.log.Info("this agent had missed a change of the gossip keys, and has got the present ones from a server",
				"pool", kind.String(), "key", gossip.Fingerprint(m.GossipKeys[0]))
		}
	}
	return changed, nil
}

// otherServers returns all servers that this agent knows from retry_join, gossip and Raft, in any status. It leaves out duplicates
// and the agent itself.
func (k *Keeper) otherServers(ctx context.Context) ([]enroll.Server, error) {
	cfg := k.cfg.Settings()
	found, err := retryJoinServers(cfg, sayNothing).Find(ctx)
	for _, m := range k.servers() {
		found = append(found, enroll.Server{Addr: m.RPCAddr.String()})
	}
	if k.cfg.Server != nil {
		for _, addr := range k.cfg.Server.Peers() {
			found = append(found, enroll.Server{Addr: addr})
		}
	}
	ownAddr := netip.AddrPortFrom(cfg.AdvertiseAddr, uint16(cfg.RPCPort)).String()
	seen := map[string]bool{ownAddr: cfg.Self.Server} // a server counts its own address as a duplicate
	return slices.DeleteFunc(found, func(s enroll.Server) bool {
		isDuplicate := seen[s.Addr]
		seen[s.Addr] = true
		return isDuplicate
	}), err
}

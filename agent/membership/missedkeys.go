package membership

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"lictor/agent/members"
	"lictor/agent/membership/enroll"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// This file is for an agent that was away while the cluster changed its gossip keys. Gossip
// with the others is then impossible, but its certificate is still good.

// keysCheck is how often the agent looks whether others use a gossip key that it does not have.
const keysCheck = 5 * time.Second

// refreshGossipKeys returns a function that gets the present gossip keys from the servers, over
// TLS, if others use a key that this agent does not have. The function must be called regularly.
func (k *Keeper) refreshGossipKeys() func(context.Context) {
	last := time.Now()
	var attempts pacer
	return func(ctx context.Context) {
		now := time.Now()
		if !k.isMember() { // it has no certificate that would prove who it is
			last = now
			return
		}
		if !k.cfg.LAN.MetOtherKey(last) || k.cfg.LAN.Leaving() || !attempts.allow(now) {
			return
		}
		last = now
		if err := k.getGossipKeys(ctx); err != nil && ctx.Err() == nil {
			k.log.Warn("others use a gossip key that this agent does not have, and no server has told it whether the key has changed; it will ask again", "error", err)
		}
	}
}

// getGossipKeys asks one server after the other for the gossip keys, until one has keys that
// are newer than those of this agent. Only then it also uses the new certificate, because that
// replaces connections, and strangers can cause attempts.
func (k *Keeper) getGossipKeys(ctx context.Context) error {
	k.changing.Lock()
	defer k.changing.Unlock()
	others, err := k.otherServers(ctx)
	answered := false
	for _, server := range others {
		m, askErr := k.renewAt(ctx, []enroll.Server{server}, func(line string) { k.log.Debug("gossip keys: " + line) })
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

// renewAt asks these servers once for a new certificate. It does not put the certificate in force.
func (k *Keeper) renewAt(ctx context.Context, list []enroll.Server, say func(string)) (*wire.Membership, error) {
	cfg := k.cfg.Settings()
	ask := askOnce(cfg, say)
	ask.Find = func(context.Context) ([]enroll.Server, error) { return list, nil }
	return enrolled(cfg).Renew(ctx, ask, k.joinAddrs())
}

// useGossipKeys gives the keys of a server to the pools, if they are newer than their own.
func (k *Keeper) useGossipKeys(m *wire.Membership) (changed bool, err error) {
	before, _ := k.cfg.LAN.Fingerprints()
	if before == "" || len(m.GossipKeys) == 0 {
		return false, nil
	}
	for kind, pool := range k.cfg.Pools() {
		if primary, _ := pool.Fingerprints(); primary != before {
			continue // the WAN pool has a key of its own
		}
		replaced, err := pool.ReplaceKeys(m.GossipKeys, m.GossipKeysSince)
		if err != nil {
			return changed, err
		}
		if replaced {
			changed = true
			k.log.Info("this agent had missed a change of the gossip keys, and has got the present ones from a server", "pool", kind.String(), "key", gossip.Fingerprint(m.GossipKeys[0]))
		}
	}
	return changed, nil
}

// otherServers returns the servers that this agent has known: from gossip, from Raft, and from
// retry_join.
func (k *Keeper) otherServers(ctx context.Context) ([]enroll.Server, error) {
	cfg := k.cfg.Settings()
	found, err := servers(cfg, sayNothing).Find(ctx)
	for _, m := range members.Servers(k.cfg.LAN.Members()) {
		found = append(found, enroll.Server{Addr: m.RPCAddr.String()})
	}
	if k.cfg.Server != nil {
		for _, addr := range k.cfg.Server.Peers() {
			found = append(found, enroll.Server{Addr: addr})
		}
	}
	own := netip.AddrPortFrom(cfg.Network.AdvertiseLAN, uint16(cfg.Ports.Server)).String()
	seen := map[string]bool{own: cfg.Node.Server}
	return slices.DeleteFunc(found, func(s enroll.Server) bool {
		known := seen[s.Addr]
		seen[s.Addr] = true
		return known
	}), err
}

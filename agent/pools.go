package agent

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"path/filepath"

	"lictor/agent/config"
	"lictor/agent/members"
	"lictor/agent/members/areas"
	"lictor/agent/membership"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// openPools opens the LAN pool. A server also gets its network areas, which are none until it has read its state, and with
// federation the WAN pool.
func (a *Agent) openPools(ctx context.Context, cfg *config.Config) (err error) {
	if a.lan, err = gossip.Open(ctx, a.poolConfig(cfg, gossip.LAN)); err != nil {
		return fmt.Errorf("LAN pool: %w", err)
	}
	if !cfg.Node.Server {
		return nil
	}
	if cfg.Ports.SerfWAN > 0 {
		if a.wan, err = gossip.Open(ctx, a.poolConfig(cfg, gossip.WAN)); err != nil {
			return fmt.Errorf("WAN pool: %w", err)
		}
	}
	a.areas = areas.New(areas.Config{ // their gossip has the settings of the WAN pool
		Node: cfg.Node.Name, NodeID: a.nodeID, Datacenter: cfg.Node.Datacenter,
		Addr:    netip.AddrPortFrom(cfg.Network.AdvertiseWAN, uint16(cfg.Ports.Server)),
		Allowed: cfg.Network.SerfWANAllowed, Timers: gossip.Timers(cfg.Gossip.WAN),
		RejoinAfterLeave: cfg.Join.RejoinAfterLeave, ReconnectTimeout: cfg.Join.ReconnectTimeoutWAN, RetryInterval: cfg.Join.RetryIntervalWAN,
		DataDir: cfg.Node.StateDir(), LAN: a.lan, Conns: a.conns, TLS: a.tls,
		Tags:    func() map[string]string { return a.announcer.areaTags().Map() },
		Changed: func() { a.directory.Refresh() },
		Log:     a.log.Named("area"),
	})
	return nil
}

// pools returns the pools that this agent is in, the LAN pool first.
func (a *Agent) pools() iter.Seq2[gossip.Kind, *gossip.Pool] {
	return func(yield func(gossip.Kind, *gossip.Pool) bool) {
		if yield(gossip.LAN, a.lan) && a.wan != nil {
			yield(gossip.WAN, a.wan)
		}
	}
}

func (a *Agent) poolConfig(cfg *config.Config, kind gossip.Kind) gossip.Config {
	pc := gossip.Config{
		Kind:             kind,
		Node:             cfg.Node.Name,
		NodeID:           a.nodeID,
		Datacenter:       cfg.Node.Datacenter,
		Server:           cfg.Node.Server,
		Tags:             a.announcer.tags(cfg, kind).Map(),
		Bind:             netip.AddrPortFrom(cfg.Network.SerfLAN, uint16(cfg.Ports.SerfLAN)),
		Advertise:        netip.AddrPortFrom(cfg.Network.AdvertiseLAN, uint16(cfg.Ports.SerfLAN)),
		Allowed:          cfg.Network.SerfLANAllowed,
		Timers:           gossip.Timers(cfg.Gossip.LAN),
		RejoinAfterLeave: cfg.Join.RejoinAfterLeave,
		ReconnectTimeout: cfg.Join.ReconnectTimeoutLAN,
		KeyOf:            announcedKey,
		Log:              a.log.Named("lan"),
	}
	name := "local"
	if kind == gossip.WAN {
		name = "remote"
		pc.Bind = netip.AddrPortFrom(cfg.Network.SerfWAN, uint16(cfg.Ports.SerfWAN))
		pc.Advertise = netip.AddrPortFrom(cfg.Network.AdvertiseWAN, uint16(cfg.Ports.SerfWAN))
		pc.Allowed = cfg.Network.SerfWANAllowed
		pc.Timers = gossip.Timers(cfg.Gossip.WAN)
		pc.ReconnectTimeout = cfg.Join.ReconnectTimeoutWAN
		pc.Log = a.log.Named("wan")
	}
	pc.Keyring = gossip.KeyringConfig{
		Key:            cfg.Gossip.Encrypt.Bytes(),
		VerifyIncoming: cfg.Gossip.VerifyIncoming,
		VerifyOutgoing: cfg.Gossip.VerifyOutgoing,
		AllowPlaintext: cfg.Gossip.AllowPlaintext,
	}
	if cfg.Member.File != "" {
		pc.Keyring.Since = membership.KeySince(cfg)
	}
	if a.dev != nil {
		pc.Keyring.Key = a.dev.GossipKey
	}
	if dir := cfg.Node.StateDir(); dir != "" {
		pc.SnapshotPath = filepath.Join(dir, "serf", name+".snapshot")
		keyring := filepath.Join(dir, "serf", name+".keyring")
		if cfg.Gossip.DisableKeyringFile {
			pc.Keyring.Others = append(pc.Keyring.Others, keyring)
		} else {
			pc.Keyring.Path = keyring
		}
		if kind == gossip.WAN { // a client that becomes a server has only the keys of the LAN pool
			pc.Keyring.Others = append(pc.Keyring.Others, filepath.Join(dir, "serf", "local.keyring"))
		}
	}
	return pc
}

// announcedKey returns the fingerprint of the gossip key that a member announces, or ""
// if it announces none.
func announcedKey(m gossip.Member) string {
	return members.ParseTags(m.Tags).Encryption.Key
}

// poolChange is the change of one pool's encryption by a reload.
type poolChange struct {
	*gossip.Change
	kind gossip.Kind
}

func (r *reloading) preparePools() error {
	if !r.old.Gossip.Encrypt.Empty() && r.next.Gossip.Encrypt.Empty() && !r.next.Gossip.AllowPlaintext {
		r.report.Warnings = append(r.report.Warnings, "encrypt is not set any more: this agent goes on with the gossip keys in its data_dir. To stop the encryption of gossip, set encrypt_allow_plaintext = true")
	}
	for kind, pool := range r.a.pools() {
		c, err := pool.Prepare(r.a.poolConfig(r.next, kind).Keyring)
		if errors.Is(err, gossip.ErrLowered) {
			return fmt.Errorf("this reload would lower security: %w", err)
		}
		if err != nil {
			return err
		}
		if c.From == tlsutil.Plain {
			if err := r.mustWaitFor("disable_keyring_file", "the agent cannot take its first gossip key"); err != nil {
				return err
			}
		}
		r.changes = append(r.changes, poolChange{c, kind})
	}
	return nil
}

// Describe implements change.
func (c poolChange) Describe(rep *wire.ReloadReport) {
	name := "gossip " + c.kind.String()
	addPosture(rep, name, c.From, c.To)
	if c.To == tlsutil.Plain && c.From != c.To {
		rep.Warnings = append(rep.Warnings, fmt.Sprintf("%s%s: %s -> %s", securityLowered, name, c.From, c.To))
	}
	rep.Warnings = append(rep.Warnings, c.Notes()...)
}

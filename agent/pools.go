package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"path/filepath"
	"strconv"

	"lictor/agent/config"
	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/agent/members/areas"
	"lictor/agent/membership"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
	"lictor/version"
)

// tags returns what this agent announces in a pool, except for its encryption. The tag
// use_tls follows the TLS settings that are in force.
func (a *Agent) tags(cfg *config.Config, kind gossip.Kind) members.Tags {
	t := members.Tags{
		Role: members.RoleClient, Datacenter: cfg.Node.Datacenter, ID: a.nodeID, Build: version.Tag(),
		Protocol: strconv.Itoa(cmp.Or(cfg.Server.Protocol, version.ProtocolDefault)),
	}
	if kind == gossip.LAN {
		t.CallsFrom = a.callsFrom.Load().addr
	}
	if !cfg.Node.Server {
		t.ReconnectTimeout = cfg.Join.AdvertiseReconnectTimeout
		return t
	}
	t.Role, t.RPCPort, t.RaftProtocol = members.RoleServer, uint16(cfg.Ports.Server), members.RaftProtocol
	t.LogFormat = members.LogFormat
	t.ACLs = cfg.ACL.Enabled
	t.Bootstrap, t.Expect = cfg.Server.Bootstrap, cfg.Server.BootstrapExpect
	s := a.tls.RPC()
	t.TLS = s.HasCA && s.HasCert
	if kind == gossip.LAN {
		t.WANPort = uint16(max(cfg.Ports.SerfWAN, 0))
	}
	return t
}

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
		Tags:    func() map[string]string { return a.areaTags().Map() },
		Changed: func() { a.directory.Refresh() },
		Log:     a.log.Named("area"),
	})
	return nil
}

// areaTags returns what this server announces in its network areas.
func (a *Agent) areaTags() members.Tags {
	tags := a.tags(a.cfg.Load(), gossip.Area)
	tags.Encryption = encryption.Summary(a.encryptionReport(), true)
	return tags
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
		Tags:             a.tags(cfg, kind).Map(),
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

// retag updates the tags in all pools. It keeps tags that an operator has set.
func (a *Agent) retag(cfg *config.Config) error {
	a.tagging.Lock()
	defer a.tagging.Unlock()
	if a.life.run.Err() != nil {
		return nil // the agent stops, and SetTags would wait for pools that send nothing any more
	}
	report := a.encryptionReport()
	var errs []error
	for kind, pool := range a.pools() {
		if pool.Leaving() {
			continue // memberlist ignores the tags, and SetTags would wait for it in vain
		}
		tags := a.tags(cfg, kind)
		tags.Encryption = encryption.Summary(report, kind == gossip.WAN)
		if kind == gossip.LAN {
			a.servers.AddTags(&tags)
		}
		now := pool.LocalMember().Tags
		if next := a.replaceTags(now, tags); !maps.Equal(next, now) {
			errs = append(errs, pool.SetTags(next))
		}
	}
	if links := a.areas.Links(); len(links) > 0 {
		tags := a.areaTags()
		for _, l := range links {
			now := l.Pool.LocalMember().Tags
			if next := a.replaceTags(now, tags); !l.Pool.Leaving() && !maps.Equal(next, now) {
				errs = append(errs, l.Pool.SetTags(next))
			}
		}
	}
	return errors.Join(errs...)
}

// replaceTags returns the tags to announce in place of now. If an operator's tags leave no
// room for this agent's encryption, the log says so once.
func (a *Agent) replaceTags(now map[string]string, tags members.Tags) map[string]string {
	next, full := tags.Replace(now)
	if full && !a.warnedNoRoom.Swap(true) {
		a.log.Warn("the gossip tags have no room for this agent's encryption posture, so other agents do not see it", "tag", members.EncryptionTag)
	}
	return next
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

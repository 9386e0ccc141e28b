package agent

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"lictor/agent/config"
	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/agent/telemetry"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/version"
)

// announcer keeps this agent's gossip tags up to date.
type announcer struct {
	a            *Agent
	now          chan struct{}              // has a value if the tags have to change now
	callsFrom    atomic.Pointer[callerAddr] // see followCallerAddr
	mu           sync.Mutex                 // held while the tags change
	warnedNoRoom atomic.Bool                // whether the log has said that the tags have no room for a posture
}

func newAnnouncer(a *Agent) *announcer {
	n := &announcer{a: a, now: make(chan struct{}, 1)}
	n.callsFrom.Store(&callerAddr{since: time.Now()})
	return n
}

// encryptionEvery is how often this agent updates the posture in its gossip tags. It can
// change without a reload, for example when the agent accepts plaintext.
const encryptionEvery = 5 * time.Second

// soon makes the agent update its gossip tags now, and does not wait for that.
func (n *announcer) soon() { signal(n.now) }

// updater returns a function that brings the posture in the gossip tags and the
// metrics up to date.
func (n *announcer) updater() func() {
	failed := false
	return func() {
		telemetry.Encryption(n.a.encryptionReport())
		n.a.tls.MeasureExpiry()
		err := n.retag(n.a.cfg.Load())
		if err != nil && !failed && n.a.life.run.Err() == nil {
			n.a.log.Warn("could not update the gossip tags, so other agents see the old encryption of this one", "error", err)
		}
		failed = err != nil
	}
}

// tags returns what this agent announces in a pool, except for its encryption. The tag
// use_tls follows the TLS settings that are in force.
func (n *announcer) tags(cfg *config.Config, kind gossip.Kind) members.Tags {
	t := members.Tags{
		Role: members.RoleClient, Datacenter: cfg.Node.Datacenter, ID: n.a.nodeID, Build: version.Tag(),
		Protocol: strconv.Itoa(cmp.Or(cfg.Server.Protocol, version.ProtocolDefault)),
	}
	if kind == gossip.LAN {
		t.CallsFrom = n.callsFrom.Load().addr
	}
	if !cfg.Node.Server {
		t.ReconnectTimeout = cfg.Join.AdvertiseReconnectTimeout
		return t
	}
	t.Role, t.RPCPort, t.RaftProtocol = members.RoleServer, uint16(cfg.Ports.Server), members.RaftProtocol
	t.LogFormat = members.LogFormat
	t.ACLs = cfg.ACL.Enabled
	t.Bootstrap, t.Expect = cfg.Server.Bootstrap, cfg.Server.BootstrapExpect
	s := n.a.tls.RPC()
	t.TLS = s.HasCA && s.HasCert
	if kind == gossip.LAN {
		t.WANPort = uint16(max(cfg.Ports.SerfWAN, 0))
	}
	return t
}

// areaTags returns what this server announces in its network areas.
func (n *announcer) areaTags() members.Tags {
	tags := n.tags(n.a.cfg.Load(), gossip.Area)
	tags.Encryption = encryption.Summary(n.a.encryptionReport(), true)
	return tags
}

// retag updates the tags in all pools. It keeps tags that an operator has set.
func (n *announcer) retag(cfg *config.Config) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.a.life.run.Err() != nil {
		return nil // the agent stops, and SetTags would wait for pools that send nothing any more
	}
	report := n.a.encryptionReport()
	var errs []error
	announce := func(pool *gossip.Pool, tags members.Tags) {
		if pool.Leaving() {
			return // memberlist ignores the tags, and SetTags would wait for it in vain
		}
		now := pool.LocalMember().Tags
		if next := n.replaceTags(now, tags); !maps.Equal(next, now) {
			errs = append(errs, pool.SetTags(next))
		}
	}
	for kind, pool := range n.a.pools() {
		tags := n.tags(cfg, kind)
		tags.Encryption = encryption.Summary(report, kind == gossip.WAN)
		if kind == gossip.LAN {
			n.a.servers.AddTags(&tags)
		}
		announce(pool, tags)
	}
	if links := n.a.areas.Links(); len(links) > 0 {
		tags := n.areaTags()
		for _, l := range links {
			announce(l.Pool, tags)
		}
	}
	return errors.Join(errs...)
}

// replaceTags returns the tags to announce in place of now. If an operator's tags leave no
// room for this agent's encryption, the log says so once.
func (n *announcer) replaceTags(now map[string]string, tags members.Tags) map[string]string {
	next, full := tags.Replace(now)
	if full && !n.warnedNoRoom.Swap(true) {
		n.a.log.Warn("the gossip tags have no room for this agent's encryption posture, so other agents do not see it", "tag", members.EncryptionTag)
	}
	return next
}

// Servers find out who calls by looking up the caller's address in gossip, unless a certificate says it.
// Gossip has the address that an agent advertises. Behind NAT, or on a machine with several addresses, the
// agent's calls come from another address, which only the servers see. So the agent asks a server for that
// address, and announces it in gossip, too.

// callerAddrEvery is how often the agent asks again. The address behind NAT can change.
const callerAddrEvery = 5 * time.Minute

// callerAddrRetry is the pause until the agent asks again if no server has answered.
const callerAddrRetry = time.Second

// callerAddr is an address from which calls of this agent come.
type callerAddr struct {
	addr  netip.Addr // zero if it is the one that the agent advertises
	since time.Time  // when the agent began to announce it, or started
}

// introduction is how long all servers may need to hear of a new address, and introductionPause how long to wait
// before a call is tried again meanwhile.
const (
	introduction      = 5 * time.Second
	introductionPause = 50 * time.Millisecond
)

// introducing waits a moment if the servers may not know yet from where this agent calls. It returns false if they
// do, or if ctx has ended.
func (c *callerAddr) introducing(ctx context.Context) bool {
	if time.Since(c.since) > introduction {
		return false
	}
	select {
	case <-ctx.Done():
		return false
	case <-time.After(introductionPause):
		return true
	}
}

// followCallerAddr keeps callsFrom up to date. It returns when ctx ends.
func (n *announcer) followCallerAddr(ctx context.Context) error {
	for ctx.Err() == nil {
		pause := callerAddrEvery
		if err := n.updateCallerAddr(ctx); err != nil && !errors.Is(err, wire.ErrNoMethod) { // an older server, or one of Consul
			pause = callerAddrRetry
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
	return nil
}

// updateCallerAddr asks for the address, and announces it unless it is the one that this agent advertises.
func (n *announcer) updateCallerAddr(ctx context.Context) error {
	var text string
	if err := n.a.servers.askCallerAddr(ctx, &text); err != nil {
		return err
	}
	addr, err := netip.ParseAddr(text)
	if err != nil {
		return err
	}
	if advertised, ok := netip.AddrFromSlice(n.a.lan.LocalMember().Addr); ok && advertised.Unmap() == addr.Unmap() {
		addr = netip.Addr{}
	}
	if n.callsFrom.Load().addr == addr {
		return nil
	}
	n.callsFrom.Store(&callerAddr{addr, time.Now()})
	if addr.IsValid() {
		n.a.log.Info("calls of this agent reach the servers from another address than the one that it advertises, so it announces both", "address", addr)
	}
	n.soon()
	return nil
}

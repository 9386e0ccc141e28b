package gossip

import (
	"cmp"
	"math"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// This file configures Serf and memberlist. Neither of them has a gossip key. The link,
// which owns the pool's sockets and is memberlist's transport, encrypts and decrypts. The
// pool answers Serf's queries about keys (keyanswer.go). That is why the encryption of a
// pool can change while it runs.

// startSerf starts Serf on the link.
func (p *Pool) startSerf() (*serf.Serf, error) {
	events := make(chan serf.Event, eventBuffer)
	conf := p.serfConfig(events)
	p.memberlistConfig = conf.MemberlistConfig
	p.serfSettings = conf
	// Serf sets memberlist's delegates inside Create, and starts memberlist there too. interpose must wrap the delegates
	// between these two moments. So the link calls onStart when memberlist asks it for the address to advertise. memberlist asks
	// twice, and the delegates must be wrapped only once.
	p.link.onStart = sync.OnceFunc(func() { p.interpose(conf) })
	s, err := serf.Create(conf)
	if err != nil {
		return nil, err
	}
	newsQueue(s.Memberlist()).QueueBroadcast(placeholder{})
	p.loops.Go(func() { p.publish(events, s.ShutdownCh()) })
	return s, nil
}

func (p *Pool) serfConfig(events chan<- serf.Event) *serf.Config {
	c := p.cfg
	logger := newLogger(p.log, p.link)
	sc := serf.DefaultConfig()
	sc.NodeName = c.name()
	sc.Tags = c.Tags
	sc.EventCh = events
	sc.UserEventSizeLimit = maxEventBytes
	sc.Logger = logger
	sc.SnapshotPath = c.SnapshotPath
	sc.RejoinAfterLeave = c.RejoinAfterLeave
	sc.ReconnectTimeout = cmp.Or(c.ReconnectTimeout, defaultReconnectTimeout)
	sc.LeavePropagateDelay = cmp.Or(c.LeavePropagateDelay, defaultLeavePropagate)
	sc.QueryTimeoutMult = cmp.Or(c.queryTimeoutMult, sc.QueryTimeoutMult)
	sc.BroadcastTimeout = cmp.Or(c.broadcastTimeout, sc.BroadcastTimeout)
	sc.MinQueueDepth, sc.QueueDepthWarning = minQueueDepth, queueDepthWarning
	sc.Merge = &mergeRules{
		kind: c.Kind, dc: c.Datacenter, peer: c.Peer, id: c.NodeID, name: c.name(), addr: c.announced(),
		log: p.log, limit: p.link.limit, faults: p.link.faults, membersWithID: p.index.membersWithID, joining: p.link.joining,
	}
	sc.ReconnectTimeoutOverride = reconnectOverride{&p.remote}
	// If another member has the same name, a client that has just joined stops. A server
	// does not: otherwise any peer could stop it by joining under its name.
	sc.EnableNameConflictResolution = !c.Server

	mc := memberlist.DefaultLANConfig()
	// The LAN pool does not compress. Compression takes a third of the processor time of gossip. It saves no packets, because
	// they are filled before they are compressed. The other pools keep memberlist's default, and compress.
	mc.EnableCompression = false
	if c.Kind != LAN {
		mc = memberlist.DefaultWANConfig()
		mc.GossipNodes = wanGossipNodes
	}
	sc.MemberlistConfig = mc
	sc.MetricLabels = []metrics.Label{{Name: "network", Value: strings.ToLower(c.Kind.String())}}
	mc.Transport = p.link
	if c.Simulation != nil {
		mc.Transport = c.Simulation.Transport(p.link)
		mc.PushPullInterval = 0 // a simulation loses no announcements of members
	}
	mc.Logger = logger
	mc.BindAddr, mc.BindPort = c.Bind.Addr().String(), int(c.Bind.Port())
	if a := c.Advertise.Addr(); a.IsValid() && !a.IsUnspecified() {
		mc.AdvertiseAddr = a.String()
	}
	mc.AdvertisePort = int(c.announced().Port())
	mc.UDPBufferSize = packetBudget
	mc.QueueCheckInterval = math.MaxInt64    // see measureNewsQueue
	mc.DeadNodeReclaimTime = time.Nanosecond // moveTracker reserves the names of failed members; 0 would reserve them for ever
	for _, a := range c.Allowed {
		a = a.Masked()
		network := net.IPNet{IP: a.Addr().AsSlice(), Mask: net.CIDRMask(a.Bits(), a.Addr().BitLen())}
		mc.CIDRsAllowed = append(mc.CIDRsAllowed, network)
	}
	t := c.Timers
	mc.GossipNodes = cmp.Or(t.GossipNodes, mc.GossipNodes)
	mc.GossipInterval = cmp.Or(t.GossipInterval, mc.GossipInterval)
	mc.ProbeInterval = cmp.Or(t.ProbeInterval, mc.ProbeInterval)
	mc.ProbeTimeout = cmp.Or(t.ProbeTimeout, mc.ProbeTimeout)
	mc.SuspicionMult = cmp.Or(t.SuspicionMult, mc.SuspicionMult)
	mc.RetransmitMult = cmp.Or(t.RetransmitMult, mc.RetransmitMult)
	return sc
}

// reconnectOverride applies the tag rc_tm. With that tag, a client sets how long other members keep it in their lists
// after it has failed. For a server of another datacenter, it also counts the time before this pool's start.
type reconnectOverride struct{ remote *remoteServers }

func (o reconnectOverride) ReconnectTimeout(m *serf.Member, def time.Duration) time.Duration {
	if since := o.remote.failedSince(m.Name); !since.IsZero() && time.Since(since) > def {
		return 0
	}
	if d, err := time.ParseDuration(m.Tags["rc_tm"]); err == nil && d > 0 {
		return d
	}
	return def
}

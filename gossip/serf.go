package gossip

import (
	"cmp"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// This file configures Serf and memberlist. Neither of them has a key: the link encrypts
// and decrypts, and the pool answers Serf's queries about keys (keyanswer.go). That is why
// the encryption of a pool can change while it runs.

// startSerf starts Serf on the link.
func (p *Pool) startSerf() (*serf.Serf, error) {
	events := make(chan serf.Event, eventBuffer)
	conf := p.serfConfig(events)
	p.delegates = conf.MemberlistConfig
	p.link.starting = sync.OnceFunc(func() { p.interpose(conf) }) // memberlist asks twice for the address
	s, err := serf.Create(conf)
	if err != nil {
		return nil, err
	}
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
		log: p.log, limit: p.link.limit, troubles: p.link.troubles, known: p.Members, joining: p.link.joining,
	}
	sc.ReconnectTimeoutOverride = reconnectOverride{}
	// If another member has the same name, a client that has just joined stops. A server
	// does not: otherwise anybody could stop it by joining under its name.
	sc.EnableNameConflictResolution = !c.Server

	mc := memberlist.DefaultLANConfig()
	// Compression takes a third of the processor time of gossip. It saves no packets, because
	// they are filled before they are compressed.
	mc.EnableCompression = false
	if c.Kind != LAN {
		mc = memberlist.DefaultWANConfig()
		mc.GossipNodes = wanGossipNodes
	}
	sc.MemberlistConfig = mc
	sc.MetricLabels = []metrics.Label{{Name: "network", Value: strings.ToLower(c.Kind.String())}}
	mc.Transport = p.link
	mc.Logger = logger
	mc.BindAddr, mc.BindPort = c.Bind.Addr().String(), int(c.Bind.Port())
	if a := c.Advertise.Addr(); a.IsValid() && !a.IsUnspecified() {
		mc.AdvertiseAddr = a.String()
	}
	mc.AdvertisePort = int(c.announced().Port())
	mc.UDPBufferSize -= sealOverhead // the link adds it to each packet
	mc.DeadNodeReclaimTime = 30 * time.Second
	for _, a := range c.Allowed {
		a = a.Masked()
		mc.CIDRsAllowed = append(mc.CIDRsAllowed, net.IPNet{IP: a.Addr().AsSlice(), Mask: net.CIDRMask(a.Bits(), a.Addr().BitLen())})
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

// lastJoin is how long leaveOnce waits for a join that looks up a name.
const lastJoin = 2 * time.Second

// leaveOnce leaves the pool. Serf ends each join that was successful with the news that this node has joined. If that
// came after the news that it leaves, others would see the node as failed. So leaveOnce first makes a running join fail.
// memberlist panics if it has already stopped. That can happen at any time, because Serf stops by itself when it
// loses its name.
func (p *Pool) leaveOnce() (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("gossip: the %s pool stopped while this node was leaving it (%v)", p.cfg.Kind, r)
		}
	}()
	close(p.goes)
	p.link.endOutgoing()
	select {
	case p.joining <- struct{}{}: // for good
	case <-time.After(lastJoin):
	}
	self := p.serf().LocalMember()
	self.Status = serf.StatusLeaving
	p.leaving.Store(&self)
	return p.serf().Leave()
}

package registry

import (
	"context"
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"lictor/loglimit"
	"lictor/rpc/wire"
)

// Timings of anti-entropy.
const (
	syncInterval  = time.Minute // minimum time between two comparisons with the servers
	syncFirst     = time.Second // pause before the first retry; doubles up to syncRetry
	syncRetry     = 15 * time.Second
	syncJoined    = 3 * time.Second // maximum delay of the comparison after a server has joined
	syncStale     = 2 * time.Second // maximum age of stale reads, and how long after a write reads go to the leader
	syncTimeout   = time.Minute     // timeout of one call
	syncThreshold = 128             // number of nodes above which the interval grows
)

// intervalFactor returns how many times longer the interval is in a cluster of n nodes.
func intervalFactor(n int) int {
	if n <= syncThreshold {
		return 1
	}
	return int(math.Ceil(math.Log2(float64(n))-math.Log2(syncThreshold))) + 1
}

// jitter returns a random duration between d and 2d.
func jitter(d time.Duration) time.Duration { return d + rand.N(d) }

// backoff returns the next pause between attempts, which is twice the last one, within
// limits.
func backoff(pause time.Duration) time.Duration { return min(max(2*pause, syncFirst), syncRetry) }

// sync keeps the catalog of the servers up to date until ctx ends. It sends each change
// at once, and compares everything at an interval. While no server answers, changes wait
// for the next comparison.
func (reg *Registry) sync(ctx context.Context) {
	comparison, retry := time.NewTimer(0), time.NewTimer(0)
	comparison.Stop()
	retry.Stop()
	var (
		refused  map[string]refusal
		compared bool          // everything was compared since the servers last became reachable
		soon     bool          // a comparison is already planned because a server joined
		pause    time.Duration // pause before the last attempt to reach a server; 0 if they answer
		logged   string        // level and reason of the last line about servers that do not answer
		failing  loglimit.Streak
	)
	for compare := true; ; compare = false { // at first at once, even if a server has just joined
		if !compare {
			select {
			case <-ctx.Done():
				return
			case <-reg.compareRequested:
				if !soon {
					soon = true
					comparison.Reset(rand.N(syncJoined))
				}
				continue
			case <-reg.pushRequested:
				pending, _ := reg.settling.state()
				compare = soon && !compared && pending // a program reads in a moment what it has just registered
			case <-retry.C:
			case <-comparison.C:
				compare = true
			}
		}
		soon = soon && !compare
		var err error
		reg.sending <- struct{}{}
		left := reg.left.Load()
		if compare && !left {
			if err = reg.compare(ctx); err == nil {
				compared = true
				comparison.Reset(jitter(syncInterval * time.Duration(intervalFactor(reg.cfg.Nodes()))))
			}
		}
		settled := reg.settling.begin()
		if err == nil && compared && !left {
			refused, err = reg.push(ctx, refused)
		}
		settled()
		<-reg.sending
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			compared, pause = false, backoff(pause)
			comparison.Reset(jitter(pause))
			level := failing.Failed()
			if line := level.String() + err.Error(); line != logged {
				logged = line
				reg.log.Log(level, "could not register services and checks with the servers, will retry", "error", err)
			}
		case compared:
			if logged != "" {
				reg.log.Info("registering with the servers works again")
			}
			pause, logged = 0, ""
			failing.End()
			if len(refused) > 0 {
				retry.Reset(max(time.Until(nextRetry(refused)), syncFirst)) // each round passes over all that were refused
			}
		}
	}
}

// Leave ends all updates of the catalog, for an agent that is about to leave gossip. The servers
// then remove its node from the catalog, and an update would bring the node back. Leave waits for an
// update that is on its way, until ctx ends.
func (reg *Registry) Leave(ctx context.Context) {
	reg.left.Store(true)
	select {
	case reg.sending <- struct{}{}:
		<-reg.sending
	case <-ctx.Done():
	}
}

func (reg *Registry) call(ctx context.Context, method string, args, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return reg.cfg.RPC.Call(ctx, method, args, reply)
}

// compare finds the differences between this agent and the catalog, and marks them to be
// sent by push.
func (reg *Registry) compare(ctx context.Context) error {
	node, services, hidden, err := reg.remoteServices(ctx)
	if err != nil {
		return err
	}
	var reply wire.IndexedHealthChecks
	if err := reg.read(ctx, wire.MethodHealthNodeChecks, &reply); err != nil {
		return err
	}
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.nodeInCatalog = node != nil && wire.SameName(node.ID, reg.node.ID)
	reg.nodeInSync = reg.nodeInCatalog && sameNode(node, reg.node)
	reg.nodeTaken = node != nil && node.ID != "" && !reg.nodeInCatalog
	hidden = hidden || node == nil // the servers do not tell who may not see the node whether it exists
	reg.compareServicesLocked(services, hidden)
	reg.compareChecksLocked(reply.HealthChecks, hidden || reply.ResultsFilteredByACLs)
	return nil
}

// readRequest returns a request that any server may answer, even from old state. If this
// agent has sent a change a short time ago, only the leader may answer, because other
// servers may not have the change yet.
func (reg *Registry) readRequest() *wire.NodeSpecificRequest {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	req := &wire.NodeSpecificRequest{Datacenter: reg.cfg.Node.Datacenter, Node: reg.cfg.Node.Node}
	if time.Since(reg.lastWrite) > syncStale {
		req.AllowStale, req.MaxStaleDuration = true, syncStale
	}
	return req
}

// remoteServices returns the node and its services as they are in the catalog. The node
// is nil if the servers do not know it. hidden is true if the agent's token does not permit to
// see all of this. Servers of older versions need another method.
func (reg *Registry) remoteServices(ctx context.Context) (node *wire.Node, services []*wire.NodeService, hidden bool, err error) {
	var list wire.IndexedNodeServiceList
	err = reg.read(ctx, wire.MethodCatalogNodeServiceList, &list)
	if err == nil {
		return list.NodeServices.Node, list.NodeServices.Services, list.ResultsFilteredByACLs, nil
	}
	if !errors.Is(err, wire.ErrNoMethod) {
		return nil, nil, false, err
	}
	var old wire.IndexedNodeServices
	if err := reg.read(ctx, wire.MethodCatalogNodeServices, &old); err != nil {
		return nil, nil, false, err
	}
	if old.NodeServices == nil {
		return nil, nil, old.ResultsFilteredByACLs, nil
	}
	return old.NodeServices.Node, slices.Collect(maps.Values(old.NodeServices.Services)), old.ResultsFilteredByACLs, nil
}

// compareServicesLocked compares the services with those in the catalog. hidden means that remote
// may not have all of them.
func (reg *Registry) compareServicesLocked(remote []*wire.NodeService, hidden bool) {
	there := map[key]bool{}
	for _, r := range remote {
		k := keyOf(r.ID)
		there[k] = true
		e := reg.services[k]
		if e == nil {
			if _, known := reg.removedServices[k]; !known && !wire.SameName(r.ID, wire.ConsulService) {
				reg.removedServices[k] = removal{id: r.ID}
			}
			continue
		}
		if e.ns.EnableTagOverride && !slices.Equal(e.ns.Tags, normalized(r).Tags) {
			ns := *e.ns
			ns.Tags = normalized(r).Tags
			reg.setServiceLocked(e, &ns)
		}
		reg.unsentServices.put(e, !sameService(e.ns, r))
	}
	for k, e := range reg.services {
		if e.inCatalog = there[k]; !e.inCatalog {
			reg.unsentServices.put(e, true)
		}
	}
	for k := range reg.removedServices {
		if !there[k] && !hidden {
			delete(reg.removedServices, k)
		}
	}
}

func (reg *Registry) compareChecksLocked(remote []*wire.HealthCheck, hidden bool) {
	reg.resumeChecksLocked(remote)
	there := map[key]bool{}
	for _, r := range remote {
		k := keyOf(r.CheckID)
		there[k] = true
		e := reg.checks[k]
		if e == nil {
			if _, known := reg.removedChecks[k]; !known && !wire.SameName(r.CheckID, wire.SerfHealth) && r.CheckID != wire.VoterHealth {
				reg.removedChecks[k] = removal{id: r.CheckID, service: keyOf(r.ServiceID)}
			}
			continue
		}
		// An output that is sent later does not count as a difference.
		reg.unsentChecks.put(e, !sameCheck(e.hc, r) || e.hc.Output != r.Output && e.outputTimer == nil)
	}
	for k, e := range reg.checks {
		if !there[k] {
			reg.unsentChecks.put(e, true)
		}
	}
	for k := range reg.removedChecks {
		if !there[k] && !hidden {
			delete(reg.removedChecks, k)
		}
	}
}

// resumeChecksLocked gives checks without a result the status that they had before the agent was
// restarted. Otherwise each restart would take healthy services out of use until their next probe.
// If gossip lost the machine since the last change of a check, its services may have stopped, too,
// and the check stays critical until its first result.
func (reg *Registry) resumeChecksLocked(remote []*wire.HealthCheck) {
	returned := uint64(math.MaxUint64) // index at which gossip found this machine
	for _, r := range remote {
		if r.CheckID == wire.SerfHealth && r.Status == wire.HealthPassing && reg.nodeInCatalog {
			returned = r.ModifyIndex
		}
	}
	for _, r := range remote {
		e := reg.checks[keyOf(r.CheckID)]
		if e == nil || !e.resumes || r.ModifyIndex < returned {
			continue
		}
		hc := *e.hc
		hc.Status = r.Status
		if !reg.discardOutput {
			hc.Output = r.Output
		}
		e.hc, e.hadOutput = &hc, hc.Output != ""
		reg.changedLocked(e.service)
	}
	for _, e := range reg.checks {
		e.resumes = false // a later comparison finds what this agent has sent
	}
}

// normalized returns a copy of ns in which unset fields have their default values.
func normalized(ns *wire.NodeService) *wire.NodeService {
	c := *ns
	if c.Tags == nil {
		c.Tags = []string{}
	}
	if len(c.Meta) == 0 {
		c.Meta = nil // Consul's clients expect null in the catalog
	}
	if c.Weights == nil {
		c.Weights = &wire.Weights{Passing: 1, Warning: 1}
	}
	c.MeshSettings = c.MeshSettings.Normal() // some releases of Consul leave out empty settings, and others do not
	c.RaftIndex = wire.RaftIndex{}
	return &c
}

// tagAddresses adds the address of a service also by its kind, as lan_ipv4 and wan_ipv4 or lan_ipv6 and
// wan_ipv6. Clients look for it there.
func tagAddresses(ns *wire.NodeService) {
	if ns.Address == "" {
		return
	}
	tagged := map[string]wire.ServiceAddress{}
	for _, net := range []string{"lan", "wan"} {
		a, ok := ns.TaggedAddresses[net]
		if !ok {
			a = wire.ServiceAddress{Address: ns.Address, Port: ns.Port}
		}
		if ip, err := netip.ParseAddr(a.Address); err == nil && ip.Is4() {
			tagged[net+"_ipv4"] = a
		} else if err == nil {
			tagged[net+"_ipv6"] = a
		}
	}
	if len(tagged) > 0 {
		maps.Copy(tagged, ns.TaggedAddresses)
		ns.TaggedAddresses = tagged
	}
}

func sameLocality(a, b *wire.Locality) bool {
	return a == b || a != nil && b != nil && *a == *b
}

func sameNode(a, b *wire.Node) bool {
	return a.ID == b.ID && a.Node == b.Node && a.Address == b.Address && sameLocality(a.Locality, b.Locality) &&
		maps.Equal(a.TaggedAddresses, b.TaggedAddresses) && maps.Equal(a.Meta, b.Meta)
}

func sameService(a, b *wire.NodeService) bool {
	a, b = normalized(a), normalized(b)
	return a.Kind == b.Kind && a.ID == b.ID && a.Service == b.Service && slices.Equal(a.Tags, b.Tags) && a.Address == b.Address &&
		a.Port == b.Port && a.SocketPath == b.SocketPath && maps.Equal(a.TaggedAddresses, b.TaggedAddresses) && maps.Equal(a.Meta, b.Meta) &&
		*a.Weights == *b.Weights && a.EnableTagOverride == b.EnableTagOverride && sameLocality(a.Locality, b.Locality) && a.MeshSettings.Equal(b.MeshSettings)
}

// sameCheck does not compare the output. It does not compare the tags either, because the
// servers take them from the service.
func sameCheck(a, b *wire.HealthCheck) bool {
	return a.CheckID == b.CheckID && a.Name == b.Name && a.Status == b.Status && a.Notes == b.Notes && a.ServiceID == b.ServiceID && a.ServiceName == b.ServiceName &&
		a.Type == b.Type && a.Interval == b.Interval && a.Timeout == b.Timeout
}

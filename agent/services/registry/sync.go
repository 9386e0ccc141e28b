package registry

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"lictor/internal/limit/loglimit"
	"lictor/rpc/wire"
)

// This file has the loop of anti-entropy, and its comparing half: it reads this node's entries from the catalog, and marks
// those that differ. push.go sends them, and schedule.go decides when to compare.

// Timing of the anti-entropy calls.
const (
	syncStale   = 2 * time.Second // maximum age of stale reads, and how long after a write reads go to the leader
	syncTimeout = time.Minute     // timeout of one call
)

// sync keeps the catalog of the servers up to date until ctx ends. It sends each change
// at once, and compares everything at an interval. While no server answers, changes wait
// for the next comparison, unless a caller waits for them.
func (reg *Registry) sync(ctx context.Context) {
	s := &syncLoop{reg: reg, plan: newSchedule(reg.cfg.Nodes), retry: time.NewTimer(0)}
	s.retry.Stop()
	mustCompare := true // the first round always compares
	for {
		err := s.runRound(ctx, mustCompare)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			s.recordFailure(err)
		case s.hasCompared:
			s.recordSuccess()
		}
		if mustCompare, err = s.awaitRound(ctx); err != nil {
			return
		}
	}
}

// syncLoop is the state that sync keeps between its rounds.
type syncLoop struct {
	reg  *Registry
	plan *schedule
	// hasCompared is true if a comparison has succeeded, and no round has failed since. Changes are sent only while it is true.
	hasCompared bool
	// mustAskLeader is true from a call of SyncSoon until a comparison has succeeded. After a restore, a follower may still have the
	// old catalog, in which nothing is missing.
	mustAskLeader bool
	overloaded    bool               // the last failure was a limit of this agent or of the servers, so its backoff must be kept
	refused       map[string]refusal // the items that the servers have refused
	retry         *time.Timer        // fires when a refused item is due again

	failing     loglimit.Streak
	lastLogLine string // level and error of the last log line about unreachable servers
	loggedNode  bool   // see logNodeInCatalog
}

// awaitRound waits until the next round is due, and reports whether that round must compare. It returns an error if ctx ends.
func (s *syncLoop) awaitRound(ctx context.Context) (mustCompare bool, err error) {
	for {
		select {
		case <-ctx.Done():
			return false, ctx.Err()
		case <-s.reg.compareRequested:
			s.plan.onLocalRequest()
		case <-s.reg.clusterCompareRequested:
			s.mustAskLeader = true
			s.plan.onClusterRequest()
		case <-s.reg.pushRequested:
			s.reg.queue.awaitEmpty(ctx)
			s.plan.onChange()
			// Normally a change is sent without a comparison. After an outage, the comparison must come first. Run it now if it was
			// requested, which means that the servers are probably back, or if a caller waits.
			isUrgent := s.plan.requested || (s.reg.isAwaited() && !s.overloaded)
			return isUrgent && !s.hasCompared, nil
		case <-s.retry.C:
			return false, nil
		case <-s.plan.timer.C:
			return true, nil
		}
	}
}

// runRound compares if mustCompare is true, and then sends the changes. After Leave, it does neither.
func (s *syncLoop) runRound(ctx context.Context, mustCompare bool) (err error) {
	reg := s.reg
	if mustCompare {
		s.plan.requested = false // this comparison fulfills the request
	}
	reg.sending <- struct{}{} // makes Leave wait for this round
	hasLeft := reg.left.Load()
	if mustCompare && !hasLeft {
		if err = reg.compare(ctx, s.mayReadStale()); err == nil {
			s.hasCompared, s.mustAskLeader = true, false
			s.plan.onCompared()
		}
	}
	wakeCallers := reg.beginPush() // also after an error, because waiting longer would not help them
	if err == nil && s.hasCompared && !hasLeft {
		s.refused, err = reg.push(ctx, s.refused)
		s.plan.unsent = err != nil
	}
	wakeCallers()
	<-reg.sending
	return err
}

// mayReadStale reports whether any server may answer the next comparison, even from old state. It may not if this agent has sent a
// change a short time ago, because other servers than the leader may not have the change yet.
func (s *syncLoop) mayReadStale() bool {
	s.reg.mu.Lock()
	defer s.reg.mu.Unlock()
	return !s.mustAskLeader && time.Since(s.reg.lastWrite) > syncStale
}

// recordFailure plans the next attempt after a failed round. It logs err, unless that would repeat the last log line.
func (s *syncLoop) recordFailure(err error) {
	s.hasCompared = false
	s.overloaded = wire.RefusedByLoad(err)
	s.plan.onFailure()
	if !s.reg.cfg.Unanswered(err) {
		s.reg.setRefusal(err)
	}
	level := s.failing.Failed()
	if line := level.String() + err.Error(); line != s.lastLogLine {
		s.lastLogLine = line
		s.reg.log.Log(level, "could not register services and checks with the servers, will retry", "error", err)
	}
}

// recordSuccess ends the backoff, and plans the next attempt for the items that the servers have refused.
func (s *syncLoop) recordSuccess() {
	if s.lastLogLine != "" {
		s.reg.log.Info("registering with the servers works again")
	}
	s.lastLogLine = ""
	s.plan.onSuccess()
	s.failing.End()
	s.logNodeInCatalog()
	s.reg.setRefusal(firstHarmful(s.refused))
	if len(s.refused) > 0 {
		// Wait at least syncFirst, because each round visits all refused items.
		s.retry.Reset(max(time.Until(nextRetry(s.refused)), syncFirst))
	}
}

// logNodeInCatalog logs once that the node is in the catalog. Test frameworks start an agent and wait for this line of Consul, which
// includes the name of the logger.
func (s *syncLoop) logNodeInCatalog() {
	s.reg.mu.Lock()
	inCatalog := s.reg.nodeInCatalog
	s.reg.mu.Unlock()
	if inCatalog && !s.loggedNode {
		s.loggedNode = true
		s.reg.log.ResetNamed("agent").Info("Synced node info")
	}
}

// Refusal returns why the servers refuse to bring this agent's entries in the catalog up to date, or nil. Servers that do not answer
// refuse nothing.
func (reg *Registry) Refusal() error {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	return reg.syncErr
}

func (reg *Registry) setRefusal(err error) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.syncErr = err
}

// Leave stops all updates of the catalog, for an agent that is about to leave gossip. The servers then remove its node
// from the catalog, and a later update would bring the node back. Leave waits for an update in progress, or until ctx
// ends.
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
func (reg *Registry) compare(ctx context.Context, allowStale bool) error {
	node, services, maybeFiltered, err := reg.remoteServices(ctx, allowStale)
	if err != nil {
		return err
	}
	var reply wire.IndexedHealthChecks
	if err := reg.read(ctx, allowStale, wire.MethodHealthNodeChecks, &reply); err != nil {
		return err
	}
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.nodeInCatalog = node != nil && wire.SameName(node.ID, reg.node.ID)
	reg.nodeInSync = reg.nodeInCatalog && sameNode(node, reg.node)
	reg.nodeOwnedByOther = node != nil && node.ID != "" && !reg.nodeInCatalog
	if isFirstRead := !reg.catalogWasRead; isFirstRead && maybeFiltered {
		for _, e := range reg.services { // the hidden entries are probably those from before the start
			e.inCatalog = true
		}
	}
	maybeFiltered = maybeFiltered || node == nil // a missing node looks the same as a node that ACLs hide
	reg.compareServicesLocked(services, maybeFiltered)
	reg.compareChecksLocked(reply.HealthChecks, maybeFiltered || reply.ResultsFilteredByACLs)
	return nil
}

// readRequest returns a request for this node's entries in the catalog.
func (reg *Registry) readRequest(allowStale bool, token string) *wire.NodeSpecificRequest {
	req := &wire.NodeSpecificRequest{Datacenter: reg.cfg.Node.Datacenter, Node: reg.cfg.Node.Node}
	req.Token, req.MemberKey = token, reg.cfg.Tokens.MemberKey()
	if allowStale {
		req.AllowStale, req.MaxStaleDuration = true, syncStale
	}
	return req
}

// remoteServices returns the node and its services as they are in the catalog. The node is nil if the servers do not
// know it. maybeFiltered is true if ACLs filtered the result. With servers of Consul before 1.7, it falls back to Catalog.NodeServices.
func (reg *Registry) remoteServices(ctx context.Context, allowStale bool) (_ *wire.Node, _ []*wire.NodeService, maybeFiltered bool, err error) {
	var list wire.IndexedNodeServiceList
	err = reg.read(ctx, allowStale, wire.MethodCatalogNodeServiceList, &list)
	if err == nil {
		return list.NodeServices.Node, list.NodeServices.Services, list.ResultsFilteredByACLs, nil
	}
	if !errors.Is(err, wire.ErrNoMethod) {
		return nil, nil, false, err
	}
	var old wire.IndexedNodeServices
	if err := reg.read(ctx, allowStale, wire.MethodCatalogNodeServices, &old); err != nil {
		return nil, nil, false, err
	}
	if old.NodeServices == nil {
		return nil, nil, old.ResultsFilteredByACLs, nil
	}
	return old.NodeServices.Node, slices.Collect(maps.Values(old.NodeServices.Services)), old.ResultsFilteredByACLs, nil
}

// compareServicesLocked compares the local services with the services in the catalog. It marks those that must be sent, and
// those that must be removed from the catalog. With EnableTagOverride, the tags in the catalog replace the local ones.
//
// maybeFiltered means that ACLs may have removed entries from catalogServices. A pending removal is then kept even if that list
// lacks its service.
func (reg *Registry) compareServicesLocked(catalogServices []*wire.NodeService, maybeFiltered bool) {
	inCatalog := map[key]bool{}
	for _, r := range catalogServices {
		k := keyOf(r.ID)
		inCatalog[k] = true
		e := reg.services[k]
		if e == nil {
			if !wire.SameName(r.ID, wire.ConsulService) {
				reg.removedServices[k] = seenInCatalog(cmp.Or(reg.removedServices[k], removal{id: r.ID}))
			}
			continue
		}
		if e.ns.EnableTagOverride && !e.newTags && !slices.Equal(e.ns.Tags, r.Tags) {
			ns := *e.ns
			ns.Tags = r.Tags
			reg.setServiceLocked(e, &ns)
		}
		e.listed = r
		mustSend := !sameService(e.ns, r)
		e.newTags = e.newTags && mustSend
		reg.unsentServices.put(e, mustSend)
	}
	for k, e := range reg.services {
		if mayBeHidden := maybeFiltered && !inCatalog[k]; !mayBeHidden {
			e.inCatalog = inCatalog[k]
		}
		e.accepted = e.accepted || e.inCatalog
		if !inCatalog[k] {
			reg.unsentServices.add(e)
		}
	}
	for k := range reg.removedServices {
		if !inCatalog[k] && !maybeFiltered {
			delete(reg.removedServices, k)
		}
	}
}

// compareChecksLocked is like compareServicesLocked, for checks. It leaves the checks alone that the servers maintain.
// In the first comparison, local checks may also take their results from the catalog: see resumeFromCatalogLocked.
func (reg *Registry) compareChecksLocked(catalogChecks []*wire.HealthCheck, maybeFiltered bool) {
	reg.resumeFromCatalogLocked(catalogChecks, maybeFiltered)
	inCatalog := map[key]bool{}
	for _, r := range catalogChecks {
		k := keyOf(r.CheckID)
		inCatalog[k] = true
		e := reg.checks[k]
		if e == nil {
			belongsToServers := wire.SameName(r.CheckID, wire.SerfHealth) || r.CheckID == wire.VoterHealth
			if !belongsToServers {
				reg.removedChecks[k] = seenInCatalog(cmp.Or(reg.removedChecks[k], removal{id: r.CheckID, service: keyOf(r.ServiceID)}))
			}
			continue
		}
		e.accepted = true
		// A different output is ignored if outputTimer will send it later.
		outputDue := e.hc.Output != r.Output && e.outputTimer == nil
		mustSend := !sameCheck(e.hc, r) || outputDue
		reg.unsentChecks.put(e, mustSend)
	}
	for k, e := range reg.checks {
		if !inCatalog[k] {
			reg.unsentChecks.add(e)
		}
	}
	for k := range reg.removedChecks {
		if !inCatalog[k] && !maybeFiltered {
			delete(reg.removedChecks, k)
		}
	}
}

func seenInCatalog(r removal) removal {
	r.inCatalog = true
	return r
}

// normalized returns a copy of ns in which unset fields have their default values.
func normalized(ns *wire.NodeService) *wire.NodeService {
	c := *ns
	if c.Weights == nil {
		c.Weights = &wire.Weights{Passing: 1, Warning: 1}
	}
	c.MeshSettings = c.MeshSettings.Normal() // some releases of Consul leave out empty settings, and others do not
	c.RaftIndex = wire.RaftIndex{}
	return &c
}

// tagAddresses adds the address of a service to its tagged addresses, as lan_ipv4 and wan_ipv4 or as lan_ipv6 and wan_ipv6.
// Clients look for it there. If the service has a tagged address wan, that is used for wan_ipv4 or wan_ipv6. Tagged addresses that
// the service already has are not replaced.
func tagAddresses(ns *wire.NodeService) {
	if ns.Address == "" {
		return
	}
	tagged := map[string]wire.ServiceAddress{}
	own := wire.ServiceAddress{Address: ns.Address, Port: ns.Port}
	for net, a := range map[string]wire.ServiceAddress{"lan": own, "wan": cmp.Or(ns.TaggedAddresses["wan"], own)} {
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
	if a == nil || b == nil {
		return a == b
	}
	return *a == *b
}

func sameNode(a, b *wire.Node) bool {
	return a.ID == b.ID && a.Node == b.Node && a.Address == b.Address && sameLocality(a.Locality, b.Locality) &&
		maps.Equal(a.TaggedAddresses, b.TaggedAddresses) && maps.Equal(a.Meta, b.Meta)
}

func sameService(a, b *wire.NodeService) bool {
	a, b = normalized(a), normalized(b)
	return a.Kind == b.Kind && a.ID == b.ID && a.Service == b.Service && slices.Equal(a.Tags, b.Tags) && a.Address == b.Address &&
		a.Port == b.Port && a.SocketPath == b.SocketPath && maps.Equal(a.TaggedAddresses, b.TaggedAddresses) &&
		maps.Equal(a.Meta, b.Meta) &&
		*a.Weights == *b.Weights && a.EnableTagOverride == b.EnableTagOverride && sameLocality(a.Locality, b.Locality) &&
		a.MeshSettings.Equal(b.MeshSettings)
}

// sameCheck does not compare the output. It does not compare the tags either, because the
// servers take them from the service.
func sameCheck(a, b *wire.HealthCheck) bool {
	return a.CheckID == b.CheckID && a.Name == b.Name && a.Status == b.Status && a.Notes == b.Notes &&
		a.ServiceID == b.ServiceID && a.ServiceName == b.ServiceName &&
		a.Type == b.Type && a.Interval == b.Interval && a.Timeout == b.Timeout
}

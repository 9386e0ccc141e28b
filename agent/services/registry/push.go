package registry

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"golang.org/x/sync/errgroup"

	"lictor/agent/services/checks"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file is the sending half of anti-entropy: it sends the local changes to the catalog. sync.go finds the
// differences. A check is "undecided" while it has no reliable status after a restart of the agent. Such a check is not sent, and
// its service may be held back too: see restart.go.

// refusal records that the servers refused to register or to remove an item: a service, a check or the node. The item
// is retried with its own backoff, so that it does not delay other items.
type refusal struct {
	version  any           // the refused version of the item (see sendEach); a newer version is sent at once
	err      error         // the answer of the servers
	pause    time.Duration // pause before the next attempt; grows with each refusal
	retryAt  time.Time     // time of the next attempt
	harmless bool          // see isHarmless
}

// isHarmless reports whether the catalog is right about all services and checks, although the servers have refused an item.
func isHarmless(version any, err error) bool {
	switch item := version.(type) {
	case *wire.Node: // many agents run without a token for it, because the leader registers the node too
		return wire.RefusedByACLs(err) && !errors.Is(err, wire.ErrOlderNode) // that node may have the services of another machine
	case removal:
		return !item.inCatalog
	}
	return false
}

// firstHarmful returns the first refusal that keeps a service or a check out of date, or nil.
func firstHarmful(refused map[string]refusal) error {
	for _, item := range slices.Sorted(maps.Keys(refused)) {
		if r := refused[item]; !r.harmless {
			return errors.New(item + ": " + r.err.Error())
		}
	}
	return nil
}

// round is one attempt to send everything that is not in sync.
type round struct {
	log          hclog.Logger
	blocked      int // number of ACL refusals logged in this round
	unanswered   func(error) bool
	maxPause     time.Duration       // limits the backoff; grows with the cluster, as all agents may lack a token
	lastRefusals map[string]refusal  // refusals of the previous round, by item
	refused      map[string]refusal  // refusals of this round, by item
	toLog        map[string][]string // refused items by reason, for reasons that were not logged yet
	err          error               // set if no server answers, which ends the round
}

// push sends everything that is not in sync to the servers: first the node, a service before its checks, and new checks before the
// removal of old ones. lastRefusals has the refusals of the previous round. It returns the remaining refusals, and an error if no server
// answers.
func (reg *Registry) push(ctx context.Context, lastRefusals map[string]refusal) (map[string]refusal, error) {
	r := &round{
		log: reg.log, unanswered: reg.cfg.Unanswered, maxPause: max(syncRetry, spread(reg.cfg.Nodes())),
		lastRefusals: lastRefusals, refused: map[string]refusal{}, toLog: map[string][]string{},
	}
	reg.pushNode(ctx, r)
	reg.pushServiceRemovals(ctx, r)
	reg.pushServices(ctx, r)
	reg.pushChecks(ctx, r)
	reg.pushCheckRemovals(ctx, r)
	for reason, items := range r.toLog {
		reg.log.Warn("the servers refused registrations of this agent, will retry",
			"items", strings.Join(items[:min(len(items), maxNamed)], ", "), "count", len(items), "error", reason)
	}
	if r.err != nil { // the items after the error were not tried
		for item, old := range lastRefusals {
			if _, ok := r.refused[item]; !ok {
				r.refused[item] = old
			}
		}
	}
	return r.refused, r.err
}

// maxNamed is how many refused items are named in one log line.
const maxNamed = 5

// maxInFlight is how many items are sent at the same time. The leader commits concurrent writes together, so a push of many items takes
// little longer than a push of one.
const maxInFlight = 16

// sendEach sends the pending items of one kind, with concurrent calls of send. pending has the version of each item by ID: a value
// that is replaced whenever the item changes. sendEach skips a refused item until its backoff expires or its version changes.
// It records new refusals in r. If no server answers, it sets r.err, and nothing more is sent in this round.
func sendEach[V any](r *round, kind string, pending map[string]V, send func(id string) error) {
	if r.err != nil || len(pending) == 0 {
		return
	}
	var dueIDs []string
	for _, id := range slices.Sorted(maps.Keys(pending)) {
		item := itemName(kind, id)
		if old := r.lastRefusals[item]; old.version == any(pending[id]) && time.Now().Before(old.retryAt) {
			r.refused[item] = old
		} else {
			dueIDs = append(dueIDs, id)
		}
	}
	refusals := make([]error, len(dueIDs))
	calls, untilUnanswered := errgroup.WithContext(context.Background())
	calls.SetLimit(maxInFlight)
	for i, id := range dueIDs {
		calls.Go(func() error {
			if untilUnanswered.Err() != nil { // an earlier call has had no answer
				return nil
			}
			err := send(id)
			if err != nil && r.unanswered(err) {
				return err
			}
			refusals[i] = err
			return nil
		})
	}
	r.err = calls.Wait()
	for i, id := range dueIDs {
		if refusals[i] != nil {
			r.recordRefusal(itemName(kind, id), pending[id], refusals[i])
		}
	}
}

// itemName returns the name of an item in the log and in round.refused, such as "service web".
func itemName(kind, id string) string { return strings.TrimSpace(kind + " " + id) }

// recordRefusal records that the servers have refused a version of an item, and sets the time of the next attempt. A new reason is
// logged: the first maxNamed refusals by ACLs each get their own line, and push logs all others together.
func (r *round) recordRefusal(item string, version any, err error) {
	old := r.lastRefusals[item]
	if old.version != version {
		old.pause = 0
	}
	backoff := sleep.Backoff{First: syncFirst, Limit: r.maxPause}
	next := refusal{version: version, err: err, pause: backoff.After(old.pause)}
	next.retryAt = time.Now().Add(sleep.Jitter(next.pause, 1, 2))
	b, isBlocked := errors.AsType[*blockedError](err)
	next.harmless = isHarmless(version, err)
	r.refused[item] = next
	switch {
	case old.err != nil && old.err.Error() == err.Error(): // it was logged in an earlier round
	case isBlocked && r.blocked < maxNamed:
		r.blocked++
		r.log.Warn(b.text, b.key, b.id, "accessorID", b.accessor, "error", b.error)
	default:
		r.toLog[err.Error()] = append(r.toLog[err.Error()], item)
	}
}

// nextRetry returns the earliest time at which a refused item is tried again. refused must not be empty.
func nextRetry(refused map[string]refusal) time.Time {
	first := slices.MinFunc(slices.Collect(maps.Values(refused)), func(a, b refusal) int { return a.retryAt.Compare(b.retryAt) })
	return first.retryAt
}

// pushServiceRemovals removes services from the catalog. It removes nothing while the node in the catalog belongs
// to another agent with the same name, because the services on that node belong to the other agent too.
func (reg *Registry) pushServiceRemovals(ctx context.Context, r *round) {
	reg.mu.Lock()
	services, checks, nodeOwnedByOther := byID(reg.removedServices), byID(reg.removedChecks), reg.nodeOwnedByOther
	if len(services)+len(checks) == 0 { // iterating over a map costs as much as its peak size, so replace the empty maps
		reg.removedServices, reg.removedChecks = map[key]removal{}, map[key]removal{}
	}
	reg.mu.Unlock()
	if nodeOwnedByOther {
		return
	}
	checksOf := map[key][]string{}
	for id, removed := range checks {
		checksOf[removed.service] = append(checksOf[removed.service], id)
	}
	sendEach(r, "removal of service", services, func(id string) error {
		if err := reg.deregisterRemote(ctx, services[id].token, id, ""); err != nil {
			return err
		}
		reg.mu.Lock()
		defer reg.mu.Unlock()
		service := keyOf(id)
		delete(reg.removedServices, service)
		for _, check := range checksOf[service] { // the servers removed it together with the service
			if k := keyOf(check); reg.removedChecks[k].service == service {
				delete(reg.removedChecks, k)
			}
		}
		return nil
	})
}

// pushCheckRemovals is like pushServiceRemovals, for the checks that may go: see dueCheckRemovalsLocked.
func (reg *Registry) pushCheckRemovals(ctx context.Context, r *round) {
	reg.mu.Lock()
	checks, nodeOwnedByOther := reg.dueCheckRemovalsLocked(), reg.nodeOwnedByOther
	reg.mu.Unlock()
	if nodeOwnedByOther {
		return
	}
	sendEach(r, "removal of check", checks, func(id string) error {
		if err := reg.deregisterRemote(ctx, checks[id].token, "", id); err != nil {
			return err
		}
		reg.mu.Lock()
		defer reg.mu.Unlock()
		delete(reg.removedChecks, keyOf(id))
		return nil
	})
}

func byID(removed map[key]removal) map[string]removal {
	out := make(map[string]removal, len(removed))
	for _, item := range removed {
		out[item.id] = item
	}
	return out
}

// write sends one change to the servers.
func (reg *Registry) write(ctx context.Context, method string, req any) error {
	err := reg.call(ctx, method, req, &wire.Empty{})
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.lastWrite = time.Now() // also after an error, because the change may have been made
	return err
}

// deregisterRemote removes a service or a check from the catalog. It tries the node's permission first, and then itemToken, which
// belongs to that service or check and may have been deleted.
func (reg *Registry) deregisterRemote(ctx context.Context, itemToken, service, check string) error {
	req := &wire.DeregisterRequest{Datacenter: reg.cfg.Node.Datacenter, Node: reg.cfg.Node.Node, ServiceID: service, CheckID: check}
	err := reg.writeAsNode(ctx, wire.MethodCatalogDeregister, req)
	if itemToken != "" && wire.RefusedByACLs(err) {
		req.Token = itemToken
		err = reg.write(ctx, wire.MethodCatalogDeregister, req)
	}
	if err == nil {
		reg.log.Info("deregistered", "service", service, "check", check)
	} else if wire.RefusedByACLs(err) {
		kind := "check"
		if service != "" {
			kind = "service"
		}
		metrics.IncrCounter([]string{"acl", "blocked", kind, "deregistration"}, 1)
	}
	return err
}

// registrationLocked returns a request that registers a service or a check on this node.
//
// The request leaves the node's own entry alone (SkipNodeUpdate) if the catalog has that entry, or if ACLs forbid the agent to
// write it. pushNode sends the entry separately, because the servers may refuse it and still accept services.
//
// If the entry belongs to another agent with the same name, the request does not skip it. The servers then either replace the
// entry or refuse the request, so no service is added to the other agent's node.
func (reg *Registry) registrationLocked(token string) *wire.RegisterRequest {
	onlyNodeBlocked := reg.nodeBlockedByACLs && !reg.nodeOwnedByOther
	req := &wire.RegisterRequest{
		Datacenter: reg.node.Datacenter, ID: reg.node.ID, Node: reg.node.Node, Address: reg.node.Address,
		TaggedAddresses: reg.node.TaggedAddresses, NodeMeta: reg.node.Meta, Locality: reg.node.Locality,
		SkipNodeUpdate: reg.nodeInCatalog || onlyNodeBlocked,
	}
	req.Token = token
	return req
}

// sendFunc sends a registration to the servers.
type sendFunc func(context.Context, *wire.RegisterRequest) error

// sendWithOwnToken sends req with the token that it contains.
func (reg *Registry) sendWithOwnToken(ctx context.Context, req *wire.RegisterRequest) error {
	return reg.write(ctx, wire.MethodCatalogRegister, req)
}

func (reg *Registry) sendAsNode(ctx context.Context, req *wire.RegisterRequest) error {
	return reg.writeAsNode(ctx, wire.MethodCatalogRegister, req)
}

// resultSender returns a function that sends only the result of req.Check, with the node's permission. With mayAdd, the servers add the
// check if they lack it.
func (reg *Registry) resultSender(mayAdd bool) sendFunc {
	return func(ctx context.Context, req *wire.RegisterRequest) error {
		result := req.Check.Result()
		result.Datacenter = req.Datacenter
		if mayAdd {
			result.AddAs = cmp.Or(req.Check.Name, req.Check.CheckID)
		}
		return reg.writeAsNode(ctx, wire.MethodCatalogSetCheckResult, result)
	}
}

// registerRemote sends one registration. If it is too large for the servers, registerRemote shrinks req and sends it again. If the
// servers accept it, it calls onAccepted with reg.mu held.
func (reg *Registry) registerRemote(ctx context.Context, send sendFunc, req *wire.RegisterRequest, onAccepted func()) error {
	err := send(ctx, req)
	for errors.Is(err, wire.ErrTooLarge) && shrink(req) {
		err = send(ctx, req)
	}
	if err != nil {
		if errors.Is(err, wire.ErrMissingService) || errors.Is(err, wire.ErrUnknownService) {
			reg.SyncNow() // the service was removed from the catalog
		}
		return err
	}
	reg.mu.Lock()
	defer reg.mu.Unlock()
	onAccepted()
	return nil
}

// shrink makes a registration smaller, and returns false if it cannot. It drops half of the checks, which pushChecks then sends one by
// one. The worst checks stay, so that the service never looks healthier than it is. If only one check is left, shrink keeps the end of
// its output, because the status matters more.
func shrink(req *wire.RegisterRequest) bool {
	if len(req.Checks) > 1 {
		worstFirst := []string{wire.HealthCritical, wire.HealthWarning, wire.HealthPassing}
		req.Checks = slices.SortedStableFunc(slices.Values(req.Checks), func(a, b *wire.HealthCheck) int {
			return slices.Index(worstFirst, a.Status) - slices.Index(worstFirst, b.Status)
		})[:len(req.Checks)/2]
		return true
	}
	hc := req.Check
	if len(req.Checks) == 1 {
		hc = req.Checks[0]
	}
	if hc == nil || len(hc.Output) <= checks.DefaultMaxOutput {
		return false
	}
	hc.Output = strings.ToValidUTF8(hc.Output[len(hc.Output)-checks.DefaultMaxOutput:], "")
	return true
}

func (reg *Registry) pushNode(ctx context.Context, r *round) {
	reg.mu.Lock()
	node, inSync := reg.node, reg.nodeInSync
	req := reg.registrationLocked(reg.cfg.Tokens.ForNode())
	reg.mu.Unlock()
	if inSync {
		return
	}
	req.SkipNodeUpdate = false
	sendEach(r, "node", map[string]*wire.Node{"": node}, func(string) error {
		err := reg.registerRemote(ctx, reg.sendAsNode, req, func() {
			reg.nodeInCatalog = true
			reg.nodeInSync = reg.node == node // a reload may have replaced the node during the call
			reg.nodeOwnedByOther, reg.nodeBlockedByACLs = false, false
		})
		if wire.RefusedByACLs(err) {
			reg.mu.Lock()
			reg.nodeBlockedByACLs = true
			reg.mu.Unlock()
		}
		return reg.wrapACLRefusal(ctx, err, "Node info update blocked by ACLs", "node", node.ID, req.Token)
	})
}

func (reg *Registry) pushServices(ctx context.Context, r *round) {
	reg.mu.Lock()
	pending := map[string]*wire.NodeService{}
	for e := range reg.unsentServices {
		if !reg.isWithheldLocked(keyOf(e.id)) {
			pending[e.id] = e.ns
		}
	}
	reg.mu.Unlock()
	sendEach(r, "service", pending, func(id string) error { return reg.pushService(ctx, id) })
}

// pushService registers a service, unless it was removed in the meantime. Its checks that
// have the same token are sent with it, unless they are undecided.
func (reg *Registry) pushService(ctx context.Context, id string) error {
	k := keyOf(id)
	reg.mu.Lock()
	e := reg.services[k]
	if e == nil {
		reg.mu.Unlock()
		return nil
	}
	sent := e.ns
	token := reg.tokenOf(e.svc.Token, e.svc.Source)
	req := reg.registrationLocked(token)
	type version struct {
		check *check
		hc    *wire.HealthCheck
	}
	versions := map[string]version{} // of the checks in req, by ID
	for _, c := range reg.checksOf[k] {
		if reg.unsentChecks[c] && !c.undecided && reg.tokenOf(c.def.Token, c.def.Source) == token {
			hc := *c.hc
			req.Checks = append(req.Checks, &hc)
			versions[hc.CheckID] = version{c, c.hc}
		}
	}
	slices.SortFunc(req.Checks, func(a, b *wire.HealthCheck) int { return cmp.Compare(a.CheckID, b.CheckID) })
	reg.mu.Unlock()
	req.Service = new(*sent) // a copy, because a server in this process may set empty fields
	if sent.TaggedAddresses == nil {
		req.Service.TaggedAddresses = map[string]wire.ServiceAddress{} // as Consul's agent sends it; for the servers, nil would be a change
	}
	err := reg.registerRemote(ctx, reg.sendWithOwnToken, req, func() {
		e.inCatalog, e.accepted, e.listed = true, true, sent
		if e.ns == sent { // the service has not changed since it was sent
			reg.unsentServices.remove(e)
			e.newTags = false
		}
		for _, hc := range req.Checks {
			v := versions[hc.CheckID]
			v.check.markSentLocked(v.hc)
		}
	})
	reg.noteToken("service "+id, token, err)
	if err == nil {
		reg.log.Debug("registered", "service", id)
	}
	return reg.wrapACLRefusal(ctx, err, "Service registration blocked by ACLs", "service", id, token)
}

// markSentLocked marks a check as in sync, unless it has changed since hc was sent. It also
// stops the timer for a later update of the output.
func (c *check) markSentLocked(hc *wire.HealthCheck) {
	c.accepted = true
	if c.hc == hc {
		c.registry.unsentChecks.remove(c)
		c.stopOutputTimerLocked()
	}
}

// pushChecks registers checks. It skips checks whose service is not in the catalog yet, because the servers would
// refuse them. It also skips undecided checks.
func (reg *Registry) pushChecks(ctx context.Context, r *round) {
	reg.mu.Lock()
	pending := map[string]*wire.HealthCheck{}
	for e := range reg.unsentChecks {
		svc := reg.services[e.service]
		awaitsService := svc != nil && !svc.inCatalog
		if !e.undecided && !awaitsService {
			pending[e.id] = e.hc
		}
	}
	reg.mu.Unlock()
	sendEach(r, "check", pending, func(id string) error { return reg.pushCheck(ctx, id) })
}

// pushCheck registers a check, unless it was removed in the meantime. If ACLs refuse the token of the check, pushCheck sends its result
// with the node's permission, so that the catalog follows a service that outlives its token. Consul's servers lack the method for that.
func (reg *Registry) pushCheck(ctx context.Context, id string) error {
	reg.mu.Lock()
	e := reg.checks[keyOf(id)]
	if e == nil {
		reg.mu.Unlock()
		return nil
	}
	sent, token := e.hc, reg.tokenOf(e.def.Token, e.def.Source)
	req := reg.registrationLocked(token)
	req.Check = new(*sent)
	// Only an API that checks tokens has made sure that the caller may start maintenance mode.
	maySendResult := !reg.nodeOwnedByOther && (reg.cfg.APIIsGuarded || !isMaintenance(e.key))
	if svc := reg.services[e.service]; svc != nil && svc.hasMoved() && sent.Status != wire.HealthCritical {
		maySendResult = false // it would make the catalog offer the old address
	}
	reg.mu.Unlock()
	err := reg.registerRemote(ctx, reg.sendWithOwnToken, req, func() { e.markSentLocked(sent) })
	reg.noteToken("check "+id, token, err)
	if wire.RefusedByACLs(err) && maySendResult {
		resultErr := reg.registerRemote(ctx, reg.resultSender(reg.admitRefused(e)), req, func() {
			e.markSentLocked(sent)
			e.logRefusedTokenLocked(err)
		})
		if !wire.RefusedByACLs(resultErr) && !wire.LacksMethod(resultErr) {
			return resultErr
		}
	}
	if err == nil {
		reg.log.Debug("registered", "check", id)
	}
	return reg.wrapACLRefusal(ctx, err, "Check registration blocked by ACLs", "check", id, token)
}

// hasMoved reports whether the catalog is known to have another address for the service.
func (e *service) hasMoved() bool {
	return e.listed != nil && (e.listed.Address != e.ns.Address || e.listed.Port != e.ns.Port || e.listed.SocketPath != e.ns.SocketPath)
}

// logRefusedTokenLocked warns once that the servers take only the results of e.
func (e *check) logRefusedTokenLocked(err error) {
	if !e.tokenRefused {
		e.tokenRefused = true
		e.registry.log.Warn("ACLs refuse the token of a check, so the agent updates only its status and output: register it again with a valid token",
			"check", e.id, "error", err)
	}
}

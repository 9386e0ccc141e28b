package access

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-metrics"
	"golang.org/x/time/rate"

	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/agent/telemetry/health"
	"lictor/internal/sleep"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// This file has ACL replication. The leader of a secondary datacenter copies the policies and roles of the primary datacenter, and
// also the global tokens if acl.enable_token_replication is true. For each kind of object, a loop lists the primary's objects with
// a blocking query, compares them with the local copies, and writes the differences. The copies stay valid while the primary does
// not answer.

const (
	// copyWait is the wait time of the blocking query. The copies are compared after each query, even if nothing has changed.
	copyWait = time.Minute
	// A change is copied at once, because a program may use it with its next request. Each round lists all objects, so after copyBurst
	// rounds in quick succession, rounds are copyPause apart, and each handles many changes.
	copyBurst = 20
	copyPause = 500 * time.Millisecond
)

// copyBackoff spaces the attempts after a failure.
var copyBackoff = sleep.Backoff{First: time.Second, Limit: 15 * time.Second}

// replicator describes how the objects of one kind are replicated.
type replicator[T any] struct {
	kind      string // plural, for messages
	list      string // the RPC method that lists the objects
	batchRead string // the RPC method that reads whole objects, or "" if the list has them
	// batch is the maximum number of objects in a reply and in a log entry. Policies can be large.
	batch int
	id    func(*T) string
	// version returns a text that changes whenever the object changes. The field Hash is not enough, because it joins names without
	// a separator: the service identity web:dc1 has the same hash as the node identity web:dc1.
	version func(*T) string
	// check returns an error if the primary's list must not be used.
	check  func([]*T) error
	local  func(*state.Store) []*T
	write  func(ctx context.Context, s *state.Store, objects []*T) error
	delete func(ctx context.Context, ids []string) error
}

// identitiesVersion returns a text that differs for different identities. It skips nil entries, which the store drops.
func identitiesVersion(ids *wire.ACLIdentities) string {
	var b strings.Builder
	for _, s := range ids.ServiceIdentities {
		if s != nil {
			fmt.Fprintf(&b, "service %q %q", s.ServiceName, s.Datacenters)
		}
	}
	for _, n := range ids.NodeIdentities {
		if n != nil {
			fmt.Fprintf(&b, "node %q %q", n.NodeName, n.Datacenter)
		}
	}
	for _, p := range ids.TemplatedPolicies {
		if p != nil {
			// The template's variable is left out. The field Hash, which is also part of the version, reveals its changes.
			fmt.Fprintf(&b, "template %q %q", p.TemplateName, p.Datacenters)
		}
	}
	return b.String()
}

// replicate runs the replication until ctx ends.
func (e *ACLSystem) replicate(ctx context.Context) {
	e.replication.begin(e.cfg.Settings.ReplicateTokens)
	defer e.replication.end()
	var loops sync.WaitGroup
	defer loops.Wait()
	loops.Go(func() { replicateKind(ctx, e, e.policyReplicator()) })
	loops.Go(func() { replicateKind(ctx, e, e.roleReplicator()) })
	if e.cfg.Settings.ReplicateTokens {
		loops.Go(func() { replicateKind(ctx, e, e.tokenReplicator()) })
	}
}

// replicateKind replicates the objects of one kind until ctx ends, with a backoff after failures.
func replicateKind[T any](ctx context.Context, e *ACLSystem, c replicator[T]) {
	failures, loggedError := 0, ""
	rounds := rate.NewLimiter(rate.Every(copyPause), copyBurst)
	for knownIndex := uint64(0); ctx.Err() == nil; {
		hurry := e.replication.hurry.Next()
		idx, err := replicateOnce(ctx, e, c, knownIndex)
		if ctx.Err() != nil {
			return
		}
		e.replication.recordAttempt(c.kind, idx, err)
		measureCopy(c.kind, idx, err)
		if err == nil {
			if failures > 0 {
				e.log.Info("replicating "+c.kind+" from the primary datacenter again", "datacenter", e.cfg.Settings.PrimaryDatacenter)
			}
			knownIndex, failures, loggedError = idx, 0, ""
			next := rounds.Reserve()
			if !pause(ctx, next.Delay(), hurry) {
				next.Cancel() // or the pauses that were cut short would add up
			}
			continue
		}
		if err.Error() != loggedError { // the first error after a start is often only that the primary is not known yet
			loggedError = err.Error()
			e.log.Warn("cannot replicate "+c.kind+" from the primary datacenter; using the local copies, will try again",
				"datacenter", e.cfg.Settings.PrimaryDatacenter, "error", err)
		}
		knownIndex = 0
		failures++
		pause(ctx, sleep.Jitter(copyBackoff.Nth(failures), 0.5, 1), hurry)
	}
}

// pause waits for d. It returns false if ctx ends or hurry is closed first.
func pause(ctx context.Context, d time.Duration, hurry <-chan struct{}) bool {
	select {
	case <-time.After(d):
		return true
	case <-hurry:
	case <-ctx.Done():
	}
	return false
}

// measureCopy sets the replication gauges of a kind: whether the last round succeeded, and the index that it reached in the
// primary datacenter.
func measureCopy(kind string, idx uint64, err error) {
	status := float32(0)
	if err == nil {
		status = 1
		metrics.SetGauge([]string{"leader", "replication", "acl-" + kind, "index"}, float32(idx))
	}
	metrics.SetGauge([]string{"leader", "replication", "acl-" + kind, "status"}, status)
}

// replicateOnce waits until the primary's index differs from knownIndex, or for copyWait. Then it makes the local copies equal to the
// primary's objects. It returns the index for the next call.
func replicateOnce[T any](ctx context.Context, e *ACLSystem, c replicator[T], knownIndex uint64) (uint64, error) {
	listed, err := listInPrimary(ctx, e, c, knownIndex)
	if err != nil {
		return 0, err
	}
	if err := c.check(listed.Objects); err != nil {
		return 0, err
	}
	if err := e.checkPrimary(ctx); err != nil {
		return 0, fmt.Errorf("%s: %w", c.kind, err)
	}
	changed, obsolete := c.diff(e.cfg.State(), listed.Objects)
	if err := deleteCopies(ctx, e, c, obsolete); err != nil {
		return 0, err
	}
	var failures []error
	for batchObjects := range slices.Chunk(changed, c.batch) {
		if c.batchRead != "" { // the list has only summaries, so read the whole objects
			read := &wire.ACLBatchReadRequest[T]{Datacenter: e.cfg.Settings.PrimaryDatacenter}
			for _, o := range batchObjects {
				read.IDs = append(read.IDs, c.id(o))
			}
			var reply wire.ACLListReply[T]
			if err := e.askPrimary(ctx, c.batchRead, read, &read.QueryOptions, &reply); err != nil {
				return 0, fmt.Errorf("failed to retrieve remote ACL %s: %w", c.kind, err)
			}
			batchObjects = reply.Objects
		}
		if err := writeCopies(ctx, e, c, batchObjects); err != nil {
			if errors.Is(err, wire.ErrNoLeader) || ctx.Err() != nil {
				return 0, err
			}
			failures = append(failures, err)
		}
	}
	if len(failures) > 0 {
		return 0, fmt.Errorf("failed to write copies of ACL %s: %w", c.kind, errors.Join(failures...))
	}
	if listed.Index < knownIndex {
		// The primary datacenter was restored from a snapshot. With the index 0, the next query does not block.
		return 0, nil
	}
	return listed.Index, nil
}

// listInPrimary returns the primary's objects of one kind. Unless knownIndex is 0, it is a blocking query.
func listInPrimary[T any](ctx context.Context, e *ACLSystem, c replicator[T], knownIndex uint64) (*wire.ACLListReply[T], error) {
	var listed wire.ACLListReply[T]
	list := &wire.ACLListRequest{GlobalOnly: true, QueryOptions: wire.QueryOptions{MinQueryIndex: knownIndex, MaxQueryTime: copyWait}}
	list.Datacenter = e.cfg.Settings.PrimaryDatacenter
	if err := e.askPrimary(ctx, c.list, list, &list.QueryOptions, &listed); err != nil {
		return nil, fmt.Errorf("failed to retrieve remote ACL %s: %w", c.kind, err)
	}
	return &listed, nil
}

// diff compares the local copies with the objects that the primary has listed. It returns the listed objects that are new or
// changed, and the IDs of the copies that the primary does not have.
func (c replicator[T]) diff(s *state.Store, listed []*T) (changed []*T, obsoleteIDs []string) {
	unmatched := map[string]string{} // by ID, the versions of the copies that were not found in listed yet
	for _, o := range c.local(s) {
		unmatched[wire.Fold(c.id(o))] = c.version(o)
	}
	for _, o := range listed {
		id := wire.Fold(c.id(o))
		if version, known := unmatched[id]; !known || version != c.version(o) {
			changed = append(changed, o)
		}
		delete(unmatched, id)
	}
	// Built-in objects are never deleted. The primary may lack some, because older releases of Consul have fewer of them.
	return changed, slices.DeleteFunc(slices.Collect(maps.Keys(unmatched)), state.BuiltinACL)
}

func isAnonymous(t *wire.ACLToken) bool { return t.AccessorID == wire.ACLAnonymousAccessor }

// deleteCopies deletes the objects that the primary datacenter does not have.
func deleteCopies[T any](ctx context.Context, e *ACLSystem, c replicator[T], obsoleteIDs []string) error {
	for ids := range slices.Chunk(obsoleteIDs, c.batch) {
		if err := c.delete(ctx, ids); err != nil {
			return fmt.Errorf("failed to delete ACL %s that the primary datacenter does not have: %w", c.kind, err)
		}
		e.log.Info("deleted "+c.kind+" that the primary datacenter does not have", "ids", ids)
	}
	return nil
}

// writeCopies writes the objects as one batch. If that fails, it writes them one by one, so that a bad object does not block the
// rest.
func writeCopies[T any](ctx context.Context, e *ACLSystem, c replicator[T], objects []*T) error {
	if len(objects) == 0 {
		return nil
	}
	err := c.write(ctx, e.cfg.State(), objects)
	if err == nil || len(objects) == 1 || errors.Is(err, wire.ErrNoLeader) {
		return err
	}
	var failures []error
	for _, o := range objects {
		if err := c.write(ctx, e.cfg.State(), []*T{o}); err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", c.id(o), err))
			if errors.Is(err, wire.ErrNoLeader) || ctx.Err() != nil {
				break
			}
		}
	}
	return errors.Join(failures...)
}

// askPrimary calls a method of the primary datacenter with the token for replication.
func (e *ACLSystem) askPrimary(ctx context.Context, method string, req any, o *wire.QueryOptions, reply any) error {
	if e.cfg.Settings.ReplicationToken != nil {
		o.Token = e.cfg.Settings.ReplicationToken()
	}
	ctx, cancel := context.WithTimeout(ctx, call.Longest(o.MaxQueryTime)+replyTimeout)
	defer cancel()
	dc := e.cfg.Settings.PrimaryDatacenter
	err := call.Hop(e.cfg.Router.Call(ctx, method, req, reply, rpcroute.CallOptions{Datacenter: wire.Fold(dc)}))
	switch {
	case errors.Is(err, wire.ErrACLDisabled):
		return fmt.Errorf("%w: set acl.enabled on the servers of %s, the primary datacenter", err, dc)
	case o.Token == "" && errors.Is(err, wire.ErrPermissionDenied):
		return fmt.Errorf("%w; this datacenter needs a token from %s in acl.tokens.replication", err, dc)
	}
	return err
}

// replyTimeout is how long the primary datacenter may need for an answer, besides the wait of a
// blocking query.
const replyTimeout = 30 * time.Second

// applyReplicated writes a Raft log entry with replicated objects. No request that changes such objects runs at the same time.
func (e *ACLSystem) applyReplicated(ctx context.Context, t fsm.MessageType, msg any) error {
	return serialized(e, func(ctx context.Context, _, _ *wire.Empty) error { return e.apply(ctx, t, msg) })(ctx, nil, nil)
}

// awaitLinked waits until the linked policies and roles are replicated. Otherwise a new token would lack rights for a moment.
// After a timeout it returns anyway, and the caller writes its tokens or roles with links to objects that are still missing.
func (e *ACLSystem) awaitLinked(ctx context.Context, policies, roles []wire.ACLLink) {
	ctx, cancel := context.WithTimeout(ctx, newTokenTimeout)
	defer cancel()
	state.Await(ctx, e.cfg.State, func(s *state.Store, ws state.WatchSet) bool {
		return policyKind.allExist(s, ws, policies) && roleKind.allExist(s, ws, roles)
	})
}

func (e *ACLSystem) policyReplicator() replicator[wire.ACLPolicy] {
	return replicator[wire.ACLPolicy]{
		kind: "policies", list: wire.MethodACLPolicyList, batchRead: wire.MethodACLPolicyBatchRead, batch: 32,
		id:      func(p *wire.ACLPolicy) string { return p.ID },
		version: func(p *wire.ACLPolicy) string { return string(p.Hash) + strings.Join(p.Datacenters, ",") },
		check: func(list []*wire.ACLPolicy) error {
			if slices.ContainsFunc(list, func(p *wire.ACLPolicy) bool { return p.ID == wire.ACLManagementPolicy }) {
				return nil
			}
			// This version may have misunderstood the answer. Using the list would delete every copy that it lacks.
			return errors.New("failed to retrieve remote ACL policies: " +
				"the response does not contain the global-management policy, which always exists")
		},
		local: func(s *state.Store) []*wire.ACLPolicy { _, list := s.ACLPolicies(nil); return list },
		write: func(ctx context.Context, s *state.Store, objects []*wire.ACLPolicy) error {
			// Names are unique. A stored policy that has the name of a new one is renamed first, in the same log entry.
			var toWrite []*wire.ACLPolicy
			for _, p := range objects {
				if _, other := s.ACLPolicyByName(nil, p.Name); other != nil && other.Name == p.Name && !wire.SameName(other.ID, p.ID) {
					renamed := *other
					renamed.Name, renamed.Hash = nameUntilCopied(other.ID), []byte("renamed")
					toWrite = append(toWrite, &renamed)
				}
			}
			for _, p := range objects {
				copied := *p
				if _, old := s.ACLPolicy(nil, p.ID); old != nil && state.BuiltinACL(p.ID) {
					copied.Rules = old.Rules // built-in rules differ between releases, and servers of Consul refuse to change them
				}
				toWrite = append(toWrite, &copied)
			}
			return e.applyReplicated(ctx, fsm.ACLPolicy, &state.ACLPolicySetRequest{Policies: toWrite})
		},
		delete: func(ctx context.Context, ids []string) error {
			return e.applyReplicated(ctx, fsm.ACLPolicyDelete, &state.ACLPolicyDeleteRequest{PolicyIDs: ids})
		},
	}
}

// nameUntilCopied returns a temporary name for the copy with this ID. Suppose that the primary renames object A, and gives A's old
// name to object B. If B is replicated first, the copy of A has the temporary name until A is replicated too. In this way, two
// objects can even swap their names. The caller also changes the hash of A's copy, so that the next comparison finds A changed.
func nameUntilCopied(id string) string { return "renamed-" + id }

func (e *ACLSystem) roleReplicator() replicator[wire.ACLRole] {
	return replicator[wire.ACLRole]{
		kind: "roles", list: wire.MethodACLRoleList, batch: 256,
		id:      func(r *wire.ACLRole) string { return r.ID },
		version: func(r *wire.ACLRole) string { return string(r.Hash) + identitiesVersion(&r.ACLIdentities) },
		check:   func([]*wire.ACLRole) error { return nil },
		local:   func(s *state.Store) []*wire.ACLRole { _, list := s.ACLRoles(nil, ""); return list },
		write: func(ctx context.Context, s *state.Store, objects []*wire.ACLRole) error {
			// Names are unique. A stored role that has the name of a new one is renamed first, in the same log entry.
			var toWrite []*wire.ACLRole
			var policies []wire.ACLLink
			for _, r := range objects {
				policies = append(policies, r.Policies...)
				if _, other := s.ACLRoleByName(nil, r.Name); other != nil && other.Name == r.Name && !wire.SameName(other.ID, r.ID) {
					renamed := *other
					renamed.Name, renamed.Hash = nameUntilCopied(other.ID), []byte("renamed")
					toWrite = append(toWrite, &renamed)
				}
			}
			e.awaitLinked(ctx, policies, nil)
			return e.applyReplicated(ctx, fsm.ACLRole, &state.ACLRoleSetRequest{Roles: append(toWrite, objects...), AllowMissingLinks: true})
		},
		delete: func(ctx context.Context, ids []string) error {
			return e.applyReplicated(ctx, fsm.ACLRoleDelete, &state.ACLRoleDeleteRequest{RoleIDs: ids})
		},
	}
}

// errRedacted means that the replication token may not read the secrets of other tokens.
var errRedacted = errors.New("failed to retrieve unredacted tokens - replication token in use does not grant acl:write")

func (e *ACLSystem) tokenReplicator() replicator[wire.ACLToken] {
	checkNotRedacted := func(list []*wire.ACLToken) error {
		if slices.ContainsFunc(list, func(t *wire.ACLToken) bool { return t.SecretID == wire.HiddenToken }) {
			return errRedacted
		}
		return nil
	}
	return replicator[wire.ACLToken]{
		kind: "tokens", list: wire.MethodACLTokenList, batchRead: wire.MethodACLTokenBatchRead, batch: 256,
		id: func(t *wire.ACLToken) string { return t.AccessorID },
		// The hash misses some changes. CreateTime reveals a token that was deleted and created again with another secret (the lists of
		// Consul 1.7 have no secrets). ExpirationTime reveals a renewed login. Name is not part of the hash.
		version: func(t *wire.ACLToken) string {
			expiry := ""
			if t.ExpirationTime != nil {
				expiry = t.ExpirationTime.UTC().String()
			}
			return t.CreateTime.UTC().String() + expiry + t.Name + string(t.Hash) + identitiesVersion(&t.ACLIdentities)
		},
		check: func(list []*wire.ACLToken) error {
			if len(list) == 0 {
				return errors.New("failed to retrieve remote ACL tokens: the response does not contain the anonymous token, which always exists")
			}
			return checkNotRedacted(list)
		},
		local: func(s *state.Store) []*wire.ACLToken {
			_, list := s.ACLTokens(nil, &wire.ACLListRequest{GlobalOnly: true})
			return list
		},
		write: func(ctx context.Context, s *state.Store, objects []*wire.ACLToken) error {
			if err := checkNotRedacted(objects); err != nil {
				return err
			}
			var recreated []string // tokens with a new secret, which must be deleted first
			var policies, roles []wire.ACLLink
			for _, t := range objects {
				policies, roles = append(policies, t.Policies...), append(roles, t.Roles...)
				if _, old := s.ACLToken(nil, t.AccessorID); old != nil && old.SecretID != t.SecretID {
					recreated = append(recreated, old.AccessorID)
				}
			}
			e.awaitLinked(ctx, policies, roles)
			if len(recreated) > 0 {
				if err := e.applyReplicated(ctx, fsm.ACLTokenDelete, &state.ACLTokenDeleteRequest{TokenIDs: recreated}); err != nil {
					return err
				}
			}
			return e.applyReplicated(ctx, fsm.ACLToken, &state.ACLTokenSetRequest{
				Tokens: objects, ACLTokenOptions: state.ACLTokenOptions{AllowMissingLinks: true, FromReplication: true},
			})
		},
		delete: func(ctx context.Context, ids []string) error {
			return e.applyReplicated(ctx, fsm.ACLTokenDelete, &state.ACLTokenDeleteRequest{TokenIDs: ids})
		},
	}
}

// replicationState is the progress of replication on the leader of a secondary datacenter. The zero value is ready to use.
type replicationState struct {
	hurry sleep.Signal // ends the pauses between rounds, because a request waits for a copy
	hangs atomic.Bool  // a request has waited for the primary or for a copy until its timeout, and no round has succeeded since

	mu        sync.Mutex // guards the fields below
	status    wire.ACLReplicationStatus
	succeeded map[string]bool          // by kind: whether the last attempt succeeded; nil while replication does not run
	outages   map[string]health.Outage // by kind
}

func (c *replicationState) begin(replicatesTokens bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.status, c.succeeded = wire.ACLReplicationStatus{}, map[string]bool{"policies": false, "roles": false}
	c.outages = map[string]health.Outage{}
	if replicatesTokens {
		c.succeeded["tokens"] = false
	}
}

func (c *replicationState) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.succeeded, c.outages = nil, nil
}

// recordAttempt records the result of an attempt. If err is nil, all objects up to the index idx are replicated.
func (c *replicationState) recordAttempt(kind string, idx uint64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.succeeded[kind] = err == nil
	c.outages[kind] = c.outages[kind].After(time.Now(), time.Now(), err)
	if err != nil {
		c.status.LastError, c.status.LastErrorMessage = time.Now(), err.Error()
		return
	}
	c.status.LastSuccess = time.Now()
	c.hangs.Store(false)
	switch kind {
	case "policies":
		c.status.ReplicatedIndex = idx
	case "roles":
		c.status.ReplicatedRoleIndex = idx
	case "tokens":
		c.status.ReplicatedTokenIndex = idx
	}
}

// Replication returns the longest current outage of the replication on this leader, or nil.
func (e *ACLSystem) Replication() (longest *health.Replication) {
	c := &e.replication
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range c.outages {
		if o.Err != nil && (longest == nil || o.First.Before(longest.First)) {
			longest = &health.Replication{Primary: e.cfg.Settings.PrimaryDatacenter, Outage: o}
		}
	}
	return longest
}

// replicationStatus returns the status of replication in this datacenter. Running is false if the last attempt for any kind has
// failed. Consul reports true even if every attempt fails.
func (e *ACLSystem) replicationStatus(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.ACLReplicationStatus) error {
	if !e.Secondary() {
		return nil
	}
	c := &e.replication
	c.mu.Lock()
	defer c.mu.Unlock()
	*reply = c.status
	reply.Enabled, reply.Running = true, c.succeeded != nil
	reply.SourceDatacenter, reply.ReplicationType = e.cfg.Settings.PrimaryDatacenter, "policies"
	if e.cfg.Settings.ReplicateTokens {
		reply.ReplicationType = "tokens"
	}
	for _, succeeded := range c.succeeded {
		reply.Running = reply.Running && succeeded
	}
	return nil
}

package access

import (
	"context"
	"maps"
	"slices"
	"sync"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file tells waiting queries and streams about edits of roles and policies. Thousands may wait with one policy, and most edits
// concern few of them. So they do not watch roles and policies themselves: one goroutine does, and wakes only those whose permissions
// have changed. Each still watches its own token.

// waiters has the queries and streams that wait.
type waiters struct {
	mu   sync.Mutex // guards the fields below
	all  map[*waiter]struct{}
	stop context.CancelFunc // ends the goroutine, which runs while all is not empty
}

// waiter is a query or a stream that waits.
type waiter struct {
	scope   acl.Scope
	changed chan struct{}
	entry   *resolvedCaller // a version of the token with the query's permissions in scope; only the goroutine uses it
}

// follow implements acl.Caller.Follow for c, which has the rights of a secret. c does not refer to the objects that it was made from,
// because whoever keeps it would keep them in memory after a restore.
func (e *ACLSystem) follow(secret string, c *acl.Caller, scope acl.Scope) (changed <-chan struct{}, stop func()) {
	w := &waiter{scope: scope, changed: make(chan struct{})}
	entry := e.callers.get(secret)
	if entry == nil || entry.caller != c {
		if entry, _ = e.resolve(e.cfg.State(), secret); !entry.decidesLike(c, scope) {
			close(w.changed)
			return w.changed, func() {}
		}
	}
	w.entry = entry
	e.waiters.add(w, e.followEdits)
	// The goroutine sees all later edits. It may have passed one that has come since the token was resolved.
	old, current := entry.grant, e.grantOf(e.cfg.State(), nil, entry.grant.Token, "")
	if !slices.Equal(old.Roles, current.Roles) || !slices.Equal(old.Policies, current.Policies) {
		e.waiters.wake(w)
	}
	return w.changed, func() { e.waiters.remove(w) }
}

// decidesLike reports whether r has the permissions of c in a scope. r is nil if its token cannot be resolved.
func (r *resolvedCaller) decidesLike(c *acl.Caller, scope acl.Scope) bool {
	return r != nil && r.caller.StampIn(scope) == c.StampIn(scope)
}

// add adds a waiter. If it is the first, add starts run.
func (ws *waiters) add(w *waiter, run func(context.Context)) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if len(ws.all) == 0 {
		ctx, stop := context.WithCancel(context.Background())
		ws.all, ws.stop = map[*waiter]struct{}{}, stop
		go run(ctx)
	}
	ws.all[w] = struct{}{}
}

func (ws *waiters) remove(w *waiter) (wasWaiting bool) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	_, wasWaiting = ws.all[w]
	delete(ws.all, w)
	if len(ws.all) == 0 {
		ws.stop()
	}
	return wasWaiting
}

func (ws *waiters) wake(w *waiter) {
	if ws.remove(w) {
		close(w.changed)
	}
}

// list returns the waiters of the goroutine with this context. After ctx has ended, all waiters belong to the next goroutine.
func (ws *waiters) list(ctx context.Context) []*waiter {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ctx.Err() != nil {
		return nil
	}
	return slices.AppendSeq(make([]*waiter, 0, len(ws.all)), maps.Keys(ws.all))
}

// followEdits checks the waiters after each write of a role or a policy, until ctx ends.
func (e *ACLSystem) followEdits(ctx context.Context) {
	var edits map[policyVersions]policyEdit
	state.Await(ctx, e.cfg.State, func(s *state.Store, ws state.WatchSet) bool {
		s.WatchACLRolesAndPolicies(ws)
		edits = e.wakeAffected(s, e.waiters.list(ctx), edits)
		return false
	})
}

// policyVersions is a policy as a waiter knows it, and as it is now. current is nil if the policy was deleted.
type policyVersions struct{ old, current *wire.ACLPolicy }

// policyEdit reports whether an edit of a policy may change a decision in a scope.
type policyEdit = func(acl.Scope) bool

// wakeAffected wakes the waiters whose permissions in s differ from those with which they wait. It looks at each role and policy once,
// and resolves a token again only if an edit touches the scope of one of its waiters.
//
// It returns the edits that it has found. The next call gets them as known, because waiters that were not touched keep the old versions.
func (e *ACLSystem) wakeAffected(s *state.Store, all []*waiter, known map[policyVersions]policyEdit) map[policyVersions]policyEdit {
	edits := map[policyVersions]policyEdit{}
	editOf := memoize(func(old *wire.ACLPolicy) policyEdit {
		_, current := s.ACLPolicy(nil, old.ID)
		versions := policyVersions{old, current}
		if edits[versions] = known[versions]; edits[versions] == nil {
			edits[versions] = e.editBetween(versions)
		}
		return edits[versions]
	})
	wasWritten := memoize(func(old *wire.ACLRole) bool {
		_, current := s.ACLRole(nil, old.ID)
		return current != old
	})
	hasArrived := memoize(func(id string) bool {
		_, role := s.ACLRole(nil, id)
		_, policy := s.ACLPolicy(nil, id)
		return role != nil || policy != nil
	})
	resolveAgain := memoize(func(old *resolvedCaller) *resolvedCaller {
		// The cache cannot be used: it may learn of the write a moment later. After an error, the query runs again and reports it.
		current, _ := e.resolve(s, old.grant.Token.SecretID)
		return current
	})
	for _, w := range all {
		if wasRestored := w.entry.store != s.ID(); wasRestored {
			e.waiters.wake(w)
			continue
		}
		grant := w.entry.grant
		isTouched := slices.ContainsFunc(grant.Policies, func(p *wire.ACLPolicy) bool { return editOf(p)(w.scope) }) ||
			slices.ContainsFunc(grant.Roles, wasWritten) || slices.ContainsFunc(grant.Missing, hasArrived)
		if !isTouched {
			continue
		}
		if current := resolveAgain(w.entry); current.decidesLike(w.entry.caller, w.scope) {
			w.entry = current
		} else {
			e.waiters.wake(w)
		}
	}
	return edits
}

func (e *ACLSystem) editBetween(v policyVersions) policyEdit {
	if v.old == v.current {
		return acl.Edit{}.Touches
	}
	rulesOf := func(p *wire.ACLPolicy) (*acl.Rules, error) {
		grant := acl.Grant{Shared: &e.shared}
		if p != nil {
			grant.Policies = []*wire.ACLPolicy{p}
		}
		return grant.Merge(e.cfg.Datacenter, acl.Deny)
	}
	old, oldErr := rulesOf(v.old)
	current, err := rulesOf(v.current)
	if oldErr != nil || err != nil { // a token with a policy that cannot be parsed permits nothing
		return func(acl.Scope) bool { return true }
	}
	return acl.EditBetween(old, current).Touches
}

// memoize returns a function that calls compute only once for each argument.
func memoize[K comparable, V any](compute func(K) V) func(K) V {
	results := map[K]V{}
	return func(key K) V {
		result, ok := results[key]
		if !ok {
			result = compute(key)
			results[key] = result
		}
		return result
	}
}

package access

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file lets a local token of a secondary datacenter link to a policy or role that replication has not copied yet. The leader asks
// the primary datacenter what a link refers to, and waits for the copy of that object. If the primary does not answer, the copies decide.

const (
	// confirmTimeout is how long the primary datacenter may take to confirm a link that the copies resolve too.
	confirmTimeout = time.Second
	// parallelLinks is how many links of one request are looked up at once.
	parallelLinks = 8
)

// awaitTokenLinks waits for the policies and roles of a local token. It also confirms the names that have a copy, because a script may
// just have replaced the object with that name. It must not run under the write lock, which replication needs.
func (e *ACLSystem) awaitTokenLinks(ctx context.Context, t *wire.ACLToken) error {
	if !t.Local || !e.Secondary() || e.lacksGlobalTokens() {
		return nil
	}
	return e.awaitCopies(ctx, t.Policies, t.Roles, func(l wire.ACLLink, hasCopy bool) bool {
		return !hasCopy || l.ID == "" && !e.replication.hangs.Load()
	})
}

// awaitLoginLinks waits for the policies and roles that the binding rules of a login name. Logins are frequent, and go on without the
// objects that are missing. So they ask only about names without a copy, and not at all while the primary hangs.
func (e *ACLSystem) awaitLoginLinks(ctx context.Context, policies, roles []string) {
	if !e.Secondary() || e.replication.hangs.Load() {
		return
	}
	_ = e.awaitCopies(ctx, linksByName(policies), linksByName(roles), func(_ wire.ACLLink, hasCopy bool) bool { return !hasCopy })
}

func linksByName(names []string) (links []wire.ACLLink) {
	for _, name := range names {
		links = append(links, wire.ACLLink{Name: name})
	}
	return links
}

// linkFilter reports whether the primary datacenter must be asked about a link.
type linkFilter func(l wire.ACLLink, hasCopy bool) bool

// awaitCopies calls awaitCopy for each link, and returns the first error.
func (e *ACLSystem) awaitCopies(ctx context.Context, policies, roles []wire.ACLLink, mustAsk linkFilter) error {
	ctx, cancel := context.WithTimeout(ctx, newTokenTimeout)
	defer cancel()
	var lookups errgroup.Group
	lookups.SetLimit(parallelLinks)
	for _, l := range policies {
		lookups.Go(func() error { return policyKind.awaitCopy(ctx, e, l, mustAsk) })
	}
	for _, l := range roles {
		lookups.Go(func() error { return roleKind.awaitCopy(ctx, e, l, mustAsk) })
	}
	return lookups.Wait()
}

// awaitCopy waits until a link refers to the same object as in the primary datacenter. It returns an error only if the link has no
// copy in the end, although the object may exist.
func (k kind[T]) awaitCopy(ctx context.Context, e *ACLSystem, l wire.ACLLink, mustAsk linkFilter) error {
	_, copied := k.find(e.cfg.State(), nil, l.ID, l.Name)
	if !mustAsk(l, copied != nil) {
		return nil
	}
	timeout := primaryTimeout
	if copied != nil {
		timeout = confirmTimeout
	}
	askCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req := &wire.ACLReadRequest[T]{ID: l.ID, Name: l.Name, Datacenter: e.cfg.Settings.PrimaryDatacenter}
	var reply wire.ACLReadReply[T]
	if e.askPrimary(askCtx, k.readMethod, req, &req.QueryOptions, &reply) == nil {
		if reply.Object == nil {
			return nil
		}
		isCopied := func(s *state.Store, ws state.WatchSet) bool {
			_, object := k.find(s, ws, l.ID, l.Name)
			return object != nil && wire.SameName(k.link(object).ID, k.link(reply.Object).ID)
		}
		if isCopied(e.cfg.State(), nil) {
			return nil
		}
		e.replication.hurry.Raise()
		if state.Await(ctx, e.cfg.State, isCopied) {
			return nil
		}
	}
	if errors.Is(askCtx.Err(), context.DeadlineExceeded) {
		e.replication.hangs.Store(true)
	}
	if _, err := k.resolveLinks(e.cfg.State(), []wire.ACLLink{l}); err != nil {
		return fmt.Errorf("%w: if datacenter %s has it, replication has not copied it; the reason is in /v1/acl/replication", err, req.Datacenter)
	}
	return nil
}

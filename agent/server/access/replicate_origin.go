package access

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file stops the replication if the primary datacenter has lost its data and was set up again. The copies in this datacenter may then
// be the only ones left. An empty list does not show that, because an operator may have deleted the last object. So each primary is
// identified by its origin: the creation time of its anonymous token, which differs in every cluster, and which a restore brings back.

// checkPrimary returns an error if the primary datacenter has another origin than the copies, and has none of them. Otherwise it records
// the primary's origin.
func (e *ACLSystem) checkPrimary(ctx context.Context) error {
	origin, err := e.originOfPrimary(ctx)
	if err != nil {
		return err
	}
	if known := e.originOfCopies(); !known.IsZero() && !known.Equal(origin) {
		if err := e.checkCopiesSurvive(ctx); err != nil {
			return err
		}
	}
	if origin.IsZero() || origin.Equal(e.cfg.State().ACLOrigin()) || !e.cfg.MayWriteNotes() {
		return nil
	}
	_, err = e.cfg.Consensus.ApplyEntry(ctx, fsm.MetadataEntry(state.ACLOriginChange(origin)))
	return err
}

// originOfPrimary returns the zero time if the primary has not created its anonymous token yet.
func (e *ACLSystem) originOfPrimary(ctx context.Context) (time.Time, error) {
	read := &wire.ACLBatchReadRequest[wire.ACLToken]{Datacenter: e.cfg.Settings.PrimaryDatacenter, IDs: []string{wire.ACLAnonymousAccessor}}
	var reply wire.ACLListReply[wire.ACLToken]
	if err := e.askPrimary(ctx, wire.MethodACLTokenBatchRead, read, &read.QueryOptions, &reply); err != nil {
		return time.Time{}, fmt.Errorf("failed to retrieve remote ACL tokens: %w", err)
	}
	if len(reply.Objects) == 0 {
		return time.Time{}, nil
	}
	return reply.Objects[0].CreateTime, nil
}

// originOfCopies returns the zero time if the origin is unknown. No leader can record it during a takeover, but replicated tokens show it
// too. The tokens of a datacenter that has been a primary do not count, because they may be its own.
func (e *ACLSystem) originOfCopies() time.Time {
	s := e.cfg.State()
	if recorded := s.ACLOrigin(); !recorded.IsZero() {
		return recorded
	}
	hasReplicatedTokens := e.cfg.Settings.ReplicateTokens && s.ACLBootstrapIndex() == 0 && bootstrapped(s)
	if _, anonymous := s.ACLToken(nil, wire.ACLAnonymousAccessor); anonymous != nil && hasReplicatedTokens {
		return anonymous.CreateTime
	}
	return time.Time{}
}

// checkCopiesSurvive returns an error if this datacenter has copies, and the primary has none of them. A former secondary that has become
// the primary passes the check, although it may have another origin.
func (e *ACLSystem) checkCopiesSurvive(ctx context.Context) error {
	var count copyCount
	err := errors.Join(countCopies(ctx, e, e.policyReplicator(), &count), countCopies(ctx, e, e.roleReplicator(), &count))
	if err == nil && e.cfg.Settings.ReplicateTokens {
		err = countCopies(ctx, e, e.tokenReplicator(), &count)
	}
	if err != nil || count.here == 0 || count.inPrimary > 0 {
		return err
	}
	return fmt.Errorf("datacenter %s has none of the ACLs that this one has replicated, so it has lost its data or is a different cluster; "+
		"the local copies are kept: restore a snapshot of %[1]s there, or see guides/lost-primary.md in the manual", e.cfg.Settings.PrimaryDatacenter)
}

// copyCount is the number of copies in this datacenter, and of those that the primary has in the same version.
type copyCount struct{ here, inPrimary int }

// countCopies adds the copies of one kind to count. Built-in objects do not count, because every cluster has them.
func countCopies[T any](ctx context.Context, e *ACLSystem, c replicator[T], count *copyCount) error {
	listed, err := listInPrimary(ctx, e, c, 0)
	if err != nil {
		return err
	}
	versions := map[string]string{}
	for _, o := range listed.Objects {
		versions[wire.Fold(c.id(o))] = c.version(o)
	}
	for _, o := range c.local(e.cfg.State()) {
		if state.BuiltinACL(c.id(o)) {
			continue
		}
		count.here++
		if version, isListed := versions[wire.Fold(c.id(o))]; isListed && version == c.version(o) {
			count.inPrimary++
		}
	}
	return nil
}

// forgetOrigin deletes the origin in a secondary datacenter that has become the primary. If it becomes a secondary again, it follows any
// primary. In this way, an operator gets rid of old copies.
func (e *ACLSystem) forgetOrigin(ctx context.Context) error {
	if e.Secondary() || e.cfg.State().ACLOrigin().IsZero() {
		return nil
	}
	if _, err := e.cfg.Consensus.ApplyEntry(ctx, fsm.MetadataEntry(state.ACLOriginChange(time.Time{}))); err != nil {
		return err
	}
	e.log.Info("this datacenter is the primary now, and keeps the policies and roles that it has copied")
	return nil
}

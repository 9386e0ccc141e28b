package agent

import (
	"context"
	"errors"
	"sync"
	"time"

	"lictor/agent/trust/datadir"
	"lictor/gossip"
)

// This file stops the agent in steps, so that the cluster is not disturbed. First, a leader transfers its leadership.
// Then the agent stops accepting requests and answers the requests in progress. Then all parts stop. An agent that
// leaves the cluster tells the other members before it stops.

// Done returns a channel that is closed when the agent wants to stop: after a leave, or
// because a part of it has failed. The owner must then call Shutdown.
func (a *Agent) Done() <-chan struct{} { return a.lifecycle.stopRequested.Done() }

// ExitError returns why Done was closed. It is nil after a successful leave.
func (a *Agent) ExitError() error {
	if err := context.Cause(a.lifecycle.stopRequested); err != context.Canceled { // a nil cause is stored as context.Canceled
		return err
	}
	return nil
}

// Leave leaves the cluster gracefully, so that other members see this node as left and not as failed. It blocks until
// they have had time to notice, or until ctx ends. The leave continues even if ctx ends, and Done is closed afterwards.
// A second call waits for the first.
//
// If the cluster needs this server for its quorum, Leave returns an error, and the agent keeps running.
func (a *Agent) Leave(ctx context.Context) error {
	if !a.lan.Leaving() {
		if err := a.role.MayLeave(context.WithoutCancel(ctx)); err != nil {
			return err
		}
	}
	return a.lifecycle.leave(ctx)
}

// leave leaves Raft, the WAN pool, the network areas and finally the LAN pool. It goes on after an error, and then closes Done.
func (a *Agent) leave(ctx context.Context) error {
	a.log.Info("leaving the cluster")
	var errs []error
	a.role.Leave(ctx)
	if a.wan != nil {
		errs = append(errs, a.wan.Leave(ctx))
	}
	errs = append(errs, a.areas.Leave(ctx))
	updateCtx, cancel := context.WithTimeout(ctx, lastUpdateTimeout)
	a.registry.Leave(updateCtx)
	cancel()
	errs = append(errs, a.lan.Leave(ctx), a.role.Drain(ctx))
	err := errors.Join(errs...)
	a.lifecycle.requestStop(err)
	return err
}

// lastUpdateTimeout limits the last catalog update before the agent leaves gossip. finishTimeout limits the wait for
// requests in progress.
const (
	lastUpdateTimeout = time.Second
	finishTimeout     = 5 * time.Second
)

// Shutdown stops the agent without leaving the cluster. It returns when everything has
// stopped. First it hands over the leadership and answers the requests that have arrived,
// both within a time limit. Then it stops the parts in the reverse order of Start.
func (a *Agent) Shutdown() {
	a.lifecycle.requestStop(nil)
	a.lifecycle.endReloads()
	a.registry.StopChecks()
	a.role.HandOver(context.Background())
	a.finishRequests()
	a.halt()
	a.log.Info("agent stopped")
	a.log.Close()
	datadir.RemovePidFile(a.cfg.Load().Node.PidFile)
}

// finishRequests stops accepting requests and waits until those that have arrived are answered.
func (a *Agent) finishRequests() {
	ctx, cancel := context.WithTimeout(context.Background(), finishTimeout)
	defer cancel()
	var parts sync.WaitGroup
	parts.Go(func() { a.listeners.Finish(ctx) })
	parts.Go(func() { a.role.Finish(ctx) })
	parts.Wait()
}

// halt stops all parts without waiting for requests, and releases the data directory. Start also calls it after an error, so
// some parts may be nil.
func (a *Agent) halt() {
	a.lifecycle.endReloads()
	a.announcer.Stop()
	a.lifecycle.cancel()
	a.listeners.Close()
	a.areas.Shutdown()
	for _, p := range []*gossip.Pool{a.wan, a.lan} {
		if p != nil {
			if err := p.Shutdown(); err != nil {
				a.log.Warn("gossip pool did not shut down cleanly", "error", err)
			}
		}
	}
	a.role.Stop()
	a.lifecycle.tasks.Wait()
	a.audit.Close()
	if a.views != nil {
		a.views.Close()
	}
	if a.conns != nil {
		a.streams.Reset()
		a.conns.Close()
	}
	a.dataDir.Close()
}

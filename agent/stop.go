package agent

import (
	"context"
	"errors"
	"sync"
	"time"

	"lictor/gossip"
)

// This file stops the agent in steps, so that the others can go on without it. First, a
// leader hands over the leadership. Then the agent accepts no new requests and answers
// those that have arrived. Then everything stops. An agent that leaves the cluster tells
// the other members before it stops.

// Done returns a channel that is closed when the agent wants to stop: after a leave, or
// because a part of it has failed. The owner must then call Shutdown.
func (a *Agent) Done() <-chan struct{} { return a.life.done }

// ExitError returns why Done was closed. It is nil after a successful leave.
func (a *Agent) ExitError() error {
	a.life.mu.Lock()
	defer a.life.mu.Unlock()
	return a.life.err
}

// stop closes the channel of Done, unless it is closed.
func (l *lifecycle) stop(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended {
		return
	}
	l.ended, l.err = true, err
	close(l.done)
}

// Leave leaves the cluster gracefully, so that the others see this node as left and not
// as failed. It blocks until they had time to notice, or until ctx ends. The leave
// continues even if ctx ends, and Done is closed afterwards. A second call waits for the
// first.
func (a *Agent) Leave(ctx context.Context) error { return a.life.leave(ctx) }

func (a *Agent) leave(ctx context.Context) error {
	a.log.Info("leaving the cluster")
	var errs []error
	if a.server != nil {
		a.handOver(ctx)
		// A leader that could not hand over removes itself from the cluster. If that
		// fails too, continue: the others elect a new leader.
		if err := a.server.raft.Leave(ctx); err != nil {
			a.log.Warn("could not leave the Raft configuration: the other servers will elect a new leader", "error", err)
		}
	}
	if a.wan != nil {
		errs = append(errs, a.wan.Leave(ctx))
	}
	errs = append(errs, a.areas.Leave(ctx))
	sent, cancel := context.WithTimeout(ctx, lastUpdateTimeout)
	a.registry.Leave(sent)
	cancel()
	errs = append(errs, a.lan.Leave(ctx))
	if a.server != nil {
		errs = append(errs, a.drain(ctx))
	}
	err := errors.Join(errs...)
	a.life.stop(err)
	return err
}

// drain waits for calls that are still on their way to this server, and for the others to
// remove it from the cluster. Both waits are limited.
func (a *Agent) drain(ctx context.Context) error {
	timer := time.NewTimer(a.cfg.Load().Join.LeaveDrainTime)
	defer timer.Stop()
	removal, cancel := context.WithTimeout(ctx, removalWait)
	defer cancel()
	if err := a.server.raft.AwaitRemoval(removal); err != nil && ctx.Err() == nil {
		a.log.Warn("the other servers have not removed this server from the Raft configuration in time", "error", err)
	}
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// onceError returns a function that runs fn once, in the background, and returns its
// result to every caller. A caller stops waiting when its ctx ends, but fn continues.
func onceError(fn func(context.Context) error) func(context.Context) error {
	var once sync.Once
	var err error
	done := make(chan struct{})
	return func(ctx context.Context) error {
		once.Do(func() {
			go func() {
				defer close(done)
				err = fn(context.WithoutCancel(ctx))
			}()
		})
		select {
		case <-done:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// The longest times to wait for an update of the catalog before the agent leaves gossip, for
// another server to become the leader, and for running requests to be answered.
const (
	lastUpdateTimeout = time.Second
	handOverTimeout   = 5 * time.Second
	finishTimeout     = 5 * time.Second
)

// Shutdown stops the agent without leaving the cluster. It returns when everything has
// stopped. First it hands over the leadership and answers the requests that have arrived,
// both within a time limit. Then it stops the parts in the reverse order of Start.
func (a *Agent) Shutdown() {
	a.life.stop(nil)
	a.life.endReloads()
	if a.server != nil {
		a.handOver(context.Background())
	}
	a.finish()
	a.halt()
	a.log.Info("agent stopped")
	a.log.Close()
	removePidFile(a.cfg.Load().Node.PidFile)
}

// handOver transfers the leadership to another server, if this one is the leader. Before that, it
// tells the leader what only this server knows.
func (a *Agent) handOver(ctx context.Context) {
	a.server.parts.Access.LastTokenUses(ctx)
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	if err := a.server.leader.HandOver(ctx); err != nil {
		a.log.Warn("could not transfer the leadership: the other servers will elect a new leader", "error", err)
	}
}

// finish stops accepting requests and waits until those that have arrived are answered.
func (a *Agent) finish() {
	ctx, cancel := context.WithTimeout(context.Background(), finishTimeout)
	defer cancel()
	var parts sync.WaitGroup
	for _, kind := range apiKinds {
		for _, ln := range a.listeners.ofKind(kind) {
			parts.Go(func() { ln.api.Finish(ctx) })
		}
	}
	for _, l := range a.dns.listeners {
		parts.Go(func() { l.Finish(ctx) })
	}
	if a.server != nil {
		parts.Go(func() { a.server.rpc.Finish(ctx) })
	}
	parts.Wait()
}

// endReloads waits for a running reload, because it may start parts of the agent, and
// prevents new ones.
func (l *lifecycle) endReloads() {
	l.reload.Lock()
	defer l.reload.Unlock()
	l.halted = true
}

func (a *Agent) halt() {
	a.life.endReloads()
	a.tagging.Lock() // an update of the gossip tags needs the pools, so it ends before they do
	a.life.cancel()
	a.tagging.Unlock()
	a.listeners.close()
	a.dns.close()
	a.areas.Shutdown()
	for _, p := range []*gossip.Pool{a.wan, a.lan} {
		if p != nil {
			if err := p.Shutdown(); err != nil {
				a.log.Warn("gossip pool did not shut down cleanly", "error", err)
			}
		}
	}
	if a.server != nil {
		a.server.stop()
	}
	a.life.tasks.Wait()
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

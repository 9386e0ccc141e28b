package evict

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/roster"
	"lictor/internal/text/plural"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file answers lictor evict. The command only writes a goal into Raft, and then watches: the leader does the work (see lead.go).
//
// The stolen machine may be the leader. So the server that gets the operator's request first makes sure that another server leads, and
// finally checks the revocation in its own state. The functions follow the request: to the leader, and back.

// evictMethod returns the method that evicts a machine. If the machine is the leader, another server becomes the leader first.
func (e *Evictor) evictMethod() call.Method {
	run := func(ctx context.Context, req *wire.EvictRequest, reply *wire.EvictReply) error {
		if err := certificates.CheckMemberName(req.Node); err != nil {
			return err
		}
		if wire.SameName(e.cfg.LAN.LocalMember().Name, req.Node) {
			return errEvictSelf
		}
		if err := e.ensureOtherLeader(ctx, req.Node, req.WriteRequest); err != nil {
			return err
		}
		if err := e.evictAtLeader(ctx, req, reply); err != nil {
			return err
		}
		return e.awaitRevocation(ctx, req.Node)
	}
	return call.WithCertificate(call.InDatacenter(e.calls, wire.MethodSecureEvict, call.Needs(mayEvict), run))
}

// mayEvict requires operator:write. It also requires keyring:write, because the cluster gets a new gossip key.
func mayEvict(a *call.Asker, _ *wire.EvictRequest) error {
	if err := a.Require(acl.Operator, "", acl.Write); err != nil {
		return err
	}
	return a.Require(acl.Keyring, "", acl.Write)
}

var errEvictSelf = errors.New("a server cannot evict itself: run the command on another server")

// ensureOtherLeader waits until a server other than node is the leader. If node leads, it is asked to transfer the leadership. If
// node has just died, the other servers need time to notice that and to elect a leader.
func (e *Evictor) ensureOtherLeader(ctx context.Context, node string, caller wire.WriteRequest) error {
	ctx, cancel := context.WithTimeout(ctx, handOverWait)
	defer cancel()
	var transferErr error
	for transferRequested := false; ; {
		leaderAddr, leaderID := e.cfg.Consensus.Leader()
		switch {
		case leaderAddr == "": // wait for the election
		case e.cfg.Consensus.IsLeader() || !e.mayBeLeader(node):
			return nil
		case !transferRequested:
			transferRequested = true
			e.log.Info("the leader is being evicted: transferring leadership", "node", node)
			transferCtx, stop := e.calls.WhileLeader(ctx, leaderID, leaderCheck) // the request must not reach the next leader
			transfer := &wire.TransferLeaderRequest{WriteRequest: caller}
			transferErr = e.calls.Call(transferCtx, wire.MethodOperatorTransferLeader, transfer, &wire.TransferLeaderResponse{})
			stop()
			if isLeaderRefusal(transferErr) {
				return fmt.Errorf("%s is the leader, and is not giving up leadership: "+
					"stop it, or block its port 8300, and run the command again: %w", node, transferErr)
			}
			continue
		}
		select {
		case <-ctx.Done():
			if leaderAddr == "" {
				return fmt.Errorf("no machine can be evicted without a leader: %w", wire.ErrNoLeader)
			}
			return fmt.Errorf("%s is the leader, and no other server has taken over within %s: "+
				"stop it, or block its port 8300, and run the command again: %w", node, handOverWait, errors.Join(transferErr, ctx.Err()))
		case <-time.After(leaderCheck):
		}
	}
}

// isLeaderRefusal reports whether err is a leader's answer to a call. Other errors mean that there is no leader, or that the
// leader is dead.
func isLeaderRefusal(err error) bool {
	if errors.Is(err, wire.ErrPermissionDenied) {
		return true
	}
	_, remote := errors.AsType[rpc.RemoteError](err)
	return remote && !errors.Is(err, wire.ErrNoLeader) && !errors.Is(err, wire.ErrNotReady)
}

// mayBeLeader reports whether a node may be the leader. A stolen node can lie in gossip about its RPC port and its ID. So it is
// enough that the node has the leader's IP address, unless gossip shows that another server is the leader.
func (e *Evictor) mayBeLeader(node string) bool {
	leaderAddr, leaderID := e.cfg.Consensus.Leader()
	m := members.Named(e.cfg.MembersNamed(node), node)
	if leaderAddr == "" || m == nil {
		return false
	}
	for _, s := range members.Servers(e.cfg.ServerMembers()) {
		if s.RPCAddr.String() == leaderAddr && s.ID == leaderID && s.Alive() {
			return wire.SameName(s.Name, node)
		}
	}
	return hasHost(m, leaderAddr)
}

// evictAttempts is how often an eviction is sent to the leader if connections end without an answer, or leaders step down.
const evictAttempts = 3

// evictAtLeader sends an eviction to the leader. There are two levels of retries:
//
//   - AtLeader looks for a leader, and follows a change of the leader. It retries only within the hold timeout, a few seconds.
//   - An eviction can take minutes, so it may be interrupted after that timeout. For example, dropping the old CA may close the
//     connection to the leader. evictAtLeader then calls AtLeader again. The new call finds the same goal.
func (e *Evictor) evictAtLeader(ctx context.Context, req *wire.EvictRequest, reply *wire.EvictReply) error {
	// Without a deadline, the call would end after rpc_client_timeout. The leader waits for the agents twice.
	ctx, cancel := context.WithTimeout(ctx, 2*e.renewalsWait()+otherStepsWait)
	defer cancel()
	c := call.LeaderCall{Method: wire.MethodSecureEvict, Args: req, Reply: reply}
	attempts := rpc.Attempts{Method: c.Method}
	for attempt := 1; ; attempt++ {
		ranHere := false // this server is the leader
		err := e.calls.AtLeader(ctx, c, func(ctx context.Context) error {
			ranHere = true
			return e.evictHere(ctx, req, reply)
		})
		if err == nil || !evictionWasInterrupted(err, ranHere) || ctx.Err() != nil || attempt == evictAttempts {
			return attempts.Result(err)
		}
		attempts.Failed(err)
	}
}

// evictionWasInterrupted reports whether an error from AtLeader means that another call can finish the eviction.
func evictionWasInterrupted(err error, ranHere bool) bool {
	_, isRemoteError := errors.AsType[rpc.RemoteError](err)
	switch {
	case errors.Is(err, wire.ErrOutcomeUnknown): // the leader has stepped down during the eviction
		return true
	case errors.Is(err, wire.ErrNoLeader): // AtLeader has already looked for a leader, and has given up
		return false
	case ranHere, isRemoteError: // the leader has answered that the eviction has failed
		return false
	default: // any other error counts as a lost connection
		return true
	}
}

// evictHere writes the goal on the leader, and waits until the eviction is finished or stuck.
func (e *Evictor) evictHere(ctx context.Context, req *wire.EvictRequest, reply *wire.EvictReply) error {
	if err := e.addEviction(ctx, req); err != nil {
		return err
	}
	request := e.loop.restart()
	for hasWatched := false; ; hasWatched = true {
		ws, s := state.NewWatchSet(), e.cfg.State()
		open := s.Evictions(ws)
		i := slices.IndexFunc(open, func(goal wire.Eviction) bool { return roster.HasName(goal.Names, req.Node) })
		switch finished := s.FinishedEviction(req.Node); {
		case i < 0 && finished != nil:
			return e.reportFinished(ctx, finished, hasWatched, reply)
		case !e.cfg.Consensus.IsLeader():
			return wire.ErrNoLeader // makes AtLeader send the request to the next leader
		case ctx.Err() != nil:
			return ctx.Err()
		case i < 0: // another command has given it up
			return e.evictHere(ctx, req, reply)
		}
		for _, goal := range open[i:] {
			if obstacle := e.loop.obstacleSince(request, goal); obstacle != nil && roster.HasName(goal.Names, req.Node) {
				return e.reportStuck(ctx, goal, obstacle, reply)
			}
		}
		ws.WatchFor(ctx, obstacleCheck)
	}
}

// addEviction writes the goal for a request, unless the cluster has reached it already.
func (e *Evictor) addEviction(ctx context.Context, req *wire.EvictRequest) error {
	isBeingEvicted := roster.HasName(e.cfg.State().EvictedNames(), req.Node)
	if _, err := e.cfg.Certificates.LastUsableTime(); err != nil && !isBeingEvicted { // there are no certificates
		if !e.cfg.RefusesPlaintext() {
			return errAcceptsAnybody
		}
		return err
	}
	if !e.cfg.MayWriteNotes() {
		return certificates.ErrNoRoster
	}
	return e.changeEvictions(ctx, func(open []wire.Eviction) ([]wire.Eviction, error) {
		goal, err := e.describeMachine(ctx, req.Node)
		if err != nil {
			return nil, err
		}
		isOpen := roster.HasName(roster.EvictedNames(open), req.Node)
		if isRepeated := !isOpen && len(goal.Keys) == 0 && !goal.HadCAKey && e.wasEvictedSinceJoin(req.Node); isRepeated {
			return append(open, e.whatToRepeat(req)...), nil
		}
		if e.isOnlyServer(ctx, &goal) {
			return nil, errEvictSelf
		}
		if running := e.runningMembers(goal.Keys); len(running) > 1 && !req.Force && !isOpen {
			return nil, fmt.Errorf("the certificates of several running members have this name, and all would be evicted: %s. "+
				"Run this command with -force, and give the others join tokens", plural.ShortList(running))
		}
		goal.Force = req.Force
		goal.HadCAKey = goal.HadCAKey && e.cfg.HasCA // otherwise the cluster has no CA to replace
		goal.Result.JoinTokens = e.tokensOn(&goal)
		if !goal.Result.Server {
			goal.ACLCutoff = e.cfg.Access.Cutoff(e.cfg.AppliedIndex())
		}
		if e.cfg.Access.HasAllTokens() { // otherwise the last step asks the primary datacenter, for which the revocation must not wait
			if _, err := e.readServiceTokens(ctx, &goal); err != nil {
				return nil, err
			}
		}
		// If one of two servers is evicted and does not answer, nothing can be committed before it is out of Raft. The leader's loop tries
		// again after an error, and reports it.
		if mustWait := e.cfg.AutoEncrypt && goal.Result.Server; !isOpen && !mustWait { // see checkAutoEncrypt
			_ = e.removeServer(ctx, &goal)
		}
		return roster.Add(open, goal), nil
	})
}

// runningMembers returns the names of the live members that have one of these keys.
func (e *Evictor) runningMembers(keys []string) (names []string) {
	for _, key := range keys {
		row := e.cfg.State().RosterRow(key)
		if row != nil && !roster.HasName(names, row.Node) && len(members.Live(e.cfg.MembersNamed(row.Node))) > 0 {
			names = append(names, row.Node)
		}
	}
	return names
}

// isOnlyServer reports whether a machine is this server, by a former name, and no other server could take its place.
func (e *Evictor) isOnlyServer(ctx context.Context, machine *wire.Eviction) bool {
	servers, _ := e.cfg.RaftServers(ctx)
	chain := e.cfg.TLS.Chain()
	return len(servers) == 1 && chain != nil && slices.Contains(machine.Keys, tlsutil.KeyIDOf(chain[0]))
}

// whatToRepeat returns the finished eviction of a machine that has got no key since, if a part of it must be done again.
func (e *Evictor) whatToRepeat(req *wire.EvictRequest) []wire.Eviction {
	goal := e.cfg.State().FinishedEviction(req.Node)
	goal.Node, goal.Names, goal.Force = req.Node, []string{req.Node}, req.Force // other machines may have its other names by now
	isAliveWithoutRow := len(goal.Keys) == 0 && len(members.Live(e.cfg.MembersNamed(req.Node))) > 0
	switch {
	case e.cfg.Certificates.AcceptsHandMade(), isAliveWithoutRow: // it may have another certificate, and the gossip key
		goal.Revoked, goal.NewKey, goal.KeyChanged = false, "", false
	case len(goal.Result.OldCAs) == 0:
		return nil
	}
	return []wire.Eviction{*goal} // the last step looks again who accepts the stolen CA
}

// tokensOn returns the IDs of the join tokens that a machine is likely to have, and that could admit it again. A token for many agents is
// often kept on all machines, and a server can make any token.
func (e *Evictor) tokensOn(machine *wire.Eviction) (ids []string) {
	for _, t := range e.cfg.Certificates.OpenTokens() {
		isForMany := t.Uses > 1 && t.Node == "" && machine.Result.Known // a mistyped name must not cost that token
		isLikely := machine.HadCAKey || isForMany || roster.HasName(machine.Names, t.Node)
		if isLikely && len(t.UsedBy) < t.Uses {
			ids = append(ids, t.ID)
		}
	}
	return ids
}

// reportFinished answers for a finished eviction. isFresh means that it has finished a moment ago.
func (e *Evictor) reportFinished(ctx context.Context, goal *wire.Eviction, isFresh bool, reply *wire.EvictReply) (err error) {
	if !isFresh {
		if goal, err = e.recheck(ctx, goal); err != nil {
			return err
		}
	}
	*reply = e.resultOf(goal)
	e.dropSettled(reply, *goal)
	reply.KnowsAll = reply.OldTokenCount > 0
	reply.Removed = e.awaitForgotten(ctx, goal.Names)
	return nil
}

// reportStuck answers for an eviction that cannot go on now. If the cluster's settings let anybody in, it gives up an eviction that is forced,
// or whose name is probably mistyped. The errors do not wrap obstacle: its kind could make callers retry, or believe that nothing was done.
func (e *Evictor) reportStuck(ctx context.Context, goal wire.Eviction, obstacle error, reply *wire.EvictReply) error {
	if pending, waitsForAgents := errors.AsType[*pendingError](obstacle); waitsForAgents {
		*reply = e.resultOf(&goal)
		reply.KnowsAll = reply.Server && e.cfg.Access.Enabled()
		reply.Removed = !slices.ContainsFunc(goal.Names, e.listsNode)
		reply.Keys, reply.OldCAs = cmp.Or(pending.keys, reply.Keys), pending.oldCAs
		return nil
	}
	next := "The leader will continue automatically when it can: see lictor health"
	switch letsAnybodyIn := errors.Is(obstacle, errAcceptsAnybody) || errors.Is(obstacle, errCertifiesMachine); {
	case !letsAnybodyIn:
	case goal.Result.Known && !goal.Force:
		next += ". To abandon the eviction instead, run this command with -force"
	default:
		if err := e.GiveUp(ctx, func(other wire.Eviction) bool { return other.Node == goal.Node }); err != nil {
			return err
		}
		next = "Then run this command again: the leader has abandoned this eviction"
	}
	if goal.Revoked && goal.Result.Server && e.cfg.Certificates.AcceptsHandMade() {
		next += ". Block port 8300 of the machine in a firewall, because a manually created certificate without its name still works"
	}
	return fmt.Errorf("%s: %v. %s", whatRemains(&goal), obstacle, next)
}

// awaitRevocation waits until the revocation of a node is in this server's state. If the stolen machine is still the leader,
// its reply to the eviction may be a lie.
func (e *Evictor) awaitRevocation(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, revocationWait)
	defer cancel()
	revoked := func(s *state.Store, ws state.WatchSet) bool {
		s.Revocations(ws) // only to watch the revocations
		return s.Revocation(node) != nil
	}
	if !state.Await(ctx, e.cfg.State, revoked) {
		return fmt.Errorf("the leader says that %s is evicted, but this server has no record of that: "+
			"stop that machine, and run the command again", node)
	}
	return nil
}

// Times of evict.
const (
	handOverWait      = 30 * time.Second       // for another leader; if the old one is dead, an election takes up to 15 s
	revocationWait    = 30 * time.Second       // for Raft to replicate the revocation to this server
	leaderCheck       = 20 * time.Millisecond  // between two checks of which server leads
	obstacleCheck     = 100 * time.Millisecond // between two checks of whether an eviction is stuck
	drainWait         = 500 * time.Millisecond // for clients to choose another server, and for their last calls
	oldCAWait         = 90 * time.Second       // for all agents to get a certificate from the new CA
	oldCAWaitPerAgent = 60 * time.Millisecond  // added for each agent, because agents postpone their renewals while the servers are busy
	otherStepsWait    = 3 * time.Minute        // for all that an eviction does besides waiting for renewals
)

// renewalsWait returns how long an eviction waits until all agents have renewed their certificates.
func (e *Evictor) renewalsWait() time.Duration {
	return oldCAWait + e.cfg.Plan.PerAgent(oldCAWaitPerAgent)
}

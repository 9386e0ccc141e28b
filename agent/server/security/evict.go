package security

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/security/certificates"
	"lictor/agent/server/state"
	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file evicts a stolen machine (lictor evict): it revokes the machine's certificates, replaces the CA if the machine was a server,
// and changes the gossip key. forget.go then removes the machine from the member list and the catalog.
//
// The stolen machine may be the leader. So the server that gets the operator's request first makes sure that another server leads, then
// lets that leader run evict, and finally checks the revocation in its own state.

// evictMethod returns the method that evicts a machine. If the machine is the leader, another server becomes the leader first.
func (e *Enforcer) evictMethod() call.Method {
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

// evictAttempts is how often an eviction is sent to the leader if connections end without an answer, or leaders step down.
const evictAttempts = 3

// evictAtLeader sends an eviction to the leader. There are two levels of retries:
//
//   - AtLeader looks for a leader, and follows a change of the leader. It retries only within the hold timeout, a few seconds.
//   - An eviction can take minutes, so it may be interrupted after that timeout. For example, dropping the old CA may close the
//     connection to the leader. evictAtLeader then calls AtLeader again. If the eviction is still running, the new call waits for it.
func (e *Enforcer) evictAtLeader(ctx context.Context, req *wire.EvictRequest, reply *wire.EvictReply) error {
	// Without a deadline, the call would end after rpc_client_timeout. replaceCA waits for the agents twice.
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

// evictHere runs an eviction on the leader. The eviction continues if the caller disconnects.
func (e *Enforcer) evictHere(ctx context.Context, req *wire.EvictRequest, reply *wire.EvictReply) error {
	const needsFreshRun = false // if this node is being evicted already, wait for that result
	result, err := e.evictions.Do(ctx, wire.Fold(req.Node), needsFreshRun, func() (*wire.EvictReply, error) {
		leaderCtx, cancel, err := e.term.whileLeading(ctx)
		if err != nil {
			return nil, err
		}
		defer cancel()
		result, err := e.evict(leaderCtx, req)
		unfinished := err != nil || result.Keys.Phase != wire.KeysSettled
		lostLeadership := leaderCtx.Err() != nil || !e.cfg.Consensus.IsLeader()
		if unfinished && lostLeadership && ctx.Err() == nil {
			// This error goes to AtLeader, not straight to evictAtLeader. It makes AtLeader send the eviction to the next leader.
			return nil, wire.ErrNoLeader
		}
		return result, err
	})
	if err == nil {
		*reply = *result
	}
	return err
}

// mayEvict requires operator:write. It also requires keyring:write, because the cluster gets a new gossip key.
func mayEvict(a *call.Asker, _ *wire.EvictRequest) error {
	if err := a.Require(acl.Operator, "", acl.Write); err != nil {
		return err
	}
	return a.Require(acl.Keyring, "", acl.Write)
}

// awaitRevocation waits until the revocation of a node is in this server's state. If the stolen machine is still the leader,
// its reply to the eviction may be a lie.
func (e *Enforcer) awaitRevocation(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, revocationWait)
	defer cancel()
	revoked := func(s *state.Store, ws state.WatchSet) bool {
		s.Revocations(ws) // only to watch the revocations
		return s.Revocation(node) != nil
	}
	if !state.Await(ctx, e.cfg.State, revoked) {
		return fmt.Errorf("the leader says that %s is shut out, but this server has not heard of that: "+
			"stop that machine, and run the command again", node)
	}
	return nil
}

var errEvictSelf = errors.New("a server cannot shut itself out: run the command on another server")

// ensureOtherLeader waits until a server other than node is the leader. If node leads, it is asked to transfer the leadership. If
// node has just died, the other servers need time to notice that and to elect a leader.
func (e *Enforcer) ensureOtherLeader(ctx context.Context, node string, caller wire.WriteRequest) error {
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
			e.log.Info("the leader is to be shut out, so another server becomes the leader", "node", node)
			transferCtx, stop := e.calls.WhileLeader(ctx, leaderID, leaderCheck) // the request must not reach the next leader
			transfer := &wire.TransferLeaderRequest{WriteRequest: caller}
			transferErr = e.calls.Call(transferCtx, wire.MethodOperatorTransferLeader, transfer, &wire.TransferLeaderResponse{})
			stop()
			if isLeaderRefusal(transferErr) {
				return fmt.Errorf("%s is the leader, and does not hand that over: "+
					"stop it, or block its port 8300, and run the command again: %w", node, transferErr)
			}
			continue
		}
		select {
		case <-ctx.Done():
			if leaderAddr == "" {
				return fmt.Errorf("nobody can be shut out without a leader: %w", wire.ErrNoLeader)
			}
			return fmt.Errorf("%s is the leader, and no other server has taken its place in %s: "+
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
func (e *Enforcer) mayBeLeader(node string) bool {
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

// Times of evict.
const (
	handOverWait      = 30 * time.Second       // for another leader; if the old one is dead, an election takes up to 15 s
	revocationWait    = 30 * time.Second       // for Raft to replicate the revocation to this server
	leaderCheck       = 20 * time.Millisecond  // between two checks of which server leads
	drainWait         = 500 * time.Millisecond // for clients to choose another server, and for their last calls
	oldCAWait         = 90 * time.Second       // for all agents to get a certificate from the new CA
	oldCAWaitPerAgent = 60 * time.Millisecond  // added for each agent, because agents postpone their renewals while the servers are busy
	otherStepsWait    = 3 * time.Minute        // for all that an eviction does besides waiting for renewals
)

// renewalsWait returns how long an eviction waits until all agents have renewed their certificates.
func (e *Enforcer) renewalsWait() time.Duration {
	return oldCAWait + e.Plan.PerAgent(oldCAWaitPerAgent)
}

// evict shuts out a machine that was stolen or broken into. It assumes that an attacker has all files of the machine, and runs
// the machine on the network. The order of the steps matters: the attacker must not be able to exchange an old secret for a new
// secret. So evict first revokes the machine's certificates and deletes its tokens. If the machine was a server, it then replaces the
// CA. It changes the gossip key last, because the agents fetch the new key with their certificates.
func (e *Enforcer) evict(ctx context.Context, req *wire.EvictRequest) (*wire.EvictReply, error) {
	reply := &wire.EvictReply{Keys: &wire.RotateKeysReply{}}
	reply.Server = e.wasServer(ctx, req.Node)
	const coalesce = false
	// The event makes client agents avoid the node, and ask another server for the revocations. Without it, they learn of the eviction later.
	if err := e.cfg.LAN.UserEvent(wire.EvictedEvent, []byte(req.Node), coalesce); err != nil {
		e.log.Warn("could not tell the members who is shut out", "error", err)
	}
	if reply.Server { // let the calls finish that the evicted server is forwarding
		if !sleep.For(ctx, drainWait) {
			return nil, ctx.Err()
		}
	}
	var revoked wire.RevokeReply
	if err := e.revoke(ctx, &wire.RevokeRequest{Node: req.Node}, &revoked); err != nil {
		return nil, err
	}
	reply.Known = revoked.Known
	var err error
	reply.Tokens, reply.TokensLeft, err = e.cfg.Access.DeleteNodeTokens(ctx, req.Node)
	if err != nil {
		return nil, fmt.Errorf("the certificates of %s are revoked, but its tokens were not deleted: %w", req.Node, err)
	}
	reply.KnowsAll = reply.Server && e.cfg.Access.Enabled() // a server has the secrets of all ACL tokens
	if why := e.evictionObstacle(ctx, req); why != "" {
		return nil, fmt.Errorf("the certificates of %s are revoked, but the machine is not shut out: %s", req.Node, why)
	}
	if reply.Server { // it has the private key of the CA
		if err := e.replaceCA(ctx, req.Node, req.Force, reply); err != nil {
			return nil, fmt.Errorf("the certificates of %s are revoked, "+
				"but the cluster still has the CA whose key the machine knows: %w", req.Node, err)
		}
	}
	// ByHand warns the operator that the machine may also have a hand-made certificate.
	reply.ByHand = !reply.Server && e.Certificates.AcceptsHandMade()
	if err := e.Keys.Replace(ctx, []string{req.Node}, req.Force, reply.Keys); err != nil {
		return nil, fmt.Errorf("the certificates of %s are revoked, but the gossip key was not changed: %w", req.Node, err)
	}
	// Tell the other datacenters that the machine has left. Meanwhile, wait until forget.go has removed it from this datacenter.
	var announcing sync.WaitGroup
	defer announcing.Wait()
	announcing.Go(func() { e.announceLeave(req.Node) })
	reply.Removed = e.awaitForgotten(ctx, req.Node)
	e.log.Info("shut out a machine", "node", req.Node, "server", reply.Server)
	return reply, nil
}

// evictionObstacle says why a machine could still use the cluster after its certificates are revoked, or why other agents could not
// get the new gossip key. It returns "" if the eviction can continue.
func (e *Enforcer) evictionObstacle(ctx context.Context, req *wire.EvictRequest) string {
	switch {
	case !e.refusesPlaintext():
		return "the servers accept callers without a certificate, or gossip without a key. Run lictor secure first"
	case e.cfg.AutoEncrypt:
		return "everybody who reaches a server gets the certificate of a client. " +
			"Set auto_encrypt.allow_tls = false on all servers, restart one after the other, and run the command again"
	case req.Force:
		return ""
	}
	if why := e.Keys.TLSRotationObstacle(ctx, req.Node); why != "" {
		return why + ", so it would not get the new gossip key. Run lictor secure first. " +
			"If you do not know that agent, or can do without it, run this command with -force"
	}
	return ""
}

// replaceCA replaces the CA whose private key the evicted server, node, has. It works in this order:
//
//   - It activates a new CA, and waits until the live agents have certificates from that CA, for renewalsWait at most.
//   - It announces the new CA to the other datacenters.
//   - It drops the old CAs, and waits until the agents have stopped trusting the stolen CA. reply.OldCAs names the agents and
//     datacenters that may still trust it, or that do not know the new CA.
//   - It revokes all join tokens.
//
// Without force, replaceCA fails before the drop if a live agent is not ready, or if this datacenter follows an encryption plan
// (lictor secure) and another datacenter does not know the new CA.
func (e *Enforcer) replaceCA(ctx context.Context, node string, force bool, reply *wire.EvictReply) error {
	stolenCA, err := e.Certificates.Signer()
	if err != nil {
		return err
	}
	// Until the old CA is dropped, the attacker can forge the certificate of any agent, and could renew it to get a certificate from
	// the new CA. So between Begin and End, only the agents that are alive now can renew, each from its current address.
	e.Certificates.Guard.Begin(members.Live(e.cfg.Members()), node)
	defer e.Certificates.Guard.End()
	// The number of CAs is limited, and each failed eviction may have added one. At the limit, drop an old CA first.
	if err := e.makeRoomForCA(ctx); err != nil {
		return err
	}
	if err := e.rotateCA(ctx); err != nil {
		return err
	}
	newCA, err := e.Certificates.Signer()
	if err != nil {
		return err
	}
	timeout := e.renewalsWait()
	renewalsCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	newFingerprint, err := tlsutil.CAFingerprint([]byte(newCA.RootCert))
	if err != nil {
		return err
	}
	isNotEvicted := func(r *wire.EncryptionRow) bool { return !wire.SameName(r.Node, node) }
	liveNotReady, downNotReady, err := e.awaitAgents(renewalsCtx, isNotEvicted, func(r *wire.EncryptionRow) string { return r.NeedsOtherCA(newFingerprint) })
	switch {
	case err != nil:
		return err
	case len(liveNotReady) > 0 && !force:
		// The old CA must stay for these agents. So the eviction has failed: the attacker can still forge a certificate with the old
		// CA, and exchange it for a new one.
		return fmt.Errorf("these agents are not ready for the new CA after %s: %s. "+
			"If a certificate was made by hand, let that agent join with a join token, and run this command again. "+
			"If you can do without these agents, run it with -force", timeout.Round(time.Second), listOf(liveNotReady))
	}
	reply.Rejoin = append(liveNotReady, downNotReady...) // these agents need a join token once the old CA is dropped
	refusers, err := e.announceCAs(ctx, newCA)
	switch {
	case force: // the announcement was attempted, but its result does not stop the eviction
	case err != nil:
		return err
	case len(refusers) > 0 && e.hasPlan():
		// With a plan, the other datacenters learn the new CA by themselves, so the operator can try again. Without a plan, only their
		// operators can add the CA. The eviction does not wait for that, and lists those datacenters in the reply.
		return fmt.Errorf("other datacenters do not know the new CA, and would refuse the servers of this one: %s. "+
			"If you can do without them, run the command with -force", strings.Join(refusers, ", "))
	}
	// Empty the list of clients "left behind": client agents that were down during lictor secure. When such a client is back, it gets
	// a certificate by proving that it has the key in the list (see leftbehind.go). The stolen server may have listed a key of the
	// attacker, who would then get a certificate from the new CA.
	allClients := func(state.LeftClient) bool { return true }
	if err := e.Plan.DropLeftBehind(ctx, allClients); err != nil {
		return err
	}
	if err := e.keepOnlyCA(ctx, newCA); err != nil {
		return err
	}
	stolenFingerprint, err := tlsutil.CAFingerprint([]byte(stolenCA.RootCert))
	if err != nil {
		return err
	}
	distrustCtx, cancel := context.WithTimeout(ctx, timeout) // with force, the first wait may have taken all its time
	defer cancel()
	reply.OldCAs, _, err = e.awaitAgents(distrustCtx, isNotEvicted, func(r *wire.EncryptionRow) string {
		if !isKnownToDistrust(r, stolenFingerprint) {
			return "it still accepts the old CA"
		}
		return ""
	})
	reply.OldCAs = append(reply.OldCAs, refusers...)
	// The attacker could pose as a server for as long as the stolen CA was trusted, so also after the list was emptied above. Remove
	// what could still give the attacker a certificate: all join tokens, and any new entry in the list of clients left behind.
	return errors.Join(err, e.Certificates.RevokeTokens(ctx), e.Plan.DropLeftBehind(ctx, allClients))
}

package security

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/security/certificates"
	"lictor/agent/server/state"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// evictMethod returns the method that shuts out a machine. If that is the leader, it makes another server
// the leader first.
func (e *Enforcer) evictMethod() call.Method {
	name := wire.MethodSecureEvict
	run := func(ctx context.Context, req *wire.EvictRequest, reply *wire.EvictReply) error {
		if err := certificates.CheckMemberName(req.Node); err != nil {
			return err
		}
		if wire.SameName(e.cfg.LAN.LocalMember().Name, req.Node) {
			return errEvictSelf
		}
		if err := e.leadWithout(ctx, req.Node, req.WriteRequest); err != nil {
			return err
		}
		err := e.calls.AtLeader(ctx, call.LeaderCall{Method: name, Args: req, Reply: reply}, func(ctx context.Context) error {
			// The connection of the caller may end with the old CA. Then it asks again.
			done, err := e.evictions.Do(ctx, wire.Fold(req.Node), false, func() (*wire.EvictReply, error) {
				lead, cancel, err := e.term.whileLeading(ctx)
				if err != nil {
					return nil, err
				}
				defer cancel()
				done, err := e.evict(lead, req)
				if err != nil && ctx.Err() == nil && (lead.Err() != nil || !e.cfg.Consensus.IsLeader()) {
					return nil, wire.ErrNoLeader // AtLeader begins again at the next leader
				}
				return done, err
			})
			if err == nil {
				*reply = *done
			}
			return err
		})
		if err != nil {
			return err
		}
		return e.awaitRevocation(ctx, req.Node)
	}
	return call.WithCertificate(call.ToLeader(e.calls, name, call.Needs(mayEvict), run))
}

// mayEvict also asks for keyring:write, because the cluster gets a new gossip key.
func mayEvict(a *call.Asker, _ *wire.EvictRequest) error {
	if err := a.Require(acl.Operator, "", acl.Write); err != nil {
		return err
	}
	return a.Require(acl.Keyring, "", acl.Write)
}

// awaitRevocation waits until this server knows that the certificates of a node are revoked. If the machine that
// is to be shut out is the leader after all, it may only say so.
func (e *Enforcer) awaitRevocation(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, handOverWait)
	defer cancel()
	revoked := func(s *state.Store, ws state.WatchSet) bool {
		s.Revocations(ws)
		return s.Revocation(node) != nil
	}
	if !state.Await(ctx, e.cfg.State, revoked) {
		return fmt.Errorf("the leader says that %s is shut out, but this server has not heard of that: stop that machine, and run the command again", node)
	}
	return nil
}

var errEvictSelf = errors.New("a server cannot shut itself out: run the command on another server")

// leadWithout waits until another server than node is the leader. If node leads, it must hand that over. If it has
// just died, the others need some time to notice that, and to elect a leader.
func (e *Enforcer) leadWithout(ctx context.Context, node string, caller wire.WriteRequest) error {
	ctx, cancel := context.WithTimeout(ctx, handOverWait)
	defer cancel()
	var failed error // why node has not handed it over
	for asked := false; ; {
		addr, id := e.cfg.Consensus.Leader()
		switch {
		case addr == "": // an election
		case e.cfg.Consensus.IsLeader() || !e.maybeLeads(node):
			return nil
		case !asked:
			asked = true
			e.log.Info("the leader is to be shut out, so another server becomes the leader", "node", node)
			call, stop := e.calls.WhileLeader(ctx, id, leaderCheck) // the next leader must not hand over
			failed = e.calls.Call(call, wire.MethodOperatorTransferLeader, &wire.TransferLeaderRequest{WriteRequest: caller}, &wire.TransferLeaderResponse{})
			stop()
			if refuses(failed) {
				return fmt.Errorf("%s is the leader, and does not hand that over: stop it, or block its port 8300, and run the command again: %w", node, failed)
			}
			continue
		}
		select {
		case <-ctx.Done():
			if addr == "" {
				return fmt.Errorf("nobody can be shut out without a leader: %w", wire.ErrNoLeader)
			}
			return fmt.Errorf("%s is the leader, and no other server has taken its place in %s: stop it, or block its port 8300, and run the command again: %w",
				node, handOverWait, errors.Join(failed, ctx.Err()))
		case <-time.After(leaderCheck):
		}
	}
}

// refuses reports whether an error of a call is the answer of a leader. Otherwise there is no leader, or it is dead.
func refuses(err error) bool {
	_, remote := errors.AsType[rpc.RemoteError](err)
	return errors.Is(err, wire.ErrPermissionDenied) || remote && !errors.Is(err, wire.ErrNoLeader) && !errors.Is(err, wire.ErrNotReady)
}

// maybeLeads reports whether a node is the leader. It says in gossip where its RPC port is and which ID it has,
// and it may lie. So its address alone is enough, unless that also belongs to another server, which leads.
func (e *Enforcer) maybeLeads(node string) bool {
	addr, id := e.cfg.Consensus.Leader()
	m := members.Named(e.cfg.Members(), node)
	if addr == "" || m == nil {
		return false
	}
	for _, s := range members.Servers(e.cfg.Members()) {
		if s.RPCAddr.String() == addr && s.ID == id && s.Alive() {
			return wire.SameName(s.Name, node)
		}
	}
	return isAt(m, addr)
}

// Times of evict.
const (
	handOverWait = 30 * time.Second // for another leader; if the old one is dead, an election takes up to 15 s
	leaderCheck  = 20 * time.Millisecond
	lastCalls    = 500 * time.Millisecond // for clients to choose another server, and for their last calls
	oldCAWait    = 90 * time.Second       // for all agents to get a certificate from the new CA
	oldCARetry   = 250 * time.Millisecond
)

// evict shuts out a machine that was stolen or broken into. It assumes that somebody has all files of
// the machine, and the machine itself on the network. The order matters: the machine must not be able
// to use what it still has to get what is new.
func (e *Enforcer) evict(ctx context.Context, req *wire.EvictRequest) (*wire.EvictReply, error) {
	reply := &wire.EvictReply{Keys: &wire.RotateKeysReply{}}
	reply.Known, reply.Server = members.Named(e.cfg.Members(), req.Node) != nil, e.wasServer(ctx, req.Node)
	if err := e.cfg.LAN.UserEvent(wire.EvictedEvent, []byte(req.Node), false); err != nil { // other agents hear of it later
		e.log.Warn("could not tell the members who is shut out", "error", err)
	}
	if reply.Server { // calls that it has begun to forward would fail
		if !call.Sleep(ctx, lastCalls) {
			return nil, ctx.Err()
		}
	}
	var revoked wire.RevokeReply
	if err := e.revoke(ctx, &wire.RevokeRequest{Node: req.Node}, &revoked); err != nil {
		return nil, err
	}
	reply.Known = reply.Known || revoked.Known
	var err error
	if reply.Tokens, reply.TokensLeft, err = e.cfg.Access.EndTokens(ctx, req.Node); err != nil {
		return nil, fmt.Errorf("the certificates of %s are revoked, but its tokens were not deleted: %w", req.Node, err)
	}
	reply.KnowsAll = reply.Server && e.cfg.Access.Enabled()
	if why := e.cannotEvict(req); why != "" {
		return nil, fmt.Errorf("the certificates of %s are revoked, but the machine is not shut out: %s", req.Node, why)
	}
	if reply.Server { // it has the private key of the CA
		if err := e.replaceCA(ctx, req.Node, req.Force, reply); err != nil {
			return nil, fmt.Errorf("the certificates of %s are revoked, but the cluster still has the CA whose key the machine knows: %w", req.Node, err)
		}
	}
	reply.ByHand = !reply.Server && e.Certificates.AcceptsHandMade()
	if err := e.Keys.Replace(ctx, []string{req.Node}, req.Force, reply.Keys); err != nil {
		return nil, fmt.Errorf("the certificates of %s are revoked, but the gossip key was not changed: %w", req.Node, err)
	}
	var told sync.WaitGroup
	defer told.Wait()
	told.Go(func() { e.announceLeave(req.Node) })
	reply.Removed = e.awaitForgotten(ctx, req.Node)
	e.log.Info("shut out a machine", "node", req.Node, "server", reply.Server)
	return reply, nil
}

// cannotEvict says why a machine could still use the cluster after its certificates were revoked, or why
// others could not follow. It returns "" if neither is so.
func (e *Enforcer) cannotEvict(req *wire.EvictRequest) string {
	switch {
	case !e.refusesPlaintext():
		return "the servers accept callers without a certificate, or gossip without a key. Run lictor secure first"
	case e.cfg.AutoEncrypt:
		return "everybody who reaches a server gets the certificate of a client. Set auto_encrypt.allow_tls = false on all servers, restart one after the other, and run the command again"
	case req.Force:
		return ""
	}
	if why := e.Keys.NeedGossip(req.Node); why != "" {
		return why + ", so it would not get the new gossip key. Run lictor secure first. If you do not know that agent, or can do without it, run this command with -force"
	}
	return ""
}

// replaceCA gives the cluster a new CA, and drops the old one when no live agent needs it. If some still do
// after a while, it drops the CA only with force. Otherwise it returns an error.
func (e *Enforcer) replaceCA(ctx context.Context, node string, force bool, reply *wire.EvictReply) error {
	old, err := e.Certificates.Signer()
	if err != nil {
		return err
	}
	e.Certificates.Guard.Begin(members.Live(e.cfg.Members()), node)
	defer e.Certificates.Guard.End()
	if err := e.rotateCA(ctx); err != nil {
		return err
	}
	active, err := e.Certificates.Signer()
	if err != nil {
		return err
	}
	wait, cancel := context.WithTimeout(ctx, oldCAWait)
	defer cancel()
	ca, err := tlsutil.CAFingerprint([]byte(active.RootCert))
	if err != nil {
		return err
	}
	live, off, err := e.awaitAgents(wait, node, func(r *wire.EncryptionRow) string { return r.NeedsOtherCA(ca) })
	switch {
	case err != nil:
		return err
	case len(live) > 0 && !force: // with the old CA, somebody could get a certificate from the new one
		return fmt.Errorf("these agents are not ready for the new CA after %s: %s. If a certificate was made by hand, let that agent join with a join token, and run this command again. If you can do without these agents, run it with -force",
			oldCAWait, strings.Join(live, ", "))
	}
	reply.Rejoin = append(live, off...)
	refusing, err := e.refusedRemotely(ctx, active)
	switch {
	case force:
	case err != nil:
		return err
	case len(refusing) > 0 && e.planned(): // otherwise only their operators can change that, and the old CA must go now
		return fmt.Errorf("other datacenters do not know the new CA, and would refuse the servers of this one: %s. If you can do without them, run the command with -force", strings.Join(refusing, ", "))
	}
	if err := e.keepOnly(ctx, active); err != nil {
		return err
	}
	if ca, err = tlsutil.CAFingerprint([]byte(old.RootCert)); err != nil {
		return err
	}
	last, cancel := context.WithTimeout(ctx, oldCAWait) // with force, the first wait may have taken all its time
	defer cancel()
	reply.OldCAs, _, err = e.awaitAgents(last, node, func(r *wire.EncryptionRow) string {
		if trusts := r.TrustsCA(ca); trusts == nil || *trusts {
			return "it still accepts the old CA"
		}
		return ""
	})
	reply.OldCAs = append(reply.OldCAs, refusing...)
	return errors.Join(err, e.Certificates.RevokeTokens(ctx))
}

// Times for removing a machine from the member list.
const (
	forgetWait  = 20 * time.Second // for which evict waits until the machine is gone
	forgetEvery = time.Second
	forgetFor   = time.Hour // after a revocation; a machine that fails later is only switched off
)

// awaitForgotten waits until the leader has removed a node from the member list and from the catalog. It reports
// whether the node is gone.
func (e *Enforcer) awaitForgotten(ctx context.Context, node string) bool {
	ctx, cancel := context.WithTimeout(ctx, forgetWait)
	defer cancel()
	for {
		_, n := e.cfg.State().Node(nil, node)
		if n == nil && members.Named(e.cfg.Members(), node) == nil {
			return true
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(forgetEvery / 4):
		}
	}
}

// announceLeave tells the servers of all datacenters that a server leaves. Gossip between datacenters is slow, and
// they would take it for a live member for half a minute. The machine cannot contradict without the new gossip key.
func (e *Enforcer) announceLeave(node string) {
	for _, p := range e.cfg.Remote() {
		m := members.Named(p.Members(), node+"."+e.cfg.Datacenter)
		if m == nil || m.Status != serf.StatusAlive {
			continue
		}
		if err := p.ForceLeave(m.Name, false); err != nil {
			e.log.Debug("could not tell others that a machine was shut out", "member", m.Name, "error", err)
		}
	}
}

// forgetRevoked removes machines whose certificates were revoked from the gossip pools and from the
// catalog, as soon as the others have noticed that they are gone. It returns when ctx ends.
func (e *Enforcer) forgetRevoked(ctx context.Context) {
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		_, revoked := e.cfg.State().Revocations(ws)
		recent := slices.DeleteFunc(revoked, func(r *wire.Revocation) bool { return time.Since(r.Time) > forgetFor || e.isBack(r) })
		if len(recent) == 0 {
			ws.WatchCtx(ctx)
			continue
		}
		for _, r := range recent {
			e.forgetNode(ctx, r.Node)
		}
		ws.WatchFor(ctx, forgetEvery)
	}
}

// isBack reports whether a machine has joined again with a join token since its certificates were revoked.
func (e *Enforcer) isBack(r *wire.Revocation) bool {
	_, tokens := e.cfg.State().JoinTokens(nil)
	return slices.ContainsFunc(tokens, func(t *wire.JoinToken) bool {
		return slices.ContainsFunc(t.UsedBy, func(u wire.JoinTokenUse) bool { return wire.SameName(u.Node, r.Node) && u.Time.After(r.Time) })
	})
}

func (e *Enforcer) forgetNode(ctx context.Context, node string) {
	prune := func(pool *gossip.Pool, name string) {
		m := members.Named(pool.Members(), name)
		if m == nil || m.Status == serf.StatusAlive || m.Status == serf.StatusLeaving { // a live member contradicts
			return
		}
		if err := pool.ForceLeave(m.Name, true); err != nil && ctx.Err() == nil {
			e.log.Warn("could not remove a machine from the member list", "member", m.Name, "error", err)
		}
	}
	prune(e.cfg.LAN, node)
	for _, p := range e.cfg.Remote() {
		prune(p, node+"."+e.cfg.Datacenter)
	}
	_, n := e.cfg.State().Node(nil, node)
	if n == nil || members.Named(e.cfg.Members(), node) != nil {
		return
	}
	err := e.calls.Call(call.ByServer(ctx), wire.MethodCatalogDeregister, &wire.DeregisterRequest{Datacenter: e.cfg.Datacenter, Node: n.Node}, nil)
	if err != nil && ctx.Err() == nil {
		e.log.Warn("could not remove a machine from the catalog", "node", n.Node, "error", err)
	}
}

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
	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/security/certificates"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has the methods for "lictor secure": an operator sets the target, and the agents follow
// the plan. See secure_lead.go for the leader, which takes the steps.

func (e *Enforcer) secureMethods() []call.Method {
	set := call.Routed(e.calls, wire.MethodSecureSet, call.To(acl.Operator, acl.Write), checkSecureSet, e.secureSet)
	set.Handle = call.WithPeer(e.secureSetFor)
	confirm := call.Permitted(call.Routed(e.calls, wire.MethodSecureConfirm, call.Free, nil, e.secureConfirm), func(_ context.Context, peer rpc.Peer, req *wire.SecureConfirmation) error {
		if !e.speaksFor(peer, req.Node) {
			return fmt.Errorf("an agent confirms steps only for itself, and the caller is not %s", call.Printable(req.Node))
		}
		return nil
	})
	return []call.Method{
		set, confirm,
		// Agents follow the plan, and get the gossip key, with their certificates.
		call.Read(e.calls, wire.MethodSecurePlan, call.Free, nil, e.securePlan),
		call.Routed(e.calls, wire.MethodSecureStatus, call.To(acl.Operator, acl.Read), nil, e.secureStatus),
		call.Raw(wire.MethodSecureAdopt, call.Free, e.calls.AfterLog(call.WithPeer(e.adopt))),
		call.Raw(wire.MethodSecureWANKeys, call.Free, e.calls.AfterLog(call.WithPeer(e.giveWANKeys))),
	}
}

// secureSetFor is secureSet for a caller on the network.
func (e *Enforcer) secureSetFor(ctx context.Context, peer rpc.Peer, req *wire.SecureSetRequest) (*wire.SecureSetReply, error) {
	_, plan := e.cfg.State().SecurePlan(nil)
	reply := &wire.SecureSetReply{}
	switch {
	// A stolen client, or another datacenter, must not make this one send plaintext.
	case req.Lower && peer.Classes()&(wire.AllowServer|wire.AllowCLI) == 0:
		return nil, errLowering
	// A stolen client must not make the cluster give out certificates again.
	case peer.Classes() == wire.AllowClient && e.cfg.TLS.RPC().VerifyIncoming && !plan.Changes():
		return nil, errNotFromClient
	// Nor must another datacenter keep this one changing: nobody can be shut out meanwhile.
	case peer.Classes() == wire.AllowRemoteServer && plan.Has(req):
		return reply, nil
	}
	return reply, e.calls.Call(e.calls.ForItself(ctx, peer, req), wire.MethodSecureSet, req, reply)
}

// speaksFor reports whether a peer is the agent node, or a server that forwards its call.
func (e *Enforcer) speaksFor(peer rpc.Peer, node string) bool {
	if peer.Classes()&wire.AllowServer != 0 {
		return true
	}
	if e.Certificates.HasName(peer, node) {
		return true
	}
	m := members.Named(members.Live(e.cfg.Members()), node)
	return m != nil && members.CallsFrom(m, peer.IP())
}

func (e *Enforcer) securePlan(s *state.Store, ws state.WatchSet, _ *wire.SecurePlanRequest, reply *wire.SecurePlanReply) (idx uint64, err error) {
	revoked, list := s.Revocations(ws)
	cas, roots := s.CARoots(ws)
	idx, reply.Plan = s.SecurePlan(ws)
	reply.CA, err = e.Certificates.SignerHash(s)
	for _, root := range roots {
		reply.Roots = append(reply.Roots, root.ID)
	}
	reply.Revoked = list
	return max(idx, revoked, cas), err
}

var errNotFromClient = errors.New("the cluster encrypts already, so only a server can change how: run the command on one")

var errLowering = errors.New("this would lower the encryption of the cluster. Run it on a server, with -allow-lower-security")

func checkSecureSet(req *wire.SecureSetRequest) error {
	if req.API != nil && *req.API > wire.APIOnlyHTTPS {
		return errors.New("this version does not know that setting for the API")
	}
	if req.Hold {
		return nil
	}
	switch req.Target {
	case wire.SecurePlain, wire.SecureReady, wire.SecureSending, wire.SecureStrict:
		return nil
	}
	return fmt.Errorf("the target must be %s, %s, %s or %s", wire.SecurePlain, wire.SecureReady, wire.SecureSending, wire.SecureStrict)
}

// encryptingCA returns the CA for a change of the encryption, or why nobody can change it now.
func (e *Enforcer) encryptingCA() (*wire.CARoot, error) {
	if err := e.calls.AfterTakeover(wire.MethodSecureSet); err != nil {
		return nil, err
	}
	root, err := e.Certificates.Signer()
	if errors.Is(err, certificates.ErrNoAuthority) {
		err = errors.New("the servers have no CA, because connect.enabled is false: remove that setting on all servers, and restart them one after the other")
	}
	return root, err
}

// secureSet changes the target of this datacenter. If the request comes from an operator, it also
// sets that of all others.
func (e *Enforcer) secureSet(ctx context.Context, req *wire.SecureSetRequest, reply *wire.SecureSetReply) error {
	e.Certificates.AwaitCA(ctx)
	root, err := e.encryptingCA()
	if err != nil {
		return err
	}
	if !req.Lower && !req.Hold {
		if err := e.agentsTrust(ctx, root); err != nil {
			return err
		}
		if _, err := e.replaceSharedCA(ctx); err != nil {
			return err
		}
	}
	servers, err := e.raftServers(ctx)
	if err != nil {
		return err
	}
	// While the gossip key changes, no step is taken, and while steps are taken, nobody can be shut out.
	if !req.Hold {
		if err := e.Keys.AwaitEnd(ctx); err != nil {
			return err
		}
	}
	err = e.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if req.Hold && p.Step == wire.SecureUnknown {
			return errors.New("the cluster does not change its encryption")
		}
		if req.Hold {
			p.Target = p.Step
			return nil
		}
		if e.Keys.Leads(p) {
			return errors.New("the gossip key changes now: try again")
		}
		if p.Step == wire.SecureUnknown {
			p.Step, p.Target = encryption.CommonStep(members.Live(e.cfg.Members())), wire.SecurePlain
		}
		if req.Target < p.Step && !req.Lower {
			return errLowering
		}
		p.Lowering = req.Target < p.Step || req.Target == p.Step && p.Lowering
		p.Target, p.Except, p.Settled = req.Target, slices.Clone(req.Except), false
		if req.API != nil && *req.API < p.API && !req.Lower {
			return errLowering
		}
		if req.API != nil {
			p.API = *req.API
		}
		p.Servers = nil
		for _, s := range servers { // everybody in the gossip pool can say that he is a server
			p.Servers = append(p.Servers, s.Node)
		}
		if p.Origin = req.Origin; !req.Forwarded {
			p.Origin = e.cfg.Datacenter
		}
		return nil
	})
	if err != nil {
		return err
	}
	e.log.Info("an operator changes the encryption of the cluster", "target", req.Target, "except", call.Printable(strings.Join(req.Except, " ")))
	if req.Forwarded || req.Lower {
		return nil
	}
	for _, dc := range e.Plan.Datacenters() {
		if err := e.Plan.SetTarget(ctx, dc, req); err != nil {
			reply.Unreachable = append(reply.Unreachable, wire.SecureWaiting{Datacenter: dc, Why: "it could not be asked, and gets the target later: " + err.Error()})
		}
	}
	return nil
}

// agentsTrust returns an error if an agent would refuse the certificates that the others are going to get.
func (e *Enforcer) agentsTrust(ctx context.Context, root *wire.CARoot) error {
	madeByHand := func(m serf.Member) bool {
		enc := members.ParseTags(m.Tags).Encryption
		return enc.Role != "" && !enc.Issued
	}
	if !slices.ContainsFunc(members.Live(e.cfg.Members()), madeByHand) {
		return nil
	}
	ca, agents, err := e.agentsFor(ctx, []byte(root.RootCert))
	if err != nil {
		return err
	}
	for i := range agents {
		if a := &agents[i]; a.Certificate != "" && !a.CertIssued {
			if trusts := a.TrustsCA(ca); trusts != nil && !*trusts {
				return fmt.Errorf("%s has a certificate that was made by hand, and does not trust the CA of the cluster. Give the cluster the CA of your certificates first: lictor authority import CA.pem CA-key.pem", a.Node)
			}
		}
	}
	return nil
}

// secureConfirm notes on the leader what an agent says about its step. It also compares the clocks: with a
// wrong one, the next step can work, and the agent is cut off hours later, when certificates are renewed.
func (e *Enforcer) secureConfirm(_ context.Context, req *wire.SecureConfirmation, reply *wire.SecureConfirmReply) error {
	if off := tlsutil.DescribeClock(req.Clock, time.Now()); off != "" && !req.Clock.IsZero() {
		noted := *req
		noted.Ahead = append(slices.Clone(req.Ahead), fmt.Sprintf("certificates would not stay valid, because its clock is %s the leader's: set the clock that is wrong, or leave it out (-except=%s)", off, wire.ShellWord(req.Node)))
		req, reply.Again = &noted, true
	}
	msg, note := "an agent could not take a step of the encryption", e.term.confirmed.Note
	if req.Keys != wire.KeysSettled {
		msg, note = "an agent could not take part in the change of the gossip key", e.Keys.Confirmed.Note
	}
	if req.Error != "" && e.logLimit.Allow("secure", req.Node) {
		e.log.Warn(msg, "node", call.Printable(req.Node), "reason", call.Printable(req.Error))
	}
	note(req)
	e.Plan.Announce()
	return nil
}

// secureStatus says how far this datacenter is. Unless the request is only about this one, it also asks the
// others how far they are.
func (e *Enforcer) secureStatus(ctx context.Context, req *wire.SecureStatusRequest, reply *wire.SecureStatus) error {
	_, plan := e.cfg.State().SecurePlan(nil)
	var local wire.SecureProgress
	if plan != nil {
		local = e.standing(plan)
		if plan.Settled {
			local.Taken, local.Waiting = local.Agents, nil
		} else if len(local.Waiting) == 0 {
			local.Waiting = e.blockedBy(plan)
		}
		local.Outdated = e.term.outdated()
	}
	local.Datacenter, local.Plan, local.CAs = e.cfg.Datacenter, plan, e.Plan.LocalCAs()
	if _, err := e.encryptingCA(); err != nil && !errors.Is(err, certificates.ErrNoCA) { // secureSet waits for the CA
		local.Refused = err.Error()
	}
	reply.Datacenters = []wire.SecureProgress{local}
	if req.LocalOnly || rpc.FromRemote(ctx) {
		return nil
	}
	others := e.Plan.Datacenters()
	answers := make([]wire.SecureProgress, len(others))
	var asked sync.WaitGroup
	for i, dc := range others {
		asked.Go(func() { answers[i] = *e.Plan.Progress(ctx, dc) })
	}
	asked.Wait()
	reply.Datacenters = append(reply.Datacenters, answers...)
	return nil
}

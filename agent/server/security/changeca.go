package security

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/security/authority"
	"lictor/agent/server/security/certificates"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file changes the CA of a running cluster. The old CA signs the new one, so all agents
// accept certificates from the new one at once. They renew their own, and trust both CAs. The
// old CA goes when no agent needs it any more.

func (e *Enforcer) caMethods() []call.Method {
	return []call.Method{
		call.WithCertificate(call.Routed(e.calls, wire.MethodAuthorityUseCA, call.Free, nil, e.useCA)), // only for servers
		call.WithCertificate(call.Routed(e.calls, wire.MethodAuthorityRotateCA, call.To(acl.Operator, acl.Write), nil, e.rotateCAEverywhere)),
		call.WithCertificate(call.Routed(e.calls, wire.MethodAuthorityDropOldCAs, call.To(acl.Operator, acl.Write), nil, e.dropOldCAs)),
	}
}

// maxCAs is how many CAs a cluster can have at a time.
const maxCAs = 4

var (
	errManyCAs     = errors.New("the cluster has several old CAs already: end the last change first (lictor authority rotate -finish)")
	errOtherChange = errors.New("another change of the CA came first: try again")
)

// ImportCA makes a CA of the operator the one that signs new certificates. ca is its
// certificate and private key in PEM. ImportCA is not an RPC method, so that the key cannot
// cross the network on the way here. The other servers fetch it as they fetch any key of the
// CA. If ImportCA returns an error, the cluster keeps its present CA. caller has the token of the
// operator.
func (e *Enforcer) ImportCA(ctx context.Context, ca []byte, caller wire.WriteRequest) error {
	if e.cfg.Authority == nil {
		return certificates.ErrNoAuthority
	}
	e.Certificates.AwaitCA(ctx) // the new one then belongs to the same cluster
	root, err := e.prepareImport(ctx, ca)
	if err != nil {
		return err
	}
	if err := e.leadIfUnknown(ctx, caller); err != nil {
		return err
	}
	if err := e.calls.Call(ctx, wire.MethodAuthorityUseCA, &wire.UseCARequest{Root: root}, &wire.Empty{}); err != nil {
		if active := certificates.ActiveRoot(e.cfg.State(), nil); active == nil || active.ID != root.ID { // otherwise only the answer was lost
			return err
		}
	}
	e.log.Info("imported a CA, which signs new certificates from now on", "name", root.Name, "id", root.ID)
	return nil
}

// leadIfUnknown makes this server the leader if the present leader could not see from a certificate who
// calls it. That is so while only some servers have certificates.
func (e *Enforcer) leadIfUnknown(ctx context.Context, caller wire.WriteRequest) error {
	if addr, _ := e.cfg.Consensus.Leader(); addr == "" || e.cfg.Consensus.IsLeader() || e.calls.HasCertificate() && !e.calls.LacksTLS(addr) {
		return nil
	}
	if err := e.calls.Call(ctx, wire.MethodOperatorTransferLeader, &wire.TransferLeaderRequest{ID: e.cfg.NodeID, WriteRequest: caller}, nil); err != nil {
		return fmt.Errorf("the leader cannot recognize this server, because not both have a certificate, and this server could not become the leader: %w", err)
	}
	for h := (call.Hold{}); !e.cfg.Consensus.IsLeader(); {
		if !h.Wait(ctx, e.cfg.Router.HoldTimeout) {
			return call.ErrOnlyAddress
		}
	}
	return nil
}

// accepts reports whether this server would accept certificates from a CA. Without any CA, it verifies
// nobody, and gets the CA with its first certificate.
func (e *Enforcer) accepts(ca []byte) bool {
	return !e.cfg.TLS.RPC().HasCA || e.cfg.TLS.Trusts(ca)
}

// prepareImport lets the present CA sign the new one. If that is of no use, because agents do not
// trust the present CA, they must trust the new one already.
func (e *Enforcer) prepareImport(ctx context.Context, ca []byte) (*wire.CARoot, error) {
	known := e.accepts(ca)
	if present, err := e.Certificates.MemberSigner(); err == nil {
		if root, err := e.cfg.Authority.Prepare(ca, present); err == nil || !known {
			return root, err
		}
	}
	if !known {
		return nil, wire.ErrCANotTrusted
	}
	fingerprint, agents, err := e.agentsFor(ctx, ca)
	if err != nil {
		return nil, err
	}
	for i := range agents {
		// An agent without any CA verifies nobody. It gets the CA with its first certificate.
		if trusts := agents[i].TrustsCA(fingerprint); trusts != nil && !*trusts && len(agents[i].Trusts) > 0 {
			return nil, fmt.Errorf("%s does not trust it: %w", agents[i].Node, wire.ErrCANotTrusted)
		}
	}
	return e.cfg.Authority.Prepare(ca, nil)
}

// rotateCAEverywhere is rotateCA. It also waits until all live servers have the private key.
func (e *Enforcer) rotateCAEverywhere(ctx context.Context, _ *wire.RotateCARequest, _ *wire.Empty) error {
	e.Certificates.AwaitCA(ctx)
	if err := e.rotateCA(ctx); err != nil {
		return err
	}
	return e.awaitKeyCopies(ctx)
}

// rotateCA makes a new CA, and lets it sign new certificates.
func (e *Enforcer) rotateCA(ctx context.Context) error {
	present, err := e.Certificates.MemberSigner()
	if err != nil {
		return err
	}
	root, err := e.cfg.Authority.PrepareSuccessor(present)
	if errors.Is(err, authority.ErrNoKey) {
		root, err = e.succeedOlder()
	}
	if err != nil {
		return err
	}
	if err := e.activate(ctx, root); err != nil {
		return err
	}
	e.log.Info("made a new CA, which signs new certificates from now on", "name", root.Name, "id", root.ID)
	return nil
}

// sharedCARetry is how often the leader looks whether Consul's CA can be replaced.
const sharedCARetry = 10 * time.Second

// followTakeover replaces the CA of Consul when the takeover has ended. Servers of Consul in other datacenters may have
// certificates from it, so it waits for them. It returns when that is done, or ctx ends.
func (e *Enforcer) followTakeover(ctx context.Context) {
	for ctx.Err() == nil && e.cfg.Authority != nil {
		ws, s := state.NewWatchSet(), e.cfg.State()
		root := certificates.ActiveRoot(s, ws) // while this is Consul's, the end of the takeover wakes ws, too
		if root != nil && certificates.SharedCA(s, root.ID) == "" {
			return
		}
		if root != nil && !s.MayGoBack() && !members.HaveConsul(e.calls.Everyone()) {
			if _, err := e.replaceSharedCA(ctx); err != nil && ctx.Err() == nil {
				e.log.Warn("could not replace the CA of Consul, will try again", "error", err)
			}
		}
		ws.WatchFor(ctx, sharedCARetry)
	}
}

// replaceSharedCA gives the cluster a CA of its own in the place of Consul's, whose private key is in the log and in all
// snapshots. The state loses that key with the old CA, when no agent needs that any more. It returns the CA that signs new
// certificates.
func (e *Enforcer) replaceSharedCA(ctx context.Context) (*wire.CARoot, error) {
	e.replacingCA.Lock()
	defer e.replacingCA.Unlock()
	present, err := e.Certificates.Signer()
	if err != nil || certificates.SharedCA(e.cfg.State(), present.ID) == "" {
		return present, err
	}
	prepare := e.cfg.Authority.PrepareUnsigned
	if e.mustKeep(present) {
		prepare = e.cfg.Authority.PrepareSuccessor
	}
	root, err := prepare(present)
	if err != nil {
		return nil, err
	}
	if err := e.activate(ctx, root); err != nil {
		return nil, err
	}
	e.log.Info("made a CA for the cluster, which replaces that of Consul", "name", root.Name, "id", root.ID)
	return e.Certificates.Signer()
}

// mustKeep reports whether agents may have certificates from a CA. With auto_encrypt and auto_config, clients have them
// although the servers themselves trust only a CA that was made by hand.
func (e *Enforcer) mustKeep(root *wire.CARoot) bool {
	return e.cfg.AutoEncrypt || e.cfg.AutoConfig != nil || e.cfg.TLS.Trusts(root.Bundle())
}

// succeedOlder makes a CA that an old one signs, because no server has the key of the present one.
// This happens if a server is lost that has just changed the CA.
func (e *Enforcer) succeedOlder() (*wire.CARoot, error) {
	_, roots := e.cfg.State().CARoots(nil)
	for _, r := range roots {
		if !r.Active && e.cfg.TLS.Trusts(r.Bundle()) && e.cfg.Authority.Has(r.ID) {
			return e.cfg.Authority.PrepareSuccessor(r)
		}
	}
	return nil, wire.ErrNoCAKey
}

// useCA makes a CA the active one that another server has prepared.
func (e *Enforcer) useCA(ctx context.Context, req *wire.UseCARequest, _ *wire.Empty) error {
	if req.Root == nil || !e.accepts(req.Root.Bundle()) {
		return wire.ErrCANotTrusted
	}
	return e.activate(ctx, req.Root)
}

// activate makes root the active CA. CAs from which agents may have certificates stay in the list.
func (e *Enforcer) activate(ctx context.Context, root *wire.CARoot) error {
	next := *root
	next.Active = true
	return e.changeCAs(ctx, func(roots []*wire.CARoot) ([]*wire.CARoot, error) {
		list := []*wire.CARoot{&next}
		for _, r := range roots {
			if r.Active && next.ExternalTrustDomain == "" {
				next.ExternalTrustDomain = authority.ClusterID(r) // the cluster stays the same
			}
			if r.ID == next.ID || !e.mustKeep(r) {
				continue
			}
			old := *r
			if old.Active {
				old.Active, old.Replaced = false, time.Now().UTC()
			}
			list = append(list, &old)
		}
		if len(list) > maxCAs {
			return nil, errManyCAs
		}
		next.ExternalTrustDomain = authority.ClusterID(&next)
		return list, nil
	})
}

// changeCAs replaces the cluster's CAs by what change makes of them.
func (e *Enforcer) changeCAs(ctx context.Context, change func([]*wire.CARoot) ([]*wire.CARoot, error)) (err error) {
	_, roots := e.cfg.State().CARoots(nil)
	req := &wire.CARootsRequest{}
	for _, r := range roots {
		req.Index = max(req.Index, r.ModifyIndex)
	}
	if req.Roots, err = change(roots); err != nil {
		return err
	}
	changed, err := e.calls.WriteAs(ctx, fsm.CARoots, req, "change the CA")
	if err == nil && changed != true {
		err = errOtherChange
	}
	return err
}

// dropOldCAs ends a change of the CA, if no agent needs an old one any more or the operator
// insists.
func (e *Enforcer) dropOldCAs(ctx context.Context, req *wire.DropOldCAsRequest, _ *wire.Empty) error {
	active, err := e.Certificates.Signer()
	if err != nil {
		return err
	}
	if !req.Force {
		need, err := e.needOldCAs(ctx, active)
		if err != nil {
			return err
		}
		if len(need) > 0 {
			return fmt.Errorf("%w: %s", wire.ErrOldCANeeded, strings.Join(need, ", "))
		}
	}
	refusing, err := e.refusedRemotely(ctx, active)
	switch {
	case req.Force:
	case err != nil:
		return err
	case len(refusing) > 0:
		return fmt.Errorf("%w, because other datacenters would refuse the servers of this one: %s", wire.ErrOldCANeeded, strings.Join(refusing, ", "))
	}
	return e.keepOnly(ctx, active)
}

// keepOnly removes all CAs but the active one.
func (e *Enforcer) keepOnly(ctx context.Context, active *wire.CARoot) error {
	err := e.changeCAs(ctx, func(roots []*wire.CARoot) ([]*wire.CARoot, error) {
		for _, r := range roots {
			if r.ID == active.ID && r.Active {
				only := *r
				only.IntermediateCerts = nil
				return []*wire.CARoot{&only}, nil
			}
		}
		return nil, errOtherChange
	})
	if err == nil {
		e.log.Info("the old CAs are gone; the cluster trusts only certificates from the new one", "name", active.Name, "id", active.ID)
	}
	return err
}

// dropEvery is how often the leader looks whether an old CA can go.
const dropEvery = 10 * time.Minute

// ExpireCAs drops old CAs when the last certificate from them has ended, and no agent needs
// them. It works only while this server is the leader. It returns when ctx ends.
func (e *Enforcer) ExpireCAs(ctx context.Context) error {
	logged := ""
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		if e.cfg.Consensus.IsLeader() && e.oldCAsEnded(ws, time.Now()) {
			err := e.dropOldCAs(ctx, &wire.DropOldCAsRequest{}, &wire.Empty{})
			if err != nil && err.Error() != logged && ctx.Err() == nil {
				logged = err.Error()
				e.log.Warn("could not drop the old CA; will try again", "error", err)
			}
		}
		ws.WatchFor(ctx, dropEvery)
	}
	return nil
}

// oldCAsEnded reports whether there are old CAs, and no agent that is off now could come back with a certificate from them.
// With auto_encrypt, an agent needs none to come back: it is enough that all had the time to renew theirs.
func (e *Enforcer) oldCAsEnded(ws state.WatchSet, now time.Time) bool {
	_, roots := e.cfg.State().CARoots(ws)
	if len(roots) < 2 {
		return false
	}
	for _, r := range roots {
		stays := dropEvery
		if e.cfg.TLS.Trusts(r.Bundle()) {
			stays = e.Certificates.RenewableFor()
		}
		if !r.Active && now.Before(r.Replaced.Add(stays)) {
			return false
		}
	}
	return true
}

// holdCAKey makes sure that this server has the private key of the cluster's CA. Servers without
// certificates cannot hand it over. If another one has it, that one has to lead. As long as nobody has a
// certificate from the CA, a new one is as good.
func (e *Enforcer) holdCAKey(ctx context.Context) error {
	root, err := e.Certificates.Signer()
	if err != nil {
		return err
	}
	if e.cfg.Authority.Has(root.ID) {
		return nil
	}
	if authority.MadeHere(root) && !e.cfg.TLS.Trusts(root.Bundle()) {
		fresh, err := e.cfg.Authority.PrepareUnsigned(root)
		if err != nil {
			return err
		}
		return e.activate(ctx, fresh)
	}
	if e.calls.HasCertificate() { // it is about to get the key
		return wire.ErrNoCAKey
	}
	ca, agents, err := e.agentsFor(ctx, []byte(root.RootCert))
	if err != nil {
		return err
	}
	for i := range agents {
		if s := &agents[i]; s.Server && s.LacksCAKey(ca) == "" {
			e.log.Info("another server has the private key of the cluster's CA, and becomes the leader", "server", s.Node)
			return e.cfg.Raft.TransferLeader(ctx, &wire.TransferLeaderRequest{ID: s.ID}, &wire.TransferLeaderResponse{})
		}
	}
	return errors.New("no live server has the private key of the CA that was imported: run lictor authority import again")
}

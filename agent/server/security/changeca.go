package security

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/agent/acl"
	"lictor/agent/identity/authority"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/security/certificates"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file changes the CA of a running cluster. The old CA signs the new CA, so all agents accept certificates from the new CA
// at once. The agents renew their certificates, and trust both CAs. The old CA is dropped when no agent needs it.

func (e *Enforcer) caMethods() []call.Method {
	operatorWrite := call.To(acl.Operator, acl.Write)
	return []call.Method{
		call.WithCertificate(call.Routed(e.calls, wire.MethodAuthorityUseCA, call.Free, nil, e.useCA)), // only for servers
		call.WithCertificate(call.Routed(e.calls, wire.MethodAuthorityRotateCA, operatorWrite, nil, e.rotateCAEverywhere)),
		call.WithCertificate(call.Routed(e.calls, wire.MethodAuthorityDropOldCAs, operatorWrite, nil, e.finishCAChange)),
	}
}

// maxCAs is how many CAs a cluster can have at a time.
const maxCAs = 4

var (
	errManyCAs     = errors.New("the cluster has several old CAs already: end the last change first (lictor authority rotate -finish)")
	errOtherChange = errors.New("another change of the CA came first: try again")
)

// ImportCA makes an operator's CA the active CA, which signs new certificates. ca has its certificate and private key in PEM,
// and caller has the operator's token. ImportCA is not an RPC method, so that the key cannot cross the network on its way to
// this server. The other servers fetch the key like any CA key. If ImportCA returns an error, the cluster keeps its current CA.
func (e *Enforcer) ImportCA(ctx context.Context, ca []byte, caller wire.WriteRequest) error {
	if e.cfg.Authority == nil {
		return certificates.ErrNoAuthority
	}
	e.Certificates.AwaitCA(ctx) // the imported CA inherits the cluster ID of the first CA
	root, err := e.prepareImport(ctx, ca)
	if err != nil {
		return err
	}
	if err := e.leadUnlessAuthenticated(ctx, caller); err != nil {
		return err
	}
	if err := e.calls.Call(ctx, wire.MethodAuthorityUseCA, &wire.UseCARequest{Root: root}, &wire.Empty{}); err != nil {
		active := certificates.ActiveRoot(e.cfg.State(), nil)
		onlyReplyWasLost := active != nil && active.ID == root.ID
		if !onlyReplyWasLost {
			return err
		}
	}
	e.log.Info("imported a CA, which signs new certificates from now on", "name", root.Name, "id", root.ID)
	return nil
}

// leadUnlessAuthenticated makes this server the leader if the current leader could not authenticate it by a certificate. That is the
// case while only some servers have certificates, and the leader would then refuse the call that activates the imported CA.
func (e *Enforcer) leadUnlessAuthenticated(ctx context.Context, caller wire.WriteRequest) error {
	addr, _ := e.cfg.Consensus.Leader()
	if addr == "" || e.cfg.Consensus.IsLeader() {
		return nil
	}
	bothHaveCertificates := e.calls.HasCertificate() && !e.calls.LacksTLS(addr)
	if bothHaveCertificates {
		return nil
	}
	transfer := &wire.TransferLeaderRequest{ID: e.cfg.NodeID, WriteRequest: caller}
	if err := e.calls.Call(ctx, wire.MethodOperatorTransferLeader, transfer, nil); err != nil {
		return fmt.Errorf("the leader cannot recognize this server, because not both have a certificate, "+
			"and this server could not become the leader: %w", err)
	}
	for h := (call.Hold{}); !e.cfg.Consensus.IsLeader(); {
		if !h.Wait(ctx, e.cfg.Router.HoldTimeout) {
			return call.ErrOnlyAddress
		}
	}
	return nil
}

// acceptsCA reports whether this server would accept certificates from a CA. A server without any CA verifies no peer, and gets
// the CA with its first certificate.
func (e *Enforcer) acceptsCA(ca []byte) bool {
	return !e.cfg.TLS.RPC().HasCA || e.cfg.TLS.Trusts(ca)
}

// prepareImport returns the record of an imported CA, which the agents must be able to verify. There are two ways. Preferably, the
// current CA signs the imported CA. If that fails, or the agents do not trust the current CA, all agents must trust the imported CA
// already.
func (e *Enforcer) prepareImport(ctx context.Context, ca []byte) (*wire.CARoot, error) {
	isTrustedHere := e.acceptsCA(ca)
	if present, err := e.Certificates.MemberSigner(); err == nil {
		if root, err := e.cfg.Authority.Prepare(ca, present); err == nil || !isTrustedHere {
			return root, err
		}
	}
	if !isTrustedHere {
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
func (e *Enforcer) rotateCAEverywhere(ctx context.Context, _ *wire.RotateCARequest, reply *wire.CAChangeReply) error {
	e.Certificates.AwaitCA(ctx)
	if err := e.rotateCA(ctx); err != nil {
		return err
	}
	reply.Away = e.Plan.Away()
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
		root, err = e.prepareFromOlderCA()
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

// sharedCARetry is how often the leader checks whether Consul's CA can be replaced.
const sharedCARetry = 10 * time.Second

// followTakeover replaces Consul's CA when the takeover has ended. It waits until no datacenter has Consul servers, which may
// have certificates from that CA. It returns when the CA is replaced, or ctx ends.
func (e *Enforcer) followTakeover(ctx context.Context) {
	for ctx.Err() == nil && e.cfg.Authority != nil {
		ws, s := state.NewWatchSet(), e.cfg.State()
		root := certificates.ActiveRoot(s, ws) // while Consul's CA is active, the end of the takeover also wakes ws
		hasOwnCA := root != nil && certificates.SharedCA(s, root.ID) == ""
		if hasOwnCA {
			e.warnOfUnusedCA(root)
			return
		}
		if root != nil && !s.MayGoBack() && !members.HaveConsul(e.calls.AllServers()) {
			if _, err := e.replaceSharedCA(ctx); err != nil && ctx.Err() == nil {
				e.log.Warn("could not replace the CA of Consul, will try again", "error", err)
			}
		}
		ws.WatchFor(ctx, sharedCARetry)
	}
}

// warnOfUnusedCA logs a warning if the configuration has another CA than the one that signs new certificates.
func (e *Enforcer) warnOfUnusedCA(active *wire.CARoot) {
	if own := e.cfg.Authority.Configured(); own != nil && !e.cfg.Authority.IsConfigured(active) {
		e.log.Warn("connect.ca_config.root_cert has no effect, because the cluster has another CA already: "+
			"change to it with lictor authority import, or remove root_cert and private_key", "configured", own.Name, "in_use", active.Name)
	}
}

// replaceSharedCA replaces Consul's CA, whose private key is in the log and in all snapshots, by a CA of the cluster's own. The
// old key leaves the state when the old CA is dropped. replaceSharedCA returns the active CA. It changes nothing if that
// CA is not Consul's.
func (e *Enforcer) replaceSharedCA(ctx context.Context) (*wire.CARoot, error) {
	e.replacingCA.Lock()
	defer e.replacingCA.Unlock()
	present, err := e.Certificates.Signer()
	if err != nil || certificates.SharedCA(e.cfg.State(), present.ID) == "" {
		return present, err
	}
	if e.cfg.Authority.IsConfigured(present) {
		return e.keepConfiguredCA(ctx, present)
	}
	// Consul's CA signs the new CA only if agents may have certificates from Consul's CA, and so rely on it.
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

// keepConfiguredCA is replaceSharedCA for a CA that the operator has given to Consul in connect.ca_config. Programs trust that
// CA, so it stays. Only Consul's record of the CA is replaced, which removes the private key from the state.
func (e *Enforcer) keepConfiguredCA(ctx context.Context, present *wire.CARoot) (*wire.CARoot, error) {
	own := e.cfg.Authority.Configured()
	if own.ID == present.ID {
		return present, nil // the key leaves the state with the last of Consul's older CAs
	}
	own.ExternalTrustDomain = authority.ClusterID(present)
	own.IntermediateCerts = slices.Concat(own.IntermediateCerts, present.IntermediateCerts)
	err := e.changeCAs(ctx, func(roots []*wire.CARoot) ([]*wire.CARoot, error) {
		i := slices.IndexFunc(roots, func(r *wire.CARoot) bool { return r.Active && r.ID == present.ID })
		if i < 0 {
			return nil, errOtherChange
		}
		return slices.Replace(slices.Clone(roots), i, i+1, own), nil
	})
	if err != nil {
		return nil, err
	}
	e.log.Info("the cluster keeps the CA in connect.ca_config; snapshots from the time of Consul have its private key",
		"name", own.Name)
	return e.Certificates.Signer()
}

// mustKeep reports whether agents may have certificates from a CA. With auto_encrypt and auto_config, clients have such
// certificates even if the servers trust only a hand-made CA.
func (e *Enforcer) mustKeep(root *wire.CARoot) bool {
	return e.cfg.AutoEncrypt || e.cfg.AutoConfig != nil || e.cfg.TLS.Trusts(root.Bundle())
}

// prepareFromOlderCA prepares a new CA that an old CA signs, because this server lacks the key of the active CA. That happens if a
// server is lost just after it has changed the CA.
func (e *Enforcer) prepareFromOlderCA() (*wire.CARoot, error) {
	_, roots := e.cfg.State().CARoots(nil)
	for _, r := range roots {
		if !r.Active && e.cfg.TLS.Trusts(r.Bundle()) && e.cfg.Authority.Has(r.ID) {
			return e.cfg.Authority.PrepareSuccessor(r)
		}
	}
	return nil, wire.ErrNoCAKey
}

// useCA activates a CA that another server has prepared.
func (e *Enforcer) useCA(ctx context.Context, req *wire.UseCARequest, _ *wire.Empty) error {
	if req.Root == nil || !e.acceptsCA(req.Root.Bundle()) {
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

// changeCAs replaces the cluster's CAs by the result of change, with a check-and-set write.
func (e *Enforcer) changeCAs(ctx context.Context, change func([]*wire.CARoot) ([]*wire.CARoot, error)) (err error) {
	_, roots := e.cfg.State().CARoots(nil)
	req := &wire.CARootsRequest{}
	for _, r := range roots {
		req.Index = max(req.Index, r.ModifyIndex)
	}
	req.Roots, err = change(roots)
	if err != nil {
		return err
	}
	changed, err := e.calls.WriteAs(ctx, fsm.CARoots, req, "change the CA")
	if err == nil && changed != true {
		err = errOtherChange
	}
	return err
}

// finishCAChange is dropOldCAs for an operator. The reply names the agents that were away, which force may have shut out.
func (e *Enforcer) finishCAChange(ctx context.Context, req *wire.DropOldCAsRequest, reply *wire.CAChangeReply) error {
	if len(e.Certificates.OlderCAs()) > 0 {
		reply.Away = e.Plan.Away()
	}
	return e.dropOldCAs(ctx, dropOptions{force: req.Force})
}

// dropOptions says which agents dropOldCAs may ignore.
type dropOptions struct {
	force   bool // all agents
	expired bool // agents that are away and cannot renew their certificates any more: see agentsNeedingOldCAs
}

// dropOldCAs ends a change of the CA, if no agent needs an old CA or the operator forces it.
func (e *Enforcer) dropOldCAs(ctx context.Context, how dropOptions) error {
	active, err := e.Certificates.Signer()
	if err != nil {
		return err
	}
	if !how.force {
		need, err := e.agentsNeedingOldCAs(ctx, active, how.expired)
		if err != nil {
			return err
		}
		if len(need) > 0 {
			return fmt.Errorf("%w: %s", wire.ErrOldCANeeded, listOf(need))
		}
	}
	refusing, err := e.remoteRefusers(ctx, active)
	switch {
	case how.force:
	case err != nil:
		return err
	case len(refusing) > 0:
		return fmt.Errorf("%w, because other datacenters would refuse the servers of this one: %s",
			wire.ErrOldCANeeded, strings.Join(refusing, ", "))
	}
	return e.keepOnly(ctx, active)
}

// makeRoomForCA drops the second oldest CA if the cluster has maxCAs. Each attempt to evict a server adds a CA, and the next
// attempt must not fail at the limit. The oldest CA stays. It has signed the dropped CA, so certificates from the dropped CA
// are still accepted.
func (e *Enforcer) makeRoomForCA(ctx context.Context) error {
	if _, roots := e.cfg.State().CARoots(nil); len(roots) < maxCAs {
		return nil
	}
	return e.changeCAs(ctx, func(roots []*wire.CARoot) ([]*wire.CARoot, error) {
		older := slices.DeleteFunc(slices.Clone(roots), func(r *wire.CARoot) bool { return r.Active })
		if len(older) < 2 {
			return nil, errOtherChange
		}
		slices.SortFunc(older, func(a, b *wire.CARoot) int { return a.Replaced.Compare(b.Replaced) })
		return slices.DeleteFunc(slices.Clone(roots), func(r *wire.CARoot) bool { return r == older[1] }), nil
	})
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

// dropEvery is how often the leader checks whether old CAs can be dropped.
const dropEvery = 10 * time.Minute

// ExpireCAs drops old CAs when their last certificate has expired, and no agent needs them. It acts only while this server is
// the leader. It returns when ctx ends.
func (e *Enforcer) ExpireCAs(ctx context.Context) error {
	logged := ""
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		if e.cfg.Consensus.IsLeader() && e.oldCAsExpired(ws, time.Now()) {
			err := e.dropOldCAs(ctx, dropOptions{expired: true})
			if err != nil && err.Error() != logged && ctx.Err() == nil {
				logged = err.Error()
				e.log.Warn("could not drop the old CA; will try again", "error", err)
			}
		}
		ws.WatchFor(ctx, dropEvery)
	}
	return nil
}

// oldCAsExpired reports whether there are old CAs, and no agent that is down could still come back with a certificate from an
// old CA. An agent with auto_encrypt needs no certificate to come back, so it is enough that all agents had time to renew.
func (e *Enforcer) oldCAsExpired(ws state.WatchSet, now time.Time) bool {
	_, roots := e.cfg.State().CARoots(ws)
	if len(roots) < 2 {
		return false
	}
	for _, r := range roots {
		keepFor := dropEvery // for a CA that has signed only certificates of agents with auto_encrypt or auto_config
		if e.cfg.TLS.Trusts(r.Bundle()) {
			keepFor = e.Certificates.RenewableFor()
		}
		if !r.Active && now.Before(r.Replaced.Add(keepFor)) {
			return false
		}
	}
	return true
}

// holdCAKey makes sure that the leader has the private key of the active CA. Servers without certificates cannot exchange the
// key. If no agent can have a certificate from the CA yet, holdCAKey makes a new CA. If this server has a certificate, it can
// fetch the key, so holdCAKey returns an error and the caller retries. Otherwise it transfers the leadership to a server that has the key.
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
	if e.calls.HasCertificate() { // FetchCAKey will get the key soon
		return wire.ErrNoCAKey
	}
	ca, agents, err := e.serversFor(ctx, []byte(root.RootCert))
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

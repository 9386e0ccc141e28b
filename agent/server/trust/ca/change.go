package ca

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/reports"
	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file changes the CA of a running cluster. The Raft state has a list of CAs. One of them is active, and signs new certificates.
// The others are the old CAs. A change has three stages:
//
//   - A server prepares the new CA: it stores the private key in its own data directory. Normally the active CA cross-signs the new CA,
//     so that all agents and programs accept certificates from the new CA at once.
//   - The leader activates the new CA in Raft. The other servers fetch its key. The agents renew their certificates, and
//     trust both CAs.
//   - The leader drops the old CAs when no agent needs them: see drop.go. Programs can go on trusting them: see former.go.

func (rot *Rotator) methods() []call.Method {
	operatorWrite := call.To(acl.Operator, acl.Write)
	return []call.Method{
		call.WithCertificate(call.Routed(rot.calls, wire.MethodAuthorityUseCA, call.Free, nil, rot.useCA)), // only for servers
		call.WithCertificate(call.Routed(rot.calls, wire.MethodAuthorityRotateCA, operatorWrite, nil, rot.rotateCAEverywhere)),
		call.WithCertificate(call.Routed(rot.calls, wire.MethodAuthorityDropOldCAs, operatorWrite, nil, rot.finishCAChange)),
		call.WithCertificate(call.Routed(rot.calls, wire.MethodAuthorityDropCrossSignatures, operatorWrite, nil, rot.dropCrossSignatures)),
	}
}

// maxCAs is how many CAs a cluster can have at a time.
const maxCAs = 4

var (
	errManyCAs     = errors.New("the cluster already has several old CAs: finish the last rotation first (lictor authority rotate -finish)")
	ErrOtherChange = errors.New("the CA was changed at the same time: try again")
	errRetiredCA   = fmt.Errorf("%w: it has retired the CA with this key, for good. Import a CA with a new key", wire.ErrCAUnfit)
)

// Import makes an operator's CA the active CA. ca has its certificate and private key in PEM, and caller has the operator's token.
// Import is not an RPC method, so that no agent forwards the key to this server. The other servers fetch the key like any CA key.
//
// If the leader's reply is lost, and this server has not applied the change yet, Import returns an error although the imported CA
// becomes active.
func (rot *Rotator) Import(ctx context.Context, ca []byte, caller wire.WriteRequest) error {
	if rot.cfg.Authority == nil {
		return certificates.ErrNoAuthority
	}
	rot.cfg.Certificates.AwaitCA(ctx) // the imported CA inherits the cluster ID of the first CA
	if err := rot.CheckNoSecondaries(ctx); err != nil {
		return err
	}
	if err := rot.checkImport(ca); err != nil {
		return err
	}
	root, err := rot.prepareImport(ctx, ca)
	if err != nil {
		return err
	}
	if err := rot.cfg.Certificates.TrySuccessor(root); err != nil { // the leader cannot, because it does not have the key yet
		return fmt.Errorf("%w: %w", wire.ErrCAUnfit, err)
	}
	if err := rot.leadUnlessAuthenticated(ctx, caller); err != nil {
		return err
	}
	if err := rot.calls.Call(ctx, wire.MethodAuthorityUseCA, &wire.UseCARequest{Root: root}, &wire.Empty{}); err != nil {
		active := certificates.ActiveRoot(rot.cfg.State(), nil)
		onlyReplyWasLost := active != nil && active.ID == root.ID
		if !onlyReplyWasLost {
			return err
		}
	}
	rot.log.Info("imported a CA, which signs new certificates from now on", "name", root.Name, "id", root.ID)
	return nil
}

// checkImport returns an error if a CA is of no use to the cluster. It comes before the key is stored: a prepared key of an earlier CA would
// replace the current key when this server replays its log.
func (rot *Rotator) checkImport(ca []byte) error {
	cert, err := tlsutil.ParseCA(ca)
	if err != nil {
		return err
	}
	if rot.hasRetired(tlsutil.FingerprintOf(cert)) {
		return errRetiredCA
	}
	if err := rot.cfg.Certificates.FullTrial().Admit(ca); err != nil {
		return fmt.Errorf("%w: %w", wire.ErrCAUnfit, err)
	}
	return nil
}

// leadUnlessAuthenticated makes this server the leader if the current leader could not authenticate it by a certificate. That is the
// case while only some servers have certificates, and the leader would then refuse the call that activates the imported CA.
func (rot *Rotator) leadUnlessAuthenticated(ctx context.Context, caller wire.WriteRequest) error {
	leaderAddr, _ := rot.cfg.Consensus.Leader()
	if leaderAddr == "" || rot.cfg.Consensus.IsLeader() {
		return nil
	}
	bothHaveCertificates := rot.calls.HasCertificate() && !rot.calls.LacksTLS(leaderAddr)
	if bothHaveCertificates {
		return nil
	}
	transfer := &wire.TransferLeaderRequest{ID: rot.cfg.NodeID, WriteRequest: caller}
	if err := rot.calls.Call(ctx, wire.MethodOperatorTransferLeader, transfer, nil); err != nil {
		return fmt.Errorf("the leader cannot recognize this server, because at least one of them has no certificate, "+
			"and this server could not become the leader: %w", err)
	}
	for hold := (call.Hold{}); !rot.cfg.Consensus.IsLeader(); {
		if !hold.Wait(ctx, rot.cfg.Router.HoldTimeout) {
			return call.ErrOnlyAddress // the other leader could recognize this server only by its address
		}
	}
	return nil
}

// acceptsCA reports whether this server would accept certificates from a CA. A server without any CA verifies no peer, and gets
// the CA with its first certificate.
func (rot *Rotator) acceptsCA(ca []byte) bool {
	return !rot.cfg.TLS.RPC().HasCA || rot.cfg.TLS.Trusts(ca)
}

// prepareImport prepares an imported CA, and returns its record for the Raft state. The agents must be able to verify certificates from
// that CA. There are two ways:
//
//   - The active CA cross-signs the imported CA. This is tried first, if this server trusts the active CA.
//   - The agents trust the imported CA already. prepareImport fails if this server or another agent is known to trust only other CAs.
//     An agent that does not report its CAs does not stop the import.
func (rot *Rotator) prepareImport(ctx context.Context, ca []byte) (*wire.CARoot, error) {
	isTrustedHere := rot.acceptsCA(ca)
	activeCA, signerErr := rot.cfg.Certificates.MemberSigner() // fails if there is no active CA, or if this server does not trust it
	trustsActiveCA := signerErr == nil
	if trustsActiveCA {
		root, crossSignErr := rot.cfg.Authority.Prepare(ca, activeCA)
		if crossSignErr == nil {
			return root, nil
		}
		if !isTrustedHere { // the second way would fail too
			return nil, cmp.Or(authority.CheckExpiry(activeCA.NotAfter), fmt.Errorf("%w (%w)", wire.ErrCANotTrusted, crossSignErr))
		}
	}
	if !isTrustedHere {
		return nil, wire.ErrCANotTrusted
	}
	if trustsActiveCA && authority.HasExpired(activeCA) { // no agent can be cut off any more, and the next statement tells members the new CA
		return rot.cfg.Authority.Prepare(ca, nil)
	}
	fingerprint, agents, err := rot.cfg.Agents.AskAboutCA(ctx, ca)
	if err != nil {
		return nil, err
	}
	for i := range agents {
		if reports.TrustsOnlyOtherCAs(&agents[i], fingerprint) {
			return nil, fmt.Errorf("%s does not trust it: %w", agents[i].Node, wire.ErrCANotTrusted)
		}
	}
	root, err := rot.cfg.Authority.Prepare(ca, nil)
	// Services may have certificates from the active CA. But a cross-signature would lead OpenSSL away from the root of an intermediate CA.
	if unusedCA, _ := rot.cfg.Certificates.Signer(); err == nil && unusedCA != nil && !trustsActiveCA && len(root.IntermediateCerts) == 0 {
		if crossSigned, err := rot.cfg.Authority.Prepare(ca, unusedCA); err == nil {
			return crossSigned, nil
		}
	}
	return root, err
}

// rotateCAEverywhere calls rotateCA for an operator, and then waits until all live servers have the new private key.
func (rot *Rotator) rotateCAEverywhere(ctx context.Context, _ *wire.RotateCARequest, reply *wire.CAChangeReply) error {
	rot.cfg.Certificates.AwaitCA(ctx)
	if err := rot.CheckNoSecondaries(ctx); err != nil {
		return err
	}
	openTokens := rot.cfg.Certificates.OpenTokens()
	if err := rot.rotateCA(ctx); err != nil {
		return err
	}
	reply.Away = rot.cfg.Plan.Away() // the agents that cannot take part in the change now, such as failed ones
	var err error
	if reply.RevokedTokens, err = rot.revokeDeadTokens(ctx, openTokens); err != nil { // the new cross-signature may have displaced the oldest
		return err
	}
	for _, t := range rot.cfg.Certificates.OpenTokens() {
		if len(t.UsedBy) < t.Uses {
			reply.OpenTokens = append(reply.OpenTokens, t.ID)
		}
	}
	return rot.AwaitKeyCopies(ctx)
}

// rotateCA generates a new CA, and activates it. It refuses if no agent uses the active CA, because the operator probably means
// theirs. There are two exceptions, for which other messages advise a rotation: Consul's CA, and a CA that is of no use to agents.
func (rot *Rotator) rotateCA(ctx context.Context) error {
	activeCA, err := rot.cfg.Certificates.Signer()
	if err == nil && !rot.mayBeInUse(activeCA) && !rot.cfg.Certificates.IsExposed(activeCA) && rot.cfg.Certificates.TryForMembers(activeCA) == nil {
		activeCA, err = rot.cfg.Certificates.MemberSigner()
	}
	if err != nil {
		return err
	}
	if err := rot.yieldToKeyHolder(ctx, activeCA); err != nil {
		return err
	}
	if isOnlyForPrograms := !rot.cfg.TLS.Trusts(activeCA.Bundle()); isOnlyForPrograms && rot.cfg.Authority.MakeCurrent(activeCA.ID) != nil {
		return wire.ErrNoCAKey // its holder may only be restarting, and programs need a cross-signature
	}
	root, err := rot.PrepareSuccessor(activeCA)
	if err != nil {
		return err
	}
	if err := rot.Activate(ctx, root); err != nil {
		return err
	}
	rot.log.Info("created a new CA, which signs new certificates from now on", "name", root.Name, "id", root.ID)
	return nil
}

// mayBeInUse reports whether agents may have certificates from a CA. That is so if this server trusts the CA. With auto_encrypt and
// auto_config, clients have such certificates even if the servers trust only a hand-made CA. An expired CA is of no use to a
// member, but its key could still forge a certificate that an agent without a row may renew.
func (rot *Rotator) mayBeInUse(root *wire.CARoot) bool {
	return !authority.HasExpired(root) && (rot.cfg.CertifiesClients || rot.cfg.TLS.Trusts(root.Bundle()))
}

// PrepareSuccessor prepares a new CA that activeCA cross-signs. If this server lacks that key, an old CA cross-signs instead. That happens if
// a server is lost just after it has changed the CA. If none can, and the servers do not depend on activeCA, the new CA goes without.
func (rot *Rotator) PrepareSuccessor(activeCA *wire.CARoot) (*wire.CARoot, error) {
	root, err := rot.cfg.Authority.PrepareSuccessor(activeCA)
	if err != nil && !rot.cfg.TLS.Trusts(activeCA.Bundle()) {
		return rot.cfg.Authority.PrepareUnsigned(activeCA)
	}
	if err := authority.CheckExpiry(activeCA.NotAfter); err != nil {
		return nil, err
	}
	if err == nil {
		return root, nil
	}
	if !errors.Is(err, authority.ErrNoKey) {
		return nil, fmt.Errorf("%w. Agents would refuse a successor without its signature. Import another CA instead (lictor authority import)", err)
	}
	for _, r := range rot.cfg.Certificates.OlderCAs() {
		if rot.cfg.TLS.Trusts(r.Bundle()) && rot.cfg.Authority.Has(r.ID) {
			return rot.cfg.Authority.PrepareSuccessor(r)
		}
	}
	return nil, wire.ErrNoCAKey
}

// useCA activates a CA that another server has prepared.
func (rot *Rotator) useCA(ctx context.Context, req *wire.UseCARequest, _ *wire.Empty) error {
	if req.Root == nil || !rot.acceptsCA(req.Root.Bundle()) {
		return wire.ErrCANotTrusted
	}
	if err := rot.Activate(ctx, req.Root); err != nil {
		return err
	}
	if rot.cfg.Certificates.IsExposed(req.Root) { // the operator has chosen this CA
		return rot.calls.WriteNotes(ctx, state.ExposedCAChange(""))
	}
	return nil
}

// Activate makes root the active CA, if it passes its trial and was never retired. CAs from which agents may have certificates stay in the list.
func (rot *Rotator) Activate(ctx context.Context, root *wire.CARoot) error {
	if err := rot.cfg.Certificates.TrySuccessor(root); err != nil {
		return err
	}
	newCA := *root
	newCA.Active = true
	return rot.changeCAs(ctx, func(roots []*wire.CARoot) ([]*wire.CARoot, error) {
		if rot.hasRetired(certificates.Fingerprint(root)) {
			return nil, errRetiredCA
		}
		list, unused := []*wire.CARoot{&newCA}, []*wire.CARoot{}
		for _, r := range roots {
			oldCA := *r
			if oldCA.Active {
				oldCA.Active, oldCA.Replaced = false, time.Now().UTC()
			}
			switch {
			case r.ID == newCA.ID:
			case rot.mayBeInUse(r):
				list = append(list, &oldCA)
			default:
				unused = append(unused, &oldCA)
			}
		}
		if len(list) > maxCAs && !rot.cfg.Certificates.ReplacesStolenCA() { // an eviction drops all of them in a moment
			return nil, errManyCAs
		}
		newCA.ExternalTrustDomain = clusterIDFor(&newCA, roots)
		return list, rot.recordFormerCAs(ctx, unused)
	})
}

// clusterIDFor returns the cluster ID for the record of a new CA, which stores it in ExternalTrustDomain. roots are the cluster's CAs
// so far. A CA whose certificate names no cluster, as is usual for an imported CA, inherits the ID from the active CA.
func clusterIDFor(newCA *wire.CARoot, roots []*wire.CARoot) string {
	if newCA.ExternalTrustDomain == "" {
		for _, r := range roots {
			if r.Active {
				return authority.ClusterID(r)
			}
		}
	}
	return authority.ClusterID(newCA)
}

// changeCAs replaces the cluster's CAs by the list that editList returns. The write is a check-and-set: if the CAs have changed
// meanwhile, the error is ErrOtherChange.
func (rot *Rotator) changeCAs(ctx context.Context, editList func([]*wire.CARoot) ([]*wire.CARoot, error)) (err error) {
	_, roots := rot.cfg.State().CARoots(nil)
	req := &wire.CARootsRequest{}
	for _, r := range roots {
		req.Index = max(req.Index, r.ModifyIndex)
	}
	req.Roots, err = editList(roots)
	if err != nil {
		return err
	}
	if err := rot.cfg.Certificates.KeepLeafTTL(ctx); err != nil {
		return err
	}
	result, err := rot.calls.WriteAs(ctx, fsm.CARoots, req, "change the CA")
	if err != nil {
		return err
	}
	if wasApplied, _ := result.(bool); !wasApplied {
		return ErrOtherChange
	}
	return nil
}

// CheckForMembers returns an error if "lictor secure" would give the agents certificates that do not work. The active CA may never have had
// that trial, because it came from the configuration or from Consul, or an earlier build has stored it.
func (rot *Rotator) CheckForMembers() error {
	root, err := rot.cfg.Certificates.Signer()
	if err != nil {
		return err
	}
	if isAboutToBeReplaced := certificates.IsFromConsul(rot.cfg.State(), root) || rot.cfg.Certificates.IsExposed(root); isAboutToBeReplaced {
		return nil
	}
	if err := rot.cfg.Certificates.TryForMembers(root); err != nil {
		return fmt.Errorf("%w. Replace that CA first: run lictor authority rotate on the leader, or import another CA", err)
	}
	return nil
}

// EnsureLeaderHasKey prepares the leader for issuing the first certificates of "lictor secure". If no live server has the private key of
// the active CA, a new CA replaces it, provided that Lictor has generated it and that the servers do not trust it yet.
func (rot *Rotator) EnsureLeaderHasKey(ctx context.Context) error {
	root, err := rot.cfg.Certificates.Signer()
	if err != nil {
		return err
	}
	if rot.cfg.Authority.MakeCurrent(root.ID) == nil {
		return rot.CheckForMembers()
	}
	if err := rot.yieldToKeyHolder(ctx, root); err != nil {
		return err
	}
	if isReplaceable := authority.IsGeneratedByLictor(root) && !rot.cfg.TLS.Trusts(root.Bundle()); isReplaceable {
		newCA, err := rot.cfg.Authority.PrepareUnsigned(root)
		if err != nil {
			return err
		}
		return rot.Activate(ctx, newCA)
	}
	if rot.calls.HasCertificate() { // this server fetches the key when its holder is back
		return wire.ErrNoCAKey
	}
	return errors.New("no live server has the imported CA's private key: run lictor authority import again")
}

// yieldToKeyHolder transfers the leadership if this server lacks the private key of root, and another live server has it. Servers without
// certificates cannot exchange that key. After a transfer the error is wire.ErrNoLeader, with which a call goes on to the next leader.
func (rot *Rotator) yieldToKeyHolder(ctx context.Context, root *wire.CARoot) error {
	if rot.cfg.Authority.MakeCurrent(root.ID) == nil || authority.HasExpired(root) { // an expired CA signs nothing, wherever its key is
		return nil
	}
	fingerprint, agents, err := rot.cfg.Agents.AskServersAboutCA(ctx, []byte(root.RootCert))
	if err != nil {
		return err
	}
	for i := range agents {
		agent := &agents[i]
		isServerWithKey := agent.Server && agent.LacksCAKey(fingerprint) == "" // LacksCAKey returns a reason, or ""
		if isServerWithKey {
			rot.log.Info("another server has the private key of the cluster's CA, and becomes the leader", "server", agent.Node)
			err := rot.cfg.Raft.TransferLeader(ctx, &wire.TransferLeaderRequest{ID: agent.ID}, &wire.TransferLeaderResponse{})
			return cmp.Or(err, error(wire.ErrNoLeader))
		}
	}
	return nil
}

// KeyCopiesWait is how long a change of the CA waits until all live servers have its private key.
const KeyCopiesWait = 20 * time.Second

// AwaitKeyCopies waits until all live servers have the private key of the active CA. After a timeout, the error names the servers that
// lack the key. It waits only for the servers in the Raft configuration, because an attacker with the gossip key can invent servers.
func (rot *Rotator) AwaitKeyCopies(ctx context.Context) error {
	root, err := rot.cfg.Certificates.Signer()
	if err != nil {
		return err
	}
	if !rot.calls.HasCertificate() {
		return nil // servers without certificates do not exchange the key
	}
	fingerprint, err := tlsutil.CAFingerprint([]byte(root.RootCert))
	if err != nil {
		return err
	}
	servers, err := rot.cfg.RaftServers(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, KeyCopiesWait)
	defer cancel()
	isInRaft := func(r *wire.EncryptionRow) bool {
		return slices.ContainsFunc(servers, func(s *wire.RaftServer) bool { return s.ID == r.ID })
	}
	whyNotReady := func(r *wire.EncryptionRow) string { return r.LacksCAKey(fingerprint) }
	serversWithoutKey, err := rot.cfg.Agents.Await(ctx, time.Now(), isInRaft, whyNotReady)
	if err == nil && len(serversWithoutKey) > 0 {
		err = errors.New(strings.Join(serversWithoutKey, ", "))
	}
	if err != nil {
		return fmt.Errorf("the new CA signs certificates now, but some servers may not have its private key yet. "+
			"They will keep trying to fetch it. "+
			"If %s is lost before that, run lictor authority rotate again: %w", rot.cfg.LAN.LocalMember().Name, err)
	}
	return nil
}

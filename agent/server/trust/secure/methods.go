package secure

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
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/reports"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/authority"
	"lictor/internal/text/shell"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has the RPC methods for "lictor secure": an operator sets the target, and the agents fetch the plan and confirm its
// steps. The leader advances the plan in lead.go.

func (d *Driver) methods() []call.Method {
	set := call.Routed(d.calls, wire.MethodSecureSet, call.To(acl.Operator, acl.Write), checkSecureSet, d.secureSet)
	set.Handle = call.WithPeer(d.secureSetFromPeer)
	confirm := call.Permitted(call.Routed(d.calls, wire.MethodSecureConfirm, call.Free, nil, d.secureConfirm), d.permitConfirmation)
	return []call.Method{
		set, confirm,
		// Agents follow the plan, and get the gossip key, with their certificates.
		call.Read(d.calls, wire.MethodSecurePlan, call.Free, nil, d.securePlan),
		call.Routed(d.calls, wire.MethodSecureStatus, call.To(acl.Operator, acl.Read), nil, d.secureStatus),
		call.Raw(wire.MethodSecureAdopt, call.Free, d.calls.AfterLog(call.WithPeer(d.adopt))),
		call.Raw(wire.MethodSecureWANKeys, call.Free, call.WithPeer(d.giveWANKeys)), // see Issuer.GuardMethods
	}
}

// secureSetFromPeer checks that a peer may set the target, and then calls secureSet on the leader.
func (d *Driver) secureSetFromPeer(ctx context.Context, peer rpc.Peer, req *wire.SecureSetRequest) (*wire.SecureSetReply, error) {
	_, plan := d.cfg.State().SecurePlan(nil)
	isServerOrOperator := peer.Classes()&(wire.AllowServer|wire.AllowCLI) != 0
	reply := &wire.SecureSetReply{}
	switch {
	// A stolen client, or another datacenter, must not make this datacenter send plaintext.
	case req.Lower && !isServerOrOperator:
		return nil, errLowering
	// A stolen client must not begin a new change: during a change, agents get certificates without a join token (see adopt).
	case peer.Classes() == wire.AllowClient && d.cfg.TLS.RPC().VerifyIncoming && !plan.Changes():
		return nil, errNotFromClient
	// Another datacenter must not restart a finished change, because no machine can be evicted during a change.
	case peer.Classes() == wire.AllowRemoteServer && plan.Has(req): // the plan has settled, and the request asks for nothing new
		return reply, nil
	}
	return reply, d.calls.Call(d.calls.ForItself(ctx, peer, req), wire.MethodSecureSet, req, reply)
}

// permitConfirmation lets an agent confirm steps only for itself.
func (d *Driver) permitConfirmation(_ context.Context, peer rpc.Peer, req *wire.SecureConfirmation) error {
	if !d.speaksFor(peer, req.Node) {
		return fmt.Errorf("an agent can confirm steps only for itself, and the caller is not %s", call.Printable(req.Node))
	}
	return nil
}

// speaksFor reports whether a peer is the agent named node, or a server that forwards the agent's call. The agent is recognized by the
// name in its certificate or in its row, or by its address in gossip.
func (d *Driver) speaksFor(peer rpc.Peer, node string) bool {
	if peer.Classes()&wire.AllowServer != 0 {
		return true
	}
	if d.cfg.Certificates.HasName(peer, node) {
		return true
	}
	if d.cfg.Certificates.IsKeyOf(node, peer.Identity.KeyID) {
		return true
	}
	m := members.Named(members.Live(d.cfg.MembersNamed(node)), node)
	return m != nil && members.CallsFrom(m, peer.IP())
}

// securePlan returns what agents watch with a blocking query: the plan, the CAs, the revocations and the trust statements.
func (d *Driver) securePlan(
	s *state.Store, ws state.WatchSet, req *wire.SecurePlanRequest, reply *wire.SecurePlanReply,
) (idx uint64, err error) {
	idx = watchSecurePlan(s, ws, req)
	_, revocations := s.Revocations(nil)
	_, roots := s.CARoots(nil)
	_, reply.Plan = s.SecurePlan(nil)
	reply.CA, err = d.cfg.Certificates.SignerHash(s)
	for _, root := range roots {
		reply.Roots = append(reply.Roots, root.ID)
		if root.Active {
			reply.Intermediates = len(root.IntermediateCerts)
		}
	}
	if d.cfg.LAN != nil {
		reply.GossipKey, _ = d.cfg.LAN.Fingerprints()
	}
	// The list of revocations is left out if the agent has it already.
	reply.Revoked, reply.SameRevoked = revocations, req.KnownRevoked == d.revokedFingerprint(revocations)
	if reply.SameRevoked {
		reply.Revoked = nil
	}
	ws.Add(d.newConfiguredCAs.Next())
	reply.ConfiguredCAs, _ = d.configuredCAs.Load().(string)
	if req.Member != nil {
		reply.Statements = statements.Missing(s, req.Member.Statements.Current)
		reply.MustEnlist = certificates.MustEnlist(s, req.Member)
	}
	hasOtherCAs := req.KnownConfiguredCAs != nil && *req.KnownConfiguredCAs != reply.ConfiguredCAs // those are not in Raft
	// The servers may have gone back to older disks, and would not reach the member's index for a long time. If this server only lags, the
	// member's next query waits for it.
	memberIsAhead := req.Member != nil && req.MinQueryIndex > max(idx, 1)
	if err == nil && (hasOtherCAs || memberIsAhead) {
		err = call.ErrAnswerNow
	}
	return idx, err
}

// CheckConfiguredCAs ends the queries for the plan if the CAs in this server's own configuration have changed. The agents then renew their
// certificates, with which they get those CAs.
func (d *Driver) CheckConfiguredCAs() {
	if d.cfg.TLS == nil { // only in tests
		return
	}
	cas := strings.Join(slices.Sorted(slices.Values(d.cfg.Certificates.ConfiguredCAs())), " ")
	if d.configuredCAs.Swap(cas) != cas {
		d.newConfiguredCAs.Raise()
	}
}

// watchSecurePlan watches the parts of the answer to req, and returns their highest index. Each part is read in a transaction of its own, so
// the index must be taken before all of them. An index that is newer than one part would hide that part's change from the next query.
func watchSecurePlan(s *state.Store, ws state.WatchSet, req *wire.SecurePlanRequest) uint64 {
	revocationsIndex, _ := s.Revocations(ws)
	rootsIndex, _ := s.CARoots(ws)
	planIndex, _ := s.SecurePlan(ws)
	var statementsIndex uint64
	if req.Member != nil {
		statementsIndex, _ = s.NewestStatement(ws)
	}
	return max(revocationsIndex, rootsIndex, planIndex, statementsIndex)
}

// revokedList is a list of revocations with its fingerprint.
type revokedList struct {
	list        []*wire.Revocation
	fingerprint string
}

// revokedFingerprint returns the fingerprint of a list of revocations. It caches the result, because every agent asks.
func (d *Driver) revokedFingerprint(list []*wire.Revocation) string {
	cached := d.lastRevoked.Load()
	if cached == nil || !slices.Equal(cached.list, list) {
		cached = &revokedList{list, authority.RevocationsFingerprint(list)}
		d.lastRevoked.Store(cached)
	}
	return cached.fingerprint
}

var errNotFromClient = errors.New("the cluster is already encrypted, so only a server can change its encryption: run the command on a server")

var errServerWithClientCert = errors.New("the leader has a client certificate, which the agents would refuse afterwards: " +
	"give each server its own (lictor tls cert create -server), and reload them")

var errLowering = errors.New("this would lower the cluster's encryption. Run it on a server, with -allow-lower-security")

func checkSecureSet(req *wire.SecureSetRequest) error {
	if req.API != nil && *req.API > wire.APIOnlyHTTPS {
		return errors.New("this version does not support that API setting")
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

// issuingCA returns the CA that issues the certificates for "lictor secure". An error says why the command cannot run now.
func (d *Driver) issuingCA() (*wire.CARoot, error) {
	if err := d.calls.RefuseDuringTakeover(wire.MethodSecureSet); err != nil {
		return nil, err
	}
	if d.cfg.PlaintextDev {
		return nil, errors.New("a -dev agent cannot store keys: start it with LICTOR_DEV_PLAINTEXT=false, which encrypts, or without -dev")
	}
	root, err := d.cfg.Certificates.Signer()
	if errors.Is(err, certificates.ErrNoAuthority) {
		err = errors.New("the servers have no CA, because connect.enabled is false: " +
			"remove that setting on all servers, and restart them one at a time")
	}
	return root, err
}

// secureSet changes the target of this datacenter, and normally sends the target to all other datacenters. Three flags of req modify
// that:
//
//   - Forwarded: the request is from another datacenter, and is not sent on.
//   - Lower: the operator permits a lower target. The request applies only to this datacenter.
//   - Hold: the change stops where it is. The current step becomes the target.
func (d *Driver) secureSet(ctx context.Context, req *wire.SecureSetRequest, reply *wire.SecureSetReply) error {
	forAllDatacenters := !req.Forwarded && !req.Lower
	if forAllDatacenters {
		if err := d.cfg.Access.RequireIn(ctx, d.cfg.Plan.Datacenters(), req.Token, acl.Operator, acl.Write); err != nil {
			return err
		}
	}
	d.cfg.Certificates.AwaitCA(ctx)
	root, err := d.issuingCA()
	if err != nil {
		return err
	}
	firstStep, err := d.presentStep(ctx, req)
	if err != nil {
		return err
	}
	// If the servers have to replace their certificates, a new plan must begin before the step SecureServers, at which they do that.
	// Beginning at plain weakens no agent, because agents keep the settings in which they are stricter than the step.
	changesCertificates := req.Target > firstStep && d.replacesOwnCertificate()
	if changesCertificates {
		firstStep = wire.SecurePlain
	}
	// From the step SecureSending on, agents verify the names of servers. Only the steps before it replace a server's certificate.
	verifiesNamesAtOnce := !req.Hold && req.Target == firstStep && firstStep >= wire.SecureSending
	if verifiesNamesAtOnce && d.cfg.TLS.RPC().CertRole == tlsutil.RoleClient {
		return errServerWithClientCert
	}
	// req.Lower is only a permission: such a request may have a higher target, and need new certificates too.
	issuesCertificates := !req.Lower || changesCertificates
	if issuesCertificates && !req.Hold {
		// The agents are about to get certificates. Their CA must be one that all agents accept, and must not be a CA left by
		// Consul, whose private key is in snapshots.
		if err := d.checkAgentsTrust(ctx, root); err != nil {
			return err
		}
		if err := d.cfg.CA.CheckNoSecondaries(ctx, req.Except...); err != nil {
			return err
		}
		if err := d.cfg.CA.ReplaceExposed(ctx); err != nil {
			return err
		}
	}
	if raisesStep := !req.Hold && req.Target > firstStep; raisesStep {
		if err := d.cfg.CA.CheckForMembers(); err != nil {
			return err
		}
	}
	servers, err := d.cfg.RaftServers(ctx)
	if err != nil {
		return err
	}
	// A change of the gossip key and a change of the encryption exclude each other: no step is taken during a key change, and no
	// machine can be evicted during the steps.
	if !req.Hold {
		if err := d.exceptFromKeyChange(ctx, req); err != nil {
			return err
		}
		if err := d.cfg.Keys.AwaitEnd(ctx); err != nil {
			return err
		}
	}
	err = d.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if req.Hold {
			return holdStep(p)
		}
		return d.setTarget(p, req, firstStep, servers)
	})
	if err != nil {
		return err
	}
	d.log.Info("an operator is changing the cluster's encryption",
		"target", req.Target, "except", call.Printable(strings.Join(req.Except, " ")))
	if !forAllDatacenters {
		return nil
	}
	for _, dc := range d.cfg.Plan.Datacenters() {
		if err := d.cfg.Plan.SetTarget(ctx, dc, req); err != nil {
			why := "it could not be reached, and will get the target later: " + err.Error()
			reply.Unreachable = append(reply.Unreachable, wire.SecureWaiting{Datacenter: dc, Why: why})
		}
	}
	return nil
}

// exceptFromKeyChange lets a running change of the gossip key do without the datacenters that req leaves out. Otherwise the request would
// wait for the change, and the change for a datacenter that will not come back.
func (d *Driver) exceptFromKeyChange(ctx context.Context, req *wire.SecureSetRequest) error {
	_, plan := d.cfg.State().SecurePlan(nil)
	if !d.cfg.Keys.LeadsChange(plan) || plan.Target != req.Target {
		return nil
	}
	lost := slices.DeleteFunc(slices.Clone(d.cfg.Plan.Datacenters()), func(dc string) bool {
		return !slices.Contains(req.Except, dc) || plan.Excepts(dc)
	})
	if len(lost) == 0 {
		return nil
	}
	return d.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		p.Except = slices.Concat(p.Except, lost)
		return nil
	})
}

// holdStep makes the current step the target of the plan.
func holdStep(p *wire.SecurePlan) error {
	if p.Step == wire.SecureUnknown {
		return errors.New("no encryption change is in progress")
	}
	p.Target = p.Step
	return nil
}

// setTarget applies an operator's request to the plan. A new plan begins at firstStep. servers are the servers in the Raft
// configuration.
func (d *Driver) setTarget(p *wire.SecurePlan, req *wire.SecureSetRequest, firstStep wire.SecureStep, servers []*wire.RaftServer) error {
	if d.cfg.Keys.LeadsChange(p) {
		return errors.New("the gossip key is being rotated: try again")
	}
	if p.Step == wire.SecureUnknown {
		p.Step, p.Target = firstStep, wire.SecurePlain
	}
	lowersStep := req.Target < p.Step
	if lowersStep && !req.Lower {
		return errLowering
	}
	finishesLowering := req.Target == p.Step && p.Lowering
	p.Lowering = lowersStep || finishesLowering
	p.Target, p.Except, p.Settled = req.Target, slices.Clone(req.Except), false
	lowersAPI := req.API != nil && *req.API < p.API
	if lowersAPI && !req.Lower {
		return errLowering
	}
	if req.API != nil {
		p.API = *req.API
	}
	// Only servers in Raft may get a server's certificate. In gossip, any member can claim to be a server, or take the name of
	// a lost server.
	p.Servers = nil
	for _, s := range servers {
		p.Servers = append(p.Servers, s.Node)
	}
	p.Origin = req.Origin
	if !req.Forwarded {
		p.Origin = d.cfg.Datacenter
	}
	return nil
}

// presentStep returns the step of the plan. Without a plan, it returns the highest step that all live agents have reached.
//
// Gossip tags normally show that step. But in a large pool, the tags of client agents may be outdated and show too low a step, so
// presentStep asks the agents. If an agent does not answer, the result may still be too low. That is safe when the encryption is
// raised. With req.Lower, a missing answer is an error, because agents would skip steps on the way down.
func (d *Driver) presentStep(ctx context.Context, req *wire.SecureSetRequest) (wire.SecureStep, error) {
	if _, plan := d.cfg.State().SecurePlan(nil); plan.HasStep() {
		return plan.Step, nil
	}
	announcedStep := encryption.CommonStep(members.Live(d.cfg.Members()))
	tagsMayLag := members.TagsMayLag(members.RoleClient, d.cfg.Plan.PoolSize())
	if req.Hold || !tagsMayLag || announcedStep == wire.SecureStrict {
		return announcedStep, nil
	}
	if announcedStep == encryption.CommonStep(members.Live(d.cfg.ServerMembers())) {
		return announcedStep, nil // no client shows a lower step than the servers, whose tags are always up to date
	}
	rows, err := d.cfg.Agents.Ask(ctx)
	if err != nil {
		return wire.SecureUnknown, err
	}
	step, silentAgent := encryption.ReportedStep(rows)
	if req.Lower && silentAgent != "" {
		return wire.SecureUnknown, fmt.Errorf("%s has not reported its encryption, and could be cut off when encryption is lowered: "+
			"see its log, and run the command again", call.Printable(silentAgent))
	}
	return step, nil
}

// checkAgentsTrust returns an error if an agent must trust the CA root, and is known not to. These agents must trust root:
//
//   - each agent with a hand-made certificate;
//   - each agent that has any CA, if the servers are about to replace their certificates by certificates from root.
//
// An agent that does not report its CAs causes no error.
func (d *Driver) checkAgentsTrust(ctx context.Context, root *wire.CARoot) error {
	madeByHand := func(m serf.Member) bool {
		enc := members.ParseTags(m.Tags).Encryption
		return enc.Role != "" && !enc.Issued
	}
	tagsMayLag := members.TagsMayLag(members.RoleClient, d.cfg.Plan.PoolSize())
	if !tagsMayLag && !slices.ContainsFunc(members.Live(d.cfg.Members()), madeByHand) {
		return nil
	}
	fingerprint, agents, err := d.cfg.Agents.AskAboutCA(ctx, []byte(root.RootCert))
	if err != nil {
		return err
	}
	serversGetNewCertificates := d.replacesOwnCertificate()
	for i := range agents {
		a := &agents[i]
		switch {
		case !reports.IsKnownToDistrust(a, fingerprint):
			continue
		case a.Certificate != "" && !a.CertIssued:
			return fmt.Errorf("%s has a manually created certificate, and does not trust the cluster's CA. "+
				"First import the CA that signed your certificates: lictor authority import CA.pem CA-key.pem", a.Node)
		case serversGetNewCertificates && len(a.Trusts) > 0:
			return fmt.Errorf("%s does not trust the cluster's CA, and would refuse the servers' new certificates. "+
				"Append that CA to its ca_file, and reload it: lictor authority create writes the CA to a file", a.Node)
		}
	}
	return nil
}

// secureConfirm records an agent's confirmation and its report on the leader. It also compares the agent's clock with the leader's. With a
// wrong clock, the next step can succeed, but the agent is cut off hours later, when certificates are renewed.
func (d *Driver) secureConfirm(_ context.Context, req *wire.SecureConfirmation, reply *wire.SecureConfirmReply) error {
	if clockOffset := tlsutil.DescribeClock(req.Clock, time.Now()); clockOffset != "" && !req.Clock.IsZero() {
		// Record the wrong clock as a problem of the next step (Ahead), and ask the agent to confirm again later.
		withProblem := *req
		problem := fmt.Sprintf("certificates would not stay valid, because its clock is %s the leader's: "+
			"fix whichever clock is wrong, or leave it out (-except=%s)", clockOffset, shell.Word(req.Node))
		withProblem.Ahead = append(slices.Clone(req.Ahead), problem)
		req = &withProblem
		reply.Again = true
	}
	if req.Error != "" && d.logLimit.Allow("secure", req.Node) {
		warning := "an agent could not take a step of the encryption"
		if req.Keys != wire.KeysSettled {
			warning = "an agent could not take part in the change of the gossip key"
		}
		d.log.Warn(warning, "node", call.Printable(req.Node), "reason", call.Printable(req.Error))
	}
	report, _ := encryption.Decode(req.Report) // limits its size. Without a valid report, the leader asks by gossip
	var planIndex uint64
	if _, plan := d.cfg.State().SecurePlan(nil); plan != nil {
		planIndex = plan.ModifyIndex
	}
	d.cfg.Plan.Reports.Record(*req, report, planIndex)
	return nil
}

// secureStatus reports the progress of this datacenter. Unless the request is local or comes from another datacenter, it also
// asks the other datacenters for their progress.
func (d *Driver) secureStatus(ctx context.Context, req *wire.SecureStatusRequest, reply *wire.SecureStatus) error {
	_, plan := d.cfg.State().SecurePlan(nil)
	var local wire.SecureProgress
	if plan != nil {
		local = d.stepProgress(plan).SecureProgress
		local.Waiting = wire.FewWaiting(local.Waiting)
		if plan.Settled {
			local.Taken, local.Waiting = local.Agents, nil
		} else if len(local.Waiting) == 0 {
			local.Waiting = d.blockingDatacenters(plan)
		}
		local.Outdated = d.outdatedSettings()
	}
	local.Datacenter, local.Plan, local.CAs = d.cfg.Datacenter, plan, d.cfg.Plan.LocalCAs()
	local.Away = d.cfg.Plan.Away()
	d.markAdoptions(plan, local.Away)
	_, err := d.issuingCA()
	if err == nil && !d.calls.HasCertificate() { // with certificates, the operator may want a lower step, which a bad CA must not prevent
		err = d.cfg.CA.CheckForMembers()
	}
	if err != nil && !errors.Is(err, certificates.ErrNoCA) { // secureSet waits for the CA
		local.Refused = err.Error()
	}
	reply.Datacenters = []wire.SecureProgress{local}
	if req.LocalOnly || rpc.FromRemote(ctx) {
		return nil
	}
	otherDatacenters := d.cfg.Plan.Datacenters()
	answers := make([]wire.SecureProgress, len(otherDatacenters))
	var asked sync.WaitGroup
	for i, dc := range otherDatacenters {
		asked.Go(func() {
			if err := d.cfg.Access.RequireIn(ctx, []string{dc}, req.Token, acl.Operator, acl.Read); err != nil {
				answers[i] = wire.SecureProgress{Datacenter: dc, Error: err.Error()}
				return
			}
			answers[i] = *d.cfg.Plan.FetchProgress(ctx, dc)
		})
	}
	asked.Wait()
	reply.Datacenters = append(reply.Datacenters, answers...)
	return nil
}

// outdatedSettings returns the agents whose configuration files have weaker settings than the plan.
func (d *Driver) outdatedSettings() (list []wire.SecureOutdated) {
	for _, report := range d.cfg.Plan.Reports.All() {
		if c := report.Step; c != nil && len(c.Outdated) > 0 {
			list = append(list, wire.SecureOutdated{Node: c.Node, Lines: c.Outdated})
		}
	}
	slices.SortFunc(list, func(a, b wire.SecureOutdated) int { return strings.Compare(a.Node, b.Node) })
	return list
}

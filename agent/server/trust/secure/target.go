package secure

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/reports"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file checks and sets the target that an operator asks for. The leader advances the plan in lead.go.

// secureSetFromPeer checks that a peer may set the target, and then calls secureSet on the leader.
func (d *Driver) secureSetFromPeer(ctx context.Context, peer rpcserver.Peer, req *wire.SecureSetRequest) (*wire.SecureSetReply, error) {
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

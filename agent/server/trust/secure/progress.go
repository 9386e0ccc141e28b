package secure

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"lictor/agent/acl"
	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/trust/certificates"
	"lictor/internal/text/shell"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file takes the confirmations of the agents, and tells the operator how far the cluster is.

// permitConfirmation lets an agent confirm steps only for itself.
func (d *Driver) permitConfirmation(_ context.Context, peer rpcserver.Peer, req *wire.SecureConfirmation) error {
	if !d.speaksFor(peer, req.Node) {
		return fmt.Errorf("an agent can confirm steps only for itself, and the caller is not %s", call.Printable(req.Node))
	}
	return nil
}

// speaksFor reports whether a peer is the agent named node, or a server that forwards the agent's call. The agent is recognized by the
// name in its certificate or in its row, or by its address in gossip.
func (d *Driver) speaksFor(peer rpcserver.Peer, node string) bool {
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
	if req.LocalOnly || rpcserver.FromRemote(ctx) {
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

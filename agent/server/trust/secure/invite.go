package secure

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/trust/roster"
	"lictor/internal/text/plural"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file lets "lictor secure" continue without a client agent that is down and may have no certificate. While it runs, such a client
// announces in gossip the fingerprint of the key for which it will request a certificate. The leader invites that key: it writes a row into
// the roster, with which the holder gets the certificate later. docs/reference/security.md explains why that is safe.

// invitationFor returns the row that the leader may write for a member that is down, or nil. It invites only while a live client could get a
// certificate by its address alone. In a strict cluster, the thief of a gossip key must not get one by announcing a key. For the same reason,
// an invitation is never replaced.
func (d *Driver) invitationFor(plan *wire.SecurePlan, outlook *secureplan.Outlook, m *members.Member) *wire.RosterRow {
	adoptsByAddress := !plan.Lowering && plan.Step < wire.SecureStrict && !d.cfg.RefusesPlaintext()
	if !adoptsByAddress || m.Role != members.RoleClient || outlook.IsInvited(m.Name) || !d.cfg.MayWriteNotes() {
		return nil
	}
	row := roster.Invitation(m.Name, m.AdoptionKey, m.Addr, m.Status == serf.StatusLeft)
	if !d.cfg.Certificates.IsInvited(row, plan) {
		return nil
	}
	return row
}

// invite writes invitations.
func (d *Driver) invite(ctx context.Context, rows []*wire.RosterRow) error {
	var names []string
	for _, row := range rows {
		if err := d.calls.WriteNotes(ctx, state.RowChange(row)); err != nil {
			return err
		}
		names = append(names, call.Printable(row.Node))
	}
	if len(names) > 0 {
		d.log.Info("continuing without the client agents that are down; each gets its certificate when it returns",
			"nodes", plural.ShortList(names), "until", time.Now().Add(wire.AdoptionPeriod).UTC().Format(time.RFC3339))
	}
	return nil
}

// markAdoptions sets Adopts ("gets its first certificate when it is back") for those of awayAgents that the next step would
// invite. awayAgents belong to the cluster, but are down. plan may be nil, or may have reached its target (Settled), because the
// operator also asks before a change begins.
func (d *Driver) markAdoptions(plan *wire.SecurePlan, awayAgents []wire.AwayAgent) {
	// nextPlan is the plan that a run of "lictor secure" would follow now.
	nextPlan := wire.SecurePlan{Step: wire.SecurePlain, Target: wire.SecureStrict}
	if plan.HasStep() {
		nextPlan.Step, nextPlan.Except = plan.Step, plan.Except
		nextPlan.Lowering = plan.Lowering && !plan.Settled
	}
	outlook := d.cfg.Plan.Outlook()
	for i := range awayAgents {
		a := &awayAgents[i]
		m := members.Named(d.cfg.MembersNamed(a.Node), a.Node)
		hasClusterCertificate := a.CatchesUp
		if m != nil && !hasClusterCertificate && d.invitationFor(&nextPlan, outlook, new(members.Parse(*m))) != nil {
			a.Adopts = true
		}
	}
}

// adoptLate gives an invited client agent its first certificate. It returns nil and no error if the caller is not
// such a client. Any server can answer, because a repeated call only gets another certificate for the same key, as with a join
// token.
func (d *Driver) adoptLate(plan *wire.SecurePlan, peer rpcserver.Peer, req *wire.AdoptRequest) (*wire.AdoptReply, error) {
	isJoiningClient := peer.Joining && !req.Server
	clientsGetCertificates := plan.HasStep() && plan.Step >= wire.SecureReady
	if !isJoiningClient || !clientsGetCertificates {
		return nil, nil
	}
	row := d.cfg.State().RosterRow(wire.InvitationKey(req.Node))
	if !d.cfg.Certificates.IsInvited(row, plan) {
		return nil, nil
	}
	if err := tlsutil.CheckKeyProof(peer.Presented, req.Request); err != nil {
		return nil, err
	}
	pub, keyHash, err := certificates.KeyAndHash(req.Request)
	if err != nil {
		return nil, err
	}
	hasAnnouncedKey := members.AdoptionKeyOf(keyHash) == row.InvitedKey
	if !hasAnnouncedKey {
		return nil, nil // the caller is not the invited client
	}
	root, err := d.cfg.Certificates.MemberSigner()
	if err != nil {
		return nil, err
	}
	isFirstKeyForName := d.term.bindKey(row.Node, keyHash)
	if !isFirstKeyForName { // a live member with this name has got a certificate for another key
		return nil, errOtherKey
	}
	identity := d.cfg.Certificates.NewMember(row.Node, tlsutil.RoleClient)
	identity.Since = row.Since
	if ip := net.IP(peer.IP().AsSlice()); slices.ContainsFunc(row.IPs, ip.Equal) && !ip.IsLoopback() {
		identity.IPs = []net.IP{ip}
	}
	d.cfg.Certificates.KeepNames(&identity, peer, req.AutoEncryptCert)
	membership, err := d.cfg.Certificates.Membership(root, pub, identity)
	if err != nil {
		return nil, err
	}
	return &wire.AdoptReply{Membership: *membership}, nil
}

// invitationsCheck is how often the leader looks at the invited clients in gossip.
const invitationsCheck = time.Second

// withdrawInvitations deletes an invitation when it counts no more, or its client has a certificate, or an operator has removed the client. It
// returns when ctx ends.
func (d *Driver) withdrawInvitations(ctx context.Context) {
	// A client that is missing from the member list counts as removed only if this leader has seen it there. A server that has
	// restarted knows no failed members.
	seenInGossip := map[string]bool{}
	isObsolete := func(row *wire.RosterRow) bool {
		m := members.Named(d.cfg.MembersNamed(row.Node), row.Node)
		if m == nil {
			return seenInGossip[row.Node]
		}
		seenInGossip[row.Node] = true
		wasRemoved := m.Status == serf.StatusLeft && !row.HasLeft
		return wasRemoved || d.cfg.Plan.Reports.Of(row.Node).Member || members.ParseTags(m.Tags).Encryption.Issued
	}
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		d.cfg.State().SecurePlan(ws) // a step follows each invitation
		rows := slices.Collect(d.cfg.State().Invitations())
		if len(rows) == 0 {
			clear(seenInGossip)
			ws.WatchCtx(ctx)
			continue
		}
		_, plan := d.cfg.State().SecurePlan(nil) // not older than the rows
		for _, row := range rows {
			if !d.cfg.Certificates.IsInvited(row, plan) || isObsolete(row) {
				d.logFailure(ctx, d.cfg.Certificates.DeleteRow(ctx, row.Key))
			}
		}
		ws.WatchFor(ctx, invitationsCheck)
	}
}

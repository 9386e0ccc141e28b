package trust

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
	"lictor/agent/server/trust/secureplan"
	"lictor/agent/trust/roster"
	"lictor/internal/text/plural"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file lets "lictor secure" continue without a client agent that is down and may have no certificate. While it runs, such a client
// announces in gossip the fingerprint of the key for which it will request a certificate. The leader invites that key: it writes a row into
// the roster, with which the holder gets the certificate later. docs/reference/security.md explains why that is safe.

// invitationFor returns the row that the leader may write for a member that is down, or nil. It invites only while a live client could get a
// certificate by its address alone. In a strict cluster, the thief of a gossip key must not get one by announcing a key. For the same reason,
// an invitation is never replaced.
func (e *Enforcer) invitationFor(plan *wire.SecurePlan, outlook *secureplan.Outlook, m *members.Member) *wire.RosterRow {
	adoptsByAddress := !plan.Lowering && plan.Step < wire.SecureStrict && !e.refusesPlaintext()
	if !adoptsByAddress || m.Role != members.RoleClient || outlook.IsInvited(m.Name) || !e.cfg.MayWriteNotes() {
		return nil
	}
	row := roster.Invitation(m.Name, m.AdoptionKey, m.Addr, m.Status == serf.StatusLeft)
	if !e.Certificates.IsInvited(row, plan) {
		return nil
	}
	return row
}

// invite writes invitations.
func (e *Enforcer) invite(ctx context.Context, rows []*wire.RosterRow) error {
	var names []string
	for _, row := range rows {
		if err := e.calls.WriteNotes(ctx, state.RowChange(row)); err != nil {
			return err
		}
		names = append(names, call.Printable(row.Node))
	}
	if len(names) > 0 {
		e.log.Info("continuing without the client agents that are down; each gets its certificate when it returns",
			"nodes", plural.ShortList(names), "until", time.Now().Add(wire.AdoptionPeriod).UTC().Format(time.RFC3339))
	}
	return nil
}

// markAdoptions sets Adopts ("gets its first certificate when it is back") for those of awayAgents that the next step would
// invite. awayAgents belong to the cluster, but are down. plan may be nil, or may have reached its target (Settled), because the
// operator also asks before a change begins.
func (e *Enforcer) markAdoptions(plan *wire.SecurePlan, awayAgents []wire.AwayAgent) {
	// nextPlan is the plan that a run of "lictor secure" would follow now.
	nextPlan := wire.SecurePlan{Step: wire.SecurePlain, Target: wire.SecureStrict}
	if plan.HasStep() {
		nextPlan.Step, nextPlan.Except = plan.Step, plan.Except
		nextPlan.Lowering = plan.Lowering && !plan.Settled
	}
	outlook := e.Plan.Outlook()
	for i := range awayAgents {
		a := &awayAgents[i]
		m := members.Named(e.cfg.MembersNamed(a.Node), a.Node)
		hasClusterCertificate := a.CatchesUp
		if m != nil && !hasClusterCertificate && e.invitationFor(&nextPlan, outlook, new(members.Parse(*m))) != nil {
			a.Adopts = true
		}
	}
}

// adoptLate gives an invited client agent its first certificate. It returns nil and no error if the caller is not
// such a client. Any server can answer, because a repeated call only gets another certificate for the same key, as with a join
// token.
func (e *Enforcer) adoptLate(plan *wire.SecurePlan, peer rpc.Peer, req *wire.AdoptRequest) (*wire.AdoptReply, error) {
	isJoiningClient := peer.Joining && !req.Server
	clientsGetCertificates := plan.HasStep() && plan.Step >= wire.SecureReady
	if !isJoiningClient || !clientsGetCertificates {
		return nil, nil
	}
	row := e.cfg.State().RosterRow(wire.InvitationKey(req.Node))
	if !e.Certificates.IsInvited(row, plan) {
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
	root, err := e.Certificates.MemberSigner()
	if err != nil {
		return nil, err
	}
	isFirstKeyForName := e.term.bindKey(row.Node, keyHash)
	if !isFirstKeyForName { // a live member with this name has got a certificate for another key
		return nil, errOtherKey
	}
	const isServer = false
	identity := e.Certificates.NewMember(row.Node, isServer)
	identity.Since = row.Since
	if ip := net.IP(peer.IP().AsSlice()); slices.ContainsFunc(row.IPs, ip.Equal) && !ip.IsLoopback() {
		identity.IPs = []net.IP{ip}
	}
	e.Certificates.KeepNames(&identity, peer, req.AutoEncryptCert)
	membership, err := e.Certificates.Membership(root, pub, identity)
	if err != nil {
		return nil, err
	}
	return &wire.AdoptReply{Membership: *membership}, nil
}

// invitationsCheck is how often the leader looks at the invited clients in gossip.
const invitationsCheck = time.Second

// withdrawInvitations deletes an invitation when it counts no more, or its client has a certificate, or an operator has removed the client. It
// returns when ctx ends.
func (e *Enforcer) withdrawInvitations(ctx context.Context) {
	// A client that is missing from the member list counts as removed only if this leader has seen it there. A server that has
	// restarted knows no failed members.
	seenInGossip := map[string]bool{}
	isObsolete := func(row *wire.RosterRow) bool {
		m := members.Named(e.cfg.MembersNamed(row.Node), row.Node)
		if m == nil {
			return seenInGossip[row.Node]
		}
		seenInGossip[row.Node] = true
		wasRemoved := m.Status == serf.StatusLeft && !row.HasLeft
		return wasRemoved || e.Plan.Reports.Of(row.Node).Member || members.ParseTags(m.Tags).Encryption.Issued
	}
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		e.cfg.State().SecurePlan(ws) // a step follows each invitation
		rows := slices.Collect(e.cfg.State().Invitations())
		if len(rows) == 0 {
			clear(seenInGossip)
			ws.WatchCtx(ctx)
			continue
		}
		_, plan := e.cfg.State().SecurePlan(nil) // not older than the rows
		for _, row := range rows {
			if !e.Certificates.IsInvited(row, plan) || isObsolete(row) {
				e.logFailure(ctx, e.Certificates.DeleteRow(ctx, row.Key))
			}
		}
		ws.WatchFor(ctx, invitationsCheck)
	}
}

package trust

import (
	"cmp"
	"context"
	"slices"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// rosterMethods returns the methods with which an operator lists and removes members, and resets the trust in another datacenter.
func (e *Enforcer) rosterMethods() []call.Method {
	list := call.Routed(e.calls, wire.MethodAuthorityListMembers, call.To(acl.Operator, acl.Read), nil, e.listMembers)
	trust := call.Routed(e.calls, wire.MethodAuthorityTrustDatacenter, call.To(acl.Operator, acl.Write), nil, e.trustDatacenter)
	return []call.Method{list, call.WithCertificate(trust), e.revokeMethod(), e.evictMethod()}
}

// trustDatacenter resets the trust in another datacenter. It uses only the public part of the join token.
func (e *Enforcer) trustDatacenter(ctx context.Context, req *wire.TrustDatacenterRequest, reply *wire.TrustDatacenterReply) error {
	token, err := authority.ParseJoinToken(req.JoinToken)
	if err != nil {
		return err
	}
	reply.Datacenter = token.Datacenter
	return e.Statements.TrustDatacenter(ctx, token.Datacenter, token.CAHash)
}

// listMembers returns the rows of the roster by name. Of several rows with one name, the oldest comes first.
func (e *Enforcer) listMembers(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.RosterList) error {
	s, cas := e.cfg.State(), e.Certificates.CAs()
	_, plan := s.SecurePlan(nil)
	_, revocations := s.Revocations(nil)
	rows := slices.SortedFunc(s.RosterRows(), func(a, b *wire.RosterRow) int {
		return cmp.Or(cmp.Compare(wire.Fold(a.Node), wire.Fold(b.Node)), cmp.Compare(a.CreateIndex, b.CreateIndex))
	})
	away := e.Certificates.AwayKeys(e.Certificates.MemberRows())
	for _, row := range rows {
		m := wire.RosterMember{
			Node: row.Node, Server: row.Server, HadCAKey: row.Server || roster.Overlap(row.FormerCAs, cas), Key: row.Key, Since: row.Since,
			JoinToken: row.Token, Status: wire.MemberAlive,
		}
		for _, name := range append([]string{row.CertName}, row.OtherNames...) {
			if !wire.SameName(name, row.Node) && !roster.HasName(m.OtherNames, name) {
				m.OtherNames = append(m.OtherNames, name)
			}
		}
		switch {
		case row.InvitedKey != "" && !e.isInvited(row, plan):
			continue
		case row.InvitedKey != "":
			m.Status, m.Key, m.ExpiresIn = wire.MemberInvited, "", max(0, e.Certificates.TimeLeft(row))
		case roster.IsRevoked(row, revocations):
			m.Status = wire.MemberRevoked
		case row.Ended:
			m.Status = wire.MemberExpired
		case away[row.Key]:
			m.Status, m.ExpiresIn = wire.MemberDown, max(0, e.Certificates.TimeLeft(row))
		}
		if row.Since.Unix() <= 1 { // invitations and auto_config have a fixed join time
			m.Since = time.Time{}
		}
		reply.Members = append(reply.Members, m)
	}
	return nil
}

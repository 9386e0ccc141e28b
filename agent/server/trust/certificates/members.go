package certificates

import (
	"cmp"
	"context"
	"slices"
	"time"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file answers lictor authority members.

// listMembers returns the rows of the roster by name. Of several rows with one name, the oldest comes first.
func (iss *Issuer) listMembers(_ context.Context, _ *wire.DCSpecificRequest, reply *wire.RosterList) error {
	s, cas := iss.cfg.State(), iss.CAs()
	_, plan := s.SecurePlan(nil)
	_, revocations := s.Revocations(nil)
	rows := slices.SortedFunc(s.RosterRows(), func(a, b *wire.RosterRow) int {
		return cmp.Or(cmp.Compare(wire.Fold(a.Node), wire.Fold(b.Node)), cmp.Compare(a.CreateIndex, b.CreateIndex))
	})
	away := iss.AwayKeys(iss.MemberRows())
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
		case row.InvitedKey != "" && !iss.IsInvited(row, plan):
			continue
		case row.InvitedKey != "":
			m.Status, m.Key, m.ExpiresIn = wire.MemberInvited, "", max(0, iss.timeLeft(row))
		case roster.IsRevoked(row, revocations):
			m.Status = wire.MemberRevoked
		case row.Ended:
			m.Status = wire.MemberExpired
		case away[row.Key]:
			m.Status, m.ExpiresIn = wire.MemberDown, max(0, iss.timeLeft(row))
		}
		if row.Since.Unix() <= 1 { // invitations and auto_config have a fixed join time
			m.Since = time.Time{}
		}
		reply.Members = append(reply.Members, m)
	}
	return nil
}

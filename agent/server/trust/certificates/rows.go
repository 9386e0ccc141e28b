package certificates

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file keeps the rows of the roster. The leader writes a row when it admits an agent. Every other member enlists: it shows its
// certificate, and gets a row for its key. That is the way of the first server, of agents that a follower has admitted, and of those
// whose certificates an earlier build has stored. A member also enlists when it has another name. Package roster has the rules.

// ErrNoRoster means that the Raft log cannot store a roster yet.
var ErrNoRoster = errors.New("the cluster keeps no record of its members while it can roll back to Consul: finish the takeover first")

// memberRow returns the row of the member with a key ID, or nil if the key is not that of a member.
func (iss *Issuer) memberRow(key string) *wire.RosterRow {
	s := iss.cfg.State()
	_, revocations := s.Revocations(nil)
	if row := s.RosterRow(key); roster.IsMember(row, revocations) {
		return row
	}
	return nil
}

// IsKeyOf reports whether the key with this ID is that of the member with a name.
func (iss *Issuer) IsKeyOf(node, key string) bool {
	row := iss.memberRow(key)
	return row != nil && wire.SameName(row.Node, node)
}

// IsServerKey reports whether the key with this ID is that of a member that is a server.
func (iss *Issuer) IsServerKey(key string) bool {
	row := iss.memberRow(key)
	return row != nil && row.Server
}

// MemberRows returns the rows of all members.
func (iss *Issuer) MemberRows() []*wire.RosterRow {
	s := iss.cfg.State()
	_, revocations := s.Revocations(nil)
	return slices.DeleteFunc(slices.Collect(s.RosterRows()), func(row *wire.RosterRow) bool { return !roster.IsMember(row, revocations) })
}

// NamesWithRows returns the present names of the members, in lower case. It leaves out those that have got a certificate for another key,
// and those whose name an agent with auto_encrypt has now.
func (iss *Issuer) NamesWithRows() map[string]bool {
	names := map[string]bool{}
	for _, row := range iss.MemberRows() {
		if !row.HasOtherKeys && !row.IsDisplaced {
			names[wire.Fold(row.Node)] = true
		}
	}
	return names
}

// IsInvited reports whether a row is an invitation that counts under a plan. Both may be nil.
func (iss *Issuer) IsInvited(row *wire.RosterRow, plan *wire.SecurePlan) bool {
	_, revocations := iss.cfg.State().Revocations(nil)
	return roster.IsInvited(row, plan, revocations)
}

// MustEnlist reports whether the row of a member is missing or out of date.
func MustEnlist(s *state.Store, m *wire.MemberState) bool {
	row := s.RosterRow(m.Key)
	return row == nil || row.Ended || row.IsDisplaced || !wire.SameName(row.Node, m.Node) || hasComeBack(s, m)
}

// ServerAdded returns a channel that is closed when this server has written the next new row of a server.
func (iss *Issuer) ServerAdded() <-chan struct{} { return iss.serverAdded.Next() }

// Admit writes the row of an agent that is about to get its first certificate. keyHash is the PublicKeyHash of its key, and token the ID
// of its join token, or "". On a follower, Admit does nothing, and the agent enlists later.
func (iss *Issuer) Admit(ctx context.Context, keyHash [sha256.Size]byte, m authority.Member, token string) error {
	if !iss.cfg.Consensus.IsLeader() || !iss.cfg.MayWriteNotes() {
		return nil
	}
	row := wire.RosterRow{
		Key: hex.EncodeToString(keyHash[:]), Node: m.Node, CertName: m.Node, Server: m.Role == tlsutil.RoleServer, Token: token,
		DNSNames: m.DNSNames, IPs: m.IPs, Since: m.Since,
	}
	if old := iss.memberRow(row.Key); old != nil {
		if hasLostAnswer := old.Server == row.Server && old.CertName == row.CertName; hasLostAnswer {
			return nil
		}
		row.Server, row.FormerCAs, row.OtherNames = row.Server || old.Server, old.FormerCAs, append(old.OtherNames, old.CertName)
	}
	if err := iss.addRow(ctx, row); err != nil {
		return err
	}
	return iss.ForgetDiverged(ctx, row.Node)
}

// addRow writes the row of a new member.
func (iss *Issuer) addRow(ctx context.Context, row wire.RosterRow) error {
	if _, revocations := iss.cfg.State().Revocations(nil); roster.IsRevoked(&row, revocations) {
		return errKeyRevoked
	}
	if iss.ReplacesStolenCA() {
		return errRosterClosed
	}
	err := iss.calls.WriteNotes(ctx, state.RowChange(&row))
	if row.Server {
		iss.serverAdded.Raise()
	}
	return err
}

var errKeyRevoked = fmt.Errorf("this agent's %w: if the machine is yours, rejoin it with a new join token", wire.ErrRevoked)

// enlist is the handler of Roster.Enlist.
func (iss *Issuer) enlist(ctx context.Context, peer rpcserver.Peer, req *wire.EnlistRequest) (*wire.Empty, error) {
	row, err := iss.identify(peer)
	if err == nil {
		err = iss.sendRow(ctx, row, req)
	}
	return &wire.Empty{}, err
}

// EnlistSelf is Roster.Enlist for this server.
func (iss *Issuer) EnlistSelf(ctx context.Context, req *wire.EnlistRequest) error {
	_, err := iss.enlist(ctx, rpcserver.Peer{Local: true, Presented: iss.cfg.TLS.Chain()}, req)
	return err
}

// sendRow lets the leader run writeRow.
func (iss *Issuer) sendRow(ctx context.Context, row *wire.RosterRow, req *wire.EnlistRequest) error {
	write := &wire.WriteRowRequest{Row: *row, EnlistRequest: *req}
	write.Row.IsDisplaced = false // the member has proved its key
	return iss.calls.Call(ctx, wire.MethodRosterWrite, write, &wire.Empty{})
}

// displaceRows sets IsDisplaced in the rows with a name, because peer has got a certificate for that name from auto_encrypt. A member asks for
// such a certificate too, for its HTTPS API, and presents its key then.
func (iss *Issuer) displaceRows(ctx context.Context, node string, peer rpcserver.Peer) (err error) {
	if isMember := len(peer.Presented) > 0 && iss.IsKeyOf(node, tlsutil.KeyIDOf(peer.Presented[0])); isMember {
		return nil // before membersNamed, which reads all rows
	}
	for _, row := range iss.membersNamed(node) {
		if row.IsDisplaced {
			continue
		}
		write := &wire.WriteRowRequest{Row: *row, EnlistRequest: wire.EnlistRequest{Node: row.Node}}
		write.Row.IsDisplaced = true
		err = errors.Join(err, iss.calls.Call(ctx, wire.MethodRosterWrite, write, &wire.Empty{}))
	}
	return err
}

func checkWriteRow(req *wire.WriteRowRequest) error {
	if req.Node == "" || len(req.Node) > wire.MaxNodeName {
		return errNodeName
	}
	return nil
}

// writeRow is the handler of Roster.Write. It runs on the leader.
func (iss *Issuer) writeRow(ctx context.Context, req *wire.WriteRowRequest, _ *wire.Empty) error {
	if !iss.cfg.MayWriteNotes() {
		return ErrNoRoster
	}
	if req.Row.IsDisplaced {
		return iss.changeRow(ctx, req.Row.Key, func(row wire.RosterRow) (_ wire.RosterRow, keep bool) {
			row.IsDisplaced = true
			return row, true
		})
	}
	if req.IsStranded {
		return iss.recordDiverged(ctx, req)
	}
	if namesNoStatement := req.Statement.Number == 0; namesNoStatement || isInChain(iss.cfg.State(), req.Statement) {
		if err := iss.ForgetDiverged(ctx, req.Row.Node); err != nil {
			return err
		}
	}
	if !req.Row.Server && !wire.SameName(req.Node, req.Row.CertName) && iss.isInRaft(ctx, req.Node) {
		return wire.ErrNodeTaken // the eviction of this client would revoke that server
	}
	claim := roster.Claim{Node: req.Node}
	if req.HasCAKey {
		claim.HadCAs = iss.CAs()
	}
	known := iss.memberRow(req.Row.Key)
	if known == nil {
		if err := iss.prepareRename(ctx, &req.Row, &claim); err != nil {
			return err
		}
		if ended := iss.cfg.State().RosterRow(req.Row.Key); ended != nil {
			req.Row.OtherNames, req.Row.FormerCAs = ended.OtherNames, ended.FormerCAs
		}
		row, refusal := roster.Update(req.Row, claim)
		if err := cmp.Or(refusal, iss.checkLateRow(ctx, row)); err != nil {
			return err
		}
		return iss.addRow(ctx, row)
	}
	claim.OldNameAnswers = !wire.SameName(known.Node, req.Node) && iss.answers(ctx, known.Node) && !iss.hasSuccessor(known)
	claim.LiveNames = slices.DeleteFunc(known.OtherNames, func(name string) bool { return iss.liveMember(name) == nil })
	if err := iss.prepareRename(ctx, known, &claim); err != nil {
		return err
	}
	var refusal error
	err := iss.changeRow(ctx, known.Key, func(row wire.RosterRow) (_ wire.RosterRow, keep bool) {
		row, refusal = roster.Update(row, claim)
		row.HasOtherKeys, row.IsDisplaced = row.HasOtherKeys || req.Row.HasOtherKeys, false
		return row, true
	})
	if refusal != nil && iss.logLimit.Allow("name", known.Key) {
		iss.log.Warn("refused another name for a member", "member", known.Node, "name", call.Printable(req.Node), "reason", refusal)
	}
	return cmp.Or(refusal, err)
}

// isInRaft reports whether the Raft configuration has a server with this name.
func (iss *Issuer) isInRaft(ctx context.Context, node string) bool {
	servers, err := iss.cfg.RaftServers(ctx)
	return err == nil && slices.ContainsFunc(servers, func(s *wire.RaftServer) bool { return wire.SameName(s.Node, node) })
}

// hasSuccessor reports whether a later member has the name in row.
func (iss *Issuer) hasSuccessor(row *wire.RosterRow) bool {
	return slices.ContainsFunc(iss.membersNamed(row.Node), func(other *wire.RosterRow) bool { return other.CreateIndex > row.CreateIndex })
}

// answers reports whether an agent with this name answers a ping. Gossip alone would list an agent that was killed a moment ago.
func (iss *Issuer) answers(ctx context.Context, node string) bool {
	m := iss.liveMember(node)
	return m != nil && iss.cfg.LAN != nil && iss.cfg.LAN.HasKey(ctx, *m)
}

// changeRow replaces the row with a key ID by the result of change, or deletes it. It writes nothing if the row is gone or stays the same.
func (iss *Issuer) changeRow(ctx context.Context, key string, change func(wire.RosterRow) (_ wire.RosterRow, keep bool)) error {
	iss.changingRow.Lock()
	defer iss.changingRow.Unlock()
	old := iss.cfg.State().RosterRow(key)
	if old == nil {
		return nil
	}
	switch row, keep := change(*old); {
	case !keep:
		return cmp.Or(iss.ForgetDiverged(ctx, old.Node), iss.calls.WriteNotes(ctx, state.RowDeletion(key)))
	case !reflect.DeepEqual(row, *old):
		return iss.calls.WriteNotes(ctx, state.RowChange(&row))
	}
	return nil
}

// DeleteRow deletes the row with a key ID, if there is one.
func (iss *Issuer) DeleteRow(ctx context.Context, key string) error {
	return iss.changeRow(ctx, key, func(row wire.RosterRow) (_ wire.RosterRow, keep bool) { return row, false })
}

// AwayKeys returns the keys of those rows whose members gossip does not show as alive.
func (iss *Issuer) AwayKeys(rows []*wire.RosterRow) map[string]bool {
	return roster.Away(rows, func(name string) bool { return iss.liveMember(name) != nil })
}

// timeLeft returns how much longer the member of a row can stay away.
func (iss *Issuer) timeLeft(row *wire.RosterRow) time.Duration {
	return roster.TimeLeft(*row, iss.cfg.State().RosterAge(), iss.cfg.Lifetimes.Absence())
}

const firstAgeInterval = 5 * time.Second

// ageInterval returns the pause before a leader looks for members that are away. A leader that steps down loses the time since its last
// look, so the pause is a small part of the time for which it has led. The first pauses double from firstAgeInterval, so that short terms
// count too. A server that has just started waits until gossip has had a minute to find the members.
func (iss *Issuer) ageInterval(led time.Duration) time.Duration {
	shortest := max(min(led, time.Minute), firstAgeInterval, time.Minute-time.Since(iss.started))
	interval := min(max(led/32, shortest), time.Hour)
	return max(min(interval, iss.cfg.Lifetimes.Absence()/4), time.Second)
}

// AgeRows ends the rows of members that stay away for too long. It counts only the time for which it has slept itself, so the clock does
// not matter. The leader runs it until ctx ends.
func (iss *Issuer) AgeRows(ctx context.Context) {
	defer iss.endingRows.Store(nil)
	for led := time.Duration(0); ; {
		interval := iss.ageInterval(led)
		if !sleep.For(ctx, interval) {
			return
		}
		led += interval
		if err := cmp.Or(iss.ageRowsBy(ctx, interval), iss.forgetFoundNodes(ctx)); err != nil && ctx.Err() == nil {
			iss.log.Warn("could not record which members are down; will try again", "error", err)
		}
	}
}

func (iss *Issuer) ageRowsBy(ctx context.Context, elapsed time.Duration) error {
	s := iss.cfg.State()
	rows := slices.Collect(s.RosterRows())
	age, away := s.RosterAge()+elapsed, iss.AwayKeys(rows)
	iss.recordEndingRows(rows, away)
	isAging := func(row *wire.RosterRow) bool {
		return !row.Ended && (away[row.Key] || row.AwaySince != 0 || row.InvitedKey != "")
	}
	if !slices.ContainsFunc(rows, isAging) { // a healthy cluster writes nothing
		return nil
	}
	for _, row := range rows {
		err := iss.changeRow(ctx, row.Key, func(row wire.RosterRow) (wire.RosterRow, bool) {
			return roster.Age(row, away[row.Key], age, iss.cfg.Lifetimes.Absence())
		})
		if err != nil {
			return err
		}
	}
	return iss.calls.WriteNotes(ctx, state.RosterAgeChange(age))
}

package certificates

import (
	"context"
	"errors"
	"slices"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file says when a server hands out nothing.
//
// The first reason is that it may not know whom to refuse. A server can get the cluster's new secrets before it gets the log with the
// revocation for which they were made: see checkCurrent.
//
// The second is that a new CA replaces one whose key was stolen. With the old key, the thief can forge the certificate of any
// agent. So the roster is closed meanwhile: members renew their certificates, and servers fetch the new key, by their rows. Nobody else
// gets anything. That does not prevent what the thief could do before, such as writing data.

const errBehindStatement = wire.ErrNotReady + ": this server has not applied a trust statement that it has seen, ask another server. " +
	"If its Raft data was put back, restart it with a new join token or, if it is the only server, with peers.json"

// checkCurrent returns an error if this server's log or its TLS settings are behind what it has seen.
func (iss *Issuer) checkCurrent() error {
	seen := iss.cfg.SeenStatement().Ref().Number // first, because the agent also gets statements from the log
	if _, applied := iss.cfg.State().NewestStatement(nil); applied < seen || iss.trustsDroppedCA() {
		return errBehindStatement
	}
	return nil
}

// checkLeader returns an error if this server has no leader, and so may be cut off from revocations. The other servers of its datacenter are
// exempt, because they must be able to elect one.
func (iss *Issuer) checkLeader() error {
	if _, leaderID := iss.cfg.Consensus.Leader(); leaderID == "" {
		return wire.ErrNoLeader
	}
	return nil
}

// trustsDroppedCA reports whether this server is a member that still accepts a CA which its cluster has dropped. That ends with its next
// renewal, which is a moment away. If the cluster's CA has expired, the operator has given the servers its successor, which the cluster does
// not have yet. Only the statement tells that CA from a dropped one.
func (iss *Issuer) trustsDroppedCA() bool {
	if !iss.cfg.Consensus.CaughtUp() {
		return false
	}
	inUse := iss.CAs()
	awaitsSuccessor := authority.HasExpired(ActiveRoot(iss.cfg.State(), nil))
	isDropped := func(ca string) bool {
		return !slices.Contains(inUse, ca) && (!awaitsSuccessor || iss.cfg.SeenStatement().Retires(ca))
	}
	return len(inUse) > 0 && slices.ContainsFunc(iss.trustedAsMember(), isDropped)
}

// trustedAsMember returns the fingerprints of the CAs that this server trusts, without those in its own configuration.
func (iss *Issuer) trustedAsMember() []string {
	configured := iss.ConfiguredCAs()
	return slices.DeleteFunc(iss.cfg.TLS.Trust().CAs, func(ca string) bool { return slices.Contains(configured, ca) })
}

var errRosterClosed = errors.New("a server is being evicted, and its CA is being replaced: try again")

// checkRosterOpen returns an error if the certificate of a caller may be forged.
func (iss *Issuer) checkRosterOpen() error {
	if iss.ReplacesStolenCA() {
		return errRosterClosed
	}
	return nil
}

// ReplacesStolenCA reports whether an eviction is replacing the CA now.
func (iss *Issuer) ReplacesStolenCA() bool {
	return len(roster.ReplacedCAs(iss.cfg.State().Evictions(nil))) > 0
}

// checkServerKey returns an error if the roster is closed, and peer has only a certificate to show that it is a server. A server with CAs
// in its own configuration may have peers with hand-made certificates, which have no row. It lets them pass unless it trusts a stolen CA as
// a member. If the configuration itself has that CA, the eviction counts the new one as stolen too.
func (iss *Issuer) checkServerKey(peer rpcserver.Peer) error {
	if peer.Local || iss.IsServerKey(peer.Identity.KeyID) {
		return nil
	}
	stolen := roster.ReplacedCAs(iss.cfg.State().Evictions(nil))
	if hasManualCAs := len(iss.cfg.ManualCAs()) > 0; hasManualCAs && !roster.Overlap(iss.trustedAsMember(), stolen) {
		return nil
	}
	return iss.checkRosterOpen()
}

// checkMemberKey returns an error if the roster is closed, and peer has no row.
func (iss *Issuer) checkMemberKey(peer rpcserver.Peer) error {
	if iss.memberRow(peer.Identity.KeyID) != nil {
		return nil
	}
	return iss.checkRosterOpen()
}

// checkLateRow returns an error if a row from a certificate may be the thief's. The roster stays open while the eviction of a server waits for
// agents to be upgraded. Such an agent is alive, has no row yet, and is in Raft if it is a server.
func (iss *Issuer) checkLateRow(ctx context.Context, row wire.RosterRow) error {
	if !slices.ContainsFunc(iss.cfg.State().Evictions(nil), func(e wire.Eviction) bool { return e.HadCAKey && !e.CAReplaced }) {
		return nil
	}
	if row.Server && iss.isKeyInRaft(ctx, row) {
		return nil
	}
	hasRow := slices.ContainsFunc(iss.MemberRows(), func(other *wire.RosterRow) bool {
		return wire.SameName(other.Node, row.Node) && !other.HasOtherKeys
	})
	if hasRow || iss.liveMember(row.Node) == nil || row.Server != iss.isInRaft(ctx, row.Node) {
		return errRosterClosed
	}
	return nil
}

// isKeyInRaft reports whether the server in Raft with the name in row says that it has the key of row. Under an earlier build, a server may have
// made that key unnoticed, so that its name has a row already.
func (iss *Issuer) isKeyInRaft(ctx context.Context, row wire.RosterRow) bool {
	servers, _ := iss.cfg.RaftServers(ctx)
	i := slices.IndexFunc(servers, func(s *wire.RaftServer) bool { return wire.SameName(s.Node, row.Node) })
	if i < 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	var reply wire.SignStatementReply
	err := iss.cfg.Router.CallServer(ctx, iss.cfg.Datacenter, servers[i].Address, wire.MethodRosterSign, &wire.SignStatementRequest{}, &reply)
	return err == nil && tlsutil.KeyID(reply.Key) == row.Key
}

// guardedMethods lists the methods that hand out a certificate, or something that leads to one. They refuse all remote callers while the
// roster is closed, because an honest server may be forwarding the thief's call. Any server answers those in guardedAfterLog.
var (
	guardedMethods = []string{
		wire.MethodAuthorityJoin, wire.MethodAuthorityCreateToken, wire.MethodRosterWrite, wire.MethodSecureSet,
		wire.MethodAuthorityUseCA, wire.MethodAuthorityRotateCA, wire.MethodAuthorityDropOldCAs, wire.MethodConnectCASignIntermediate,
		wire.MethodAuthorityDropCrossSignatures, wire.MethodAuthorityTrustDatacenter,
	}
	guardedAfterLog = []string{
		wire.MethodAutoEncryptSign, wire.MethodAutoConfigInitialConfiguration, wire.MethodConnectCASign, wire.MethodSecureAdopt,
	}
)

// GuardMethods adds the checks of this file to the methods, which must have been added before. See also wire.Facts.Guarded.
func (iss *Issuer) GuardMethods() {
	isOpen := func(rpcserver.Peer) error { return iss.checkRosterOpen() }
	hasLeader := func(peer rpcserver.Peer) error {
		if peer.Identity.Role == tlsutil.RoleServer {
			return nil
		}
		return iss.checkLeader()
	}
	for _, name := range guardedMethods {
		iss.guard(name, isOpen)
	}
	for _, name := range guardedAfterLog {
		iss.guard(name, isOpen, hasLeader)
		iss.calls.Change(name, iss.calls.AfterLog) // the log may close the roster
	}
	iss.guard(wire.MethodSecureGossipKey, iss.checkMemberKey, hasLeader)
	iss.guard(wire.MethodSecureWANKeys, hasLeader)
	iss.calls.Change(wire.MethodSecureWANKeys, iss.calls.AfterLog)
	iss.guard(wire.MethodAuthorityKey, iss.checkServerKey)
	iss.guard(wire.MethodSecureEvict, iss.checkServerKey)
	iss.guard(wire.MethodRosterEnlist)
	iss.guard(wire.MethodAuthorityRenewOnSession)
}

// guard makes a method refuse remote callers unless this server is current, and all checks pass.
func (iss *Issuer) guard(method string, checks ...func(rpcserver.Peer) error) {
	iss.calls.Change(method, func(next rpcserver.Handler) rpcserver.Handler {
		return func(ctx context.Context, c *rpcserver.Call) error {
			if c.Peer.Local {
				return next(ctx, c)
			}
			for _, check := range checks {
				if err := check(c.Peer); err != nil {
					return err
				}
			}
			if err := iss.checkCurrent(); err != nil {
				return err
			}
			return next(ctx, c)
		}
	})
}

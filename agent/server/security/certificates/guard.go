package certificates

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"lictor/agent/identity/roster"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file protects a new CA while it replaces one whose key was stolen. With the old key, the thief can forge the certificate of any
// agent. So the roster is closed meanwhile: members renew their certificates, and servers fetch the new key, by their rows. Nobody else
// gets anything. That does not prevent what the thief could do before, such as writing data.

var errRosterClosed = errors.New("a server is being evicted, and its CA is replaced: ask again")

// checkRosterOpen returns an error if the certificate of a caller may be forged.
func (iss *Issuer) checkRosterOpen() error {
	switch {
	case iss.ReplacesStolenCA():
		return errRosterClosed
	case iss.mayHaveMissedReplacement():
		return fmt.Errorf("%w: %w", wire.ErrNotReady, errRosterClosed)
	}
	return nil
}

// ReplacesStolenCA reports whether an eviction is replacing the CA now.
func (iss *Issuer) ReplacesStolenCA() bool {
	return len(roster.ReplacedCAs(iss.cfg.State().Evictions(nil))) > 0
}

// mayHaveMissedReplacement reports whether this server still trusts a CA that the cluster has dropped, perhaps for an eviction that has not
// waited for this server. That ends with the server's next renewal, which is a moment away.
func (iss *Issuer) mayHaveMissedReplacement() bool {
	_, revoked := iss.cfg.State().Revocations(nil)
	if !slices.ContainsFunc(revoked, func(r *wire.Revocation) bool { return r.Server }) || len(iss.cfg.ManualCAs()) > 0 {
		return false
	}
	inUse, trusted := iss.CAs(), iss.cfg.TLS.Trust().CAs
	return slices.ContainsFunc(trusted, func(ca string) bool { return !slices.Contains(inUse, ca) })
}

// checkServerKey returns an error if the roster is closed, and peer has only a certificate to show that it is a server. Servers with CAs
// in their own configuration have hand-made certificates, and cannot be protected in this way.
func (iss *Issuer) checkServerKey(peer rpc.Peer) error {
	if peer.Local || iss.IsServerKey(peer.Identity.KeyID) || len(iss.cfg.ManualCAs()) > 0 {
		return nil
	}
	return iss.checkRosterOpen()
}

// checkMemberKey returns an error if the roster is closed, and peer has no row.
func (iss *Issuer) checkMemberKey(peer rpc.Peer) error {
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

// isKeyInRaft reports whether the server in Raft with the name in row says that it has the key of row. A server that has gone back to an older
// release has made that key unnoticed, so its name has a row already.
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
	}
	guardedAfterLog = []string{
		wire.MethodAutoEncryptSign, wire.MethodAutoConfigInitialConfiguration, wire.MethodConnectCASign, wire.MethodSecureAdopt,
	}
)

// GuardMethods adds the checks of this file to the methods, which must have been added before. These methods also refuse a connection that
// was opened with a certificate from a CA that this server no longer trusts.
func (iss *Issuer) GuardMethods() {
	for _, name := range slices.Concat(guardedMethods, guardedAfterLog) {
		iss.guard(name, func(rpc.Peer) error { return iss.checkRosterOpen() })
	}
	for _, name := range guardedAfterLog {
		iss.calls.Change(name, iss.calls.AfterLog) // the log may close the roster
	}
	iss.guard(wire.MethodSecureGossipKey, iss.checkMemberKey)
	iss.guard(wire.MethodAuthorityKey, iss.checkServerKey)
	iss.guard(wire.MethodSecureEvict, iss.checkServerKey)
}

func (iss *Issuer) guard(method string, check func(rpc.Peer) error) {
	iss.calls.Change(method, func(next rpc.Handler) rpc.Handler {
		return func(ctx context.Context, c *rpc.Call) error {
			if !c.Peer.Local {
				if err := cmp.Or(check(c.Peer), c.StillAccepted()); err != nil {
					return err
				}
			}
			return next(ctx, c)
		}
	})
}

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
)

// This file protects a new CA while it replaces one whose key was stolen. With the old key, the thief can forge the certificate of any
// agent. So the roster is closed meanwhile: members renew their certificates, and servers fetch the new key, by their rows. Nobody else
// gets anything. That does not prevent what the thief could do before, such as writing data.

var errRosterClosed = errors.New("a server is being shut out, and its CA is replaced: ask again")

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

// guardedMethods lists the methods that hand out a certificate, or something that leads to one. They refuse all remote callers while the
// roster is closed, because an honest server may be forwarding the thief's call.
var guardedMethods = []string{
	wire.MethodAuthorityJoin, wire.MethodAuthorityCreateToken, wire.MethodRosterWrite,
	wire.MethodAuthorityUseCA, wire.MethodAuthorityRotateCA, wire.MethodAuthorityDropOldCAs,
	wire.MethodAutoEncryptSign, wire.MethodAutoConfigInitialConfiguration, wire.MethodConnectCASign,
	wire.MethodSecureAdopt, wire.MethodSecureSet,
}

// GuardMethods adds the checks of this file to the methods, which must have been added before. These methods also refuse a connection that
// was opened with a certificate from a CA that this server no longer trusts.
func (iss *Issuer) GuardMethods() {
	for _, name := range guardedMethods {
		iss.guard(name, func(rpc.Peer) error { return iss.checkRosterOpen() })
	}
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

package certificates

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"slices"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/agent/trust/authority"
	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// This file creates, lists and revokes join tokens. A token has a secret, by which the servers recognize a new agent, and the hash of a
// CA, by which the agent recognizes the servers. The Raft state has only a hash of the secret.

// mayCreateJoinToken requires operator:write. It also requires keyring:read, because the new agent gets the gossip key. A join token
// for a server needs acl:write too, because a server can read and change everything, including all ACL tokens.
func mayCreateJoinToken(a *call.Asker, req *wire.CreateJoinTokenRequest) error {
	if err := a.Require(acl.Operator, "", acl.Write); err != nil {
		return err
	}
	if err := a.Require(acl.Keyring, "", acl.Read); err != nil {
		return err
	}
	if !req.Server {
		return nil
	}
	return a.Require(acl.ACL, "", acl.Write)
}

// OpenTokens returns the join tokens that are neither revoked nor expired.
func (iss *Issuer) OpenTokens() []*wire.JoinToken {
	_, tokens := iss.cfg.State().JoinTokens(nil)
	return slices.DeleteFunc(tokens, func(t *wire.JoinToken) bool { return t.Revoked || !time.Now().Before(t.Expires) })
}

// RevokeTokens revokes the open join tokens that isMeant selects. It returns the IDs of those that could have admitted another agent.
func (iss *Issuer) RevokeTokens(ctx context.Context, isMeant func(*wire.JoinToken) bool) (unspent []string, _ error) {
	for _, t := range iss.OpenTokens() {
		if !isMeant(t) {
			continue
		}
		if err := iss.revokeToken(ctx, &wire.RevokeJoinTokenRequest{ID: t.ID}, &wire.Empty{}); err != nil {
			return nil, err
		}
		if len(t.UsedBy) < t.Uses {
			unspent = append(unspent, t.ID)
		}
	}
	return unspent, nil
}

// Limits and defaults for join tokens.
const (
	joinTokenTTL    = time.Hour // unless the request has another one
	maxJoinTokenTTL = 366 * 24 * time.Hour
	maxJoinTokenUse = 10_000
)

func (iss *Issuer) checkCreateToken(req *wire.CreateJoinTokenRequest) error {
	switch {
	case req.TTL < 0 || req.TTL > maxJoinTokenTTL:
		return limit.JoinTokens.Errorf("a join token can be valid for up to a year (%d days)", maxJoinTokenTTL/(24*time.Hour))
	case req.Uses < 0 || req.Uses > maxJoinTokenUse:
		return limit.JoinTokens.Errorf("a join token can be used by 1 to %d agents", maxJoinTokenUse)
	case !iss.cfg.TLS.RPC().VerifyOutgoing:
		return errPlaintext
	case req.Node != "":
		return CheckMemberName(req.Node)
	}
	return nil
}

func (iss *Issuer) createToken(ctx context.Context, req *wire.CreateJoinTokenRequest, reply *wire.CreateJoinTokenReply) error {
	iss.AwaitCA(ctx)
	if iss.ReplacesStolenCA() { // even a local caller is refused: the eviction would revoke the token in a moment
		return errRosterClosed
	}
	if _, err := iss.MemberSigner(); err != nil {
		return err
	}
	// The new agent must recognize the servers. Their certificates may be from another CA than the CA that will sign the agent's
	// certificate.
	ca, err := iss.caHashForToken()
	if err != nil {
		return err
	}
	token := authority.NewJoinToken(ca, iss.cfg.Datacenter, iss.cfg.Domain)
	text, err := token.Text()
	if err != nil {
		return err
	}
	now := time.Now().UTC()
	t := &wire.JoinToken{
		ID: token.ID, Hash: authority.HashSecret(token.Secret()), Server: req.Server, Node: req.Node, Uses: cmp.Or(req.Uses, 1),
		Created: now, Expires: now.Add(cmp.Or(req.TTL, joinTokenTTL)),
	}
	if _, err := iss.calls.WriteAs(ctx, fsm.JoinToken, &fsm.JoinTokenRequest{Create: t}, "create a join token"); err != nil {
		return err
	}
	iss.log.Info("created a join token",
		"token", t.ID, "server", t.Server, "node", t.Node, "uses", t.Uses, "expires", t.Expires.Format(time.RFC3339))
	*reply = wire.CreateJoinTokenReply{ID: t.ID, Token: text, Expires: t.Expires}
	return nil
}

// caHashForToken returns the PublicKeyHash of the CA by which a new agent recognizes the servers:
//
//   - Normally, that is the CA that has signed this server's certificate.
//   - While the CA changes, the servers have certificates from different CAs. An old CA has cross-signed its successors, so the token
//     names the oldest CA that verifies this server. An even older one may serve only clients with auto_encrypt.
//   - If a revoked server may have the key of the oldest CA, as after an interrupted eviction, the normal rule applies again. So once
//     this server has renewed its certificate, its tokens cannot lead a new agent to the attacker.
func (iss *Issuer) caHashForToken() (hash [sha256.Size]byte, err error) {
	var oldest *wire.CARoot
	for _, r := range iss.OlderCAs() {
		hash, err := keyHash(r)
		verifiesThisServer := err == nil && iss.cfg.TLS.IsJoinTarget(hash)
		if verifiesThisServer && (oldest == nil || r.Replaced.Before(oldest.Replaced)) {
			oldest = r
		}
	}
	if oldest == nil || iss.mayBeStolen(oldest) {
		return iss.cfg.TLS.SignerHash()
	}
	return keyHash(oldest)
}

// PresentFormerCAs makes this server show joining agents the former CAs that their tokens may name. It adds watches to ws.
func (iss *Issuer) PresentFormerCAs(s *state.Store, ws state.WatchSet) error {
	var cas []byte
	for _, former := range CrossSigners(s, ws) {
		if former.InJoinTokens && !former.Stolen {
			cas = append(cas, former.Root.RootCert...)
		}
	}
	return iss.cfg.TLS.PresentFormerCAs(cas)
}

// mayBeStolen reports whether a revoked server may have the private key of a CA: the server was revoked after the CA's NotBefore.
//
// NotBefore is backdated, so the result is also true for the CA that the eviction of that server has made. That mistake costs little:
// during the next change of the CA, a token may work only at servers that have renewed their certificates.
func (iss *Issuer) mayBeStolen(ca *wire.CARoot) bool {
	_, revoked := iss.cfg.State().Revocations(nil)
	return slices.ContainsFunc(revoked, func(r *wire.Revocation) bool { return r.Server && r.Time.After(ca.NotBefore) })
}

func checkRevokeToken(req *wire.RevokeJoinTokenRequest) error {
	if req.ID == "" {
		return errors.New("the join token ID is missing (see lictor join-token list)")
	}
	return nil
}

func (iss *Issuer) revokeToken(ctx context.Context, req *wire.RevokeJoinTokenRequest, _ *wire.Empty) error {
	r := &fsm.JoinTokenRequest{Revoke: &fsm.JoinTokenRevocation{ID: req.ID, Time: time.Now().UTC()}}
	if _, err := iss.calls.WriteAs(ctx, fsm.JoinToken, r, "revoke a join token"); err != nil {
		return err
	}
	iss.log.Info("revoked a join token", "token", req.ID)
	return nil
}

func listTokens(s *state.Store, ws state.WatchSet, _ *wire.DCSpecificRequest, reply *wire.IndexedJoinTokens) (uint64, error) {
	idx, tokens := s.JoinTokens(ws)
	for i, t := range tokens {
		public := *t
		public.Hash = nil
		tokens[i] = &public
	}
	reply.Tokens = tokens
	return idx, nil
}

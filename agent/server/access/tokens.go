package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// minTokenTTL is the shortest lifetime of a token.
const minTokenTTL = time.Minute

var errNoToken = tokenKind.errNotFound()

// tokenSet creates a token, or replaces the mutable fields of an existing token.
func (e *ACLSystem) tokenSet(ctx context.Context, req *wire.ACLSetRequest[wire.ACLToken], reply *wire.ACLToken) error {
	if err := e.awaitTokenLinks(ctx, &req.Object); err != nil {
		return err
	}
	return serialized(e, e.tokenSetLocked)(ctx, req, reply)
}

func (e *ACLSystem) tokenSetLocked(ctx context.Context, req *wire.ACLSetRequest[wire.ACLToken], reply *wire.ACLToken) error {
	s, t := e.cfg.State(), req.Object
	if t.Local && e.lacksGlobalTokens() {
		return errNoLocalTokens
	}
	hasLegacyFields := t.Rules != "" || t.Type != ""
	if hasLegacyFields {
		return errors.New("Rules cannot be specified for this token: create a policy with them")
	}
	if _, old := s.ACLToken(nil, t.AccessorID); old != nil && hasChanged(req, old.Hash) {
		return errChanged
	}
	// The token is checked before its links: a secondary datacenter forwards the update of a token that it does not have (see atHome).
	var err error
	if createsToken(req) {
		err = completeToken(s, &t, time.Now())
	} else {
		err = keepImmutableFields(s, &t)
	}
	if err != nil {
		return err
	}
	t.Policies, err = policyKind.resolveLinks(s, t.Policies)
	if err != nil {
		return err
	}
	t.Roles, err = roleKind.resolveLinks(s, t.Roles)
	if err != nil {
		return err
	}
	t.ACLIdentities, err = normalizeIdentities(t.ACLIdentities)
	if err != nil {
		return err
	}
	return e.writeToken(ctx, &t, reply)
}

// createsToken reports whether a request is for a new token. Agents of Consul do not set Create if the path ends in a slash.
func createsToken(req *wire.ACLSetRequest[wire.ACLToken]) bool {
	return req.Create || req.Object.AccessorID == ""
}

// completeToken fills in the fields of a new token that the request leaves out.
func completeToken(s *state.Store, t *wire.ACLToken, now time.Time) error {
	if err := cmp.Or(checkNewID(s, "AccessorID", t.AccessorID), checkNewID(s, "SecretID", t.SecretID)); err != nil {
		return err
	}
	t.AccessorID, t.SecretID = cmp.Or(t.AccessorID, call.NewID()), cmp.Or(t.SecretID, call.NewID())
	if t.AuthMethod != "" {
		return errors.New("AuthMethod field is disallowed outside of login")
	}
	t.CreateTime, t.ModifyIndex = now.UTC(), 0
	return setExpiration(t, now)
}

// checkNewID returns an error if a new token cannot have the ID that a request has chosen for a field. An AccessorID is
// public, so it must not be the secret of a token either.
func checkNewID(s *state.Store, field, id string) error {
	if id == "" {
		return nil
	}
	if err := acl.CheckID(id); err != nil {
		return fmt.Errorf("Invalid Token: %s - %w", field, err)
	}
	_, byAccessor := s.ACLToken(nil, id)
	_, bySecret := s.ACLTokenBySecret(nil, id)
	if byAccessor != nil || bySecret != nil {
		return fmt.Errorf("Invalid Token: %s is already in use", field)
	}
	return nil
}

// setExpiration computes the ExpirationTime of a new token from its ExpirationTTL.
func setExpiration(t *wire.ACLToken, now time.Time) error {
	hasTime := t.ExpirationTime != nil && !t.ExpirationTime.IsZero()
	switch {
	case t.ExpirationTTL < 0:
		return fmt.Errorf("Token Expiration TTL '%s' should be > 0", t.ExpirationTTL)
	case t.ExpirationTTL > 0 && hasTime:
		return errors.New("Token Expiration TTL and Expiration Time cannot both be set")
	case t.ExpirationTTL > 0:
		expiry := now.Add(t.ExpirationTTL).UTC()
		t.ExpirationTime = &expiry
	case !hasTime:
		t.ExpirationTime = nil
		return nil
	}
	t.ExpirationTTL = 0
	if lifetime := t.ExpirationTime.Sub(now); lifetime < minTokenTTL {
		return fmt.Errorf("ExpirationTime cannot be less than %s in the future (was %s)", minTokenTTL, lifetime.Round(time.Second))
	}
	return nil
}

// keepImmutableFields copies the immutable fields of the stored token to t. It returns an error if t tries to change one of them.
func keepImmutableFields(s *state.Store, t *wire.ACLToken) error {
	_, old := s.ACLToken(nil, t.AccessorID)
	switch {
	case old == nil:
		return fmt.Errorf("%w %.64q", wire.ErrNoSuchToken, t.AccessorID)
	case t.SecretID != "" && t.SecretID != old.SecretID && t.SecretID != wire.HiddenToken:
		return errors.New("Changing a token's SecretID is not permitted")
	case t.Local != old.Local:
		return fmt.Errorf("Cannot toggle local mode of %s", old.AccessorID)
	case t.AuthMethod != "" && t.AuthMethod != old.AuthMethod:
		return fmt.Errorf("Cannot change AuthMethod of %s", old.AccessorID)
	case changesExpiration(t, old):
		return fmt.Errorf("Cannot change expiration time of %s", old.AccessorID)
	case old.Legacy() && len(t.Policies)+len(t.Roles)+len(t.ServiceIdentities)+len(t.NodeIdentities)+len(t.TemplatedPolicies) == 0:
		return fmt.Errorf("%s is a legacy token, and would lose its rules with this change: attach a policy to replace them", old.AccessorID)
	}
	t.AccessorID, t.SecretID, t.AuthMethod = old.AccessorID, old.SecretID, old.AuthMethod
	t.ExpirationTime, t.CreateTime, t.RaftIndex = old.ExpirationTime, old.CreateTime, old.RaftIndex
	return nil
}

// changesExpiration reports whether the update t asks for another expiration time than the stored token has.
func changesExpiration(t, old *wire.ACLToken) bool {
	if t.ExpirationTTL != 0 {
		return true
	}
	if t.ExpirationTime == nil || t.ExpirationTime.IsZero() {
		return false
	}
	return old.ExpirationTime == nil || !t.ExpirationTime.Equal(*old.ExpirationTime)
}

// writeToken writes a token, and sets reply to it. If the token has changed since the request was
// checked, by a login or logout, it writes nothing and returns an error.
func (e *ACLSystem) writeToken(ctx context.Context, t *wire.ACLToken, reply *wire.ACLToken) error {
	for _, s := range t.ServiceIdentities {
		if t.Local && len(s.Datacenters) > 0 {
			return fmt.Errorf("Service identity %q cannot specify a list of datacenters on a local token", s.ServiceName)
		}
	}
	t.Hash = acl.HashToken(t)
	if err := e.apply(ctx, fsm.ACLToken, &state.ACLTokenSetRequest{
		Tokens: []*wire.ACLToken{t}, ACLTokenOptions: state.ACLTokenOptions{CAS: true},
	}); err != nil {
		return err
	}
	// A write with CAS reports no error if the token has changed meanwhile. So compare the stored token with the one that was sent.
	s := e.cfg.State()
	_, stored := s.ACLToken(nil, t.AccessorID)
	wasWritten := stored != nil && stored.ModifyIndex != t.ModifyIndex // t has the index from before the write, or 0 if it is new
	hasSentContent := wasWritten && stored.SecretID == t.SecretID && string(stored.Hash) == string(t.Hash)
	if !hasSentContent {
		return errChanged
	}
	*reply = *s.ACLTokenWithNames(stored)
	return nil
}

// tokenClone creates a token with the rights of an existing token. The request has the AccessorID of the existing token, and
// optionally a new description.
func (e *ACLSystem) tokenClone(ctx context.Context, req *wire.ACLSetRequest[wire.ACLToken], reply *wire.ACLToken) error {
	s := e.cfg.State()
	_, old := s.ACLToken(nil, req.Object.AccessorID)
	switch {
	case old == nil:
		return errNoToken
	case old.AuthMethod != "":
		return errors.New("Cannot clone a token created from an auth method")
	case old.Legacy():
		return errors.New("Cannot clone a legacy ACL with this endpoint: replace its rules with a policy first")
	}
	old = s.ACLTokenWithNames(old) // without links to objects that were deleted
	t := wire.ACLToken{
		Description: cmp.Or(req.Object.Description, old.Description), Policies: old.Policies, Roles: old.Roles,
		ACLIdentities: old.ACLIdentities, Local: old.Local, ExpirationTime: old.ExpirationTime,
	}
	if err := completeToken(s, &t, time.Now()); err != nil {
		return err
	}
	return e.writeToken(ctx, &t, reply)
}

func (e *ACLSystem) tokenDelete(ctx context.Context, req *wire.ACLDeleteRequest[wire.ACLToken], reply *wire.ACLDeleteReply) error {
	_, t := e.cfg.State().ACLToken(nil, req.ID)
	switch {
	case t == nil:
		return errNoToken
	case t.AccessorID == wire.ACLAnonymousAccessor:
		return errors.New("Delete operation not permitted on the anonymous token")
	case t.SecretID == req.Token:
		return errors.New("Deletion of the request's authorization token is not permitted")
	}
	reply.Deleted = t.AccessorID
	return e.apply(ctx, fsm.ACLTokenDelete, &state.ACLTokenDeleteRequest{TokenIDs: []string{t.AccessorID}})
}

// tokenRead returns a token. A lookup by secret needs no right, and a lookup by accessor ID needs acl:read.
func (e *ACLSystem) tokenRead(a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.ACLTokenReadRequest,
	reply *wire.ACLTokenReadReply) (uint64, error) {
	reply.SourceDatacenter, reply.AgentACLDefaultPolicy = e.cfg.Datacenter, defaultPolicy(e.cfg.Settings.Default)
	knowsSecret := req.TokenIDType == "secret"
	if !knowsSecret {
		if err := a.Require(acl.ACL, "", acl.Read); err != nil {
			return 0, err
		}
	}
	idx, t := requestedToken(s, ws, req)
	if t == nil || t.Expired(time.Now()) {
		return 0, errNoToken
	}
	idx = max(idx, tokenKind.linksIndex(s, ws, t))
	reply.Token, reply.Use = s.ACLTokenWithNames(t), e.tokenUse(s, t)
	if !knowsSecret && !a.May(acl.ACL, "", acl.Write) {
		reply.Token.SecretID, reply.Redacted = wire.HiddenToken, true
	}
	if req.Expanded {
		for _, l := range t.Roles {
			roleIndex, _ := roleKind.find(s, ws, l.ID, "") // with the policies of the role
			idx = max(idx, roleIndex)
		}
		reply.ExpandedPolicies, reply.ExpandedRoles = expand(s, ws, t)
		reply.AgentACLDownPolicy, reply.ResolvedByAgent = e.cfg.Settings.Down, e.cfg.Settings.Node
	}
	return idx, nil
}

func requestedToken(s *state.Store, ws state.WatchSet, req *wire.ACLTokenReadRequest) (uint64, *wire.ACLToken) {
	if req.TokenIDType == "secret" {
		return s.ACLTokenBySecret(ws, req.TokenID)
	}
	return s.ACLToken(ws, req.TokenID)
}

func defaultPolicy(l acl.Level) string {
	if l == acl.Write {
		return "allow"
	}
	return acl.Deny.String()
}

// expand returns all policies and roles from which a token has its rights. Service identities, node
// identities and templated policies are shown as policies.
func expand(s *state.Store, ws state.WatchSet, t *wire.ACLToken) (policies []*wire.ACLPolicy, roles []*wire.ACLRole) {
	seen := map[string]bool{}
	add := func(links []wire.ACLLink, identities *wire.ACLIdentities) {
		all := acl.IdentityPolicies(identities)
		for _, l := range links {
			if _, p := s.ACLPolicy(ws, l.ID); p != nil {
				all = append(all, p)
			}
		}
		for _, p := range all {
			if !seen[p.ID] {
				seen[p.ID] = true
				policies = append(policies, p)
			}
		}
	}
	add(t.Policies, &t.ACLIdentities)
	for _, l := range t.Roles {
		if _, r := s.ACLRole(ws, l.ID); r != nil {
			roles = append(roles, s.ACLRoleWithNames(r))
			add(r.Policies, &r.ACLIdentities)
		}
	}
	return policies, roles
}

func (e *ACLSystem) tokenList(s *state.Store, ws state.WatchSet, req *wire.ACLListRequest,
	reply *wire.ACLListReply[wire.ACLToken]) (idx uint64, err error) {
	idx, reply.Objects = s.ACLTokens(ws, req)
	reply.Uses = make(map[string]wire.ACLTokenUse, len(reply.Objects))
	for _, t := range reply.Objects {
		reply.Uses[t.AccessorID] = e.tokenUse(s, t)
	}
	return idx, nil
}

// hideTokenSecrets replaces the secrets of tokens for callers that may read tokens but not change them. It returns false, because
// it removes no token from the list.
func hideTokenSecrets(a *call.Asker, r *wire.ACLListReply[wire.ACLToken]) bool {
	if a.May(acl.ACL, "", acl.Write) {
		return false
	}
	r.Redacted = true
	for i, t := range r.Objects {
		public := *t
		public.SecretID = wire.HiddenToken
		r.Objects[i] = &public
	}
	return false
}

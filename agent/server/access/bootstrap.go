package access

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file creates the first management token of a cluster (the ACL bootstrap). The call needs no token, so it works only once.
// A further bootstrap is called a reset, and needs a proof of access to the leader's machine: see mayReset.

// BootstrapResetFile is the name of a file in the leader's data directory. An operator who has lost all management tokens writes
// this file to get a new token. The file holds the reset index that ACL.BootstrapTokens names in its error. This is Consul's
// procedure.
//
// With Consul, anybody who reaches the API can take the token between the writing of the file and the operator's call. With
// Lictor, the caller must be root or the agent's own user on the leader's machine. Alternatively, the file has a secret after the
// index, and the call sends the same secret, which becomes the secret of the new token.
const BootstrapResetFile = "acl-bootstrap-reset"

// bootstrapTokens makes the first management token. A repeated call with the same secret returns the
// same token, because the first answer may have been lost. In a cluster that is bootstrapped already, it makes another management
// token only if mayReset permits that.
func (e *ACLSystem) bootstrapTokens(ctx context.Context, req *wire.ACLBootstrapRequest, reply *wire.ACLToken) error {
	if e.Secondary() {
		return fmt.Errorf("%w here: the first token must be created in datacenter %s", wire.ErrACLDisabled, e.cfg.Settings.PrimaryDatacenter)
	}
	if e.cfg.Settings.NoBootstrap {
		return fmt.Errorf("%w: acl.msp_disable_bootstrap is true on the leader; "+
			"set a management token with acl.tokens.initial_management", wire.ErrPermissionDenied)
	}
	if !e.awaitSeed(ctx) {
		return errors.New("the leader is still creating the built-in policies and tokens: try again")
	}
	s := e.cfg.State()
	bootstrapIndex := s.ACLBootstrapIndex()
	_, existing := s.ACLTokenBySecret(nil, req.Secret)
	isRepeatedCall := existing != nil && bootstrapIndex != 0 && existing.CreateIndex == bootstrapIndex
	if isRepeatedCall {
		*reply = *s.ACLTokenWithNames(existing)
		return nil
	}
	isReset := bootstrapped(s)
	if isReset {
		if err := e.mayReset(req, bootstrapIndex); err != nil {
			return err
		}
	}
	t := managementToken(req.Secret, "Bootstrap Token (Global Management)")
	if req.Secret == "" {
		t.SecretID = call.NewID()
	} else if err := acl.CheckID(req.Secret); err != nil {
		return fmt.Errorf("the secret for the new token: %w", err)
	}
	if err := e.bootstrap(ctx, t, bootstrapIndex); err != nil {
		return err
	}
	if isReset {
		e.log.Warn("an operator of this machine created another management token; the old ones are still valid: "+
			"delete those that are not needed (lictor acl token list)", "accessor", t.AccessorID)
		if err := os.Remove(e.cfg.Settings.ResetFile); err != nil && !errors.Is(err, fs.ErrNotExist) && e.cfg.Settings.ResetFile != "" {
			e.log.Warn("could not remove the file "+BootstrapResetFile+"; it has no effect any more", "error", err)
		}
	} else {
		e.log.Info("created the first management token", "accessor", t.AccessorID)
	}
	return tokenKind.readBack(e.cfg.State(), t.AccessorID, reply)
}

// bootstrapped reports whether this cluster has or had tokens. A secondary datacenter that has become the primary has replicated
// tokens, but at first no ACLBootstrapIndex.
func bootstrapped(s *state.Store) bool {
	if s.ACLBootstrapIndex() != 0 {
		return true
	}
	snapshot := s.Snapshot()
	defer snapshot.Close()
	for t := range snapshot.ACLTokens() {
		if !isAnonymous(t) {
			return true
		}
	}
	return false
}

// adoptReplicatedTokens sets the ACLBootstrapIndex of a secondary datacenter that has become the primary, and so makes the
// replicated tokens its own. In any other datacenter, the function does nothing.
//
// The index matters for backups: a new cluster that restores a snapshot takes the snapshot's tokens only if the snapshot has the index.
func (e *ACLSystem) adoptReplicatedTokens(ctx context.Context) error {
	s := e.cfg.State()
	if e.Secondary() || s.ACLBootstrapIndex() != 0 || !bootstrapped(s) {
		return nil
	}
	_, t := s.ACLToken(nil, wire.ACLAnonymousAccessor)
	if t == nil || s.MayRollBack() { // while a rollback to Consul is possible, its servers may not accept the entries below
		return nil
	}
	// Stop the tracking of token use, so that the caller, Seed, starts it anew. The uses that were recorded so far are incomplete, because
	// other datacenters have reported their uses of global tokens only to the former primary.
	if _, err := e.cfg.Consensus.Apply(ctx, fsm.ACLTokenUses, &fsm.ACLTokenUsesRequest{End: true}); err != nil {
		return err
	}
	// The entry that sets the index must also write a token. It rewrites the anonymous token, unchanged except for links to
	// objects that do not exist.
	t = s.ACLTokenWithNames(t)
	t.Hash = acl.HashToken(t)
	if _, err := e.cfg.Consensus.Apply(ctx, fsm.ACLBootstrap, &state.ACLBootstrapRequest{Token: *t}); err != nil {
		return err
	}
	e.log.Info("this datacenter is the primary now, and keeps the tokens that it has copied")
	return nil
}

// bootstrap writes the management token t, and sets the ACLBootstrapIndex. resetIndex is the ACLBootstrapIndex that the caller has
// seen. If the index has changed since then, nothing is written.
func (e *ACLSystem) bootstrap(ctx context.Context, t *wire.ACLToken, resetIndex uint64) error {
	t.AccessorID, t.CreateTime = call.NewID(), time.Now().UTC()
	err := e.apply(ctx, fsm.ACLBootstrap, &state.ACLBootstrapRequest{Token: *t, ResetIndex: resetIndex})
	if errors.Is(err, state.ErrBootstrapped) { // another call was faster
		return errBootstrapped(e.cfg.State().ACLBootstrapIndex())
	}
	return err
}

func managementToken(secret, description string) *wire.ACLToken {
	return &wire.ACLToken{SecretID: secret, Description: description, Policies: []wire.ACLLink{{ID: wire.ACLManagementPolicy}}}
}

func errBootstrapped(bootstrapIndex uint64) error {
	return fmt.Errorf("%w: ACL bootstrap no longer allowed (reset index: %d)", wire.ErrPermissionDenied, bootstrapIndex)
}

// mayReset returns an error unless this caller may make another management token. There are two ways. An operator on the leader's
// machine may set req.Reset, and then needs no file. Otherwise the file BootstrapResetFile must permit the call.
func (e *ACLSystem) mayReset(req *wire.ACLBootstrapRequest, bootstrapIndex uint64) error {
	if req.Reset {
		if req.ByOperator {
			return nil
		}
		return errResetElsewhere
	}
	text, err := os.ReadFile(e.cfg.Settings.ResetFile)
	if errors.Is(err, fs.ErrNotExist) || e.cfg.Settings.ResetFile == "" {
		return errBootstrapped(bootstrapIndex)
	}
	if err != nil {
		e.log.Error("cannot read the file "+BootstrapResetFile, "error", err)
		return errBootstrapped(bootstrapIndex)
	}
	number, secret, _ := strings.Cut(strings.TrimSpace(string(text)), " ")
	index, err := strconv.ParseUint(number, 10, 64)
	switch {
	case err != nil || index == 0:
		e.log.Warn("the file "+BootstrapResetFile+" does not begin with a number", "want", bootstrapIndex)
		return errBootstrapped(bootstrapIndex)
	case index != bootstrapIndex:
		return fmt.Errorf("Invalid bootstrap reset index (specified %d, reset index: %d)", index, bootstrapIndex)
	}
	secret = strings.TrimSpace(secret)
	operatorNeedsNoSecret := secret == "" && req.ByOperator
	knowsSecret := secret != "" && subtle.ConstantTimeCompare([]byte(secret), []byte(req.Secret)) == 1
	if operatorNeedsNoSecret || knowsSecret {
		return nil
	}
	e.log.Warn("refused to create another management token for a caller who may not be the one who wrote the file "+BootstrapResetFile,
		"secret_in_file", secret != "")
	return fmt.Errorf("%w (reset index: %d): call the leader's API as root or as the agent's own user on its machine, "+
		"or write a new UUID after the number in %s, and send it as BootstrapSecret", errNotOperator, bootstrapIndex, BootstrapResetFile)
}

var errResetElsewhere = fmt.Errorf("%w: another management token can be created only on the leader's machine, "+
	"by root or the agent's own user, over plain HTTP on loopback or a unix socket", wire.ErrPermissionDenied)

var errNotOperator = fmt.Errorf("%w: cannot verify that this caller wrote the reset file", wire.ErrPermissionDenied)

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

// BootstrapResetFile is the name of the file in the data directory of the leader with which an
// operator who has lost all management tokens gets another one. The file has the number that
// ACL.BootstrapTokens names in its error. This is Consul's procedure.
//
// There, everybody who reaches the API can take the token between the writing of the file and the
// operator's call. Here, the caller must be root or the agent's own user on the leader's machine. Or
// the file has a secret after the number, and the call has the same one: it becomes the secret of the
// new token.
const BootstrapResetFile = "acl-bootstrap-reset"

// bootstrapTokens makes the first management token. A repeated call with the same secret returns the
// same token, because the first answer may have been lost.
func (e *Control) bootstrapTokens(ctx context.Context, req *wire.ACLBootstrapRequest, reply *wire.ACLToken) error {
	if e.Secondary() {
		return fmt.Errorf("%w here: the first token is made in datacenter %s", wire.ErrACLDisabled, e.cfg.Settings.PrimaryDatacenter)
	}
	if e.cfg.Settings.NoBootstrap {
		return fmt.Errorf("%w: acl.msp_disable_bootstrap is true on the leader; set a management token with acl.tokens.initial_management", wire.ErrPermissionDenied)
	}
	s := e.cfg.State()
	done := s.ACLBootstrapIndex()
	if _, t := s.ACLTokenBySecret(nil, req.Secret); t != nil && done != 0 && t.CreateIndex == done {
		*reply = *s.ACLTokenWithNames(t)
		return nil
	}
	again := bootstrapped(s)
	if again {
		if err := e.mayReset(req, done); err != nil {
			return err
		}
	}
	t := managementToken(req.Secret, "Bootstrap Token (Global Management)")
	if req.Secret == "" {
		t.SecretID = call.NewID()
	} else if err := acl.CheckID(req.Secret); err != nil {
		return fmt.Errorf("the secret for the new token: %w", err)
	}
	if err := e.bootstrap(ctx, t, done); err != nil {
		return err
	}
	if again {
		e.log.Warn("an operator of this machine made another management token; the old ones are still valid: delete those that are not needed (lictor acl token list)",
			"accessor", t.AccessorID)
		if err := os.Remove(e.cfg.Settings.ResetFile); err != nil && !errors.Is(err, fs.ErrNotExist) && e.cfg.Settings.ResetFile != "" {
			e.log.Warn("could not remove the file "+BootstrapResetFile+"; it has no effect any more", "error", err)
		}
	} else {
		e.log.Info("made the first management token", "accessor", t.AccessorID)
	}
	return tokenKind.stored(e.cfg.State(), t.AccessorID, reply)
}

// bootstrapped reports whether this cluster has tokens, or has had some. A secondary datacenter that has become
// the primary has copied them, so at first it has no ACLBootstrapIndex.
func bootstrapped(s *state.Store) bool {
	if s.ACLBootstrapIndex() != 0 {
		return true
	}
	all := s.Snapshot()
	defer all.Close()
	for t := range all.ACLTokens() {
		if !isAnonymous(t) {
			return true
		}
	}
	return false
}

// adoptCopies makes the tokens that this datacenter has copied its own, after it has become the primary. Without
// an ACLBootstrapIndex, a new cluster would not take them from a snapshot.
func (e *Control) adoptCopies(ctx context.Context) error {
	s := e.cfg.State()
	if e.Secondary() || s.ACLBootstrapIndex() != 0 || !bootstrapped(s) {
		return nil
	}
	_, t := s.ACLToken(nil, wire.ACLAnonymousAccessor)
	if t == nil || s.MayGoBack() { // Consul's servers may not take the entry below
		return nil
	}
	// Until now, other datacenters did not tell this one which global tokens they use.
	if _, err := e.cfg.Consensus.Apply(ctx, fsm.ACLTokenUses, &fsm.ACLTokenUsesRequest{End: true}); err != nil {
		return err
	}
	// The entry that sets the index also writes a token. The anonymous one stays as it is, except for links to
	// objects that do not exist.
	t = s.ACLTokenWithNames(t)
	t.Hash = acl.HashToken(t)
	if _, err := e.cfg.Consensus.Apply(ctx, fsm.ACLBootstrap, &state.ACLBootstrapRequest{Token: *t}); err != nil {
		return err
	}
	e.log.Info("this datacenter is the primary now, and keeps the tokens that it has copied")
	return nil
}

func (e *Control) bootstrap(ctx context.Context, t *wire.ACLToken, reset uint64) error {
	t.AccessorID, t.CreateTime = call.NewID(), time.Now().UTC()
	err := e.apply(ctx, fsm.ACLBootstrap, &state.ACLBootstrapRequest{Token: *t, ResetIndex: reset})
	if errors.Is(err, state.ErrBootstrapped) { // another call was faster
		return errBootstrapped(e.cfg.State().ACLBootstrapIndex())
	}
	return err
}

func managementToken(secret, description string) *wire.ACLToken {
	return &wire.ACLToken{SecretID: secret, Description: description, Policies: []wire.ACLLink{{ID: wire.ACLManagementPolicy}}}
}

func errBootstrapped(done uint64) error {
	return fmt.Errorf("%w: ACL bootstrap no longer allowed (reset index: %d)", wire.ErrPermissionDenied, done)
}

// mayReset returns an error unless the file BootstrapResetFile permits this caller to make another
// management token.
func (e *Control) mayReset(req *wire.ACLBootstrapRequest, done uint64) error {
	if req.Reset {
		if req.ByOperator {
			return nil
		}
		return errResetElsewhere
	}
	text, err := os.ReadFile(e.cfg.Settings.ResetFile)
	if errors.Is(err, fs.ErrNotExist) || e.cfg.Settings.ResetFile == "" {
		return errBootstrapped(done)
	}
	if err != nil {
		e.log.Error("cannot read the file "+BootstrapResetFile, "error", err)
		return errBootstrapped(done)
	}
	number, secret, _ := strings.Cut(strings.TrimSpace(string(text)), " ")
	index, err := strconv.ParseUint(number, 10, 64)
	switch {
	case err != nil || index == 0:
		e.log.Warn("the file "+BootstrapResetFile+" does not begin with a number", "want", done)
		return errBootstrapped(done)
	case index != done:
		return fmt.Errorf("Invalid bootstrap reset index (specified %d, reset index: %d)", index, done)
	}
	secret = strings.TrimSpace(secret)
	if secret == "" && req.ByOperator || secret != "" && subtle.ConstantTimeCompare([]byte(secret), []byte(req.Secret)) == 1 {
		return nil
	}
	e.log.Warn("refused to make another management token for a caller who may not be the one who wrote the file "+BootstrapResetFile, "secret_in_file", secret != "")
	return fmt.Errorf("%w (reset index: %d): call the API of the leader as root or as the agent's own user on its machine, "+
		"or write a new UUID after the number in %s, and send it as BootstrapSecret", errNotOperator, done, BootstrapResetFile)
}

var errResetElsewhere = fmt.Errorf("%w: another management token is made only on the machine of the leader, for root or the agent's own user, over plain HTTP on loopback or a unix socket", wire.ErrPermissionDenied)

var errNotOperator = fmt.Errorf("%w: nobody knows whether this caller wrote the file for the reset", wire.ErrPermissionDenied)

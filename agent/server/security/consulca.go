package security

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/agent/identity/authority"
	"lictor/agent/server/security/certificates"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file replaces the CA that a cluster has inherited from Consul. In a takeover, Lictor's servers replace the servers of a running
// Consul cluster. Until the operator finishes the takeover, a rollback to Consul must stay possible, so Consul's CA stays active.
//
// Consul keeps the private key of its CA in the Raft state, and so in the log and in all snapshots. That is the reason to replace the
// CA, and also the way to recognize it. The state deletes Consul's keys when the last of Consul's CAs is dropped.
//
// A secondary datacenter gets its own CA when its takeover is finished. The primary datacenter comes last: see checkNoSecondaries.

// consulCARetry is how often the leader checks whether Consul's CA can be replaced.
const consulCARetry = 10 * time.Second

// replaceCAAfterTakeover calls replaceConsulCA when the operator has finished the takeover. It returns when the state does not have
// the private key of the active CA, or when ctx ends.
func (e *Enforcer) replaceCAAfterTakeover(ctx context.Context) {
	lastLogged := ""
	for ctx.Err() == nil && e.cfg.Authority != nil {
		ws, s := state.NewWatchSet(), e.cfg.State()
		root := certificates.ActiveRoot(s, ws) // while Consul's CA is active, the end of the takeover also wakes ws
		hasOwnCA := root != nil && !certificates.KeyIsInState(s, root.ID)
		if hasOwnCA {
			e.warnOfUnusedCA(root)
			return
		}
		isTakeoverFinished := root != nil && !s.MayRollBack() // no rollback to Consul is possible
		if isTakeoverFinished {
			if _, err := e.replaceConsulCA(ctx); err != nil && ctx.Err() == nil && err.Error() != lastLogged {
				lastLogged = err.Error()
				e.log.Warn("the CA of Consul is not replaced yet, will try again", "reason", err)
			}
		}
		ws.WatchFor(ctx, consulCARetry)
	}
}

// warnOfUnusedCA logs a warning if the configuration has another CA than the one that signs new certificates.
func (e *Enforcer) warnOfUnusedCA(activeCA *wire.CARoot) {
	if configuredCA := e.cfg.Authority.Configured(); configuredCA != nil && !e.cfg.Authority.IsConfigured(activeCA) {
		e.log.Warn("connect.ca_config.root_cert has no effect, because the cluster has another CA already: "+
			"change to it with lictor authority import, or remove root_cert and private_key",
			"configured", configuredCA.Name, "in_use", activeCA.Name)
	}
}

// replaceConsulCA replaces Consul's CA by a generated CA, unless the operator has configured Consul's CA: see keepConfiguredCA. It
// changes nothing if the active CA is not Consul's. It returns the CA that is active afterwards.
func (e *Enforcer) replaceConsulCA(ctx context.Context) (*wire.CARoot, error) {
	e.replacingCA.Lock()
	defer e.replacingCA.Unlock()
	activeCA, err := e.Certificates.Signer()
	if err != nil {
		return nil, err
	}
	isConsulCA := certificates.KeyIsInState(e.cfg.State(), activeCA.ID)
	if !isConsulCA {
		return activeCA, nil
	}
	if err := e.checkNoSecondaries(ctx); err != nil {
		return nil, err
	}
	if e.cfg.Authority.IsConfigured(activeCA) {
		return e.keepConfiguredCA(ctx, activeCA)
	}
	// Consul's CA cross-signs the new CA only if agents may have certificates from Consul's CA, and so rely on it. The intermediate of
	// a secondary datacenter cannot do that. Its clients stay connected, because the servers accept them under both CAs.
	prepare := e.cfg.Authority.PrepareUnsigned
	if e.mayBeInUse(activeCA) && e.cfg.Authority.CanCrossSign(activeCA) {
		prepare = e.cfg.Authority.PrepareSuccessor
	}
	root, err := prepare(activeCA)
	if err != nil {
		return nil, err
	}
	if err := e.activateCA(ctx, root); err != nil {
		return nil, err
	}
	e.log.Info("made a CA for the cluster, which replaces that of Consul", "name", root.Name, "id", root.ID)
	return e.Certificates.Signer()
}

// keepConfiguredCA is replaceConsulCA for a CA that the operator has given to Consul in connect.ca_config. Programs trust that CA, so
// it stays. Only Consul's record of the CA is replaced by a record of Lictor, which has the same certificate but another ID. The state
// deletes the private key when no record of Consul is left.
func (e *Enforcer) keepConfiguredCA(ctx context.Context, activeCA *wire.CARoot) (*wire.CARoot, error) {
	configuredCA := e.cfg.Authority.Configured()
	recordIsReplaced := configuredCA.ID == activeCA.ID // by an earlier call
	if recordIsReplaced {
		return activeCA, nil // the key is still in the state only because older CAs of Consul are not dropped yet
	}
	configuredCA.ExternalTrustDomain = authority.ClusterID(activeCA)
	if !authority.IsSecondary(activeCA) { // a secondary datacenter stops using its intermediates
		configuredCA.IntermediateCerts = slices.Concat(configuredCA.IntermediateCerts, activeCA.IntermediateCerts)
	}
	err := e.changeCAs(ctx, func(roots []*wire.CARoot) ([]*wire.CARoot, error) {
		i := slices.IndexFunc(roots, func(r *wire.CARoot) bool { return r.Active && r.ID == activeCA.ID })
		if i < 0 {
			return nil, errOtherChange
		}
		return slices.Replace(slices.Clone(roots), i, i+1, configuredCA), nil
	})
	if err != nil {
		return nil, err
	}
	e.log.Info("the cluster keeps the CA in connect.ca_config; snapshots from the time of Consul have its private key",
		"name", configuredCA.Name)
	return e.Certificates.Signer()
}

// secondaryTimeout is how long checkNoSecondaries waits for one datacenter.
const secondaryTimeout = 10 * time.Second

// checkNoSecondaries returns an error if another datacenter may depend on the CA that Consul has left here. Such a datacenter runs Consul, or
// can go back to it. At a change of the root, Consul asks for a new intermediate, which Lictor's CA does not sign.
func (e *Enforcer) checkNoSecondaries(ctx context.Context) error {
	s := e.cfg.State()
	root := certificates.ActiveRoot(s, nil)
	isPrimary := root != nil && certificates.KeyIsInState(s, root.ID) && !authority.IsSecondary(root)
	if !isPrimary {
		return nil
	}
	signsBelowRoot := func(r *wire.CARoot) bool {
		return r.Active && authority.ClusterID(r) == authority.ClusterID(root) && authority.IsSecondary(r)
	}
	for _, dc := range e.Plan.Datacenters() {
		var theirs wire.IndexedCARoots
		callCtx, cancel := context.WithTimeout(ctx, secondaryTimeout)
		err := e.calls.Call(callCtx, wire.MethodConnectCARoots, &wire.DCSpecificRequest{Datacenter: dc}, &theirs)
		cancel()
		if err != nil && !errors.Is(err, certificates.ErrNoAuthority) {
			return fmt.Errorf("%w: %s does not answer (%v). If it is gone, remove its servers with lictor force-leave -wan", errSecondary, dc, err)
		}
		if slices.ContainsFunc(theirs.Roots, signsBelowRoot) {
			return fmt.Errorf("%w: finish the takeover of %s first", errSecondary, dc)
		}
	}
	return nil
}

var errSecondary = errors.New("the CA of Consul stays while another datacenter may need it")

// consulCAWarning is how long before its expiry the CA that Consul has left is a problem.
const consulCAWarning = 30 * 24 * time.Hour

// expiringConsulCA returns a problem if the takeover lasts until the certificate that signs expires. Only Consul renews the intermediate of
// a secondary datacenter, at half of its lifetime.
func (e *Enforcer) expiringConsulCA() wire.Problems {
	root, err := e.Certificates.Signer()
	if err != nil || !e.cfg.State().MayRollBack() {
		return nil
	}
	signer, err := e.cfg.Authority.SigningCert(root)
	if err != nil || time.Until(signer.NotAfter) > min(consulCAWarning, signer.NotAfter.Sub(signer.NotBefore)/2) {
		return nil
	}
	return wire.Problems{{
		Kind:   wire.ProblemConsulCA,
		Text:   "The CA that Consul has left signs no certificates after " + signer.NotAfter.UTC().Format(time.RFC3339) + ".",
		Advice: "Finish the takeover before then, with lictor takeover, or go back to Consul.",
	}}
}

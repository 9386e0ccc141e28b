package ca

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/authority"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file ends the use of Consul's records of the CA. In a takeover, Lictor's servers replace the servers of a running Consul cluster.
// Until the operator finishes the takeover, a rollback to Consul must stay possible, so those records stay.
//
// Consul keeps the private key of its CA in the Raft state, and so in the log and in all snapshots. The state deletes that key when the
// last of Consul's records is gone.
//
// Programs trust the CA, so the primary datacenter keeps it under a record of its own. Because of the snapshots, it counts as exposed until
// "lictor secure" or a rotation replaces it. A secondary datacenter lacks the root's key, and gets its own CA. The primary datacenter comes
// last: see secondaries.

// FinishIfSigning calls finish, which ends the takeover, and makes sure that the datacenter signs certificates. If Consul's CA fails,
// the way back stays open. The exception is a secondary datacenter that has not got an intermediate: Consul could not sign there either,
// and only a CA of its own helps.
func (rot *Rotator) FinishIfSigning(ctx context.Context, finish func() error) error {
	err := rot.cfg.Certificates.TrySigning()
	hasNoCA := errors.Is(err, certificates.ErrNoAuthority) || errors.Is(err, certificates.ErrNoCA)
	if err == nil || hasNoCA {
		return finish()
	}
	if !errors.Is(err, wire.ErrNoCAKey) {
		return fmt.Errorf("this datacenter cannot sign certificates: %w. Roll back with lictor takeover -back, and repair the CA with Consul. "+
			"If nothing needs the CA, restart the servers with connect.enabled = false", err)
	}
	if err := finish(); err != nil {
		return err
	}
	if err := rot.inheritConsulCA(ctx); err != nil {
		return err
	}
	return rot.cfg.Certificates.TrySigning()
}

// consulCARetry is how often the leader checks whether Consul's records can go.
const consulCARetry = 10 * time.Second

// InheritAfterTakeover calls inheritConsulCA when the operator has finished the takeover. Until then, a secondary datacenter
// watches the root of the primary one. It returns when the active CA's record is not Consul's, or when ctx ends.
func (rot *Rotator) InheritAfterTakeover(ctx context.Context) {
	var waitedFor []string
	defer rot.consulCAWaitsFor.Store(nil)
	defer rot.primaryRotated.Store(false)
	for ctx.Err() == nil && rot.cfg.Authority != nil {
		ws, s := state.NewWatchSet(), rot.cfg.State()
		root := certificates.ActiveRoot(s, ws) // while Consul's CA is active, the end of the takeover also wakes ws
		hasOwnCA := root != nil && !certificates.IsFromConsul(s, root)
		if hasOwnCA {
			rot.warnOfUnusedCA(root)
			return
		}
		isTakeoverFinished := root != nil && !s.MayRollBack() // no rollback to Consul is possible
		if isTakeoverFinished {
			waitFor := slices.Concat(rot.secondaries(ctx))
			if len(waitFor) == 0 {
				if err := rot.inheritConsulCA(ctx); err != nil && ctx.Err() == nil {
					rot.log.Warn("could not move the key of Consul's CA out of Raft, will try again", "error", err)
				}
			} else if !slices.Equal(waitFor, waitedFor) {
				rot.log.Info("keeping Consul's CA until the other datacenters respond and have finished their takeover", "datacenters", waitFor)
			}
			waitedFor = waitFor
			rot.consulCAWaitsFor.Store(&waitFor)
		} else if root != nil && authority.IsSecondary(root) {
			rot.comparePrimaryRoot(ctx, root)
		}
		ws.WatchFor(ctx, consulCARetry)
	}
}

// warnOfUnusedCA logs a warning if the configuration has another CA than the one that signs new certificates.
func (rot *Rotator) warnOfUnusedCA(activeCA *wire.CARoot) {
	if configuredCA := rot.cfg.Authority.Configured(); configuredCA != nil && !rot.cfg.Authority.IsConfigured(activeCA) {
		rot.log.Warn("connect.ca_config.root_cert has no effect, because the cluster has another CA already: "+
			"change to it with lictor authority import, or remove root_cert and private_key",
			"configured", configuredCA.Name, "in_use", activeCA.Name)
	}
}

// inheritConsulCA replaces Consul's records, if the active CA has one. The CA itself stays if this datacenter can sign with its root.
func (rot *Rotator) inheritConsulCA(ctx context.Context) error {
	rot.replacingCA.Lock()
	defer rot.replacingCA.Unlock()
	activeCA, err := rot.cfg.Certificates.Signer()
	if err != nil || !certificates.IsFromConsul(rot.cfg.State(), activeCA) {
		return err
	}
	if rot.cfg.Authority.IsConfigured(activeCA) {
		return rot.keepConfiguredCA(ctx, activeCA)
	}
	err = rot.cfg.Authority.PrepareInherited(activeCA)
	if errors.Is(err, authority.ErrNoKey) {
		return rot.replaceConsulCA(ctx, activeCA)
	}
	if err != nil {
		return err
	}
	if err := rot.calls.WriteNotes(ctx, state.ExposedCAChange(certificates.Fingerprint(activeCA))); err != nil {
		return err
	}
	return rot.replaceRecords(ctx, activeCA, authority.OwnRecord(activeCA))
}

// ReplaceExposed replaces the active CA if it is Consul's, unless the operator has configured it.
func (rot *Rotator) ReplaceExposed(ctx context.Context) error {
	if err := rot.inheritConsulCA(ctx); err != nil {
		return err
	}
	rot.replacingCA.Lock()
	defer rot.replacingCA.Unlock()
	activeCA, err := rot.cfg.Certificates.Signer()
	if err != nil || !rot.cfg.Certificates.IsExposed(activeCA) {
		return err
	}
	if err := rot.yieldToKeyHolder(ctx, activeCA); err != nil {
		return err
	}
	return rot.replaceConsulCA(ctx, activeCA)
}

// replaceConsulCA activates a generated CA, which Consul's CA cross-signs if it can. The intermediate of a secondary datacenter cannot. Its
// clients stay connected, because the servers accept them under both CAs.
func (rot *Rotator) replaceConsulCA(ctx context.Context, consulCA *wire.CARoot) error {
	root, err := rot.cfg.Authority.PrepareSuccessor(consulCA)
	if err != nil {
		root, err = rot.cfg.Authority.PrepareUnsigned(consulCA)
	}
	if err != nil {
		return err
	}
	if err := rot.Activate(ctx, root); err != nil {
		return err
	}
	rot.log.Info("created a CA for the cluster to replace Consul's", "name", root.Name, "id", root.ID)
	return nil
}

// keepConfiguredCA is inheritConsulCA for a CA that the operator has given to Consul in connect.ca_config. A secondary datacenter keeps that
// CA too.
func (rot *Rotator) keepConfiguredCA(ctx context.Context, activeCA *wire.CARoot) error {
	configuredCA := rot.cfg.Authority.Configured()
	if configuredCA.ID == activeCA.ID { // Consul has copied the record from a primary datacenter that runs Lictor
		return nil
	}
	configuredCA.ExternalTrustDomain = authority.ClusterID(activeCA)
	if !authority.IsSecondary(activeCA) { // a secondary datacenter stops using its intermediates
		configuredCA.IntermediateCerts = slices.Concat(configuredCA.IntermediateCerts, activeCA.IntermediateCerts)
	}
	return rot.replaceRecords(ctx, activeCA, configuredCA)
}

// replaceRecords replaces Consul's record of the active CA by record, and those of old CAs by their copies.
func (rot *Rotator) replaceRecords(ctx context.Context, activeCA, record *wire.CARoot) error {
	err := rot.changeCAs(ctx, func(roots []*wire.CARoot) ([]*wire.CARoot, error) {
		list := []*wire.CARoot{record}
		for _, r := range roots {
			if !r.Active {
				list = append(list, authority.OwnRecord(r))
			} else if r.ID != activeCA.ID {
				return nil, ErrOtherChange
			}
		}
		return list, nil
	})
	if err == nil {
		rot.log.Info("the cluster keeps its CA; the private key has left Raft, but older snapshots contain it", "name", record.Name)
	}
	return err
}

// datacenterTimeout is how long rootsOf waits.
const datacenterTimeout = 5 * time.Second

// secondaries returns the datacenters that sign below the CA that Consul has left here, and those that do not answer. A secondary runs Consul,
// or can go back to it. At a change of the root, Consul drops its intermediate and asks for a new one, which Lictor's CA does not sign.
func (rot *Rotator) secondaries(ctx context.Context, except ...string) (signing, silent []string) {
	s := rot.cfg.State()
	root := certificates.ActiveRoot(s, nil)
	isPrimary := root != nil && certificates.IsFromConsul(s, root) && s.SharedCAKey(root) != "" && !authority.IsSecondary(root)
	if !isPrimary {
		return nil, nil
	}
	signsBelowRoot := func(r *wire.CARoot) bool {
		return r.Active && authority.ClusterID(r) == authority.ClusterID(root) && authority.IsSecondary(r)
	}
	for _, dc := range rot.cfg.Plan.Datacenters() {
		if slices.ContainsFunc(except, func(name string) bool { return wire.SameName(name, dc) }) {
			continue
		}
		theirs, err := rot.rootsOf(ctx, dc)
		if err != nil && !errors.Is(err, certificates.ErrNoAuthority) {
			silent = append(silent, dc)
		} else if slices.ContainsFunc(theirs, signsBelowRoot) {
			signing = append(signing, dc)
		}
	}
	return signing, silent
}

// CheckNoSecondaries returns an error for an operator who would take the CA from a secondary datacenter. One that does not answer may be
// gone for good, and stops no command.
func (rot *Rotator) CheckNoSecondaries(ctx context.Context, except ...string) error {
	if signing, _ := rot.secondaries(ctx, except...); len(signing) > 0 {
		return fmt.Errorf("other datacenters need the CA inherited from Consul: finish the takeover of %s first", plural.ShortList(signing))
	}
	return nil
}

// consulCAWarning is how long before its expiry the CA that Consul has left is a problem.
const consulCAWarning = 30 * 24 * time.Hour

// unrenewedConsulCA says by when the takeover must be finished. Only Consul renews the intermediate of a secondary datacenter, and follows a
// new root of the primary one. The date is a notice until it is near.
func (rot *Rotator) unrenewedConsulCA() wire.Problems {
	root, err := rot.cfg.Certificates.Signer()
	if err != nil || !rot.cfg.State().MayRollBack() {
		return nil
	}
	if rot.primaryRotated.Load() {
		return wire.Problems{{
			Kind: wire.ProblemConsulCA,
			Text: "The primary datacenter " + rot.cfg.PrimaryDatacenter() + " has a new root CA, which this datacenter cannot follow " +
				"during its takeover. Other datacenters will refuse its certificates when they drop the old root.",
			Advice: "Finish the takeover now, with lictor takeover, or roll back to Consul.",
		}}
	}
	signer, err := rot.cfg.Authority.SigningCert(root)
	if err != nil {
		return nil
	}
	p := wire.Problem{
		Kind:   wire.ProblemConsulCA,
		Text:   "The CA inherited from Consul cannot sign certificates after " + signer.NotAfter.UTC().Format(time.RFC3339) + ".",
		Advice: "Finish the takeover before then, with lictor takeover, or roll back to Consul.",
	}
	switch {
	case time.Until(signer.NotAfter) <= min(consulCAWarning, signer.NotAfter.Sub(signer.NotBefore)/2):
	case authority.IsSecondary(root):
		p.Kind = wire.ProblemTakeoverDeadline
		p.Advice += " Until then, do not rotate the primary datacenter's root CA."
	default:
		return nil
	}
	return wire.Problems{p}
}

// comparePrimaryRoot asks the primary datacenter whether it still has root, and records the answer. Without one, the last answer stays.
func (rot *Rotator) comparePrimaryRoot(ctx context.Context, root *wire.CARoot) {
	theirs, err := rot.rootsOf(ctx, rot.cfg.PrimaryDatacenter())
	if i := slices.IndexFunc(theirs, func(r *wire.CARoot) bool { return r.Active }); err == nil && i >= 0 {
		// The two programs give one certificate different IDs.
		rot.primaryRotated.Store(strings.TrimSpace(theirs[i].RootCert) != strings.TrimSpace(root.RootCert))
	}
}

// rootsOf asks a datacenter for its CAs.
func (rot *Rotator) rootsOf(ctx context.Context, dc string) ([]*wire.CARoot, error) {
	ctx, cancel := context.WithTimeout(ctx, datacenterTimeout)
	defer cancel()
	var reply wire.IndexedCARoots
	if err := rot.calls.Call(ctx, wire.MethodConnectCARoots, &wire.DCSpecificRequest{Datacenter: dc}, &reply); err != nil {
		return nil, err
	}
	return reply.Roots, nil
}

// keptConsulCA returns a notice if the takeover is finished, and the cluster still signs with Consul's CA.
func (rot *Rotator) keptConsulCA() wire.Problems {
	p := wire.Problem{Kind: wire.ProblemConsulKey, Text: "The cluster uses Consul's CA, whose key is in snapshots."}
	if waitsFor := rot.consulCAWaitsFor.Load(); waitsFor != nil && len(*waitsFor) > 0 {
		p.Advice = "You can replace that CA when these datacenters are reachable and have finished their takeover: " + plural.ShortList(*waitsFor) + "."
	} else if root, err := rot.cfg.Certificates.Signer(); err == nil && rot.cfg.Certificates.IsExposed(root) {
		p.Advice = "To replace that CA, run lictor authority rotate on the leader. lictor secure replaces it too."
	} else {
		return nil
	}
	return wire.Problems{p}
}

// replacedConsulCA returns the CA that the cluster had kept from Consul, if another CA is active now. Otherwise it returns nil.
func (rot *Rotator) replacedConsulCA() *wire.CARoot {
	s, replaced := rot.cfg.State(), rot.cfg.Certificates.OlderCAs()
	for _, former := range certificates.FormerCAs(s) {
		replaced = append(replaced, former.Root)
	}
	if i := slices.IndexFunc(replaced, func(r *wire.CARoot) bool { return certificates.Fingerprint(r) == s.ExposedCA() }); i >= 0 {
		return replaced[i]
	}
	return nil
}

package trust

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file has the last stage of a change of the CA (see changeca.go): it drops the old CAs, so that only the active CA remains. That
// cuts off every agent that still depends on an old CA. So the leader first asks the agents and the other datacenters. It drops old
// CAs when an operator asks for that, or by itself after some time. Their cross-signatures stay: see formercas.go.

// finishCAChange calls dropOldCAs for an operator. The reply names the agents that were away, because a forced drop may have cut them
// off. It also names the agents that go on trusting an old CA because of their own configuration.
func (e *Enforcer) finishCAChange(ctx context.Context, req *wire.DropOldCAsRequest, reply *wire.CAChangeReply) error {
	oldCAs := e.oldCAFingerprints()
	reply.NoOldCA = len(oldCAs) == 0 && len(certificates.ListedFormerCAs(e.cfg.State())) == 0
	if len(oldCAs) > 0 {
		reply.Away = e.Plan.Away()
		rows, err := e.cfg.EncryptionOf(ctx, isAnyAgent)
		if err != nil && !req.Force {
			return err
		}
		for _, r := range rows {
			if r.Report != nil && roster.Overlap(r.Report.ConfiguredCAs, oldCAs) {
				reply.OldCAInFile = append(reply.OldCAInFile, r.Node)
			}
		}
	}
	err := e.dropOldCAs(ctx, dropOptions{force: req.Force})
	if err == nil {
		reply.RevokedTokens, err = e.revokeDeadTokens(ctx)
	}
	return err
}

func (e *Enforcer) oldCAFingerprints() (fingerprints []string) {
	for _, r := range e.Certificates.OlderCAs() {
		fingerprints = append(fingerprints, certificates.Fingerprint(r))
	}
	return fingerprints
}

// dropOptions says which agents dropOldCAs may ignore.
type dropOptions struct {
	force           bool // ignore all agents, and the other datacenters
	retentionIsOver bool // ignore the agents that are away with a certificate from the cluster: see oldCARetentionIsOver
}

// dropOldCAs ends a change of the CA, if no agent needs an old CA or the operator forces it.
func (e *Enforcer) dropOldCAs(ctx context.Context, options dropOptions) error {
	activeCA, err := e.Certificates.Signer()
	if err != nil {
		return err
	}
	if options.force {
		e.letServersFollow(ctx, activeCA)
	} else {
		dependentAgents, err := e.agentsNeedingOldCAs(ctx, activeCA, options.retentionIsOver)
		if err != nil {
			return err
		}
		if len(dependentAgents) > 0 {
			return fmt.Errorf("%w: %s", wire.ErrOldCANeeded, plural.ShortList(dependentAgents))
		}
	}
	refusers, err := e.announceCAs(ctx, activeCA)
	switch {
	case options.force: // the announcement was attempted, but its result does not matter
	case err != nil:
		return err
	case len(refusers) > 0:
		return fmt.Errorf("%w, because other datacenters would refuse this datacenter's servers: %s",
			wire.ErrOldCANeeded, strings.Join(refusers, ", "))
	}
	return e.keepOnlyCA(ctx, activeCA, options)
}

// agentsNeedingOldCAs returns the agents that still need an old CA, each with the reason. retentionIsOver means that agents have had
// their time to come back and renew (see oldCARetentionIsOver). The result then omits the agents that are away with a certificate from
// the cluster.
func (e *Enforcer) agentsNeedingOldCAs(ctx context.Context, activeCA *wire.CARoot, retentionIsOver bool) ([]string, error) {
	activeFingerprint, rows, err := e.askAgentsAboutCA(ctx, []byte(activeCA.RootCert))
	if err != nil {
		return nil, err
	}
	rows = e.withAwayAgents(rows)
	switch {
	case len(e.Certificates.OlderCAs()) == 0: // the change is finished, and the operator repeats the command
		rows = slices.DeleteFunc(rows, func(r wire.EncryptionRow) bool { return r.IsAway() })
	case retentionIsOver:
		rows = slices.DeleteFunc(rows, func(r wire.EncryptionRow) bool { return r.IsAway() && r.CertIssued })
	}
	var dependentAgents []string
	oldFingerprints := e.oldCAFingerprints()
	for i := range rows {
		if reason := rows[i].NeedsOldCA(activeFingerprint, oldFingerprints); reason != "" {
			dependentAgents = append(dependentAgents, fmt.Sprintf("%s (%s)", rows[i].Node, reason))
		}
	}
	return dependentAgents, nil
}

// serverRenewalsWait limits how long a forced drop waits for the servers.
const serverRenewalsWait = 5 * time.Second

// letServersFollow keeps a forced drop from costing the quorum. It gives the live servers a moment to renew their certificates, and publishes the
// statement with which a late one recognizes activeCA: without a quorum, nobody could publish it. Nothing stops a forced drop, so failures are
// only logged.
func (e *Enforcer) letServersFollow(ctx context.Context, activeCA *wire.CARoot) {
	oldCAs, newCA := e.oldCAFingerprints(), certificates.Fingerprint(activeCA)
	waitCtx, cancel := context.WithTimeout(ctx, serverRenewalsWait)
	defer cancel()
	renewsByItself := func(r *wire.EncryptionRow) bool { return r.Server && (r.CertIssued || r.TagMayLag) }
	late, err := e.awaitAgents(waitCtx, time.Now(), renewsByItself, func(r *wire.EncryptionRow) string { return r.NeedsOldCA(newCA, oldCAs) })
	if err = errors.Join(err, e.Statements.Publish(ctx)); err != nil || len(late) > 0 {
		e.log.Warn("dropping the old CAs by force, although servers may not be ready", "servers", plural.ShortList(late), "error", err)
	}
}

// announceCAs sends the CAs of this datacenter to the other datacenters, before all CAs except activeCA are dropped. It returns the
// remote servers that do not trust activeCA, and the datacenters that could not be asked, each with the reason.
//
// If this datacenter has no plan, and none of its servers has a certificate from activeCA, the other datacenters do not need that CA.
// announceCAs then sends nothing.
func (e *Enforcer) announceCAs(ctx context.Context, activeCA *wire.CARoot) (refusers []string, err error) {
	if !e.hasPlan() {
		fingerprint, agents, err := e.askServersAboutCA(ctx, []byte(activeCA.RootCert))
		if err != nil {
			return nil, err
		}
		isServerWithCA := func(a wire.EncryptionRow) bool { return a.Server && a.CA == fingerprint }
		if !slices.ContainsFunc(agents, isServerWithCA) {
			return nil, nil
		}
	}
	for _, refuser := range e.Keys.AnnounceCAs(ctx, activeCA.RootCert) {
		name := "datacenter " + refuser.Datacenter
		if refuser.Node != "" {
			name = refuser.Node + " in " + name
		}
		refusers = append(refusers, fmt.Sprintf("%s (%s)", name, refuser.Why))
	}
	return refusers, nil
}

// hasPlan reports whether this datacenter follows a plan for its encryption. Without a plan, the operator configures which CAs
// the agents trust.
func (e *Enforcer) hasPlan() bool {
	_, plan := e.cfg.State().SecurePlan(nil)
	return plan.HasStep()
}

// keepOnlyCA removes all CAs except activeCA. It fails if another CA has become active meanwhile. Only a command takes a CA from
// services before their certificates have expired.
func (e *Enforcer) keepOnlyCA(ctx context.Context, activeCA *wire.CARoot, options dropOptions) error {
	err := e.changeCAs(ctx, func(roots []*wire.CARoot) ([]*wire.CARoot, error) {
		i := slices.IndexFunc(roots, func(r *wire.CARoot) bool { return r.ID == activeCA.ID && r.Active })
		if i < 0 {
			return nil, errOtherChange
		}
		err := e.recordFormerCAs(ctx, slices.Concat(roots[:i], roots[i+1:]))
		if isCommand := !options.retentionIsOver; isCommand && err == nil {
			err = e.unlistFormerCAs(ctx)
		}
		return roots[i : i+1], err
	})
	if err == nil {
		e.log.Info("dropped the old CAs; an agent still accepts them if they are in its own ca_file", "name", activeCA.Name, "id", activeCA.ID)
	}
	return err
}

// dropEvery is how often the leader checks whether old CAs can be dropped.
const dropEvery = 10 * time.Minute

// clientCARetention gives the live clients with auto_encrypt or auto_config time to renew their certificates. The time can be
// short, because a client with auto_encrypt that is away needs no certificate to come back.
const clientCARetention = dropEvery

// ExpireCAs drops old CAs when their retention is over (see oldCARetentionIsOver) and no agent needs them, and cross-signatures when they
// have expired. It acts only while this server is the leader. It returns when ctx ends.
func (e *Enforcer) ExpireCAs(ctx context.Context) error {
	lastLoggedError := ""
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		pause := dropEvery
		if !e.cfg.Consensus.IsLeader() {
			pause = sleep.Jitter(time.Minute, 0.5, 1) // so that a short term, or a short run of this server, has a check too
		} else if err := e.dropExpired(ctx, ws); err != nil && err.Error() != lastLoggedError && ctx.Err() == nil {
			lastLoggedError = err.Error()
			e.log.Warn("could not drop the old CA; will try again", "error", err)
		}
		ws.WatchFor(ctx, pause)
	}
	return nil
}

// dropExpired is one pass of ExpireCAs.
func (e *Enforcer) dropExpired(ctx context.Context, ws state.WatchSet) error {
	if err := e.dropExpiredCrossSignatures(ctx); err != nil {
		return err
	}
	if e.oldCARetentionIsOver(ws, time.Now()) {
		if err := e.dropOldCAs(ctx, dropOptions{retentionIsOver: true}); err != nil {
			return err
		}
	}
	_, err := e.revokeDeadTokens(ctx)
	return err
}

// oldCARetentionIsOver reports whether there are old CAs, and each was replaced so long ago that the cluster stops waiting for agents
// that are away. That time, the retention, depends on the CA:
//
//   - If this server trusts the CA, any agent may have a certificate from it. The CA stays for as long as such a certificate can be
//     renewed.
//   - Otherwise, the only agents with certificates from the CA are clients with auto_encrypt or auto_config. The CA stays for
//     clientCARetention.
func (e *Enforcer) oldCARetentionIsOver(ws state.WatchSet, now time.Time) bool {
	_, roots := e.cfg.State().CARoots(ws)
	if len(roots) < 2 {
		return false
	}
	for _, r := range roots {
		retention := clientCARetention
		if e.cfg.TLS.Trusts(r.Bundle()) {
			retention = e.Certificates.RenewableFor()
		}
		if !r.Active && now.Before(r.Replaced.Add(retention)) {
			return false
		}
	}
	return true
}

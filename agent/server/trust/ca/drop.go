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
	"lictor/agent/server/trust/reports"
	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file has the last stage of a change of the CA (see change.go): it drops the old CAs, so that only the active CA remains. That
// cuts off every agent that still depends on an old CA. So the leader first asks the agents and the other datacenters. It drops old
// CAs when an operator asks for that, or by itself after some time. Their cross-signatures stay: see former.go.

// finishCAChange calls dropOldCAs for an operator. The reply names the agents that were away, because a forced drop may have cut them
// off. It also names the agents that go on trusting an old CA because of their own configuration.
func (rot *Rotator) finishCAChange(ctx context.Context, req *wire.DropOldCAsRequest, reply *wire.CAChangeReply) error {
	oldCAs := rot.oldCAFingerprints()
	reply.NoOldCA = len(oldCAs) == 0 && len(certificates.ListedFormerCAs(rot.cfg.State())) == 0
	if len(oldCAs) > 0 {
		reply.Away = rot.cfg.Plan.Away()
		rows, err := rot.cfg.Agents.AskOnly(ctx, reports.IsAnyAgent)
		if err != nil && !req.Force {
			return err
		}
		for _, r := range rows {
			if r.Report != nil && roster.Overlap(r.Report.ConfiguredCAs, oldCAs) {
				reply.OldCAInFile = append(reply.OldCAInFile, r.Node)
			}
		}
	}
	openTokens := rot.cfg.Certificates.OpenTokens()
	err := rot.dropOldCAs(ctx, dropOptions{force: req.Force})
	if err == nil {
		reply.RevokedTokens, err = rot.revokeDeadTokens(ctx, openTokens)
	}
	return err
}

func (rot *Rotator) oldCAFingerprints() (fingerprints []string) {
	for _, r := range rot.cfg.Certificates.OlderCAs() {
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
func (rot *Rotator) dropOldCAs(ctx context.Context, options dropOptions) error {
	activeCA, err := rot.cfg.Certificates.Signer()
	if err != nil {
		return err
	}
	if options.force {
		rot.letServersFollow(ctx, activeCA)
	} else {
		dependentAgents, err := rot.agentsNeedingOldCAs(ctx, activeCA, options.retentionIsOver)
		if err != nil {
			return err
		}
		if len(dependentAgents) > 0 {
			return fmt.Errorf("%w: %s", wire.ErrOldCANeeded, plural.ShortList(dependentAgents))
		}
	}
	refusers, err := rot.Announce(ctx, activeCA)
	switch {
	case options.force: // the announcement was attempted, but its result does not matter
	case err != nil:
		return err
	case len(refusers) > 0:
		return fmt.Errorf("%w, because other datacenters would refuse this datacenter's servers: %s",
			wire.ErrOldCANeeded, strings.Join(refusers, ", "))
	}
	return rot.keepOnlyCA(ctx, activeCA, options)
}

// agentsNeedingOldCAs returns the agents that still need an old CA, each with the reason. retentionIsOver means that agents have had
// their time to come back and renew (see oldCARetentionIsOver). The result then omits the agents that are away with a certificate from
// the cluster.
func (rot *Rotator) agentsNeedingOldCAs(ctx context.Context, activeCA *wire.CARoot, retentionIsOver bool) ([]string, error) {
	activeFingerprint, rows, err := rot.cfg.Agents.AskAboutCA(ctx, []byte(activeCA.RootCert))
	if err != nil {
		return nil, err
	}
	rows = rot.cfg.Plan.WithAway(rows)
	switch {
	case len(rot.cfg.Certificates.OlderCAs()) == 0: // the change is finished, and the operator repeats the command
		rows = slices.DeleteFunc(rows, func(r wire.EncryptionRow) bool { return r.IsAway() })
	case retentionIsOver:
		rows = slices.DeleteFunc(rows, func(r wire.EncryptionRow) bool { return r.IsAway() && r.CertIssued })
	}
	var dependentAgents []string
	oldFingerprints := rot.oldCAFingerprints()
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
func (rot *Rotator) letServersFollow(ctx context.Context, activeCA *wire.CARoot) {
	oldCAs, newCA := rot.oldCAFingerprints(), certificates.Fingerprint(activeCA)
	waitCtx, cancel := context.WithTimeout(ctx, serverRenewalsWait)
	defer cancel()
	renewsByItself := func(r *wire.EncryptionRow) bool { return r.Server && (r.CertIssued || r.TagMayLag) }
	late, err := rot.cfg.Agents.Await(waitCtx, time.Now(), renewsByItself, func(r *wire.EncryptionRow) string { return r.NeedsOldCA(newCA, oldCAs) })
	if err = errors.Join(err, rot.cfg.PublishStatement(ctx)); err != nil || len(late) > 0 {
		rot.log.Warn("dropping the old CAs by force, although servers may not be ready", "servers", plural.ShortList(late), "error", err)
	}
}

// Announce sends the CAs of this datacenter to the other datacenters, before all CAs except activeCA are dropped. It returns the
// remote servers that do not trust activeCA, and the datacenters that could not be asked, each with the reason.
//
// If this datacenter has no plan, and none of its servers has a certificate from activeCA, the other datacenters do not need that CA.
// Announce then sends nothing.
func (rot *Rotator) Announce(ctx context.Context, activeCA *wire.CARoot) (refusers []string, err error) {
	if !rot.cfg.Plan.IsFollowed() {
		fingerprint, agents, err := rot.cfg.Agents.AskServersAboutCA(ctx, []byte(activeCA.RootCert))
		if err != nil {
			return nil, err
		}
		isServerWithCA := func(a wire.EncryptionRow) bool { return a.Server && a.CA == fingerprint }
		if !slices.ContainsFunc(agents, isServerWithCA) {
			return nil, nil
		}
	}
	for _, refuser := range rot.cfg.AnnounceCAs(ctx, activeCA.RootCert) {
		name := "datacenter " + refuser.Datacenter
		if refuser.Node != "" {
			name = refuser.Node + " in " + name
		}
		refusers = append(refusers, fmt.Sprintf("%s (%s)", name, refuser.Why))
	}
	return refusers, nil
}

// KeepOnly removes all CAs except activeCA, also for services, whichever agents still need them. It fails with ErrOtherChange if another CA has
// become active meanwhile.
func (rot *Rotator) KeepOnly(ctx context.Context, activeCA *wire.CARoot) error {
	return rot.keepOnlyCA(ctx, activeCA, dropOptions{})
}

// keepOnlyCA removes all CAs except activeCA. It fails if another CA has become active meanwhile. Only a command takes a CA from
// services before their certificates have expired.
func (rot *Rotator) keepOnlyCA(ctx context.Context, activeCA *wire.CARoot, options dropOptions) error {
	err := rot.changeCAs(ctx, func(roots []*wire.CARoot) ([]*wire.CARoot, error) {
		i := slices.IndexFunc(roots, func(r *wire.CARoot) bool { return r.ID == activeCA.ID && r.Active })
		if i < 0 {
			return nil, ErrOtherChange
		}
		err := rot.recordFormerCAs(ctx, slices.Concat(roots[:i], roots[i+1:]))
		if isCommand := !options.retentionIsOver; isCommand && err == nil {
			err = rot.unlistFormerCAs(ctx)
		}
		return roots[i : i+1], err
	})
	if err == nil {
		rot.log.Info("dropped the old CAs; an agent still accepts them if they are in its own ca_file", "name", activeCA.Name, "id", activeCA.ID)
	}
	return err
}

// dropEvery is how often the leader checks whether old CAs can be dropped.
const dropEvery = 10 * time.Minute

// clientCARetention gives the live clients with auto_encrypt or auto_config time to renew their certificates. The time can be
// short, because a client with auto_encrypt that is away needs no certificate to come back.
const clientCARetention = dropEvery

// Expire drops old CAs when their retention is over (see oldCARetentionIsOver) and no agent needs them, and cross-signatures when they
// have expired. It acts only while this server is the leader. It returns when ctx ends.
func (rot *Rotator) Expire(ctx context.Context) error {
	lastLoggedError := ""
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		pause := dropEvery
		if !rot.cfg.Consensus.IsLeader() {
			pause = sleep.Jitter(time.Minute, 0.5, 1) // so that a short term, or a short run of this server, has a check too
		} else if err := rot.dropExpired(ctx, ws); err != nil && err.Error() != lastLoggedError && ctx.Err() == nil {
			lastLoggedError = err.Error()
			rot.log.Warn("could not drop the old CA; will try again", "error", err)
		}
		ws.WatchFor(ctx, pause)
	}
	return nil
}

// dropExpired is one pass of Expire.
func (rot *Rotator) dropExpired(ctx context.Context, ws state.WatchSet) error {
	if err := rot.dropExpiredCrossSignatures(ctx); err != nil {
		return err
	}
	if rot.oldCARetentionIsOver(ws, time.Now()) {
		if err := rot.dropOldCAs(ctx, dropOptions{retentionIsOver: true}); err != nil {
			return err
		}
	}
	_, err := rot.revokeDeadTokens(ctx, nil)
	return err
}

// oldCARetentionIsOver reports whether there are old CAs, and each was replaced so long ago that the cluster stops waiting for agents
// that are away. That time, the retention, depends on the CA:
//
//   - If this server trusts the CA, any agent may have a certificate from it. The CA stays for as long as such a certificate can be
//     renewed.
//   - Otherwise, the only agents with certificates from the CA are clients with auto_encrypt or auto_config. The CA stays for
//     clientCARetention.
func (rot *Rotator) oldCARetentionIsOver(ws state.WatchSet, now time.Time) bool {
	_, roots := rot.cfg.State().CARoots(ws)
	if len(roots) < 2 {
		return false
	}
	for _, r := range roots {
		retention := clientCARetention
		if rot.cfg.TLS.Trusts(r.Bundle()) {
			retention = rot.cfg.Certificates.RenewableFor()
		}
		if !r.Active && now.Before(r.Replaced.Add(retention)) {
			return false
		}
	}
	return true
}

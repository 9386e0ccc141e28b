package ca

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file keeps programs working after the agents have stopped trusting a CA. Programs have a copy of that former CA, and the cluster
// cannot tell when they get a new one. So the active CA keeps its cross-signatures until they expire, or until an operator drops them.
//
// A note about each former CA has its certificate. A joining agent needs that, because its token has only a hash. Services need it among
// the roots, for as long as their peers may have certificates from it.

// hasRetired reports whether the cluster must never again sign with the key that has this fingerprint, under whichever certificate. An old CA
// that the agents still trust is not retired, unless it is stolen, so an operator can take back an unfinished change.
func (rot *Rotator) hasRetired(ca string) bool {
	s := rot.cfg.State()
	if slices.Contains(rot.cfg.Certificates.CAs(), ca) {
		return slices.Contains(roster.ReplacedCAs(s.Evictions(nil)), ca) || rot.wasStolen(ca)
	}
	isFormer := slices.ContainsFunc(s.FormerCAs(), func(former *state.FormerCA) bool { return former.Fingerprint == ca })
	return isFormer || statements.Newest(s).Retires(ca)
}

// wasStolen reports whether a note says that an evicted machine has had the key with this fingerprint.
func (rot *Rotator) wasStolen(ca string) bool {
	return slices.ContainsFunc(rot.cfg.State().FormerCAs(), func(former *state.FormerCA) bool { return former.Stolen && former.Fingerprint == ca })
}

// recordFormerCAs writes the notes about CAs that are about to be dropped.
func (rot *Rotator) recordFormerCAs(ctx context.Context, cas []*wire.CARoot) error {
	if !rot.cfg.MayWriteNotes() {
		return nil
	}
	stolen := roster.ReplacedCAs(rot.cfg.State().Evictions(nil))
	if len(stolen) > 0 { // by the cross-signatures, the thief can deceive those who trust an earlier CA too
		if err := rot.unlistFormerCAs(ctx); err != nil {
			return err
		}
	}
	var changes []state.MetadataChange
	for _, ca := range cas {
		former := &state.FormerCA{Fingerprint: certificates.Fingerprint(ca), Root: ca}
		former.Stolen = slices.Contains(stolen, former.Fingerprint) || rot.wasStolen(former.Fingerprint)
		if !former.Stolen { // an eviction revokes all join tokens
			former.InJoinTokens = rot.cfg.TLS.Trusts(ca.Bundle())
			former.ListedUntil = ca.Replaced.Add(rot.cfg.Certificates.ServicesNeedCAFor())
		}
		changes = append(changes, former.Change())
	}
	return rot.calls.WriteNotes(ctx, changes...)
}

// MarkStolen records the former CAs whose keys an evicted machine has had from its time as a server. Agents need no new CA then,
// but programs and join tokens do. It returns the result of revokeDeadTokens.
func (rot *Rotator) MarkStolen(ctx context.Context, identityKeys []string) ([]string, error) {
	s, openTokens := rot.cfg.State(), rot.cfg.Certificates.OpenTokens()
	for _, former := range certificates.FormerCAs(s) {
		hasHadKey := func(key string) bool {
			row := s.RosterRow(key)
			return row != nil && slices.Contains(row.FormerCAs, former.Fingerprint)
		}
		if !former.Stolen && slices.ContainsFunc(identityKeys, hasHadKey) {
			former.Stolen, former.ListedUntil = true, time.Time{}
			if err := rot.calls.WriteNotes(ctx, former.Change()); err != nil {
				return nil, err
			}
		}
	}
	return rot.revokeDeadTokens(ctx, openTokens)
}

// unlistFormerCAs removes the former CAs from the roots that services get. The next change of the CAs wakes the queries for those.
func (rot *Rotator) unlistFormerCAs(ctx context.Context) error {
	var changes []state.MetadataChange
	for _, former := range rot.cfg.State().FormerCAs() {
		if !former.ListedUntil.IsZero() {
			former.ListedUntil = time.Time{}
			changes = append(changes, former.Change())
		}
	}
	return rot.calls.WriteNotes(ctx, changes...)
}

var errUnfinishedChange = fmt.Errorf("%w: finish the rotation first (lictor authority rotate -finish)", wire.ErrOldCANeeded)

// dropCrossSignatures cuts off the programs and the join tokens that know only a former CA. The agents then renew their certificates.
func (rot *Rotator) dropCrossSignatures(ctx context.Context, _ *wire.DropCrossSignaturesRequest, reply *wire.CAChangeReply) error {
	activeCA, err := rot.cfg.Certificates.Signer()
	if err != nil {
		return err
	}
	openTokens := rot.cfg.Certificates.OpenTokens()
	err = rot.changeCAs(ctx, func(roots []*wire.CARoot) ([]*wire.CARoot, error) {
		if len(roots) != 1 || roots[0].ID != activeCA.ID {
			return nil, errUnfinishedChange
		}
		if certificates.IsFromConsul(rot.cfg.State(), activeCA) {
			return nil, errors.New("the CA is still Consul's: finish the takeover in all datacenters first")
		}
		return []*wire.CARoot{authority.KeepCrossSignatures(roots[0], 0)}, rot.unlistFormerCAs(ctx)
	})
	if err != nil {
		return err
	}
	rot.log.Info("dropped the cross-signatures of the cluster's CA", "name", activeCA.Name, "id", activeCA.ID)
	reply.RevokedTokens, err = rot.revokeDeadTokens(ctx, openTokens)
	return err
}

// dropExpiredCrossSignatures removes what helps no program. Older TLS libraries even refuse a chain with an expired certificate that they do
// not need.
func (rot *Rotator) dropExpiredCrossSignatures(ctx context.Context) error {
	s := rot.cfg.State()
	activeCA := certificates.ActiveRoot(s, nil)
	hasExpired := func(signature wire.CrossSignature) bool { return time.Now().After(signature.NotAfter) }
	valid := slices.IndexFunc(certificates.CrossSignatures(s, activeCA), hasExpired)
	if valid < 0 {
		return nil
	}
	return rot.changeCAs(ctx, func(roots []*wire.CARoot) ([]*wire.CARoot, error) {
		i := slices.Index(roots, activeCA)
		if i < 0 {
			return nil, ErrOtherChange
		}
		return slices.Replace(slices.Clone(roots), i, i+1, authority.KeepCrossSignatures(activeCA, valid)), nil
	})
}

// revokeDeadTokens revokes the join tokens with which no agent can recognize the servers, or tell them from a thief. A token names the
// oldest CA that the cluster has at its creation: see caHashForToken. It returns the IDs of the dead tokens in wereOpen that have uses left.
// A command lists those before its change of the CAs, because that change wakes Expire, which may revoke them first.
func (rot *Rotator) revokeDeadTokens(ctx context.Context, wereOpen []*wire.JoinToken) (unspent []string, _ error) {
	s := rot.cfg.State()
	activeCA := certificates.ActiveRoot(s, nil)
	if activeCA == nil {
		return nil, nil
	}
	var deadBefore uint64 // a Raft index
	for _, former := range certificates.FormerCAs(s) {
		if former.InJoinTokens && (former.Stolen || !authority.HasCrossSigned(former.Root, activeCA)) {
			deadBefore = max(deadBefore, former.CreateIndex)
		}
	}
	isDead := func(t *wire.JoinToken) bool { return t.CreateIndex < deadBefore }
	for _, t := range wereOpen {
		if isDead(t) && len(t.UsedBy) < t.Uses {
			unspent = append(unspent, t.ID)
		}
	}
	_, err := rot.cfg.Certificates.RevokeTokens(ctx, isDead)
	return unspent, err
}

// stolenActiveCA returns a problem if the cluster signs with a CA that an eviction had replaced. An earlier build may have stored such a CA. And
// a cluster that begins with it learns only from a restored snapshot that it was stolen.
func (rot *Rotator) stolenActiveCA() wire.Problems {
	root := certificates.ActiveRoot(rot.cfg.State(), nil)
	if root == nil || !rot.wasStolen(certificates.Fingerprint(root)) {
		return nil
	}
	return wire.Problems{{
		Kind: wire.ProblemEviction, Text: "The cluster signs with a CA whose key an evicted server had: " + root.Name + ".",
		Advice: "Replace it: run lictor authority rotate, and then with -finish.",
	}}
}

// crossSignatureWarning is how long before its expiry health reports a cross-signature.
const crossSignatureWarning = 90 * 24 * time.Hour

// crossSignatureNotices reports a cross-signature from a stolen CA or from that of Consul, and one that is about to end.
func (rot *Rotator) crossSignatureNotices() (notices wire.Problems) {
	s := rot.cfg.State()
	activeCA := certificates.ActiveRoot(s, nil)
	signatures := certificates.CrossSignatures(s, activeCA)
	if len(signatures) == 0 {
		return nil
	}
	const advice = "Give all programs that verify HTTPS or services' certificates only the current CA (/v1/connect/ca/roots?pem=true). " +
		"Then run lictor authority drop-cross-signatures on a server."
	var stolen []string
	for _, former := range certificates.CrossSigners(s, nil) {
		if former.Stolen {
			stolen = append(stolen, former.Root.Name)
		}
	}
	if len(stolen) > 0 {
		notices = append(notices, wire.Problem{
			Kind: wire.ProblemStolenCA, Advice: advice,
			Text: "An evicted server can deceive programs that still trust a CA whose key it had, or an earlier one: " + plural.ShortList(stolen) + ".",
		})
	}
	if consulCA := rot.replacedConsulCA(); consulCA != nil && authority.HasCrossSigned(consulCA, activeCA) {
		notices = append(notices, wire.Problem{
			Kind: wire.ProblemConsulKey, Advice: advice,
			Text: "Anyone with a snapshot from Consul can deceive programs that still trust Consul's CA: " + consulCA.Name + ".",
		})
	}
	oldest, end := signatures[len(signatures)-1], ""
	switch {
	case time.Until(oldest.NotAfter) <= crossSignatureWarning:
		end = "at " + oldest.NotAfter.UTC().Format(time.RFC3339) + ", when its cross-signature expires"
	case authority.DisplacesCrossSignature(activeCA):
		end = "at the next change of the CA, which displaces its cross-signature"
	default:
		return notices
	}
	return append(notices, wire.Problem{
		Kind: wire.ProblemCrossSignature, Advice: advice,
		Text: "Programs and join tokens that know only an earlier CA stop working " + end + ": " + oldest.Issuer + ".",
	})
}

package trust

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"lictor/agent/trust/enroll"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file decides when a certificate is due, both for members and for auto_encrypt: at the age that enroll.RenewAt says, when the
// agent starts at a new address, when the servers name other CAs, and when the state of a server has other revocations than its files.

const renewalFailed = "could not renew the certificate of this agent, will try again"

// serverLag is how much later than the other servers a server may apply a change. Until then, it issues certificates from the previous CA.
const serverLag = 300 * time.Millisecond

// renewal is the state of the duty to renew one certificate.
type renewal struct {
	rec      *Reconciler
	inUse    func() bool // reports whether the agent has the certificate
	validity func() (notBefore, notAfter time.Time)
	renew    func(context.Context) error
	hasMoved func() bool            // reports whether the certificate lacks the agent's address; nil if it need not have it
	overdue  *atomic.Pointer[error] // gets the error of the last attempt, if the certificate was overdue then

	// The certificate needs no renewal between these two times. due is zero while the agent has none.
	validFrom, due    time.Time
	cas               []string // the result of casIn at the last renewal; nil if the agent has seen none that fit its certificate
	requests          int64    // the value of Reconciler.requestedRenewals at the last renewal
	wasRefused        bool     // the servers have refused the last attempt for good
	metOtherStatement bool     // the last attempt has ended with enroll.ErrOtherStatement
}

// RenewSoon makes Run renew the certificate now, for tests of whole agents. It does not block.
func (rec *Reconciler) RenewSoon() {
	rec.requestedRenewals.Add(1)
	rec.CheckNow()
}

// OverdueRenewal returns an error if the agent should have replaced the certificate that it uses for RPC, and its last attempt has failed.
func (rec *Reconciler) OverdueRenewal() error {
	overdue := &rec.overdue.autoEncrypt
	if rec.isMember() {
		overdue = &rec.overdue.member
	}
	if err := overdue.Load(); err != nil {
		return *err
	}
	return nil
}

func (r *renewal) check() *need {
	rec, now := r.rec, time.Now()
	if !r.inUse() {
		r.due, r.cas = time.Time{}, nil
		return nil
	}
	if r.due.IsZero() {
		r.schedule(r.validity())
		if r.hasMoved != nil && r.hasMoved() { // only once, because the servers leave out the address of a client behind NAT
			r.due = now
		}
	}
	n := need{backoff: insistent, cost: handshakeCost}
	newCAs, requests := r.newCAs(), rec.requestedRenewals.Load()
	newTrust, hasOldTrust := rec.serverTrustIsOld()
	switch clockWasSetBack := now.Before(r.validFrom); {
	case requests != r.requests || clockWasSetBack:
		n.cause = fmt.Sprint("request ", requests, newCAs)
	case newCAs != nil:
		n.cause, n.isCommon = fmt.Sprint(newCAs), true
	case hasOldTrust:
		n.cause = newTrust
	case !now.Before(r.due):
		n.cause, n.backoff = "age", patient
	default:
		return nil
	}
	if n.isCommon && rec.cfg.Server == nil { // a server does not wait: it accepts certificates from a dropped CA until it has renewed
		n.delay += serverLag
	}
	if r.wasRefused {
		n.backoff = patient
	}
	return &n
}

// casIn identifies the CAs and the chain that come with a certificate from the server that has sent an answer.
func casIn(answer *wire.SecurePlanReply) []string {
	return append(slices.Clone(answer.Roots), answer.ConfiguredCAs, strconv.Itoa(answer.Intermediates))
}

// newCAs returns the result of casIn if it has changed since the last renewal, and otherwise nil.
func (r *renewal) newCAs() []string {
	answer := r.rec.answers.latest()
	if answer == nil || len(answer.Roots) == 0 {
		return nil
	}
	cas := casIn(answer)
	if r.cas == nil && r.rec.hasCAsOf(answer) {
		r.cas = cas
	}
	if slices.Equal(r.cas, cas) {
		return nil
	}
	return cas
}

// hasCAsOf reports whether the certificate and the CAs with which the agent has started fit an answer.
func (rec *Reconciler) hasCAsOf(answer *wire.SecurePlanReply) bool {
	if rec.hasDroppedCrossSignatures(answer) {
		return false
	}
	if cfg := rec.cfg.Settings(); cfg.isMember() && hasClusterCAs(cfg) {
		own := rec.cfg.TLS.Trust()
		isUnknown := func(ca string) bool { return !slices.Contains(own.CAs, ca) }
		return own.Signer == tlsutil.FingerprintOfHash(answer.CA) && !slices.ContainsFunc(strings.Fields(answer.ConfiguredCAs), isUnknown)
	}
	issuer, err := rec.cfg.TLS.IssuerHash()
	return err != nil || issuer == answer.CA
}

// hasDroppedCrossSignatures reports whether the certificate of a member has a longer chain than those that the servers issue now.
func (rec *Reconciler) hasDroppedCrossSignatures(answer *wire.SecurePlanReply) bool {
	cfg := rec.cfg.Settings()
	if !cfg.isMember() {
		return false
	}
	cert, err := cfg.Self.Certificate()
	return err == nil && cert.Intermediates > answer.Intermediates
}

func (r *renewal) attempt(ctx context.Context) error {
	newCAs, requests := r.newCAs(), r.rec.requestedRenewals.Load()
	err := r.renew(ctx)
	_, r.wasRefused = errors.AsType[*enroll.RefusedError](err)
	r.metOtherStatement = errors.Is(err, enroll.ErrOtherStatement)
	if err != nil {
		if notBefore, notAfter := r.validity(); ctx.Err() == nil && time.Now().After(enroll.OverdueAt(notBefore, notAfter)) {
			r.overdue.Store(new(fmt.Errorf("the certificate is valid until %s: %w", notAfter.UTC().Format(time.RFC3339), err)))
		}
		return err
	}
	r.requests = requests
	if newCAs != nil {
		r.cas = newCAs
	}
	// If this agent's clock is wrong, another certificate would be no better than the one that the servers have just issued.
	notBefore, notAfter := r.validity()
	now := time.Now()
	if ownClockIsAhead := now.After(enroll.OverdueAt(notBefore, notAfter)); ownClockIsAhead {
		notBefore = now.Round(0) // the wall clock, like the dates of a certificate
	}
	r.schedule(notBefore, notAfter)
	if ownClockIsBehind := now.Before(notBefore); ownClockIsBehind {
		r.validFrom = time.Time{}
	}
	return nil
}

// schedule sets the times for the renewal of a certificate that the agent has begun to use.
func (r *renewal) schedule(notBefore, notAfter time.Time) {
	r.validFrom, r.due = notBefore, enroll.RenewAt(notBefore, notAfter, time.Now(), rand.Float64())
	r.overdue.Store(nil)
	r.rec.log.Info("this agent renews its certificate by itself",
		"expires", notAfter.UTC().Format(time.RFC3339), "renewal", r.due.UTC().Format(time.RFC3339))
}

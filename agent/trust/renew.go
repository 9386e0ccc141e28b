package trust

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/trust/enroll"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file renews the certificate that a member has from its cluster. due.go decides when.

func (rec *Reconciler) memberRenewal() *renewal {
	return &renewal{
		rec: rec, inUse: rec.isMember, validity: rec.memberValidity, renew: rec.renewMember, overdue: &rec.overdue.member,
		hasMoved: func() bool { return rec.cfg.Settings().Self.CertificateLacksAddr() },
	}
}

func (rec *Reconciler) memberDuties() []*duty {
	r := rec.memberRenewal()
	dropCAs := &duty{check: rec.checkRetiredCAs, attempt: func(context.Context) error {
		err := rec.dropRetiredCAs()
		if answer := rec.answers.latest(); err == nil && answer != nil && rec.isFromOnlyCA(answer) {
			r.cas = casIn(answer)
		}
		return err
	}}
	checkRenewal := func() *need {
		if dropComesFirst := !dropCAs.slot.at.IsZero() && dropCAs.attempts == 0; dropComesFirst {
			return nil
		}
		return r.check()
	}
	logFailure := func(args ...any) {
		level := hclog.Warn
		if r.metOtherStatement { // one of the two lags for a moment. If that lasts, reportDivergedServers warns
			level = hclog.Debug
		}
		rec.log.Log(level, renewalFailed, args...)
	}
	return []*duty{dropCAs, {check: checkRenewal, attempt: r.attempt, logFailure: logFailure}}
}

func (rec *Reconciler) memberValidity() (notBefore, notAfter time.Time) {
	cert, err := rec.cfg.Settings().Self.Certificate()
	if err != nil {
		rec.log.Error("could not read the certificate of this agent", "error", err)
		return time.Now(), time.Now()
	}
	return cert.NotBefore, cert.NotAfter
}

// renewMember gets a new certificate, and uses it. A server that has the CA's key issues its own.
func (rec *Reconciler) renewMember(ctx context.Context) error {
	cfg := rec.cfg.Settings()
	var m *wire.Membership
	err := error(wire.ErrNoCAKey)
	if rec.cfg.Server != nil {
		m, err = cfg.Self.RenewWith(rec.cfg.Server.RenewSelf)
	}
	if errors.Is(err, wire.ErrNoCAKey) || errors.Is(err, enroll.ErrOtherStatement) {
		m, err = rec.renewAtServers(ctx, cfg)
	}
	if err != nil && rec.cfg.Server != nil && !rec.hasValidCertificate() {
		if fallback, fallbackErr := rec.renewWithoutState(ctx, cfg); fallbackErr == nil {
			m, err = fallback, nil
		} else {
			err = fmt.Errorf("%w; from another server: %w", err, fallbackErr)
		}
	}
	if err != nil {
		return cmp.Or(cfg.Self.CheckCAExpiry(), err)
	}
	return rec.useRenewed(m)
}

func (rec *Reconciler) hasValidCertificate() bool {
	notBefore, notAfter := rec.memberValidity()
	now := time.Now()
	return !now.Before(notBefore) && !now.After(notAfter)
}

// renewWithoutState gets a certificate for a server as a restart would. A server that has crashed has no Raft state until it has a leader, and
// cannot elect one without a valid certificate.
func (rec *Reconciler) renewWithoutState(ctx context.Context, cfg *Settings) (*wire.Membership, error) {
	if issued, err := cfg.Self.IssueSelf(cfg.CertificateTTL); issued || err != nil {
		return &wire.Membership{}, err
	}
	return cfg.Self.RenewInvalid(ctx, rec.renewalServers(cfg))
}

// checkRetiredCAs lets a client agent drop the CAs that its statement has dropped, if its certificate is from the CA that remains. That saves
// each agent a renewal at the end of a change of the CA.
func (rec *Reconciler) checkRetiredCAs() *need {
	cfg := rec.cfg.Settings()
	if rec.cfg.Server != nil || !cfg.isMember() || !hasClusterCAs(cfg) {
		return nil
	}
	statement, own := rec.statements.get(cfg.Self), rec.cfg.TLS.Trust()
	if !statement.Outdates(own.CAs) || own.Signer != statement.Signer {
		return nil
	}
	return &need{cause: statement.Signer, backoff: patient, delay: rec.spreadDelay(handshakeCost)} // the agent opens its streams again
}

func (rec *Reconciler) dropRetiredCAs() error {
	self := rec.cfg.Settings().Self
	if !self.DropRetiredCAs(rec.statements.get(self)) {
		return errors.New("the CAs are left to the next renewal")
	}
	return rec.cfg.ReplaceTLS(rec.cfg.UpdateTLS)
}

// isFromOnlyCA reports whether the cluster has one CA in an answer, and a renewal would bring the agent nothing new from it.
func (rec *Reconciler) isFromOnlyCA(answer *wire.SecurePlanReply) bool {
	return len(answer.Roots) == 1 && rec.cfg.TLS.Trust().Signer == tlsutil.FingerprintOfHash(answer.CA) && !rec.hasDroppedCrossSignatures(answer)
}

// renewAtServers gets a new certificate from any server that has the CA's key.
func (rec *Reconciler) renewAtServers(ctx context.Context, cfg *Settings) (*wire.Membership, error) {
	return cfg.Self.Renew(ctx, rec.renewalServers(cfg), rec.joinAddrs())
}

// renewalServers returns the servers to ask for a renewal: those that the router knows, or those in retry_join if it knows none.
func (rec *Reconciler) renewalServers(cfg *Settings) enroll.Servers {
	s := serversWithoutRetry(cfg, func(line string) { rec.log.Debug("renewal of the certificate: " + line) })
	if rec.cfg.Server == nil {
		s.Conns = rec.cfg.Conns
	}
	findInRetryJoin := s.Find
	s.Find = func(ctx context.Context) (list []enroll.Server, err error) {
		for _, addr := range rec.serverAddrs(cfg.Self.Datacenter) {
			list = append(list, enroll.Server{Addr: addr})
		}
		if len(list) == 0 {
			return findInRetryJoin(ctx)
		}
		return list, nil
	}
	return s
}

// useRenewed starts using the new certificate, which is on disk already. m is the server's answer. Usually only the TLS
// files are loaded again. If m names another step than the agent's, all settings from the cluster are applied, as in a reload.
func (rec *Reconciler) useRenewed(m *wire.Membership) error {
	if m.Step != wire.SecureUnknown && m.Step.String() != rec.cfg.Settings().Step {
		return rec.useMembership(RefuseLowering)
	}
	err := rec.cfg.ReplaceTLS(func() error {
		if err := rec.cfg.UpdateTLS(); err != nil {
			return err
		}
		rec.revoked.applyStored(rec)
		return nil
	})
	if clockWarning := enroll.ClockWarning(m.Time, time.Now()); err == nil && clockWarning != "" {
		rec.log.Warn(clockWarning)
	}
	return err
}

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

func (k *Keeper) memberRenewal() *renewal {
	return &renewal{
		k: k, inUse: k.isMember, validity: k.memberValidity, renew: k.renewMember, overdue: &k.overdue.member,
		hasMoved: func() bool { return k.cfg.Settings().Self.CertificateLacksAddr() },
	}
}

func (k *Keeper) memberDuties() []*duty {
	r := k.memberRenewal()
	dropCAs := &duty{check: k.checkRetiredCAs, attempt: func(context.Context) error {
		err := k.dropRetiredCAs()
		if answer := k.answers.latest(); err == nil && answer != nil && k.isFromOnlyCA(answer) {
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
		k.log.Log(level, renewalFailed, args...)
	}
	return []*duty{dropCAs, {check: checkRenewal, attempt: r.attempt, logFailure: logFailure}}
}

func (k *Keeper) memberValidity() (notBefore, notAfter time.Time) {
	cert, err := k.cfg.Settings().Self.Certificate()
	if err != nil {
		k.log.Error("could not read the certificate of this agent", "error", err)
		return time.Now(), time.Now()
	}
	return cert.NotBefore, cert.NotAfter
}

// renewMember gets a new certificate, and uses it. A server that has the CA's key issues its own.
func (k *Keeper) renewMember(ctx context.Context) error {
	cfg := k.cfg.Settings()
	var m *wire.Membership
	err := error(wire.ErrNoCAKey)
	if k.cfg.Server != nil {
		m, err = cfg.Self.RenewWith(k.cfg.Server.RenewSelf)
	}
	if errors.Is(err, wire.ErrNoCAKey) || errors.Is(err, enroll.ErrOtherStatement) {
		m, err = k.renewAtServers(ctx, cfg)
	}
	if err != nil && k.cfg.Server != nil && !k.hasValidCertificate() {
		if fallback, fallbackErr := k.renewWithoutState(ctx, cfg); fallbackErr == nil {
			m, err = fallback, nil
		} else {
			err = fmt.Errorf("%w; from another server: %w", err, fallbackErr)
		}
	}
	if err != nil {
		return cmp.Or(cfg.Self.CheckCAExpiry(), err)
	}
	return k.useRenewed(m)
}

func (k *Keeper) hasValidCertificate() bool {
	notBefore, notAfter := k.memberValidity()
	now := time.Now()
	return !now.Before(notBefore) && !now.After(notAfter)
}

// renewWithoutState gets a certificate for a server as a restart would. A server that has crashed has no Raft state until it has a leader, and
// cannot elect one without a valid certificate.
func (k *Keeper) renewWithoutState(ctx context.Context, cfg *Settings) (*wire.Membership, error) {
	if issued, err := cfg.Self.IssueSelf(cfg.CertificateTTL); issued || err != nil {
		return &wire.Membership{}, err
	}
	return cfg.Self.RenewInvalid(ctx, k.renewalServers(cfg))
}

// checkRetiredCAs lets a client agent drop the CAs that its statement has dropped, if its certificate is from the CA that remains. That saves
// each agent a renewal at the end of a change of the CA.
func (k *Keeper) checkRetiredCAs() *need {
	cfg := k.cfg.Settings()
	if k.cfg.Server != nil || !cfg.isMember() || !hasClusterCAs(cfg) {
		return nil
	}
	statement, own := k.statements.get(cfg.Self), k.cfg.TLS.Trust()
	if !statement.Outdates(own.CAs) || own.Signer != statement.Signer {
		return nil
	}
	return &need{cause: statement.Signer, backoff: patient, delay: k.spreadDelay(handshakeCost)} // the agent opens its streams again
}

func (k *Keeper) dropRetiredCAs() error {
	self := k.cfg.Settings().Self
	if !self.DropRetiredCAs(k.statements.get(self)) {
		return errors.New("the CAs are left to the next renewal")
	}
	return k.cfg.ReplaceTLS(k.cfg.UpdateTLS)
}

// isFromOnlyCA reports whether the cluster has one CA in an answer, and a renewal would bring the agent nothing new from it.
func (k *Keeper) isFromOnlyCA(answer *wire.SecurePlanReply) bool {
	return len(answer.Roots) == 1 && k.cfg.TLS.Trust().Signer == tlsutil.FingerprintOfHash(answer.CA) && !k.hasDroppedCrossSignatures(answer)
}

// renewAtServers gets a new certificate from any server that has the CA's key.
func (k *Keeper) renewAtServers(ctx context.Context, cfg *Settings) (*wire.Membership, error) {
	return cfg.Self.Renew(ctx, k.renewalServers(cfg), k.joinAddrs())
}

// renewalServers returns the servers to ask for a renewal: those that the router knows, or those in retry_join if it knows none.
func (k *Keeper) renewalServers(cfg *Settings) enroll.Servers {
	s := serversWithoutRetry(cfg, func(line string) { k.log.Debug("renewal of the certificate: " + line) })
	if k.cfg.Server == nil {
		s.Conns = k.cfg.Conns
	}
	findInRetryJoin := s.Find
	s.Find = func(ctx context.Context) (list []enroll.Server, err error) {
		for _, addr := range k.serverAddrs(cfg.Self.Datacenter) {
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
func (k *Keeper) useRenewed(m *wire.Membership) error {
	if m.Step != wire.SecureUnknown && m.Step.String() != k.cfg.Settings().Step {
		const mayLower = false
		return k.useMembership(mayLower)
	}
	err := k.cfg.ReplaceTLS(func() error {
		if err := k.cfg.UpdateTLS(); err != nil {
			return err
		}
		k.revoked.applyStored(k)
		return nil
	})
	if clockWarning := enroll.ClockWarning(m.Time, time.Now()); err == nil && clockWarning != "" {
		k.log.Warn(clockWarning)
	}
	return err
}

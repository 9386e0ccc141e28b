package enroll

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"os"
	"time"

	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file replaces a certificate that is not valid now. The cluster may have no leader, because the same has happened to all its servers.

// RenewInvalid is like Renew, for a certificate that has expired or is not valid yet. From a server that has no leader, another server
// gets a certificate alone, as from IssueSelf. That is enough for an election, after which the running agent catches up with the CAs, the
// revocations and the gossip key.
//
// While the cluster's CA has expired, servers with an unknown CA do not end the attempts: they have the successor before a statement names it.
func (a Agent) RenewInvalid(ctx context.Context, servers Servers) (*wire.Membership, error) {
	return a.renew(nil, func(certAndKey []byte, req *wire.RenewRequest) (*wire.Membership, error) {
		m, _, err := servers.tryEach(ctx, func(addr string) (*wire.Membership, error) {
			target := a.storedTarget() // servers.Find may store newer statements
			if a.Server {
				m, err := servers.call(ctx, addr, target, certAndKey, wire.MethodAuthorityRenewForElection, req)
				if err == nil && a.checkCertificateAlone(m, certAndKey) == nil {
					return &wire.Membership{Certificate: m.Certificate, Time: m.Time}, nil
				}
			}
			m, err := a.askToRenew(ctx, servers, addr, target, certAndKey, req)
			if errors.Is(err, tlsutil.ErrOtherCluster) {
				err = cmp.Or(a.CheckCAExpiry(), err)
			}
			return m, err
		})
		return m, err
	})
}

// isCertificateAlone reports whether m is an answer of Authority.RenewForElection.
func isCertificateAlone(m *wire.Membership) bool { return m.Roots == "" }

// checkCertificateAlone returns an error if the certificate in m would not work with the stored CAs. keyFile contains the agent's key in PEM.
func (a Agent) checkCertificateAlone(m *wire.Membership, keyFile []byte) error {
	cas, err := os.ReadFile(a.CAsFile())
	if err != nil {
		return err
	}
	return a.check(&wire.Membership{Certificate: m.Certificate, Roots: string(cas), Time: m.Time}, keyFile)
}

// CheckCAExpiry returns an error if the CA that signs the cluster's certificates has expired, as far as this agent knows.
func (a Agent) CheckCAExpiry() error {
	cas, _ := a.roots()
	own, _ := a.readCertificates(certName)
	isSigner := func(ca *x509.Certificate) bool { return len(own) > 0 && own[0].CheckSignatureFrom(ca) == nil }
	if statement := a.Statement(); statement != nil {
		stated, _ := tlsutil.ParseCertificates([]byte(statement.CAs))
		cas = append(cas, stated...)
		isSigner = func(ca *x509.Certificate) bool { return tlsutil.FingerprintOf(ca) == statement.Signer }
	}
	var notAfter time.Time // a CA that was renewed with the same key has several certificates
	for _, ca := range cas {
		if isSigner(ca) && ca.NotAfter.After(notAfter) {
			notAfter = ca.NotAfter
		}
	}
	return authority.CheckExpiry(notAfter)
}

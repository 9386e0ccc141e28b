package tlsutil

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// This file predicts what others will say to a certificate that the cluster has just issued. The servers ask before a CA becomes active, and
// an agent asks before it uses a new certificate.

// Peers stands for those who will verify a new certificate.
type Peers struct {
	CAs                []byte // those that they trust, in PEM
	Datacenter, Domain string
}

// CheckRPC returns an error if agents would refuse the holder of chain in its role, which is RoleServer or RoleClient. chain is the
// certificate, followed by its intermediates, in PEM.
func (p Peers) CheckRPC(chain []byte, role Role) error {
	if role == RoleServer {
		return p.check(chain, asCaller, asNamedServer, asJoinTarget)
	}
	return p.check(chain, asCaller)
}

// VerifyIssued returns an error if a program that trusts roots would refuse the holder of chain, as a TLS client or as a TLS server.
func VerifyIssued(chain, roots []byte) error {
	return Peers{CAs: roots}.check(chain, asAnyClient, asAnyServer)
}

// CheckExchange returns an error if an agent would lose something by replacing its certificate: the peers accept current for RPC or for
// other TLS connections, and would refuse next.
func (p Peers) CheckExchange(current, next []byte, role Role) error {
	checkRPC := func(chain []byte) error { return p.CheckRPC(chain, role) }
	checkOtherUses := func(chain []byte) error { return VerifyIssued(chain, p.CAs) }
	for _, check := range []func([]byte) error{checkRPC, checkOtherUses} {
		if err := check(next); err != nil && check(current) == nil {
			return fmt.Errorf("this agent keeps its certificate, because peers would refuse the new one: %w", err)
		}
	}
	return nil
}

// check asks the verifier about each purpose.
func (p Peers) check(chain []byte, purposes ...purpose) error {
	certs, err := ParseCertificates(chain)
	if err != nil {
		return err
	}
	cas, _, err := parseCAs(p.CAs)
	if err != nil {
		return err
	}
	m := new(material).withCAs(cas)
	v := verifier{st: &state{cfg: Config{Datacenter: p.Datacenter, Domain: p.Domain}, rpc: m, callers: m}, now: time.Now()}
	if issuedAt := certs[0].NotBefore.Add(Backdate); v.now.Before(issuedAt) { // the clock of this machine is behind
		v.now = issuedAt
	}
	for _, as := range purposes {
		chains, err := v.verify(claim{as: as, chain: certs, cas: cas, datacenter: p.Datacenter, host: ServerName(p.Datacenter, p.Domain)})
		if invalid, _ := errors.AsType[x509.CertificateInvalidError](err); invalid.Reason == x509.IncompatibleUsage {
			return fmt.Errorf("an extended key usage in its chain lacks %s", usageNames[rules[as].usage])
		}
		if err != nil {
			return err
		}
		if slices.ContainsFunc(slices.Concat(certs, chains[0]), hasOversizedKey) {
			return fmt.Errorf("a key in its chain is longer than %d bits", maxRSABits)
		}
	}
	return nil
}

// hasOversizedKey reports whether crypto/tls ends each handshake in which the peer sends cert. crypto/x509 has no such limit.
func hasOversizedKey(cert *x509.Certificate) bool {
	return cert.PublicKeyAlgorithm == x509.RSA && rsaBits(cert.PublicKey) > maxRSABits
}

package tlsutil

import (
	"bytes"
	"crypto/x509"
	"slices"
	"time"
)

// This file builds chains from a certificate to a CA. A chain alone does not make a peer trustworthy: only the verifier decides that.
// Other callers of these functions examine our own certificates and CAs.

// buildChains returns the chains from leaf to opts.Roots, directly or through some of the candidates. It is the only caller of
// x509.Certificate.Verify.
func buildChains(leaf *x509.Certificate, candidates []*x509.Certificate, opts x509.VerifyOptions) ([][]*x509.Certificate, error) {
	opts.Intermediates = Pool(possibleIssuers(leaf, candidates)...)
	chains, err := leaf.Verify(opts)
	if err != nil {
		return nil, err
	}
	return fipsApprovedChains(chains)
}

// verifyChains returns the chains from leaf to the roots that are valid for a usage at the time now.
func verifyChains(
	leaf *x509.Certificate, candidates []*x509.Certificate, roots *x509.CertPool, now time.Time, usage x509.ExtKeyUsage,
) ([][]*x509.Certificate, error) {
	return buildChains(leaf, candidates, x509.VerifyOptions{Roots: roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage}})
}

// verifyCerts is like verifyChains, for callers that do not need the chains.
func verifyCerts(
	leaf *x509.Certificate, candidates []*x509.Certificate, roots *x509.CertPool, now time.Time, usage x509.ExtKeyUsage,
) error {
	_, err := verifyChains(leaf, candidates, roots, now, usage)
	return err
}

// maxIntermediates limits the intermediate certificates between a peer's certificate and our CA. Without a limit, an
// unauthenticated peer could present a hundred certificates that each look like the issuer of its leaf. Checking all
// their signatures takes a third of a second.
const maxIntermediates = 8

// possibleIssuers returns at most maxIntermediates of the candidates: by name, the issuers of leaf, their issuers, and so on. Other
// certificates do not count toward the limit, because a cert_file may include the whole CA bundle of a company.
func possibleIssuers(leaf *x509.Certificate, candidates []*x509.Certificate) []*x509.Certificate {
	found := []*x509.Certificate{leaf}
	for i := 0; i < len(found); i++ {
		for _, ca := range candidates {
			withinLimit := len(found[1:]) < maxIntermediates
			if withinLimit && bytes.Equal(ca.RawSubject, found[i].RawIssuer) && !slices.ContainsFunc(found, ca.Equal) {
				found = append(found, ca)
			}
		}
	}
	return found[1:]
}

// issuersAbove returns those of the candidates that have signed a certificate of chain, or one of the results, and that chain lacks. Lower
// CAs come first. The candidates must be our own certificates, because the number of signature checks is not limited.
func issuersAbove(chain, candidates []*x509.Certificate) []*x509.Certificate {
	all, reached := slices.Concat(chain, candidates), chain[:1:1]
	for i := 0; i < len(reached); i++ {
		for _, ca := range all {
			if !slices.ContainsFunc(reached, ca.Equal) && hasSigned(ca, reached[i]) {
				reached = append(reached, ca)
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(reached), func(c *x509.Certificate) bool { return slices.ContainsFunc(chain, c.Equal) })
}

// MissingIntermediates returns the intermediate CAs among cas that a peer needs to verify chain, if it trusts only the root. chain begins
// with the certificate to verify. Expired CAs are left out, because some programs refuse a chain that contains one.
func MissingIntermediates(chain, cas []*x509.Certificate, now time.Time) []*x509.Certificate {
	isUseless := func(ca *x509.Certificate) bool { return IsSelfSigned(ca) || now.After(ca.NotAfter) }
	return issuersAbove(chain, slices.DeleteFunc(slices.Clone(cas), isUseless))
}

// stillValid returns those of the chains that end at a CA of m, and whose certificates are all valid at the time now. The chains must
// have been verified before: it does not check their signatures, which do not change.
func (m *material) stillValid(chains [][]*x509.Certificate, now time.Time) (valid [][]*x509.Certificate) {
	isInvalid := func(c *x509.Certificate) bool { return validAt(c, now) != nil }
	for _, chain := range chains {
		if m.isRootOf(chain) && !slices.ContainsFunc(chain, isInvalid) {
			valid = append(valid, chain)
		}
	}
	return valid
}

// isRootOf reports whether a chain ends at a CA of m.
func (m *material) isRootOf(chain []*x509.Certificate) bool {
	return slices.ContainsFunc(m.cas, chain[len(chain)-1].Equal)
}

// isNamedAsIssuer reports whether one of the certificates has the name of a CA of m as its issuer.
func (m *material) isNamedAsIssuer(certs []*x509.Certificate) bool {
	return slices.ContainsFunc(certs, func(cert *x509.Certificate) bool {
		return slices.ContainsFunc(m.cas, func(ca *x509.Certificate) bool { return bytes.Equal(ca.RawSubject, cert.RawIssuer) })
	})
}

package tlsutil

import (
	"bytes"
	"crypto/x509"
	"slices"
	"time"
)

// This file decides when a certificate stops working: when the first link of its chain expires. Everything that reports an expiry gets
// the date from here.

// Link is a place in the chain of a certificate. Its values are sent to other agents, so they never change.
type Link string

// The links.
const (
	LinkOwn          Link = ""             // the certificate itself
	LinkIntermediate Link = "intermediate" // a CA that is presented with the certificate
	LinkCA           Link = "ca"           // the trusted CA
)

// Of names this link of a certificate, for a message. certificate is a phrase such as "its certificate".
func (l Link) Of(certificate string) string {
	switch l {
	case LinkOwn:
		return certificate
	case LinkIntermediate:
		return "an intermediate CA of " + certificate
	}
	return "the CA of " + certificate
}

// Advice says what to do if this link expires. issued is set if the cluster's servers have issued the certificate.
func (l Link) Advice(issued bool) string {
	switch {
	case !issued:
		return l.AdviceForFiles()
	case l == LinkOwn:
		return "the agent renews it as soon as a server responds; see its log for why renewal has failed"
	}
	return "replace the cluster's CA before it expires (lictor authority rotate); after that date, follow guides/expired-ca.md in the manual"
}

// AdviceForFiles is the Advice for a certificate that the operator has put into a file.
func (l Link) AdviceForFiles() string {
	switch l {
	case LinkOwn:
		return "renew it (lictor tls cert renew FILE) and reload the agent"
	case LinkIntermediate:
		return "get a new intermediate CA, renew the certificate with it (lictor tls cert renew -ca=CA_FILE -key=CA_KEY FILE), and reload the agent"
	}
	return "create a new CA in an empty folder (lictor tls ca create) and append it to ca_file on all agents, " +
		"then renew all certificates with it (lictor tls cert renew FILE); reload the agents after each step"
}

// certChain is a certificate with its issuers, each followed by the CA that has signed it.
type certChain struct {
	certs []*x509.Certificate // the certificate and its intermediates
	root  *x509.Certificate   // the trusted CA; nil if the chain leads to none
}

// longestChain returns the chain from leaf through some of the intermediates to one of cas. Of several chains it takes the one that expires
// last, because a file may still contain an old CA beside its successor. hasSigned decides who is an issuer. The dates do not matter for that.
//
// If no chain leads to cas, the result has at most leaf and its direct issuer. A peer may trust that issuer, and then ignores the
// certificates above it.
func longestChain(leaf *x509.Certificate, intermediates, cas []*x509.Certificate, hasSigned func(ca, cert *x509.Certificate) bool) certChain {
	if slices.ContainsFunc(cas, leaf.Equal) { // it is trusted directly
		return certChain{[]*x509.Certificate{leaf}, leaf}
	}
	intermediates = slices.DeleteFunc(possibleIssuers(leaf, intermediates), IsSelfSigned)
	candidates := slices.Concat(cas, intermediates)
	untrusted := []*x509.Certificate{leaf}
	// Always extend the path whose issuers last longest. The first path that reaches a candidate is then the best one to it.
	for paths := [][]*x509.Certificate{{leaf}}; len(paths) > 0; {
		path := paths[0]
		top := path[len(path)-1]
		if slices.ContainsFunc(cas, top.Equal) {
			return certChain{path[:len(path)-1], top}
		}
		if len(untrusted) == 1 { // the second path has the direct issuer that lasts longest
			untrusted = path
		}
		paths = paths[1:]
		candidates = slices.DeleteFunc(candidates, func(ca *x509.Certificate) bool {
			isIssuer := hasSigned(ca, top)
			if isIssuer {
				paths = append(paths, append(slices.Clip(path), ca))
			}
			return isIssuer
		})
		slices.SortStableFunc(paths, func(a, b []*x509.Certificate) int { return byExpiry(firstToExpire(b[1:]), firstToExpire(a[1:])) })
	}
	return certChain{certs: untrusted}
}

func byExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// firstToExpire returns the certificate of a chain that expires first. Of equal dates it takes the one nearest to the root: a certificate
// that its CA has shortened cannot be prolonged by a renewal.
func firstToExpire(chain []*x509.Certificate) *x509.Certificate {
	first := chain[0]
	for _, cert := range chain {
		if byExpiry(cert, first) <= 0 {
			first = cert
		}
	}
	return first
}

// hasSigned reports whether ca has signed cert.
func hasSigned(ca, cert *x509.Certificate) bool {
	return isNamedIssuer(ca, cert) && cert.CheckSignatureFrom(ca) == nil
}

// isNamedIssuer reports whether cert has the name of ca as its issuer.
func isNamedIssuer(ca, cert *x509.Certificate) bool {
	return bytes.Equal(ca.RawSubject, cert.RawIssuer)
}

// seemsToHaveSigned is like hasSigned for the verified certificate of a peer. It compares key IDs in place of the signature, because it runs
// for every connection. It must not decide about trust.
func seemsToHaveSigned(ca, cert *x509.Certificate) bool {
	return isNamedIssuer(ca, cert) && !namesOtherKey(ca, cert)
}

// namesOtherKey reports whether the key IDs say that cert was signed with another key than that of ca.
func namesOtherKey(ca, cert *x509.Certificate) bool {
	return len(cert.AuthorityKeyId) > 0 && len(ca.SubjectKeyId) > 0 && !bytes.Equal(cert.AuthorityKeyId, ca.SubjectKeyId)
}

// ending is the link with which a certificate stops working.
type ending struct {
	link Link
	cert *x509.Certificate // at that link
}

func (e ending) notAfter() time.Time { return e.cert.NotAfter }

// ending returns the link of the chain that expires first.
func (c certChain) ending() ending {
	all := c.certs
	if c.root != nil {
		all = append(slices.Clip(all), c.root)
	}
	switch first := firstToExpire(all); first {
	case c.certs[0]:
		return ending{LinkOwn, first}
	case c.root:
		return ending{LinkCA, first}
	default:
		return ending{LinkIntermediate, first}
	}
}

// neededCA returns the CA without which the stanza stops working, or nil if it has no CA. That is the CA of our certificate, or else the CA
// that expires last. Any other CA may be a leftover. If a peer depends on it, the peer's certificate is reported instead.
func (m *material) neededCA() *x509.Certificate {
	if m.chain.root != nil || len(m.cas) == 0 {
		return m.chain.root
	}
	return slices.MaxFunc(m.cas, byExpiry)
}

// hasIssuedCert reports whether the servers of the cluster have issued our certificate.
func (m *material) hasIssuedCert() bool { return m.cert != nil && isClusterIssued(m.cert.Leaf) }

// needsClusterCA reports whether neededCA is the cluster's own CA.
func (m *material) needsClusterCA() bool { return m.hasIssuedCert() && m.chain.root != nil }

// caAdvice says what to do if neededCA expires.
func (m *material) caAdvice() string { return LinkCA.Advice(m.needsClusterCA()) }

// ExpiryOfIssued says when a certificate stops working that IssueCertificate or Renew has returned. caCert is the certificate of the CA,
// perhaps followed by the CAs above it. Both are in PEM. Kind and Role are not set.
func ExpiryOfIssued(cert, caCert []byte) (Expiry, error) {
	certs, err := ParseCertificates(slices.Concat(cert, []byte("\n"), caCert))
	if err != nil {
		return Expiry{}, err
	}
	roots := slices.DeleteFunc(slices.Clone(certs[1:]), func(ca *x509.Certificate) bool { return !IsSelfSigned(ca) })
	return newExpiry(certs[0], longestChain(certs[0], certs[1:], roots, hasSigned).ending()), nil
}

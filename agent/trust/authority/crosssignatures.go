package authority

import (
	"bytes"
	"crypto/x509"
	"slices"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file tells the cross-signatures of a CA from its own parents. Both are in wire.CARoot.IntermediateCerts, and so follow each
// certificate that the CA issues. With the cross-signatures, a program that trusts only an earlier CA of the cluster verifies that
// certificate. They give the holder of an earlier key nothing, so they stay after the agents have stopped trusting that CA.

// maxCrossSignatures keeps a chain within the eight certificates that Java accepts from a client. A joining agent looks at eight too, among
// which are the two CAs of a rotation. A further CA displaces the oldest cross-signature.
const maxCrossSignatures = 6

// DisplacesCrossSignature reports whether the successor of root would lose a cross-signature that root has.
func DisplacesCrossSignature(root *wire.CARoot) bool {
	return len(root.IntermediateCerts) >= maxCrossSignatures
}

// splitChain returns the two parts of root.IntermediateCerts. own leads from an intermediate CA to its root. cross has all other
// certificates, the newest first. Each of those works only together with the newer ones.
func splitChain(root *wire.CARoot) (own, cross []*x509.Certificate) {
	if len(root.IntermediateCerts) == 0 {
		return nil, nil
	}
	ca, caErr := tlsutil.ParseCertificates([]byte(root.RootCert))
	chain, chainErr := tlsutil.ParseCertificates((&wire.CARoot{IntermediateCerts: root.IntermediateCerts}).Bundle())
	if caErr != nil || chainErr != nil {
		return nil, nil
	}
	for top := ca[0]; !tlsutil.IsSelfSigned(top); {
		i := slices.IndexFunc(chain, func(c *x509.Certificate) bool { return c.Equal(top) || hasSigned(c, top) })
		if i < 0 {
			break
		}
		top = chain[i]
		own, chain = append(own, top), slices.Delete(chain, i, i+1)
	}
	return own, chain
}

func hasSigned(ca, cert *x509.Certificate) bool {
	return bytes.Equal(ca.RawSubject, cert.RawIssuer) && cert.CheckSignatureFrom(ca) == nil
}

// CrossSignatures returns the cross-signatures of a CA, the newest first. So the last one expires first.
func CrossSignatures(root *wire.CARoot) (list []wire.CrossSignature) {
	_, cross := splitChain(root)
	for i, c := range cross {
		s := wire.CrossSignature{Issuer: c.Issuer.CommonName, NotAfter: c.NotAfter}
		if i > 0 && list[i-1].NotAfter.Before(s.NotAfter) {
			s.NotAfter = list[i-1].NotAfter
		}
		list = append(list, s)
	}
	return list
}

// HasCrossSigned reports whether earlierCA has made one of the cross-signatures of root.
func HasCrossSigned(earlierCA, root *wire.CARoot) bool {
	_, cross := splitChain(root)
	earlier, err := tlsutil.ParseCertificates([]byte(earlierCA.RootCert))
	return err == nil && slices.ContainsFunc(cross, func(c *x509.Certificate) bool { return hasSigned(earlier[0], c) })
}

// KeepCrossSignatures returns a copy of root with only its n newest cross-signatures. They come before the CA's own chain, because OpenSSL
// tries only the first issuer that it finds.
func KeepCrossSignatures(root *wire.CARoot, n int) *wire.CARoot {
	own, cross := splitChain(root)
	kept := *root
	kept.IntermediateCerts = nil
	for _, c := range slices.Concat(cross[:min(n, len(cross))], own) {
		kept.IntermediateCerts = append(kept.IntermediateCerts, certPEM(c))
	}
	return &kept
}

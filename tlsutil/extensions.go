package tlsutil

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"slices"
)

// issuerExtensions are the X.509 extensions that depend on the issuer of a certificate. RFC 5280 defines the first
// five, and RFC 6962 the last two.
var issuerExtensions = []string{
	"2.5.29.35",               // authority key identifier
	"2.5.29.18",               // issuer alternative name
	"2.5.29.31",               // CRL distribution points
	"2.5.29.46",               // freshest CRL
	"1.3.6.1.5.5.7.1.1",       // authority information access
	"1.3.6.1.4.1.11129.2.4.2", // signed certificate timestamps
	"1.3.6.1.4.1.11129.2.4.3", // precertificate poison
}

// subjectExtensions returns the extensions of c that a new certificate for the same subject must keep: all names and
// all restrictions, including those that crypto/x509 does not know.
func subjectExtensions(c *x509.Certificate) []pkix.Extension {
	return slices.DeleteFunc(slices.Clone(c.Extensions), func(e pkix.Extension) bool {
		return slices.Contains(issuerExtensions, e.Id.String())
	})
}

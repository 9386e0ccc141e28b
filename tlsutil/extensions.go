package tlsutil

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"slices"
)

// issuerExtensions are the extensions that depend on who has issued a certificate. RFC 5280
// defines them, and RFC 6962 the last two.
var issuerExtensions = []string{
	"2.5.29.35",               // key of the issuer
	"2.5.29.18",               // other names of the issuer
	"2.5.29.31",               // where the issuer publishes what it has revoked
	"2.5.29.46",               // the same, for the latest changes
	"1.3.6.1.5.5.7.1.1",       // where to ask the issuer
	"1.3.6.1.4.1.11129.2.4.2", // the logs that contain the certificate
	"1.3.6.1.4.1.11129.2.4.3", // not a certificate yet
}

// subjectExtensions returns what a new certificate for the same subject must also have: all its
// names and all restrictions, whether crypto/x509 knows them or not.
func subjectExtensions(c *x509.Certificate) []pkix.Extension {
	return slices.DeleteFunc(slices.Clone(c.Extensions), func(e pkix.Extension) bool {
		return slices.Contains(issuerExtensions, e.Id.String())
	})
}

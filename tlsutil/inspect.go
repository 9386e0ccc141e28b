package tlsutil

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
)

// Report describes a certificate file. Unless noted, the fields describe the certificate that an agent would present or, if the
// file has only CAs, the first one.
type Report struct {
	Subject, Issuer     string
	DNSNames            []string
	IPs                 []net.IP
	URIs                []string
	Role                string // "server of dc1", "client of dc1", "CA", "none"
	Serial, Fingerprint string // hexadecimal; Fingerprint is the SHA-256 of the certificate
	KeyType             string
	NotBefore, NotAfter time.Time
	Intermediates       int
	// Expiry says when the certificate stops working, given the file's other certificates and the CA. Kind and Role are not set.
	Expiry Expiry
	// FirstExpiry is the earliest date at which a certificate in the file, or the CA of the first one, expires.
	// FirstToExpire is the subject of that certificate.
	FirstExpiry   time.Time
	FirstToExpire string
	// Chain is "yes" if the certificate verifies against the given CA, "no: <why>" if it does not, and ""
	// if no CA was given.
	Chain string
	// Verdicts says, for each verify setting, whether another agent with that setting would accept the certificate.
	// Each element is the name of the setting and the result.
	Verdicts [][2]string
	// Unusable says why the key or the signature keeps every agent from using the certificate, or is nil.
	Unusable error
}

// Left returns the time until the certificate stops working. It is negative afterwards.
func (r *Report) Left(now time.Time) time.Duration { return r.Expiry.NotAfter.Sub(now) }

// Inspect describes the certificate file b. ca is a PEM bundle with the CA that should have
// signed it, or nil. dc and domain are those of the agent that would verify the
// certificate.
func Inspect(b, ca []byte, dc, domain string, now time.Time) (*Report, error) {
	certs, err := leafFirst(b)
	if err != nil {
		return nil, err
	}
	leaf := certs[0]
	sum := sha256.Sum256(leaf.Raw)
	r := &Report{
		Subject: leaf.Subject.String(), Issuer: leaf.Issuer.String(),
		DNSNames: leaf.DNSNames, IPs: leaf.IPAddresses,
		Serial: leaf.SerialNumber.Text(16), Fingerprint: hex.EncodeToString(sum[:]),
		KeyType:   keyType(leaf),
		NotBefore: leaf.NotBefore, NotAfter: leaf.NotAfter,
		Intermediates: len(certs) - 1,
	}
	for _, u := range leaf.URIs {
		r.URIs = append(r.URIs, u.String())
	}
	r.Role = describeRole(leaf, domain)

	var cas []*x509.Certificate
	if ca != nil {
		cas, _, err = parseCAs(ca)
		if err != nil {
			return nil, fmt.Errorf("CA: %w", err)
		}
		r.Chain = verdict(verifyCerts(leaf, certs[1:], Pool(cas...), now, x509.ExtKeyUsageAny))
	}
	end := longestChain(leaf, certs[1:], cas, hasSigned).ending()
	r.Expiry = newExpiry(leaf, end)
	first := firstToExpire(append(slices.Clip(certs), end.cert))
	r.FirstExpiry, r.FirstToExpire = first.NotAfter, first.Subject.String()
	if leaf.IsCA {
		r.Unusable = checkCAKey(leaf)
		return r, nil
	}
	r.Unusable = cmp.Or(checkKey(leaf), checkAlgorithms(leaf))
	r.Verdicts = verdicts(certs, cas, r.Unusable, dc, domain, now)
	return r, nil
}

// leafFirst returns the certificates that an agent would load from a cert_file, its own first. The agent finds that one by its key, which
// may be in another file, so leafFirst takes the first one that is not a CA.
func leafFirst(b []byte) ([]*x509.Certificate, error) {
	parsed, err := parseBundle(b)
	i := slices.IndexFunc(parsed.certs, func(c *x509.Certificate) bool { return !c.IsCA })
	switch {
	case i >= 0:
		return slices.Concat(parsed.certs[i:i+1], parsed.certs[:i], parsed.certs[i+1:]), err
	case len(parsed.parseErrs) > 0: // it may be about the agent's own certificate
		return nil, parsed.parseErrs[0]
	}
	return parsed.certs, err
}

// describeRole returns the role that the names in a certificate give, such as "server of dc1".
func describeRole(leaf *x509.Certificate, domain string) string {
	if leaf.IsCA {
		return "CA"
	}
	for _, n := range leaf.DNSNames {
		// roleOf needs our own datacenter. Use the one in the name, so that the role is found
		// for any datacenter.
		parts := strings.Split(strings.ToLower(n), ".")
		if len(parts) < 3 {
			continue
		}
		dcInName := parts[1] // of <role>.<dc>.<domain>
		if role, dc := roleOf(leaf.DNSNames, dcInName, domain); role != RoleNone && role != RoleRemoteServer {
			return role.String() + " of " + dc
		}
	}
	return "none"
}

func verdict(err error) string {
	if err != nil {
		return "no: " + err.Error()
	}
	return "yes"
}

// verdicts returns Report.Verdicts for an agent that trusts cas. Without CAs, it assumes that the agent trusts the certificate's issuer.
// unusable is Report.Unusable.
func verdicts(chain, cas []*x509.Certificate, unusable error, dc, domain string, now time.Time) [][2]string {
	accepted := "accepted"
	if len(cas) == 0 {
		cas, accepted = chain[:1], "accepted, if the CA signed it"
		unusable = cmp.Or(unusable, validAt(chain[0], now))
	}
	j := Judgement{unusable, unusable, unusable}
	if unusable == nil {
		agent := &state{cfg: Config{Datacenter: dc, Domain: domain}, rpc: new(material).withCAs(cas)}
		agent.addExtraCAs(nil, nil)
		j = verifier{st: agent, now: now}.judge(chain, rpcPurposes, ServerName(dc, domain)) // only a running agent knows revocations
	}
	text := func(err error) string {
		if unverified, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
			err = unverified.Err
		}
		if err != nil {
			return "refused: " + err.Error()
		}
		return accepted
	}
	return [][2]string{
		{"verify_incoming", text(j.Incoming)},
		{"verify_outgoing", text(j.Outgoing)},
		{"verify_server_hostname", text(j.Hostname)},
	}
}

package tlsutil

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"
)

// This file creates CAs, and issues and renews the certificates of agents and operators. See service.go for the certificates of
// services.

// Default validity of a CA and of a certificate, the same as in Consul.
const (
	DefaultCADays   = 1825
	DefaultCertDays = 365
)

// Backdate is how long before now a new certificate becomes valid. Other machines, whose
// clocks may be slow, can then use it at once.
const Backdate = 5 * time.Minute

// DescribeClock says how far another machine's clock is from the local clock: "48h0m0s ahead of" or "48h0m0s behind".
// It returns "" if the clocks differ by no more than Backdate.
func DescribeClock(remoteTime, localTime time.Time) string {
	offset, direction := remoteTime.Sub(localTime), "ahead of"
	if offset < 0 {
		offset, direction = -offset, "behind"
	}
	if offset <= Backdate {
		return ""
	}
	return offset.Round(time.Minute).String() + " " + direction
}

// serialBits is the length of a serial number.
const serialBits = 128

// CARequest describes the CA to create.
type CARequest struct {
	Domain          string
	CommonName      string // "" means a name that contains the serial number
	Days            int
	NameConstraint  bool     // the CA may sign only for localhost, Domain and AdditionalNames
	AdditionalNames []string // needs NameConstraint
	ClusterID       string   // adds the URI spiffe://<id>.<domain>
	// Key is the CA's private key in PEM. If Key is empty, a new key is generated. KeyType is then "ec" (the default)
	// or "rsa", and KeyBits is the size (by default 256 or 2048).
	Key     []byte
	KeyType string
	KeyBits int
}

// CertRequest describes the certificate to issue.
type CertRequest struct {
	Kind       Role // RoleServer, RoleClient or RoleCLI
	Datacenter string
	Domain     string
	Node       string // agents only: adds <node>.<kind>.<dc>.<domain>
	Days       int
	Lifetime   time.Duration // in place of Days, if it is not 0
	DNSNames   []string      // additional names; they come before the default names
	IPs        []net.IP
	URI        *url.URL // may be nil
	// Open marks a certificate that is issued to any caller, without authentication (auto_encrypt). Such a certificate
	// is valid for internal RPC only.
	Open bool
	// Since is when the agent became a member; see MemberSince. The zero time means now.
	Since time.Time
}

// Pair is a certificate and its private key in PEM.
type Pair struct {
	Cert, Key []byte
}

// dnsLabel matches one part of a DNS name. The length limit is not in the expression, because {0,61} is slow to
// compile, and the expression is compiled at every start of the program.
var dnsLabel = regexp.MustCompile(`^\w([\w-]*\w)?$`)

// isLabel reports whether s can be one part of a DNS name (RFC 1123). It allows underscores,
// because names of datacenters may have them.
func isLabel(s string) bool { return len(s) <= 63 && dnsLabel.MatchString(s) }

// checkName returns an error if name cannot be part of a DNS name in a certificate.
func checkName(field, name string) error {
	if len(name) > 253 {
		return fmt.Errorf("%s %.64q is too long for a DNS name", field, name)
	}
	for part := range strings.SplitSeq(name, ".") {
		if !isLabel(part) {
			return fmt.Errorf("%s %.64q cannot be part of a DNS name: "+
				"use ASCII letters, digits, - and _, and at most 63 characters between dots", field, name)
		}
	}
	return nil
}

// IsDNSName reports whether a node name can be part of a DNS name in an agent's certificate. Letters outside ASCII are
// refused, even those whose lower case is an ASCII letter.
func IsDNSName(node string) bool { return checkName("node", node) == nil }

func newSerial() (*big.Int, error) {
	return rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), serialBits))
}

// newKey returns a new ECDSA P-256 key, also in PEM.
func newKey() (*ecdsa.PrivateKey, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return nil, nil, err
	}
	return key, encode("EC PRIVATE KEY", der), nil
}

func encode(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

// CreateCA creates a self-signed CA, by default with an ECDSA P-256 key.
func CreateCA(r CARequest) (*Pair, error) {
	if err := checkName("domain", r.Domain); err != nil {
		return nil, err
	}
	if r.Days <= 0 {
		return nil, fmt.Errorf("days must be positive, not %d", r.Days)
	}
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	key, keyPEM, err := r.key()
	if err != nil {
		return nil, err
	}
	id, err := PublicKeyHash(key.Public())
	if err != nil {
		return nil, err
	}
	if r.CommonName == "" {
		r.CommonName = fmt.Sprintf("Lictor Agent CA %d", serial)
	}
	now := time.Now()
	t := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: r.CommonName},
		NotBefore:             now.Add(-Backdate),
		NotAfter:              now.AddDate(0, 0, r.Days),
		BasicConstraintsValid: true,
		IsCA:                  true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign | x509.KeyUsageDigitalSignature,
		SubjectKeyId:          id[:],
		AuthorityKeyId:        id[:],
	}
	if r.NameConstraint {
		t.PermittedDNSDomainsCritical = true
		t.PermittedDNSDomains = append(append([]string{}, r.AdditionalNames...), r.Domain, "localhost")
	} else if len(r.AdditionalNames) > 0 {
		return nil, errors.New("additional name constraints need -name-constraint")
	}
	if r.ClusterID != "" {
		t.URIs = []*url.URL{{Scheme: "spiffe", Host: r.ClusterID + "." + r.Domain}}
	}
	der, err := x509.CreateCertificate(rand.Reader, t, t, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return &Pair{Cert: encode("CERTIFICATE", der), Key: keyPEM}, nil
}

// ParseCA returns the certificate of a CA. b must also contain the CA's private key.
func ParseCA(b []byte) (*x509.Certificate, error) {
	cert, _, err := parseSigner(&Pair{Cert: b, Key: b})
	return cert, err
}

// parseSigner returns the certificate and the private key of a CA.
func parseSigner(ca *Pair) (*x509.Certificate, crypto.Signer, error) {
	cert, _, err := parseKeyPair(ca.Cert, ca.Key)
	if err != nil {
		return nil, nil, fmt.Errorf("CA: %w", err)
	}
	if !cert.Leaf.IsCA {
		return nil, nil, fmt.Errorf("CA: %.64q is not a CA certificate", cert.Leaf.Subject.CommonName)
	}
	return cert.Leaf, cert.PrivateKey.(crypto.Signer), nil
}

// IssueCertificate issues a certificate for an agent or an operator, with a new ECDSA P-256
// key. The certificate expires no later than the CA. It returns an error if the CA would
// not verify the certificate, for example because of name constraints. The intermediate CAs in ca.Cert follow the certificate.
func IssueCertificate(ca *Pair, r CertRequest) (*Pair, error) {
	key, keyPEM, err := newKey()
	if err != nil {
		return nil, err
	}
	cert, err := IssueForKey(ca, key.Public(), r)
	if err != nil {
		return nil, err
	}
	leaf, err := ParseCertificates(cert)
	if err != nil {
		return nil, err
	}
	cas, _ := parseBundle(ca.Cert) // IssueForKey has parsed it
	return &Pair{Cert: append(cert, encodeCAs(MissingIntermediates(leaf, cas.certs, time.Now()))...), Key: keyPEM}, nil
}

func (r CertRequest) lifetime() time.Duration { return cmp.Or(r.Lifetime, inDays(r.Days)) }

// inDays converts days into a duration. It returns at most a century, because a time.Duration overflows at 292 years.
func inDays(days int) time.Duration { return time.Duration(min(days, 36500)) * day }

// template returns a certificate with the names and the key usage for the request.
func (r CertRequest) template() (*x509.Certificate, error) {
	if err := errors.Join(checkName("datacenter", r.Datacenter), checkName("domain", r.Domain)); err != nil {
		return nil, err
	}
	if strings.Contains(r.Datacenter, ".") {
		return nil, fmt.Errorf("datacenter %.64q must not contain a dot", r.Datacenter)
	}
	if r.lifetime() <= 0 {
		return nil, fmt.Errorf("days must be positive, not %d", r.Days)
	}
	r.Datacenter, r.Domain = strings.ToLower(r.Datacenter), strings.ToLower(r.Domain)
	t := &x509.Certificate{IPAddresses: r.IPs}
	if r.URI != nil {
		t.URIs = []*url.URL{r.URI}
	}
	var name string
	switch r.Kind {
	case RoleServer:
		name = ServerName(r.Datacenter, r.Domain)
		t.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	case RoleClient:
		name = "client." + r.Datacenter + "." + r.Domain
		t.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth}
	case RoleCLI: // the certificate has no extended key usage, which permits every usage
		name = "cli." + r.Datacenter + "." + r.Domain
	default:
		return nil, fmt.Errorf("cannot issue a certificate for the role %q", r.Kind)
	}
	t.DNSNames = append(t.DNSNames, r.DNSNames...)
	if r.Node != "" {
		if r.Kind == RoleCLI {
			return nil, errors.New("an operator certificate cannot have a node name")
		}
		if err := checkName("node", r.Node); err != nil {
			return nil, err
		}
		t.DNSNames = append(t.DNSNames, strings.ToLower(r.Node)+"."+name)
	}
	t.DNSNames = append(t.DNSNames, name, "localhost")
	if r.Kind != RoleCLI {
		t.IPAddresses = append(t.IPAddresses, net.IPv4(127, 0, 0, 1))
	}
	t.Subject.CommonName = name
	// The organizational unit records how the holder got the certificate: see checkMemberCert and MemberSince.
	switch {
	case r.Open:
		t.Subject.OrganizationalUnit = []string{autoEncryptUnit}
	case !r.Since.IsZero():
		t.Subject.OrganizationalUnit = []string{memberSincePrefix + r.Since.UTC().Format(time.RFC3339Nano)}
	}
	return t, nil
}

// sign fills in the fields that all certificates have, signs t with the CA, and returns the certificate in PEM. It returns an
// error if the CA is not valid now, or would not verify the result.
func sign(ca *Pair, t *x509.Certificate, pub crypto.PublicKey, lifetime time.Duration) ([]byte, error) {
	caCert, caKey, err := parseSigner(ca)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	if err := validAt(caCert, now); err != nil {
		return nil, fmt.Errorf("CA: %w", err)
	}
	id, err := PublicKeyHash(pub)
	if err != nil {
		return nil, err
	}
	t.SubjectKeyId, t.NotBefore, t.NotAfter = id[:], now.Add(-Backdate), now.Add(lifetime)
	t.BasicConstraintsValid, t.IsCA = true, false
	t.KeyUsage |= x509.KeyUsageDigitalSignature | x509.KeyUsageKeyEncipherment
	leaf, err := createCertificate(t, pub, caCert, caKey)
	if err != nil {
		return nil, err
	}
	if err := verifyCerts(leaf, nil, Pool(caCert), now, x509.ExtKeyUsageAny); err != nil {
		return nil, fmt.Errorf("the CA cannot issue this certificate, perhaps because of its name constraints: %w", err)
	}
	return encode("CERTIFICATE", leaf.Raw), nil
}

// createCertificate signs the template t for the key pub, with a new serial number. The certificate expires no later
// than the CA.
func createCertificate(
	t *x509.Certificate, pub crypto.PublicKey, ca *x509.Certificate, caKey crypto.Signer,
) (_ *x509.Certificate, err error) {
	t.SerialNumber, err = newSerial()
	if err != nil {
		return nil, err
	}
	if t.NotAfter.After(ca.NotAfter) {
		t.NotAfter = ca.NotAfter
	}
	t.AuthorityKeyId = ca.SubjectKeyId
	der, err := x509.CreateCertificate(rand.Reader, t, ca, pub, caKey)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// Renew issues a new certificate with the same key, subject, names and restrictions as oldCert, but with a new serial
// number and new dates. The result includes the intermediate CAs between the new certificate and its root, as far as
// ca.Cert and oldCert have them.
func Renew(ca *Pair, oldCert []byte, days int) ([]byte, error) {
	certs, err := ParseCertificates(oldCert)
	if err != nil {
		return nil, err
	}
	leaf := certs[0]
	if leaf.IsCA {
		return nil, errors.New("this is a CA certificate, which cannot be renewed; " +
			"create a new CA with tls ca create, and see guides/own-certificates.md#replace-your-ca in the manual")
	}
	t := &x509.Certificate{RawSubject: leaf.RawSubject, ExtraExtensions: subjectExtensions(leaf)}
	renewed, err := sign(ca, t, leaf.PublicKey, inDays(days))
	if err != nil {
		return nil, err
	}
	caCerts, err := ParseCertificates(ca.Cert)
	if err != nil {
		return nil, err
	}
	for _, c := range extendChain(caCerts, certs[1:]) {
		if !IsSelfSigned(c) {
			renewed = append(renewed, encode("CERTIFICATE", c.Raw)...)
		}
	}
	return renewed, nil
}

// extendChain appends the candidates that continue a chain of CAs towards its root. In both lists, a CA stands before its issuer.
func extendChain(chain, candidates []*x509.Certificate) []*x509.Certificate {
	for _, candidate := range candidates {
		last := chain[len(chain)-1]
		if !IsSelfSigned(last) && last.CheckSignatureFrom(candidate) == nil {
			chain = append(chain, candidate)
		}
	}
	return chain
}

// MakeDev creates a CA and a server certificate for an agent with -dev. It discards the
// CA's private key.
func MakeDev(dc, domain string, ips []net.IP) (caPEM, certPEM, keyPEM []byte, err error) {
	ca, err := CreateCA(CARequest{Domain: domain, CommonName: "Lictor -dev CA", Days: DefaultCertDays})
	if err != nil {
		return nil, nil, nil, err
	}
	cert, err := IssueCertificate(ca, CertRequest{
		Kind: RoleServer, Datacenter: dc, Domain: domain, Days: DefaultCertDays, IPs: ips,
	})
	if err != nil {
		return nil, nil, nil, err
	}
	return ca.Cert, cert.Cert, cert.Key, nil
}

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

package tlsutil

import (
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"
)

// This file issues the certificates that configurations and programs for Consul ask for. The requester is a client agent
// with auto_encrypt, a service, or a server of Consul. The certificate request names the requester in a SPIFFE ID.

// spiffeName matches the names of nodes and services in a SPIFFE ID.
var spiffeName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9._-]*$`)

// maxURIName limits the length of such a name. The limit is not part of the regular expressions, because a repetition count
// would make them costly to compile at each start.
const maxURIName = 128

// FitsInURI reports whether the name of a node or a service is valid in a SPIFFE ID.
func FitsInURI(name string) bool { return len(name) <= maxURIName && spiffeName.MatchString(name) }

// unusualNodeName matches further names of nodes, for which Consul issues certificates too. It permits only ASCII: other letters can
// turn into the name of another node when their case is changed.
var unusualNodeName = regexp.MustCompile(`^[\w:@+=,~-][\w.:@+=,~-]*$`)

// Subject is the owner that a SPIFFE ID names: a client agent, a service, or a server of Consul.
type Subject struct {
	Datacenter    string
	Node, Service string // Node is set for a client agent, Service for a service
	// Server means a server of Consul. All servers of a datacenter have the same SPIFFE ID. The certificates of
	// our own servers also have the node name in it.
	Server bool
}

// serverPath begins the path in the SPIFFE ID of a server. The datacenter follows.
const serverPath = "/agent/server/dc/"

// URI returns the SPIFFE ID of the subject.
func (s Subject) URI(trustDomain string) *url.URL {
	path := "/agent/client/dc/" + s.Datacenter + "/id/" + s.Node
	switch {
	case s.Service != "":
		path = "/ns/default/dc/" + s.Datacenter + "/svc/" + s.Service
	case s.Server:
		path = serverPath + s.Datacenter
	}
	return &url.URL{Scheme: "spiffe", Host: trustDomain, Path: path}
}

// parseSubject reads a SPIFFE ID. It ignores the trust domain, which a new agent does not
// know yet.
func parseSubject(u *url.URL) (s Subject, err error) {
	errUnknownForm := func() error {
		return fmt.Errorf("the URI %.200q in the certificate request does not identify a client agent, a service or a server", u)
	}
	if u.Scheme != "spiffe" || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return s, errUnknownForm()
	}
	if dc, ok := strings.CutPrefix(u.Path, serverPath); ok && FitsInURI(dc) {
		return Subject{Datacenter: dc, Server: true}, nil
	}
	// The path of a client agent is /agent/client/dc/<datacenter>/id/<node>, and that of a service is
	// /ns/default/dc/<datacenter>/svc/<service>. form is the path without the two names.
	parts := strings.Split(u.Path, "/")
	if len(parts) != 7 || parts[0] != "" {
		return s, errUnknownForm()
	}
	form := strings.Join([]string{parts[1], parts[2], parts[3], parts[5]}, "/")
	datacenter, name := parts[4], parts[6]
	s.Datacenter = datacenter
	switch form {
	case "agent/client/dc/id":
		s.Node = name
	case "ns/default/dc/svc":
		s.Service = name
	default:
		return s, errUnknownForm()
	}
	isUnusualNode := len(s.Node) <= maxURIName && unusualNodeName.MatchString(s.Node)
	nameFits := FitsInURI(name) || isUnusualNode
	if !FitsInURI(s.Datacenter) || !nameFits {
		return s, fmt.Errorf("the URI %.200q in the certificate request has a name that is empty, too long, "+
			"or contains characters other than letters, digits, dots, - and _", u)
	}
	return s, nil
}

// NamedRequest is a certificate request that names its owner. The names are not verified: the issuer must check that
// they belong to the sender.
type NamedRequest struct {
	Subject
	Key      crypto.PublicKey
	DNSNames []string
	IPs      []net.IP
}

// oldCommonName matches the common name that old releases of Consul generate for an agent or a service. That name is
// not copied into the certificate.
var oldCommonName = regexp.MustCompile(`^[^.]+\.(agnt|svc)\..+\.consul$`)

// maxRequested is the largest number of names, and of addresses, in a certificate request.
const maxRequested = 100

// ParseNamedRequest reads a certificate request in PEM. The request must have exactly one
// URI. It returns an error if the request is not signed with its own key, or asks for
// something that no agent or service needs, such as a CA.
func ParseNamedRequest(text string) (*NamedRequest, error) {
	r, err := parseRequest(text)
	if err != nil {
		return nil, err
	}
	if len(r.URIs) != 1 {
		return nil, fmt.Errorf("the certificate request must have exactly one URI, not %d", len(r.URIs))
	}
	if len(r.DNSNames) > maxRequested || len(r.IPAddresses) > maxRequested || len(r.EmailAddresses) > 0 {
		return nil, errors.New("the certificate request has too many names")
	}
	// A common name must repeat one of the DNS names, unless an old release of Consul has generated it.
	if cn := r.Subject.CommonName; cn != "" && !slices.Contains(r.DNSNames, cn) && !oldCommonName.MatchString(cn) {
		return nil, fmt.Errorf("the certificate request has the common name %.80q, which is not one of its DNS names", cn)
	}
	for _, e := range r.Extensions {
		var constraints struct {
			IsCA bool `asn1:"optional"`
			Rest int  `asn1:"optional"`
		}
		if !e.Id.Equal(basicConstraints) {
			continue // other extensions are not copied into the certificate
		}
		if _, err := asn1.Unmarshal(e.Value, &constraints); err != nil || constraints.IsCA {
			return nil, errors.New("the certificate request asks for a CA")
		}
	}
	subject, err := parseSubject(r.URIs[0])
	if err != nil {
		return nil, err
	}
	return &NamedRequest{Subject: subject, Key: r.PublicKey, DNSNames: r.DNSNames, IPs: r.IPAddresses}, nil
}

// parseRequest reads a certificate request in PEM, and checks its key and its signature.
func parseRequest(text string) (*x509.CertificateRequest, error) {
	blocks := pemBlocks([]byte(text))
	if len(blocks) == 0 || blocks[0].damage != "" || blocks[0].Type != "CERTIFICATE REQUEST" {
		return nil, errMalformedRequest
	}
	block := blocks[0]
	if _, err := RequestedKey(block.Bytes); err != nil {
		return nil, err
	}
	return x509.ParseCertificateRequest(block.Bytes)
}

// basicConstraints identifies the extension that marks a certificate as a CA (RFC 5280).
var basicConstraints = asn1.ObjectIdentifier{2, 5, 29, 19}

// NewNamedRequest makes a private key, and a certificate request with the names of r. Both
// are in PEM. It does not read r.Key.
func NewNamedRequest(trustDomain string, r NamedRequest) (keyPEM, request []byte, err error) {
	key, keyPEM, err := newKey()
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		URIs: []*url.URL{r.URI(trustDomain)}, DNSNames: r.DNSNames, IPAddresses: r.IPs,
	}, key)
	return keyPEM, encode("CERTIFICATE REQUEST", der), err
}

// IssueForSubject issues the certificate of a service or of a server of Consul, in PEM. Agents accept such a
// certificate neither for internal RPC nor for the HTTPS API.
//
// Programs can verify a service by its SPIFFE ID, or by its DNS name <service>.service.<datacenter>.<domain>.
func IssueForSubject(ca *Pair, pub crypto.PublicKey, s Subject, trustDomain, domain string, lifetime time.Duration) ([]byte, error) {
	t := &x509.Certificate{
		Subject:     pkix.Name{CommonName: s.Service},
		URIs:        []*url.URL{s.URI(trustDomain)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	name := strings.ToLower(s.Service)
	switch {
	case s.Server:
		t.KeyUsage = x509.KeyUsageDataEncipherment | x509.KeyUsageKeyAgreement // as in Consul
	case name == "":
		return nil, errors.New("the certificate is not for a service or a server")
	case isLabel(name):
		// The name includes the datacenter. Without it, a service called "server" would get server.service.<domain>, which has
		// the form of a server's name. A service whose name is not a DNS label gets no DNS name.
		t.DNSNames = []string{name + ".service." + strings.ToLower(s.Datacenter) + "." + strings.ToLower(domain)}
	}
	return sign(ca, t, pub, lifetime)
}

// errService means that a peer has the certificate of a service.
var errService = Diagnosis{KindRole, "the peer presented a service certificate, which is not valid for agents and operators",
	"give it a certificate of its own (tls cert create)"}.Err()

// errConsulServer means that a peer has a certificate that a server of Consul has requested for itself.
var errConsulServer = Diagnosis{KindRole,
	"the peer presented a certificate that Consul's servers get from the cluster's CA, which is not valid between agents",
	"set cert_file and key_file on the peer"}.Err()

// checkAgentCert returns an error for two kinds of certificates that the cluster's CA signs, but that do not prove that the
// peer is an agent:
//   - The certificate of a service. Any user of a machine with an agent can get one.
//   - A certificate with the SPIFFE ID of Consul's servers. These servers forward certificate requests, so a caller that is
//     no server may get one. Refusing it does not lock Consul's servers out: between themselves, they use only the
//     certificates that their operator has made.
func checkAgentCert(leaf *x509.Certificate) error {
	for _, u := range leaf.URIs {
		s, err := parseSubject(u)
		switch {
		case err != nil: // the URI names neither a service nor a server
		case s.Service != "":
			return errService
		case s.Server:
			return errConsulServer
		}
	}
	return nil
}

// autoEncryptUnit is the organizational unit (OU) of certificates from auto_encrypt. Anyone who can reach a server can
// get one.
const autoEncryptUnit = "auto_encrypt"

// errAutoEncrypt means that a peer has a certificate from auto_encrypt, which anyone can get.
var errAutoEncrypt = Diagnosis{KindRole,
	"the peer presented a certificate from auto_encrypt, which anyone who can reach a server can get",
	"give it a certificate of its own (tls cert create)"}.Err()

// ClientOfConsul reports whether a server of Consul has issued leaf to a client agent (auto_encrypt, auto_config), and
// returns that agent. Such a certificate has no DNS name with a role: only its SPIFFE ID names the owner.
func ClientOfConsul(leaf *x509.Certificate) (s Subject, ok bool) {
	if len(leaf.URIs) != 1 {
		return Subject{}, false
	}
	s, err := parseSubject(leaf.URIs[0])
	prefix := "client." + strings.ToLower(s.Datacenter) + "."
	isClientName := func(name string) bool { return strings.HasPrefix(strings.ToLower(name), prefix) }
	if err != nil || s.Node == "" || slices.ContainsFunc(leaf.DNSNames, isClientName) {
		return Subject{}, false
	}
	return s, true
}

// checkMemberCert returns an error if leaf does not prove that its owner is a member of the cluster. It is stricter than
// checkAgentCert: it also refuses certificates from auto_encrypt, and those that Consul has issued to client agents.
func checkMemberCert(leaf *x509.Certificate) error {
	_, isConsulClient := ClientOfConsul(leaf)
	provesNoMembership := isConsulClient || slices.Contains(leaf.Subject.OrganizationalUnit, autoEncryptUnit)
	if provesNoMembership {
		return errAutoEncrypt
	}
	return checkAgentCert(leaf)
}

// SignIntermediate issues the intermediate CA with which a secondary datacenter of Consul signs its certificates. request is in PEM, and must
// have the SPIFFE ID of trustDomain as its only name. The intermediate cannot sign further CAs, and expires no later than ca.
func SignIntermediate(ca *Pair, request, trustDomain string, lifetime time.Duration) ([]byte, error) {
	r, err := parseRequest(request)
	if err != nil {
		return nil, err
	}
	id := &url.URL{Scheme: "spiffe", Host: trustDomain}
	namesTrustDomain := len(r.URIs) == 1 && r.URIs[0].String() == id.String()
	if !namesTrustDomain || len(r.DNSNames)+len(r.IPAddresses)+len(r.EmailAddresses) > 0 {
		return nil, fmt.Errorf("the request for an intermediate CA must contain the URI %s, and no other name", id)
	}
	keyID, err := PublicKeyHash(r.PublicKey)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	return signCA(ca, r.PublicKey, &x509.Certificate{
		RawSubject: r.RawSubject, SubjectKeyId: keyID[:], URIs: []*url.URL{id}, NotBefore: now.Add(-Backdate), NotAfter: now.Add(lifetime),
		MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign | x509.KeyUsageDigitalSignature,
	})
}

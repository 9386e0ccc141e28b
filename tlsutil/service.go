package tlsutil

import (
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"
)

// This file is for the certificates that existing configurations and programs ask for. They
// send a certificate request that names its owner in a SPIFFE ID: a client agent with
// auto_encrypt, a service, or a server of Consul.

// spiffeName matches the names of nodes and services in a SPIFFE ID.
var spiffeName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9._-]*$`)

// FitsInURI reports whether a certificate can have the name of a node or a service in its
// SPIFFE ID.
func FitsInURI(name string) bool { return len(name) <= 128 && spiffeName.MatchString(name) }

// Subject is the owner that a SPIFFE ID names: a client agent, a service, or a server of Consul.
type Subject struct {
	Datacenter    string
	Node, Service string // of a client agent or a service; the other one is ""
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
	bad := fmt.Errorf("the URI %.200q in the certificate request names no client agent, no service and no server", u)
	if u.Scheme != "spiffe" || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return s, bad
	}
	if dc, ok := strings.CutPrefix(u.Path, serverPath); ok && FitsInURI(dc) {
		return Subject{Datacenter: dc, Server: true}, nil
	}
	parts := strings.Split(u.Path, "/")
	if len(parts) != 7 || parts[0] != "" {
		return s, bad
	}
	form := strings.Join([]string{parts[1], parts[2], parts[3], parts[5]}, "/")
	s.Datacenter = parts[4]
	switch form {
	case "agent/client/dc/id":
		s.Node = parts[6]
	case "ns/default/dc/svc":
		s.Service = parts[6]
	default:
		return s, bad
	}
	if !FitsInURI(s.Datacenter) || !FitsInURI(parts[6]) {
		return s, fmt.Errorf("the URI %.200q in the certificate request has a name that is empty, too long, or has other characters than letters, digits, dots, - and _", u)
	}
	return s, nil
}

// NamedRequest is a certificate request that names its owner. All names are still what the
// sender wishes: whoever issues the certificate must check whether they belong to it.
type NamedRequest struct {
	Subject
	Key      crypto.PublicKey
	DNSNames []string
	IPs      []net.IP
}

// oldCommonName matches the common name that old releases of Consul make up for an agent or a service. It does not get into the
// certificate.
var oldCommonName = regexp.MustCompile(`^[^.]+\.(agnt|svc)\..+\.consul$`)

// maxRequested is the largest number of names, and of addresses, in a certificate request.
const maxRequested = 16

// ParseNamedRequest reads a certificate request in PEM. The request must have exactly one
// URI. It returns an error if the request is not signed with its own key, or asks for
// something that no agent or service needs, such as a CA.
func ParseNamedRequest(text string) (*NamedRequest, error) {
	block, _ := pem.Decode([]byte(text))
	if block == nil || block.Type != "CERTIFICATE REQUEST" {
		return nil, errMalformedRequest
	}
	key, err := RequestedKey(block.Bytes)
	if err != nil {
		return nil, err
	}
	r, err := x509.ParseCertificateRequest(block.Bytes)
	if err != nil {
		return nil, errMalformedRequest
	}
	if len(r.URIs) != 1 {
		return nil, fmt.Errorf("the certificate request must have exactly one URI, not %d", len(r.URIs))
	}
	if len(r.DNSNames) > maxRequested || len(r.IPAddresses) > maxRequested || len(r.EmailAddresses) > 0 {
		return nil, errors.New("the certificate request has too many names")
	}
	if cn := r.Subject.CommonName; cn != "" && !slices.Contains(r.DNSNames, cn) && !oldCommonName.MatchString(cn) {
		return nil, fmt.Errorf("the certificate request has the common name %.80q, which is not one of its DNS names", cn)
	}
	for _, e := range r.Extensions {
		var constraints struct {
			IsCA bool `asn1:"optional"`
			Rest int  `asn1:"optional"`
		}
		if !e.Id.Equal(basicConstraints) {
			continue // only names count; see sign
		}
		if _, err := asn1.Unmarshal(e.Value, &constraints); err != nil || constraints.IsCA {
			return nil, errors.New("the certificate request asks for a CA")
		}
	}
	subject, err := parseSubject(r.URIs[0])
	if err != nil {
		return nil, err
	}
	return &NamedRequest{Subject: subject, Key: key, DNSNames: r.DNSNames, IPs: r.IPAddresses}, nil
}

// basicConstraints identifies the extension that makes a certificate that of a CA (RFC 5280).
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

// IssueForSubject issues the certificate of a service or of a server of Consul, in PEM. Agents do not accept
// it from each other, nor for the API.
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
		// The short form server.service.<domain> would be the name of a server.
		t.DNSNames = []string{name + ".service." + strings.ToLower(s.Datacenter) + "." + strings.ToLower(domain)}
	}
	return sign(ca, t, pub, lifetime)
}

// errService means that a peer has the certificate of a service.
var errService = Diagnosis{KindRole, "the peer presented the certificate of a service, which is not valid for agents and operators",
	"give it a certificate of its own (tls cert create)"}.Err()

// errConsulServer means that a peer has a certificate that a server of Consul has got for itself.
var errConsulServer = Diagnosis{KindRole, "the peer presented a certificate that Consul's servers get from the cluster's CA, which is not valid between agents",
	"set cert_file and key_file on the peer"}.Err()

// forAgents returns an error if leaf is the certificate of a service or of a server of Consul. The CA of the
// cluster signs the certificates of agents, too. But everybody on a machine with an agent can get the certificate of
// a service. And Consul's servers forward requests, so that others may get the certificate of a server. Consul's
// servers show each other only those that their operator has made.
func forAgents(leaf *x509.Certificate) error {
	for _, u := range leaf.URIs {
		switch s, err := parseSubject(u); {
		case err != nil:
		case s.Service != "":
			return errService
		case s.Server:
			return errConsulServer
		}
	}
	return nil
}

// openUnit marks certificates that everybody who reaches a server gets (auto_encrypt). It is
// the organizational unit of their subject.
const openUnit = "auto_encrypt"

// errOpen means that a peer has a certificate that everybody can get.
var errOpen = Diagnosis{KindRole, "the peer presented a certificate from auto_encrypt, which everybody who reaches a server can get",
	"give it a certificate of its own (tls cert create), or let the agent join with a join token"}.Err()

// ClientOfConsul reports whether a server of Consul has issued leaf to a client agent (auto_encrypt, auto_config), and to which.
// Such a certificate has no DNS name with a role: only its SPIFFE ID says whose it is.
func ClientOfConsul(leaf *x509.Certificate) (s Subject, is bool) {
	if len(leaf.URIs) != 1 {
		return Subject{}, false
	}
	s, err := parseSubject(leaf.URIs[0])
	prefix := "client." + strings.ToLower(s.Datacenter) + "."
	if err != nil || s.Node == "" || slices.ContainsFunc(leaf.DNSNames, func(name string) bool { return strings.HasPrefix(strings.ToLower(name), prefix) }) {
		return Subject{}, false
	}
	return s, true
}

// forMembers returns an error if leaf is a certificate that everybody can get, or that of a
// service.
func forMembers(leaf *x509.Certificate) error {
	if _, ofConsul := ClientOfConsul(leaf); ofConsul || slices.Contains(leaf.Subject.OrganizationalUnit, openUnit) {
		return errOpen
	}
	return forAgents(leaf)
}

package pki_test

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"strings"
	"time"
)

type object = map[string]any

// stage says which files an agent has.
type stage string

const (
	atStart     stage = "first"
	afterReload stage = "reloaded"
)

// The holders of certificates. The operator is the test itself, which calls the HTTPS API.
const (
	leader   = "leader"
	follower = "follower"
	client   = "client"
	remote   = "remote" // the server of dc2
	operator = "operator"
)

// The CAs. The root signs the upper intermediate, and that signs the lower one. The other CA is a second root.
// The signer is the CA in connect.ca_config. The twin is a CA that an oddity makes similar to the root.
const (
	root    = "root"
	upper   = "upper"
	lower   = "lower"
	otherCA = "other"
	signer  = "signer"
	twin    = "twin"

	selfSigned = ""
)

var (
	agentNames  = []string{leader, follower, client, remote}
	holderNames = []string{leader, follower, client, remote, operator}
	caNames     = []string{root, upper, lower, otherCA, signer, twin} // issuers come first
)

const day = 24 * time.Hour

// plan describes the certificates and settings of one stage.
type plan struct {
	stage       stage
	domain      string
	plainGossip bool
	autoEncrypt object // the client's block auto_encrypt; nil if it has none
	ownSigner   bool   // the servers of dc1 have the signer in connect.ca_config
	cas         map[string]*certificate
	holders     map[string]*holder
}

// certificate describes one. In its names, DOMAIN stands for the domain of the plan.
type certificate struct {
	x509.Certificate
	issuer      string
	keyType     string
	keyOwner    string        // the CA whose key this CA shares, or ""
	from, until time.Duration // from now
	sha1, pss   bool
}

// holder describes the files and settings of an agent, or of the operator.
type holder struct {
	name, role, datacenter string
	certificate
	chain    []string // the certificates in cert_file
	trusts   []string // the certificates in ca_file or ca_path
	settings object

	caPath, noCertificate, oneFile bool
	pkcs8, ecParameters, wrongKey  bool
	keyLabel                       string                    // the type of the key's PEM block, if it is not the usual one
	extraFiles                     map[string]string         // in the folder of ca_path
	edits                          []func(pem string) string // change the text of every file
}

func (h *holder) has(setting string) bool { return h.settings[setting] == true }

// roleName returns the name that the holder's certificate should have.
func (h *holder) roleName() string { return h.role + "." + h.datacenter + ".DOMAIN" }

// signedBy gives the holder a certificate of issuer. The rest follows it in cert_file.
func (h *holder) signedBy(issuer string, rest ...string) {
	h.issuer, h.chain = issuer, append([]string{h.name}, rest...)
}

// expand puts the domain into a name. A name in capitals gets it in capitals.
func (p *plan) expand(name string) string {
	domain := strings.TrimSuffix(p.domain, ".")
	if name == strings.ToUpper(name) {
		domain = strings.ToUpper(domain)
	}
	return strings.ReplaceAll(name, "DOMAIN", domain)
}

// trust adds a certificate to the CAs of all holders.
func (p *plan) trust(name string) {
	for _, h := range p.holders {
		h.trusts = append(h.trusts, name)
	}
}

// sanePlan returns a plan without oddities: one CA, a certificate for each role, and all verification on.
func sanePlan(s stage) *plan {
	p := &plan{stage: s, domain: "consul", cas: map[string]*certificate{}, holders: map[string]*holder{}}
	for name, issuer := range map[string]string{root: selfSigned, upper: root, lower: upper, otherCA: selfSigned, signer: selfSigned, twin: selfSigned} {
		p.cas[name] = &certificate{
			Certificate: x509.Certificate{
				Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true,
				KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign | x509.KeyUsageDigitalSignature,
			},
			issuer: issuer, keyType: "P-256", from: -100 * day, until: 1000 * day,
		}
	}
	for _, h := range []*holder{
		{name: leader, role: "server", datacenter: "dc1"},
		{name: follower, role: "server", datacenter: "dc1"},
		{name: client, role: "client", datacenter: "dc1"},
		{name: remote, role: "server", datacenter: "dc2"},
		{name: operator, role: "cli", datacenter: "dc1"},
	} {
		h.certificate = certificate{
			Certificate: x509.Certificate{
				Subject: pkix.Name{CommonName: h.roleName()}, DNSNames: []string{h.roleName(), "localhost"}, BasicConstraintsValid: true,
				KeyUsage:    x509.KeyUsageDigitalSignature | x509.KeyUsageKeyEncipherment,
				ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
			},
			keyType: "P-256", from: -10 * day, until: 300 * day,
		}
		h.signedBy(root)
		h.trusts = []string{root}
		h.settings = object{"verify_incoming": true, "verify_outgoing": true, "verify_server_hostname": true, "ports": object{"https": 8501}}
		p.holders[h.name] = h
	}
	return p
}

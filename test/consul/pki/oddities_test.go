package pki_test

import (
	"crypto/x509"
	"maps"
	"math/big"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"
)

// oddity is one way in which a plan differs from the sane one. It has either each or all.
type oddity struct {
	name  string
	each  func(p *plan, h *holder) // is called for the holders that the setup names
	all   func(p *plan)
	fixed bool // it is the same before and after the reload
}

var (
	serverAuth = x509.ExtKeyUsageServerAuth
	clientAuth = x509.ExtKeyUsageClientAuth
)

// postures are the verify settings of clusters that do not verify everything. Half of the setups begin with one.
var postures = []oddity{
	{name: "no-verify-hostname", each: set(object{"verify_server_hostname": false})},
	{name: "no-verify-incoming", each: set(object{"verify_incoming": false})},
	{name: "verify-incoming-rpc", each: set(object{"verify_incoming": false, "verify_incoming_rpc": true})},
	{name: "only-verify-outgoing", each: set(object{"verify_incoming": false, "verify_server_hostname": false})},
	{name: "verify-nothing", each: set(object{"verify_incoming": false, "verify_outgoing": false, "verify_server_hostname": false})},
}

var oddities = slices.Concat(postures, autoEncryptOddities, []oddity{
	// Settings.
	{name: "verify-incoming-https", each: set(object{"verify_incoming": false, "verify_incoming_https": true})},
	{name: "only-verify-incoming", each: set(object{"verify_outgoing": false, "verify_server_hostname": false})},
	{name: "hostname-without-outgoing", each: set(object{"verify_outgoing": false})},
	{name: "server-name", each: set(object{"server_name": "consul.example.com"})},
	{name: "min-tls10", each: set(object{"tls_min_version": "tls10"})},
	{name: "min-tls13", each: set(object{"tls_min_version": "tls13"})},
	{name: "suites-gcm", each: set(object{"tls_cipher_suites": "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"})},
	{name: "own-domain", fixed: true, all: func(p *plan) { p.domain = "Corp.example." }},
	{name: "plain-gossip", fixed: true, all: func(p *plan) { p.plainGossip = true }},
	{name: "no-certificate", fixed: true, each: func(_ *plan, h *holder) {
		h.noCertificate = true
		maps.Copy(h.settings, object{"verify_incoming": false, "ports": object{"https": -1}})
	}},
	{name: "https-without-certificate", fixed: true, each: func(_ *plan, h *holder) {
		h.noCertificate, h.settings["verify_incoming"] = true, false
	}},
	{name: "no-ca", each: func(_ *plan, h *holder) { h.trusts = nil }},

	// Names.
	{name: "only-cn", each: names(func(*holder) []string { return nil })},
	{name: "no-cn", each: func(_ *plan, h *holder) { h.Subject.CommonName = "" }},
	{name: "role-only-in-cn", each: names(func(h *holder) []string { return []string{h.name + ".example.com"} })},
	{name: "host-name", each: func(_ *plan, h *holder) {
		h.Subject.CommonName, h.DNSNames = h.name+".example.com", []string{h.name + ".example.com"}
	}},
	{name: "upper-case", each: names(func(h *holder) []string { return []string{strings.ToUpper(h.roleName())} })},
	{name: "name-in-other-domain", each: names(func(h *holder) []string { return []string{h.role + "." + h.datacenter + ".example"} })},
	{name: "name-in-other-datacenter", each: names(func(h *holder) []string { return []string{h.role + ".dc3.DOMAIN"} })},
	{name: "name-of-server", each: names(func(*holder) []string { return []string{"server.dc1.DOMAIN"} })},
	{name: "name-of-client", each: names(func(h *holder) []string { return []string{"client." + h.datacenter + ".DOMAIN"} })},
	{name: "name-of-cli", each: names(func(h *holder) []string { return []string{"cli." + h.datacenter + ".DOMAIN"} })},
	{name: "wildcard", each: names(func(h *holder) []string { return []string{"*." + h.datacenter + ".DOMAIN"} })},
	{name: "wildcard-too-short", each: names(func(*holder) []string { return []string{"*.DOMAIN"} })},
	{name: "wildcard-in-the-middle", each: names(func(h *holder) []string { return []string{h.role + ".*.DOMAIN"} })},
	{name: "wildcards-of-both-datacenters", each: names(func(*holder) []string { return []string{"*.dc1.DOMAIN", "*.dc2.DOMAIN"} })},
	{name: "all-roles", each: names(func(h *holder) []string {
		return []string{"server." + h.datacenter + ".DOMAIN", "client." + h.datacenter + ".DOMAIN", "cli." + h.datacenter + ".DOMAIN"}
	})},
	{name: "both-datacenters", each: names(func(h *holder) []string { return []string{h.role + ".dc1.DOMAIN", h.role + ".dc2.DOMAIN"} })},
	{name: "all-roles-of-both-datacenters", each: names(func(*holder) []string {
		return []string{"server.dc1.DOMAIN", "client.dc1.DOMAIN", "server.dc2.DOMAIN", "client.dc2.DOMAIN"}
	})},
	{name: "name-with-underscore", each: moreNames("_consul._tcp.my_host.example.com")},
	{name: "address-as-name", each: moreNames("127.0.0.1")},
	{name: "names-of-nomad", each: moreNames("server.global.nomad", "client.global.nomad")},
	{name: "names-of-services", each: moreNames("consul.service.DOMAIN", "*.service.DOMAIN", "*.node.DOMAIN", "*.server.dc1.DOMAIN")},
	{name: "email-san", each: func(_ *plan, h *holder) { h.EmailAddresses = []string{"ops@example.com"} }},
	{name: "ip-san", each: func(_ *plan, h *holder) { h.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 1)} }},
	{name: "only-ip-san", each: func(_ *plan, h *holder) { h.DNSNames, h.IPAddresses = nil, []net.IP{net.IPv4(127, 0, 0, 1)} }},
	{name: "uri-san", each: func(_ *plan, h *holder) { h.URIs = spiffeID(h) }},
	{name: "only-uri-san", each: func(_ *plan, h *holder) { h.DNSNames, h.URIs = nil, spiffeID(h) }},

	// Usages.
	{name: "no-extended-usage", each: extendedUsage()},
	{name: "only-server-auth", each: extendedUsage(serverAuth)},
	{name: "only-client-auth", each: extendedUsage(clientAuth)},
	{name: "any-extended-usage", each: extendedUsage(x509.ExtKeyUsageAny)},
	{name: "only-code-signing", each: extendedUsage(x509.ExtKeyUsageCodeSigning)},
	{name: "no-key-usage", each: func(_ *plan, h *holder) { h.KeyUsage = 0 }},
	{name: "only-key-encipherment", each: func(_ *plan, h *holder) { h.KeyUsage = x509.KeyUsageKeyEncipherment }},
	{name: "leaf-is-ca", each: func(_ *plan, h *holder) { h.IsCA, h.KeyUsage = true, h.KeyUsage|x509.KeyUsageCertSign }},
	{name: "ca-without-key-usage", all: func(p *plan) { p.cas[root].KeyUsage = 0 }},
	{name: "ca-without-cert-sign", all: func(p *plan) { p.cas[root].KeyUsage = x509.KeyUsageDigitalSignature }},
	{name: "intermediate-for-servers", each: intermediate(func(ca *certificate) { ca.ExtKeyUsage = []x509.ExtKeyUsage{serverAuth} })},
	{name: "intermediate-is-no-ca", each: intermediate(func(ca *certificate) { ca.IsCA = false })},

	// Keys and signatures.
	{name: "rsa-1024", each: key("RSA-1024", false)},
	{name: "rsa-pkcs1", each: key("RSA-2048", false)},
	{name: "rsa-pkcs8", each: key("RSA-2048", true)},
	{name: "p256-pkcs8", each: key("P-256", true)},
	{name: "p384", each: key("P-384", false)},
	{name: "p521", each: key("P-521", false)},
	{name: "ed25519", each: key("Ed25519", true)},
	{name: "ec-parameters", each: func(_ *plan, h *holder) { h.ecParameters = true }},
	{name: "key-in-cert-file", each: func(_ *plan, h *holder) { h.oneFile = true }},
	{name: "pkcs8-labeled-rsa", each: func(_ *plan, h *holder) { h.keyType, h.pkcs8, h.keyLabel = "RSA-2048", true, "RSA PRIVATE KEY" }},
	{name: "key-labeled-pkcs8", each: func(_ *plan, h *holder) { h.keyLabel = "PRIVATE KEY" }},
	{name: "key-labeled-ecdsa", each: func(_ *plan, h *holder) { h.keyLabel = "ECDSA PRIVATE KEY" }},
	{name: "rsa-pss", each: func(p *plan, h *holder) { p.cas[upper].keyType, h.pss = "RSA-2048", true; h.signedBy(upper, upper) }},
	{name: "serial-zero", each: func(_ *plan, h *holder) { h.SerialNumber = big.NewInt(0) }},
	{name: "wrong-key", each: func(_ *plan, h *holder) { h.wrongKey = true }},
	{name: "sha1", each: func(_ *plan, h *holder) { h.sha1 = true }},
	{name: "ca-rsa", all: func(p *plan) { p.cas[root].keyType = "RSA-2048" }},
	{name: "ca-ed25519", all: func(p *plan) { p.cas[root].keyType = "Ed25519" }},
	{name: "ca-sha1", all: func(p *plan) { p.cas[root].sha1 = true }},

	// The text of the files.
	{name: "crlf", each: edit(strings.NewReplacer("\n", "\r\n").Replace)},
	{name: "no-final-newline", each: edit(strings.TrimSpace)},
	{name: "bag-attributes", each: edit(strings.NewReplacer("-----BEGIN", "Bag Attributes\n    friendlyName: agent\n-----BEGIN").Replace)},

	// Chains.
	{name: "leaf-twice", each: func(_ *plan, h *holder) { h.chain = append([]string{h.name}, h.chain...) }},
	{name: "bundle-in-cert-file", each: func(_ *plan, h *holder) { h.signedBy(upper, append(slices.Repeat([]string{otherCA}, 12), upper)...) }},
	{name: "root-in-cert-file", each: func(_ *plan, h *holder) { h.chain = append(h.chain, root) }},
	{name: "intermediate-in-cert-file", each: func(_ *plan, h *holder) { h.signedBy(upper, upper) }},
	{name: "intermediate-in-ca-file", each: func(p *plan, h *holder) { h.signedBy(upper); p.trust(upper) }},
	{name: "intermediate-in-own-ca-file", each: func(_ *plan, h *holder) { h.signedBy(upper); h.trusts = append(h.trusts, upper) }},
	{name: "intermediate-in-both", each: func(p *plan, h *holder) { h.signedBy(upper, upper); p.trust(upper) }},
	{name: "intermediate-missing", each: func(_ *plan, h *holder) { h.signedBy(upper) }},
	{name: "two-intermediates", each: func(_ *plan, h *holder) { h.signedBy(lower, lower, upper) }},
	{name: "intermediates-out-of-order", each: func(_ *plan, h *holder) { h.signedBy(lower, root, upper, lower) }},
	{name: "leaf-last", each: func(_ *plan, h *holder) { h.issuer, h.chain = upper, []string{upper, h.name} }},
	{name: "path-too-long", each: func(p *plan, h *holder) { h.signedBy(lower, lower, upper); p.cas[upper].MaxPathLenZero = true }},
	{name: "intermediate-as-anchor", all: func(p *plan) {
		for _, h := range p.holders {
			h.signedBy(upper)
			h.trusts = []string{upper}
		}
	}},
	{name: "self-signed", each: func(_ *plan, h *holder) { h.signedBy(selfSigned) }},
	{name: "self-signed-as-anchors", all: func(p *plan) {
		for _, h := range p.holders {
			h.signedBy(selfSigned)
			h.trusts = slices.Clone(holderNames)
		}
	}},

	// Several CAs.
	{name: "ca-path", each: func(_ *plan, h *holder) { h.caPath, h.trusts = true, append(h.trusts, otherCA) }},
	{name: "ca-path-with-empty-file", each: func(_ *plan, h *holder) { h.caPath, h.extraFiles = true, map[string]string{".keep": ""} }},
	{name: "ca-path-with-text", each: func(_ *plan, h *holder) { h.caPath, h.extraFiles = true, map[string]string{"doc/README": "Our CAs\n"} }},
	{name: "ca-file-and-missing-ca-path", each: set(object{"ca_path": "missing"})},
	{name: "second-ca", each: func(p *plan, h *holder) { h.signedBy(otherCA); p.trust(otherCA) }},
	{name: "two-cas-of-one-name", each: func(p *plan, h *holder) { p.cas[twin].Subject.CommonName = root; h.signedBy(twin); p.trust(twin) }},
	{name: "ca-renewed-with-its-key", each: func(p *plan, h *holder) { expired(p.copyRoot()); h.trusts = append([]string{twin}, h.trusts...) }},
	{name: "cross-signed-root", each: func(p *plan, h *holder) {
		p.copyRoot().issuer, h.trusts = otherCA, []string{otherCA}
		for _, peer := range p.holders {
			peer.chain = append(peer.chain, twin)
		}
	}},
	{name: "cross-signature-expired", each: func(p *plan, h *holder) {
		p.copyRoot().issuer, h.chain = otherCA, append(h.chain, twin)
		expired(p.cas[twin])
	}},
	{name: "unknown-ca", each: func(_ *plan, h *holder) { h.signedBy(otherCA) }},
	{name: "trusts-only-other-ca", each: func(_ *plan, h *holder) { h.trusts = []string{otherCA} }},
	{name: "ca-that-only-the-others-trust", each: func(p *plan, h *holder) {
		h.signedBy(otherCA)
		for _, peer := range p.holders {
			if peer != h {
				peer.trusts = append(peer.trusts, otherCA)
			}
		}
	}},

	// Name constraints.
	{name: "constraint-permits", each: intermediate(func(ca *certificate) {
		ca.PermittedDNSDomains, ca.PermittedDNSDomainsCritical = []string{"consul", "localhost", "example", "example.com"}, true
	})},
	{name: "constraint-lacks-localhost", each: intermediate(func(ca *certificate) { ca.PermittedDNSDomains = []string{"consul"} })},
	{name: "constraint-excludes-dc2", all: func(p *plan) { p.cas[root].ExcludedDNSDomains = []string{"dc2.consul"} }},

	// Times of validity. They are far from now, so that none begins or ends during a test.
	{name: "expired", each: func(_ *plan, h *holder) { expired(&h.certificate) }},
	{name: "not-yet-valid", each: func(_ *plan, h *holder) { notYetValid(&h.certificate) }},
	{name: "outlives-ca", each: func(_ *plan, h *holder) { h.from, h.until = -200*day, 9000*day }},
	{name: "intermediate-expired", each: intermediate(expired)},
	{name: "intermediate-not-yet-valid", each: intermediate(notYetValid)},
	{name: "ca-expired", all: func(p *plan) { expired(p.cas[root]) }},
	{name: "ca-not-yet-valid", all: func(p *plan) { notYetValid(p.cas[root]) }},
	{name: "unused-ca-expired", all: func(p *plan) { expired(p.cas[otherCA]); p.trust(otherCA) }},
	{name: "unused-intermediate-expired", each: func(p *plan, h *holder) { expired(p.cas[lower]); h.chain = append(h.chain, lower) }},
})

func set(settings object) func(*plan, *holder) {
	return func(_ *plan, h *holder) { maps.Copy(h.settings, settings) }
}

func names(of func(*holder) []string) func(*plan, *holder) {
	return func(_ *plan, h *holder) { h.DNSNames = of(h) }
}

func moreNames(more ...string) func(*plan, *holder) {
	return names(func(h *holder) []string { return slices.Concat(h.DNSNames, more) })
}

func edit(change func(pem string) string) func(*plan, *holder) {
	return func(_ *plan, h *holder) { h.edits = append(h.edits, change) }
}

// copyRoot gives the twin the name and the key of the root, and returns the twin.
func (p *plan) copyRoot() *certificate {
	ca := p.cas[twin]
	ca.Subject, ca.keyType, ca.keyOwner = p.cas[root].Subject, p.cas[root].keyType, root
	return ca
}

func spiffeID(h *holder) []*url.URL {
	return []*url.URL{{Scheme: "spiffe", Host: "example.com", Path: "/consul/" + h.name}}
}

func extendedUsage(usages ...x509.ExtKeyUsage) func(*plan, *holder) {
	return func(_ *plan, h *holder) { h.ExtKeyUsage = usages }
}

func key(keyType string, pkcs8 bool) func(*plan, *holder) {
	return func(_ *plan, h *holder) { h.keyType, h.pkcs8 = keyType, pkcs8 }
}

// intermediate lets an intermediate with a change sign the holder's certificate, and puts it into cert_file.
func intermediate(change func(*certificate)) func(*plan, *holder) {
	return func(p *plan, h *holder) {
		change(p.cas[upper])
		h.signedBy(upper, upper)
	}
}

func expired(c *certificate)     { c.until = -time.Hour }
func notYetValid(c *certificate) { c.from = 12 * time.Hour }

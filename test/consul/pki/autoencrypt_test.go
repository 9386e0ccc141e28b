package pki_test

import (
	"errors"
	"maps"
	"regexp"
	"strings"

	"lictor/test/harness"
)

// This file has the setups in which the client gets its certificate from the leader.

var autoEncryptOddities = []oddity{
	autoEncrypt("auto-encrypt", func(*plan) {}),
	autoEncrypt("auto-encrypt-with-names", requests("client.node.consul", "Web.Example.com", "*.example.com", "consul.service.consul")),
	autoEncrypt("auto-encrypt-with-server-name", requests("server.dc1.consul", "client.dc1.consul")),
	autoEncrypt("auto-encrypt-with-addresses", func(p *plan) { p.autoEncrypt["ip_san"] = []string{"127.0.0.1", "0.0.0.0", "2001:db8::1"} }),

	// The client also has a certificate in a file, as people have one for HTTPS.
	autoEncrypt("auto-encrypt-and-file", keepsFile(func(*holder) {})),
	autoEncrypt("auto-encrypt-and-foreign-file", keepsFile(func(h *holder) { h.signedBy(otherCA) })),
	autoEncrypt("auto-encrypt-and-file-of-second-ca", keepsFile(func(h *holder) { h.signedBy(otherCA); h.trusts = append(h.trusts, otherCA) })),
	autoEncrypt("auto-encrypt-and-expired-file", keepsFile(func(h *holder) { expired(&h.certificate) })),
	autoEncrypt("auto-encrypt-and-file-for-https", keepsFile(func(h *holder) { extendedUsage(serverAuth)(nil, h) })),

	// The servers sign with a CA of the operator.
	autoEncrypt("auto-encrypt-own-ca", ownSigner(func(*certificate) {})),
	autoEncrypt("auto-encrypt-own-rsa-ca", ownSigner(func(ca *certificate) { ca.keyType = "RSA-2048" })),
	autoEncrypt("auto-encrypt-own-intermediate", ownSigner(func(ca *certificate) { ca.issuer, ca.MaxPathLenZero = root, true })),
	autoEncrypt("auto-encrypt-own-constrained-ca", ownSigner(func(ca *certificate) { ca.PermittedDNSDomains = []string{"consul", "example", "localhost"} })),
}

// autoEncrypt returns an oddity that turns auto_encrypt on, and then calls change.
func autoEncrypt(name string, change func(*plan)) oddity {
	return oddity{name: name, fixed: true, all: func(p *plan) {
		p.autoEncrypt = object{"tls": true}
		p.holders[client].noCertificate = true
		maps.Copy(p.holders[client].settings, object{"verify_incoming": false})
		change(p)
	}}
}

func requests(names ...string) func(*plan) {
	return func(p *plan) { p.autoEncrypt["dns_san"] = names }
}

func keepsFile(change func(*holder)) func(*plan) {
	return func(p *plan) {
		p.holders[client].noCertificate = false
		change(p.holders[client])
	}
}

func ownSigner(change func(*certificate)) func(*plan) {
	return func(p *plan) {
		p.ownSigner = true
		change(p.cas[signer])
	}
}

// autoEncrypts reports whether an agent asks the leader for its certificate.
func (p *plan) autoEncrypts(name string) bool { return name == client && p.autoEncrypt != nil }

// autoEncryptSettings returns the keys that auto_encrypt adds to the configuration of an agent.
func (k *pki) autoEncryptSettings(h *holder) object {
	switch {
	case k.autoEncrypt == nil || h.name == remote:
		return nil
	case h.name == client:
		return object{"auto_encrypt": k.autoEncrypt}
	}
	connect := object{"enabled": true}
	if k.ownSigner {
		connect["ca_config"] = object{"root_cert": string(k.bundle(signer)), "private_key": string(k.keyFile(&holder{name: signer}))}
	}
	return object{"auto_encrypt": object{"allow_tls": true}, "connect": connect}
}

// noCertificateIssued matches what a client of either program logs before it asks again.
var noCertificateIssued = regexp.MustCompile(`(AutoEncrypt failed|no server has issued a certificate).*`)

// startWithAutoEncrypt starts a client with auto_encrypt. Such a client serves nothing until it has its certificate.
func (tr *trial) startWithAutoEncrypt() {
	if !tr.pki.autoEncrypts(client) || !tr.running(leader) {
		return
	}
	tr.await(leader, "/v1/connect/ca/roots", "BEGIN CERTIFICATE")
	a := tr.agents[client]
	harness.Must(tr.t, a.Launch("-retry-join="+tr.agents[leader].IP))
	var failure string
	harness.Must(tr.t, harness.Poll("the client to get a certificate, or a refusal", func() error {
		for _, line := range noCertificateIssued.FindAllString(a.Log().String(), -1) {
			if !transient.MatchString(line) {
				failure = line
			}
		}
		if failure == "" && !a.Exited() && !started.MatchString(a.Log().String()) {
			return errors.New("it has logged neither")
		}
		return nil
	}))
	request := step{"certificate request", end{client, atStart}, tr.end(leader)}
	if failure != "" {
		tr.outcomes[request] = refused + failure
		a.Kill()
		return
	}
	tr.awaitStart(client)
	log := a.Log().String()
	staysWithFile := strings.Contains(log, `uses the certificate in "cert_file"`) && !strings.Contains(log, "got a certificate from the servers")
	if tr.running(client) && !staysWithFile {
		tr.outcomes[request] = works
	}
}

var started = regexp.MustCompile(`agent running`)

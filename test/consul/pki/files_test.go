package pki_test

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/asn1"
	"encoding/json"
	"encoding/pem"
	"maps"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"lictor/test/harness"
)

// This file turns a plan into certificates and configuration files. It does not use tlsutil, which makes only sane ones.

// keyTypes make the keys.
var keyTypes = map[string]func() (crypto.Signer, error){
	"P-256":    func() (crypto.Signer, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) },
	"P-384":    func() (crypto.Signer, error) { return ecdsa.GenerateKey(elliptic.P384(), rand.Reader) },
	"P-521":    func() (crypto.Signer, error) { return ecdsa.GenerateKey(elliptic.P521(), rand.Reader) },
	"RSA-1024": func() (crypto.Signer, error) { return rsa.GenerateKey(rand.Reader, 1024) },
	"RSA-2048": func() (crypto.Signer, error) { return rsa.GenerateKey(rand.Reader, 2048) },
	"Ed25519": func() (crypto.Signer, error) {
		_, key, err := ed25519.GenerateKey(rand.Reader)
		return key, err
	},
}

// keys has a function for each owner and type, which returns its key. All setups share the keys, because RSA keys take long to make.
var keys sync.Map

func keyOf(owner, keyType string) crypto.Signer {
	once, _ := keys.LoadOrStore(owner+" "+keyType, sync.OnceValues(keyTypes[keyType]))
	return must(once.(func() (crypto.Signer, error))())
}

// must is for calls that fail only if this test has a mistake.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// issued is a certificate with its key.
type issued struct {
	cert *x509.Certificate
	key  crypto.Signer
}

// pki has the certificates of one plan.
type pki struct {
	*plan
	issued map[string]issued // by the name of the CA or of the holder
}

// issue makes the certificates of a plan. CAs keep their keys in all stages, and holders get new ones.
func issue(p *plan) *pki {
	k := &pki{p, map[string]issued{}}
	for _, name := range caNames {
		k.sign(name, p.cas[name], keyOf(cmp.Or(p.cas[name].keyOwner, name), p.cas[name].keyType))
	}
	for _, name := range holderNames {
		h := p.holders[name]
		k.sign(name, &h.certificate, keyOf(name+" "+string(p.stage), h.keyType))
	}
	return k
}

func (k *pki) sign(name string, c *certificate, key crypto.Signer) {
	template := c.Certificate
	template.SerialNumber = cmp.Or(c.SerialNumber, must(rand.Int(rand.Reader, big.NewInt(1<<62))))
	template.NotBefore, template.NotAfter = time.Now().Add(c.from), time.Now().Add(c.until)
	if !template.IsCA {
		template.MaxPathLenZero = false                                 // only a CA can have this limit
		template.Subject.OrganizationalUnit = []string{string(k.stage)} // shows which files an agent serves
	}
	template.DNSNames = nil
	for _, name := range c.DNSNames {
		template.DNSNames = append(template.DNSNames, k.expand(name))
	}
	template.Subject.CommonName = k.expand(c.Subject.CommonName)

	parent := issued{&template, key}
	if c.issuer != selfSigned {
		parent = k.issued[c.issuer]
	}
	if _, isRSA := parent.key.(*rsa.PrivateKey); isRSA && c.pss {
		template.SignatureAlgorithm = x509.SHA256WithRSAPSS
	}
	if c.sha1 {
		switch parent.key.(type) {
		case *rsa.PrivateKey:
			template.SignatureAlgorithm = x509.SHA1WithRSA
		case *ecdsa.PrivateKey:
			template.SignatureAlgorithm = x509.ECDSAWithSHA1
		}
	}
	der := must(x509.CreateCertificate(rand.Reader, &template, parent.cert, key.Public(), parent.key))
	k.issued[name] = issued{must(x509.ParseCertificate(der)), key}
}

// bundle returns certificates in PEM.
func (k *pki) bundle(names ...string) (b []byte) {
	for _, name := range names {
		b = append(b, block("CERTIFICATE", k.issued[name].cert.Raw)...)
	}
	return b
}

func (k *pki) pool(names []string) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, name := range names {
		pool.AddCert(k.issued[name].cert)
	}
	return pool
}

func block(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

// keyFile returns the key of a holder in PEM: in PKCS #1 or SEC 1, unless the plan or the type of the key asks for PKCS #8.
func (k *pki) keyFile(h *holder) []byte {
	key := k.issued[h.name].key
	if h.wrongKey {
		key = keyOf("nobody", h.keyType)
	}
	if rsaKey, ok := key.(*rsa.PrivateKey); ok && !h.pkcs8 {
		return block(cmp.Or(h.keyLabel, "RSA PRIVATE KEY"), x509.MarshalPKCS1PrivateKey(rsaKey))
	}
	if ecKey, ok := key.(*ecdsa.PrivateKey); ok && !h.pkcs8 {
		sec1 := block(cmp.Or(h.keyLabel, "EC PRIVATE KEY"), must(x509.MarshalECPrivateKey(ecKey)))
		if h.ecParameters {
			p256 := must(asn1.Marshal(asn1.ObjectIdentifier{1, 2, 840, 10045, 3, 1, 7}))
			return append(block("EC PARAMETERS", p256), sec1...)
		}
		return sec1
	}
	return block(cmp.Or(h.keyLabel, "PRIVATE KEY"), must(x509.MarshalPKCS8PrivateKey(key)))
}

// write gives an agent its files. The files of each stage have their own folder.
func (k *pki) write(a *harness.Agent) error {
	h, dir := k.holders[a.Name], string(k.stage)+"/"
	files, config := map[string][]byte{}, maps.Clone(h.settings)
	config["domain"] = k.domain
	if !k.plainGossip {
		config["encrypt"] = harness.GossipKey
	}
	maps.Copy(config, k.autoEncryptSettings(h))

	if !h.noCertificate {
		config["cert_file"], config["key_file"] = dir+"cert.pem", dir+"key.pem"
		files[dir+"cert.pem"], files[dir+"key.pem"] = k.bundle(h.chain...), k.keyFile(h)
		if h.oneFile {
			config["key_file"] = dir + "cert.pem"
			files[dir+"cert.pem"] = slices.Concat(k.keyFile(h), k.bundle(h.chain...))
		}
	}
	switch {
	case len(h.trusts) == 0:
	case h.caPath:
		config["ca_path"] = dir + "cas"
		for name, content := range h.extraFiles {
			files[dir+"cas/"+name] = []byte(content)
		}
		for _, name := range h.trusts {
			files[dir+"cas/"+name+".pem"] = k.bundle(name)
		}
	default:
		config["ca_file"] = dir + "ca.pem"
		files[dir+"ca.pem"] = k.bundle(h.trusts...)
	}
	for _, edit := range h.edits {
		for name, content := range files {
			files[name] = []byte(edit(string(content)))
		}
	}
	files["consul.d/tls.json"] = must(json.Marshal(config))

	for name, content := range files {
		path := filepath.Join(a.Dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return err
		}
		if err := os.WriteFile(path, content, 0o600); err != nil {
			return err
		}
	}
	return nil
}

package tlsutil

import (
	"cmp"
	"crypto/mldsa"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// fromOpenSSL returns the content of files that OpenSSL has created: see make.sh there.
func fromOpenSSL(t *testing.T, names ...string) (content []byte) {
	t.Helper()
	for _, name := range names {
		b, err := os.ReadFile(filepath.Join("testdata", "keytypes", name))
		if err != nil {
			t.Fatal(err)
		}
		content = append(content, b...)
	}
	return content
}

// connectToItself returns an error if two agents with the settings cfg cannot connect.
func connectToItself(t *testing.T, cfg Config) error {
	c, err := New(cfg, nil)
	if err != nil {
		return err
	}
	in, _ := c.IncomingRPC()
	out, _ := c.OutgoingRPC("dc1")
	_, _, serverErr, clientErr := handshake(t, in, out)
	return cmp.Or(clientErr, serverErr)
}

// refusalOfInspect returns what "tls cert inspect" objects to in a certificate file, a key file and a CA.
func refusalOfInspect(cert, key, ca []byte) error {
	r, err := Inspect(cert, ca, "dc1", "consul", time.Now())
	if err != nil {
		return err
	}
	for _, v := range r.Verdicts {
		if !strings.HasPrefix(v[1], "accepted") {
			return fmt.Errorf("%s: %s", v[0], v[1])
		}
	}
	_, err = ParseKey(key)
	return cmp.Or(r.Unusable, err)
}

func TestInspectValidateAndAgentAgree(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		cert, key, ca string // names of files; the defaults are NAME.pem, NAME.key and ca.pem
		keyType       string
		refusal       string // "" if the files work
	}{
		"P-224":            {keyType: "ECDSA P-224", refusal: "TLS cannot work with this key (ECDSA P-224)"},
		"P-256":            {keyType: "ECDSA P-256"},
		"P-521":            {keyType: "ECDSA P-521"},
		"secp256k1":        {refusal: "un"}, // "unsupported" or "unknown"
		"rsa-512":          {keyType: "RSA 512 bits", refusal: "TLS cannot work with this key (RSA 512 bits)"},
		"rsa-2048":         {keyType: "RSA 2048 bits"},
		"rsa-8200":         {keyType: "RSA 8200 bits", refusal: "longer than 8192 bits"},
		"rsa-pss":          {keyType: "RSA-PSS", refusal: "TLS cannot work with this key (RSA-PSS)"},
		"ed25519":          {keyType: "Ed25519"},
		"ed448":            {keyType: "Ed448", refusal: "TLS cannot work with this key (Ed448)"},
		"ml-dsa-44":        {keyType: "ML-DSA-44"},
		"ml-dsa-65":        {keyType: "ML-DSA-65"},
		"ml-dsa-87":        {keyType: "ML-DSA-87"},
		"ml-dsa-default":   {refusal: "convert it: openssl pkey -provparam ml-dsa.output_formats=seed-only -in OLD_FILE -out NEW_FILE"},
		"ml-dsa-converted": {cert: "ml-dsa-default.pem"},
		"ml-dsa-expanded":  {cert: "ml-dsa-default.pem", refusal: "create a new key: openssl genpkey"},
		"by-sha1":          {key: "P-256.key", refusal: "signed with SHA1-RSA"},
		"by-pss":           {key: "P-256.key"},
		"by-rsa-pss-ca":    {key: "P-256.key", ca: "rsa-pss-ca.pem", refusal: "not supported (RSA-PSS)"},
		"by-ml-dsa-ca":     {key: "P-256.key", ca: "ml-dsa-ca.pem"},
	} {
		cert, key := fromOpenSSL(t, cmp.Or(row.cert, name+".pem")), fromOpenSSL(t, cmp.Or(row.key, name+".key"))
		ca := fromOpenSSL(t, cmp.Or(row.ca, "ca.pem"))
		for form, file := range map[string][]byte{
			"alone":                     cert,
			"after its key":             slices.Concat(key, cert),
			"after its CA":              slices.Concat(ca, cert),
			"before an unparsable cert": slices.Concat(cert, fromOpenSSL(t, "secp256k1.pem")),
		} {
			if name == "rsa-8200" && form != "alone" { // parsing its key is slow
				continue
			}
			cfg := rpcConfig(ca, &Pair{Cert: file, Key: key}, true, true, true)
			cfg.Server = true
			_, invalid := Check(cfg, time.Now())
			verdicts := map[string]error{"validate": invalid, "inspect": refusalOfInspect(file, key, ca)}
			if row.ca == "" {
				verdicts["inspect without a CA"] = refusalOfInspect(file, key, nil)
			}
			for who, err := range verdicts {
				if (err == nil) != (row.refusal == "") || err != nil && !strings.Contains(err.Error(), row.refusal) {
					t.Errorf("%s, %s: %s says %v, want %q", name, form, who, err, row.refusal)
				}
			}
			if err := connectToItself(t, cfg); (err == nil) != (row.refusal == "") {
				t.Errorf("%s, %s: the agents say %v, want %q", name, form, err, row.refusal)
			}
			if r, err := Inspect(file, nil, "dc1", "consul", time.Now()); row.keyType != "" && (err != nil || r.KeyType != row.keyType) {
				t.Errorf("%s, %s: %+v, %v, want the key type %s", name, form, r, err, row.keyType)
			}
		}
	}
}

func TestKeyTypeAndBits(t *testing.T) {
	for file, want := range map[string]string{"P-521": "ec 521", "rsa-2048": "rsa 2048", "ed25519": "ed25519 256", "ml-dsa-65": "ml-dsa-65 0"} {
		certs, err := ParseCertificates(fromOpenSSL(t, file+".pem"))
		if err != nil {
			t.Fatal(err)
		}
		if kind, bits := KeyTypeAndBits(certs[0]); fmt.Sprint(kind, " ", bits) != want {
			t.Errorf("%s: %s %d, want %s", file, kind, bits, want)
		}
	}
}

func TestRequestWithAnMLDSAKey(t *testing.T) {
	key, err := mldsa.GenerateKey(mldsa.MLDSA44())
	if err != nil {
		t.Fatal(err)
	}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		t.Fatal(err)
	}
	if pub, err := RequestedKey(request); err != nil || !key.PublicKey().Equal(pub) {
		t.Errorf("got the key %T: %v", pub, err)
	}
}

func TestCheckKeyType(t *testing.T) {
	for kind, valid := range map[string][]int{"": {0, 256, 384, 521}, "ec": {0, 256, 384, 521}, "rsa": {0, 2048, 3072, 4096}, "dsa": nil} {
		for _, bits := range []int{0, 224, 256, 384, 521, 1024, 2048, 3072, 4096} {
			if err := CheckKeyType(kind, bits); (err == nil) != slices.Contains(valid, bits) {
				t.Errorf("type %q with %d bits: %v", kind, bits, err)
			}
		}
	}
}

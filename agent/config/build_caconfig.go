package config

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"lictor/tlsutil"
)

// This file reads connect.ca_config. Its keys depend on connect.ca_provider, so the schema does not have them. Consul also
// accepts them as its API spells them: RootCert for root_cert. So the functions here are passed each key as the user has
// spelled it, or "" if the user has not set it.

const caConfig = "connect.ca_config."

func (f *field) isCAConfig() bool { return f.path == "connect.ca_config" }

// caKeys are the keys of connect.ca_config that have an effect. With another provider than "consul", only cluster_id
// and leaf_cert_ttl have one.
var caKeys = []string{"cluster_id", "leaf_cert_ttl", "root_cert", "private_key", "private_key_type", "private_key_bits", "root_cert_ttl"}

// CAOptions has the fields of authority.Options. It has a private key in clear text.
type CAOptions struct {
	ClusterID string
	Cert, Key []byte
	KeyType   string
	KeyBits   int
	Lifetime  time.Duration
}

// CAOptions returns the settings for a new CA.
func (a Authority) CAOptions() CAOptions {
	own := cmp.Or(a.Own, &OwnCA{})
	return CAOptions{a.ClusterID, own.Cert.Bytes(), own.Key.Bytes(), a.KeyType, a.KeyBits, a.CALifetime}
}

// caConfigKeys maps each name in caKeys that the user has set to the full key in the user's spelling, such as "root_cert" to
// "connect.ca_config.RootCert". It warns about the keys in connect.ca_config that have no effect.
func (b *builder) caConfigKeys() map[string]string {
	known := caKeys
	if provider := b.str("connect.ca_provider"); provider != "" && provider != "consul" {
		known = caKeys[:2] // cluster_id and leaf_cert_ttl
		b.warnf("%s has no effect yet: the servers issue certificates from a CA of their own, and not from %.32q",
			b.keyAt("connect.ca_provider"), provider)
	}
	set := map[string]string{}
	n := b.tree.get("connect.ca_config")
	if n == nil {
		return set
	}
	for _, key := range n.keys {
		spells := func(name string) bool {
			return strings.EqualFold(key, name) || strings.EqualFold(key, strings.ReplaceAll(name, "_", ""))
		}
		switch i := slices.IndexFunc(known, spells); {
		case i < 0:
			b.warnf("%s has no effect yet", b.keyAt(caConfig+key))
		case !n.obj[key].isEmpty():
			set[known[i]] = caConfig + key
		}
	}
	return set
}

// caConfig reads the settings for the CA that is created if the cluster has none.
func (b *builder) caConfig(a *Authority) {
	set := b.caConfigKeys()
	if key := set["cluster_id"]; key != "" {
		if a.ClusterID = b.str(key); !isDNSLabel(a.ClusterID) {
			b.errorf("%s must be a UUID, or another name that can be part of a DNS name", b.keyAt(key))
		}
	}
	// Lictor's own key takes precedence over Consul's leaf_cert_ttl.
	if ttl := b.caLifetime(set["leaf_cert_ttl"]); !b.configured("authority.certificate_ttl") {
		a.CertificateTTL = cmp.Or(ttl, a.CertificateTTL)
	}
	a.CALifetime = b.caLifetime(set["root_cert_ttl"])
	b.caKeyType(a, set["private_key_type"], set["private_key_bits"])
	if cert, key := set["root_cert"], set["private_key"]; cert != "" || key != "" {
		a.Own = b.ownCA(cert, key)
	}
}

// caLifetime returns the lifetime of a certificate at key, or 0 if key is "" or the value is wrong.
func (b *builder) caLifetime(key string) time.Duration {
	if key == "" {
		return 0
	}
	d, err := time.ParseDuration(b.str(key))
	if err != nil || d < minCertificateTTL {
		b.fault(key, "must be a duration of 1h or more")
		return 0
	}
	return d
}

// caKeyType reads the type and the size of the private keys of new CAs. typeKey and bitsKey are configuration keys, and
// may be "".
func (b *builder) caKeyType(a *Authority, typeKey, bitsKey string) {
	if typeKey != "" {
		a.KeyType = b.str(typeKey)
	}
	if bitsKey != "" {
		n := b.tree.get(bitsKey)
		n.convert(kindInt)
		a.KeyBits = int(n.number)
	}
	if err := tlsutil.CheckKeyType(a.KeyType, a.KeyBits); err != nil {
		b.faultf("", "%s: %w; a new CA gets a key of the type ec with 256 bits", b.keyAt(cmp.Or(bitsKey, typeKey)), err)
		a.KeyType, a.KeyBits = "", 0
	}
}

// ownCA reads the CA that the operator provides. certKey and privateKeyKey are the configuration keys of root_cert and
// private_key, and one of them may be "". An unusable CA is only a fault, because the cluster may already have a CA. ownCA
// returns it all the same.
func (b *builder) ownCA(certKey, privateKeyKey string) *OwnCA {
	const effect = "if the cluster has no CA yet, it gets none"
	cert, key := []byte(b.str(certKey)), []byte(b.str(privateKeyKey))
	_, badKey := tlsutil.ParseKey(key)
	_, badCA := tlsutil.ParseCA(slices.Concat(cert, []byte("\n"), key))
	switch {
	case privateKeyKey == "":
		b.faultf("", "%s needs \"%sprivate_key\"; %s", b.keyAt(certKey), caConfig, effect)
	case badKey != nil:
		b.faultf("", "%s must be the text of a private key in PEM, not the name of a file: %w; %s",
			b.keyAt(privateKeyKey), badKey, effect)
	case certKey != "" && badCA != nil:
		b.faultf("", "%s must be the text of the certificate for private_key in PEM: %w; %s", b.keyAt(certKey), badCA, effect)
	}
	return &OwnCA{NewSecret(cert), NewSecret(key)}
}

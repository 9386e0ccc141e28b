package config

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"lictor/tlsutil"
)

// minCertificateTTL is the shortest lifetime of a certificate. Agents renew such a certificate halfway, and new
// certificates are backdated by some minutes.
const minCertificateTTL = time.Hour

// authority reads the settings of the cluster's CA from the stanzas "authority" and
// "connect". The other keys of "connect" are for a service mesh, which Lictor does not have.
func (b *builder) authority(a *Authority) {
	const ttl = "authority.certificate_ttl"
	// connect.enabled = false turns the CA off, unless auto_encrypt or auto_config needs the CA for the certificates of client
	// agents.
	a.Off = !b.boolean("connect.enabled", true) && !b.boolean("auto_encrypt.allow_tls", false) &&
		!b.boolean("auto_config.authorization.enabled", false)
	if a.CertificateTTL < minCertificateTTL {
		b.errorf("%s must be 1h or more", b.keyAt(ttl))
	}
	if !b.configured(ttl) {
		a.CertificateTTL = 0 // the default depends on the kind of certificate
	}
	if b.boolean("connect.enabled", false) {
		b.warnf("%s: Lictor has no service mesh; this setting only gives the cluster a CA", b.keyAt("connect.enabled"))
	}
	b.caConfig(a)
}

// member reads how this agent becomes a member of a cluster that issues certificates. Member.CreatesCluster means that this server
// founds (creates) the cluster.
func (b *builder) member(c *Config) Member {
	const enabled = "authority.enabled"
	m := b.joining // has the join token from a flag or the environment, and the path of the membership file if there is one
	m.CreatesCluster = b.boolean(enabled, false)
	m.TokenFile = b.str("join_token_file")
	m.UsesAutoConfig = b.boolean("auto_config.enabled", false)
	if b.configured("node_name") {
		m.Node = c.Node.Name
	}
	if b.configured("datacenter") {
		m.Datacenter = c.Node.Datacenter
	}
	if b.configured("domain") {
		m.Domain = c.Node.Domain
	}
	if m.CreatesCluster && !c.Node.Server {
		b.needsf("server", "%s needs \"server\" (the -server flag), because only a server can create a cluster", b.keyAt(enabled))
	}
	if m.CreatesCluster && c.Server.Authority.Off {
		b.errorf("%s is true, but \"connect.enabled\" is false, which leaves the cluster without a CA; remove one of them",
			b.keyAt(enabled))
	}
	// b.dev is set only for a -dev agent that runs alone. With a join token from a flag or the environment, devMember is set instead.
	switch {
	case b.dev && m.HasToken():
		b.errorf("%s cannot be used with -dev; use the -join-token-file flag", b.keyAt("join_token_file"))
	case b.sources.devMember && c.Node.Server:
		b.errorf("%s cannot be used with -dev and a join token, which together start a client agent; "+
			"for another server, use -data-dir instead of -dev",
			b.keyAt("server"))
	case b.dev && m.CreatesCluster && !c.Node.DevKeys:
		b.errorf("%s cannot be used with -dev in plaintext; leave -dev out, or set %s=false", b.keyAt(enabled), devPlaintextVariable)
	case b.dev && m.CreatesCluster:
		b.warnf("%s has no effect with -dev, which encrypts without it", b.keyAt(enabled))
		m.CreatesCluster = false
	}
	return m
}

// The rest of this file reads connect.ca_config. Its keys depend on connect.ca_provider, so the schema does not have them. Consul also
// accepts them as its API spells them: RootCert for root_cert. So the functions here are passed each key as the user has
// spelled it, or "" if the user has not set it.

const caConfig = "connect.ca_config."

func (f *field) isCAConfig() bool { return f.path == "connect.ca_config" }

// The keys of connect.ca_config that have an effect: with every provider, and with the default provider "consul".
var (
	anyProviderCAKeys = []string{"cluster_id", "leaf_cert_ttl"}
	caKeys            = slices.Concat(anyProviderCAKeys, []string{"root_cert", "private_key", "private_key_type", "private_key_bits", "root_cert_ttl"})
)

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

// Lifetimes has the fields of lifetimes.Settings.
type Lifetimes struct{ CertificateTTL, LeafCertTTL, RenewExpiredFor time.Duration }

// Lifetimes returns the settings for the lifetimes of certificates.
func (a Authority) Lifetimes() Lifetimes {
	return Lifetimes{a.CertificateTTL, a.LeafCertTTL, a.RenewExpiredFor}
}

// caConfigKeys maps each name in caKeys that the user has set to the full key in the user's spelling, such as "root_cert" to
// "connect.ca_config.RootCert". It warns about the keys in connect.ca_config that have no effect.
func (b *builder) caConfigKeys() map[string]string {
	known := caKeys
	if provider := b.str("connect.ca_provider"); provider != "" && provider != "consul" {
		known = anyProviderCAKeys
		b.warnf("%s has no effect: the servers issue certificates from their own CA, not from %.32q",
			b.keyAt("connect.ca_provider"), provider)
	}
	userKeys := map[string]string{}
	n := b.tree.get("connect.ca_config")
	if n == nil {
		return userKeys
	}
	for _, key := range n.keys() {
		matchesKey := func(name string) bool {
			return strings.EqualFold(key, name) || strings.EqualFold(key, strings.ReplaceAll(name, "_", ""))
		}
		switch i := slices.IndexFunc(known, matchesKey); {
		case i < 0:
			b.warnf("%s has no effect", b.keyAt(caConfig+key))
		case !n.at(key).isEmpty():
			userKeys[known[i]] = caConfig + key
		}
	}
	return userKeys
}

// caConfig reads the settings for the CA that is created if the cluster has none.
func (b *builder) caConfig(a *Authority) {
	userKeys := b.caConfigKeys()
	if key := userKeys["cluster_id"]; key != "" {
		a.ClusterID = b.str(key)
		if !isDNSLabel(a.ClusterID) {
			b.errorf("%s must be a UUID, or another name that can be part of a DNS name", b.keyAt(key))
		}
	}
	a.LeafCertTTL = b.caLifetime(userKeys["leaf_cert_ttl"])
	a.CALifetime = b.caLifetime(userKeys["root_cert_ttl"])
	b.caKeyType(a, userKeys["private_key_type"], userKeys["private_key_bits"])
	if cert, key := userKeys["root_cert"], userKeys["private_key"]; cert != "" || key != "" {
		a.Own = b.ownCA(cert, key)
	}
}

// caLifetime reads a certificate lifetime from a configuration key. It returns 0 if key is "" or the value is wrong.
func (b *builder) caLifetime(key string) time.Duration {
	if key == "" {
		return 0
	}
	d, err := time.ParseDuration(b.str(key))
	if err != nil || d < minCertificateTTL {
		b.faultAndReset(key, "must be a duration of 1h or more")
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
		a.KeyBits = int(n.number())
	}
	if err := tlsutil.CheckKeyType(a.KeyType, a.KeyBits); err != nil {
		b.faultf("", "%s: %w; a new CA gets a 256-bit ec key", b.keyAt(cmp.Or(bitsKey, typeKey)), err)
		a.KeyType, a.KeyBits = "", 0
	}
}

// ownCA reads the CA that the operator provides. certKey and privateKeyKey are the configuration keys of root_cert and
// private_key, and one of them may be "". An unusable CA does not prevent the start (see fault), because the cluster may already
// have a CA. ownCA returns the unusable CA too: with nil, the servers would generate a CA that the operator does not want.
func (b *builder) ownCA(certKey, privateKeyKey string) *OwnCA {
	const effect = "if the cluster has no CA yet, it gets none"
	cert, key := []byte(b.str(certKey)), []byte(b.str(privateKeyKey))
	_, keyErr := tlsutil.ParseKey(key)
	_, caErr := tlsutil.ParseCA(slices.Concat(cert, []byte("\n"), key))
	switch {
	case privateKeyKey == "" && b.env.isPart:
		b.missing = append(b.missing, b.keyAt(certKey)+` needs "`+caConfig+`private_key"`)
	case privateKeyKey == "":
		b.faultf("", "%s needs \"%sprivate_key\"; %s", b.keyAt(certKey), caConfig, effect)
	case keyErr != nil:
		b.faultf("", "%s must be a PEM-encoded private key, not a file name: %w; %s",
			b.keyAt(privateKeyKey), keyErr, effect)
	case certKey != "" && caErr != nil:
		b.faultf("", "%s must be the PEM-encoded certificate for private_key: %w; %s", b.keyAt(certKey), caErr, effect)
	}
	return &OwnCA{NewSecret(cert), NewSecret(key)}
}

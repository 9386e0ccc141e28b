package config

import "time"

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

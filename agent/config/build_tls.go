package config

import (
	"cmp"
	"net"
	"path/filepath"
	"strings"

	"lictor/tlsutil"
)

var tlsVersions = map[string]string{
	"": "TLSv1_2", "TLS_AUTO": "TLSv1_2", "TLSv1_0": "TLSv1_0", "TLSv1_1": "TLSv1_1", "TLSv1_2": "TLSv1_2", "TLSv1_3": "TLSv1_3",
}

// The keys that supply a CA and a certificate to all protocols.
const caFileKey, certFileKey = "tls.defaults.ca_file", "tls.defaults.cert_file"

func (b *builder) tls() TLS {
	if key := "tls.https.verify_server_hostname"; b.boolean(key, false) {
		b.errorf("%s is not allowed in this stanza; remove it", b.keyAt(key))
	}
	t := TLS{InternalRPC: b.stanza("tls.internal_rpc."), HTTPS: b.stanza("tls.https."), Thresholds: b.thresholds()}
	t.HTTPS.VerifyServerHostname = false
	if t.InternalRPC.VerifyServerHostname {
		t.InternalRPC.VerifyOutgoing = true // a name proves nothing if the chain is not verified (CVE-2018-19653)
	}
	return t
}

// thresholds returns when the agent warns about certificates that expire.
func (b *builder) thresholds() tlsutil.Thresholds {
	const prefix = "telemetry.certificate."
	if !b.boolean(prefix+"enabled", true) {
		return tlsutil.Thresholds{}
	}
	return tlsutil.Thresholds{
		InfoDays:     b.num(prefix + "info_threshold_days"),
		WarningDays:  b.num(prefix + "warning_threshold_days"),
		CriticalDays: b.num(prefix + "critical_threshold_days"),
	}
}

// stanza returns the TLS settings of one protocol, whose keys begin with prefix, such as "tls.https.". Unset keys are read from tls.defaults.
func (b *builder) stanza(prefix string) tlsutil.Stanza {
	sourceKey := func(key string) string { // the full key that the value comes from
		if b.isSet(prefix + key) {
			return prefix + key
		}
		return "tls.defaults." + key
	}
	var s tlsutil.Stanza
	b.read("tls.defaults", &s)
	b.read(strings.TrimSuffix(prefix, "."), &s)
	if user := b.sources.user; user.has(prefix+"ca_path") && user.inheritsCAFile(prefix) {
		b.unprotectedf(`%s has no effect, because the inherited "ca_file" takes precedence; write ca_file = "" next to it`, b.keyAt(prefix+"ca_path"))
	}
	versionKey := sourceKey("tls_min_version")
	minVersion, ok := tlsVersions[b.str(versionKey)]
	if !ok {
		b.errorOnce(versionKey, "%s must be one of TLS_AUTO, TLSv1_0, TLSv1_1, TLSv1_2, TLSv1_3", b.keyAt(versionKey))
	}
	s.MinVersion = minVersion
	if b.str(versionKey) == "" && b.str("tls.defaults.tls_min_version") == "TLSv1_3" {
		b.warnf("%s is empty, which means TLSv1_2; to inherit TLSv1_3, remove the key", b.keyAt(versionKey))
	}
	if minVersion == "TLSv1_0" || minVersion == "TLSv1_1" {
		b.warnOnce(versionKey, "%s: versions below TLSv1_2 are not secure", b.keyAt(versionKey))
	}
	suitesKey := sourceKey("tls_cipher_suites")
	if text := b.str(suitesKey); text != "" {
		// TLS 1.3 has no choice of cipher suites, so the agent warns about them. It does not warn if the suites are in tls.defaults
		// and the version is in this stanza: the other protocol (HTTPS or internal RPC) may use the suites with TLS 1.2.
		mayServeOtherProtocol := strings.HasPrefix(suitesKey, "tls.defaults.") && b.isSet(prefix+"tls_min_version")
		switch {
		case minVersion == "TLSv1_3" && mayServeOtherProtocol:
		case minVersion == "TLSv1_3":
			b.warnOnce(suitesKey, "%s has no effect with TLSv1_3", b.keyAt(suitesKey))
		default:
			s.CipherSuites = b.suites(suitesKey, text)
		}
	}
	curvesKey := sourceKey("tls_ecdh_curves")
	var err error
	if s.Curves, err = tlsutil.ParseCurves(b.str(curvesKey)); err == nil {
		err = s.CheckCurves()
	}
	if err != nil { // an error, because skipping an entry could drop the post-quantum key exchange
		b.errorOnce(curvesKey, "%s %w", b.keyAt(curvesKey), err)
	}
	if (s.CertFile == "") != (s.KeyFile == "") {
		setKey, missingKey := sourceKey("cert_file"), sourceKey("key_file")
		if s.CertFile == "" {
			setKey, missingKey = missingKey, setKey
		}
		missingName := missingKey
		// If the user has written the old top-level key, name the missing key in its old form too.
		if n := b.tree.get(setKey); n != nil && n.parts().oldKey != "" {
			missingName = strings.TrimPrefix(missingKey, "tls.defaults.")
		}
		b.needsf(missingKey, "%s is set, but \"%s\" is not", b.keyAt(setKey), missingName)
	}
	return s
}

// inheritsCAFile reports whether the stanza with this prefix takes ca_file from tls.defaults. As in Consul, the stanza's own
// ca_path then has no effect.
func (n *treeNode) inheritsCAFile(prefix string) bool {
	return n.get(prefix+"ca_file") == nil && n.has("tls.defaults.ca_file")
}

// suites parses a list of cipher suites. It leaves out those that are not supported, but it is an
// error if none is left, because an empty list would allow all.
func (b *builder) suites(key, text string) []string {
	var out []string
	for name := range strings.SplitSeq(text, ",") {
		if name = strings.TrimSpace(name); name == "" {
			continue
		}
		if _, err := tlsutil.ParseCipherSuites([]string{name}); err != nil {
			if isFirstReport := b.markReported(key + name); isFirstReport {
				b.faultf(runsWithout, "%s: %.64q is not a supported cipher suite", b.keyAt(key), name)
			}
			continue
		}
		out = append(out, name)
	}
	if len(out) == 0 {
		b.errorOnce(key, "%s contains no supported cipher suite", b.keyAt(key))
	}
	return out
}

// checkTLS adds an error if a verify setting is on but the CA or certificate that it needs
// is not set. The agent must not start without the encryption that its configuration asks
// for.
func (b *builder) checkTLS(c *Config) {
	rpc, https := c.TLS.InternalRPC, c.TLS.HTTPS
	const ca, cert = `"ca_file" or "ca_path"`, `"cert_file" and "key_file"`
	neededKeys := map[string]string{ca: caFileKey, cert: certFileKey}
	// requireFiles adds an error if a setting of a protocol is on, and the files that it needs are not set.
	requireFiles := func(enabled bool, protocol, setting string, filesAreSet bool, needed string) {
		if !enabled || filesAreSet {
			return
		}
		key := "tls." + protocol + "." + setting
		if !b.isSet(key) {
			key = "tls.defaults." + setting
		}
		b.needsf(neededKeys[needed], "%s is true, so %s must be set", b.keyAt(key), needed)
	}
	hasCA := rpc.CAFile != "" || rpc.CAPath != ""
	if rpc.VerifyServerHostname { // it implies verify_outgoing, so one error is enough
		requireFiles(rpc.VerifyServerHostname, "internal_rpc", "verify_server_hostname", hasCA, ca)
	} else {
		requireFiles(rpc.VerifyOutgoing, "internal_rpc", "verify_outgoing", hasCA, ca)
	}
	requireFiles(rpc.VerifyIncoming, "internal_rpc", "verify_incoming", hasCA, ca)
	requireFiles(rpc.VerifyIncoming, "internal_rpc", "verify_incoming", rpc.CertFile != "", cert)
	// A plaintext connection has no key exchange, so require_post_quantum needs the settings that rule plaintext out.
	acceptsPlaintext := c.Node.Server && !rpc.VerifyIncoming
	usesPlaintext := acceptsPlaintext || !rpc.VerifyOutgoing
	if rpc.RequirePostQuantum && usesPlaintext {
		const key = "tls.internal_rpc.require_post_quantum"
		needed := "tls.defaults.verify_outgoing"
		if rpc.VerifyOutgoing {
			needed = "tls.defaults.verify_incoming"
		}
		b.needsf(needed, "%s is true, so verify_outgoing must be true, and on servers verify_incoming, too: "+
			"otherwise the agent would still accept plaintext",
			b.keyAt(key))
	}
	if len(c.Listeners.HTTPS) > 0 && !c.createsHTTPSCertificate() {
		requireFiles(https.VerifyIncoming, "https", "verify_incoming", https.CAFile != "" || https.CAPath != "", ca)
	}
}

// checkTLSForChecks warns if enable_agent_tls_for_checks is on, but the RPC settings that health checks use have no
// files, or lack a CA or certificate that HTTPS has.
func (b *builder) checkTLSForChecks(c *Config) {
	const key = "enable_agent_tls_for_checks"
	if !c.Health.AgentTLS {
		return
	}
	rpc, https := c.TLS.InternalRPC, c.TLS.HTTPS
	hasCA := func(s tlsutil.Stanza) bool { return s.CAFile != "" || s.CAPath != "" }
	var missing string
	switch {
	case !usesFiles(rpc):
		missing = "no CA and no certificate"
	case hasCA(https) && !hasCA(rpc):
		missing = "no CA"
	case https.CertFile != "" && rpc.CertFile == "":
		missing = "no certificate"
	default:
		return
	}
	b.warnOnce(key, "%s finds %s: checks use those of tls.internal_rpc or tls.defaults, and not those of tls.https", b.keyAt(key), missing)
}

// TLSUtil returns the settings for package tlsutil. With -dev and with auto_encrypt.tls, the
// caller has to add certificates, which exist only in memory.
func (c *Config) TLSUtil() tlsutil.Config {
	tc := tlsutil.Config{
		InternalRPC: c.TLS.InternalRPC,
		HTTPS:       c.TLS.HTTPS,
		Thresholds:  new(c.TLS.Thresholds),
		Datacenter:  c.Node.Datacenter,
		Domain:      c.Node.Domain,
		Server:      c.Node.Server,
		ServesHTTPS: len(c.Listeners.HTTPS) > 0,
	}
	// A member follows the changes of its cluster's CA even if it has a ca_file. Otherwise an eviction would cut it off.
	rpc, dir := &tc.InternalRPC, filepath.Dir(c.Member.File)
	usesClusterCertificate := c.Member.File != "" && rpc.CertFile == filepath.Join(dir, "member.pem")
	if roots := filepath.Join(dir, "roots.pem"); usesClusterCertificate && rpc.CAFile != roots {
		rpc.MemberCAFile = roots
	}
	// verify_incoming needs a certificate, and with auto_encrypt.tls the agent gets its certificate only later, from the
	// servers. So the setting stays on only for HTTPS with a certificate in a file.
	if c.AutoEncrypt.TLS {
		tc.InternalRPC.VerifyIncoming = false
		tc.HTTPS.VerifyIncoming = tc.HTTPS.VerifyIncoming && tc.HTTPS.CertFile != ""
	}
	return tc
}

// AutoEncrypt has the settings of auto_encrypt: client agents get their certificates from the
// servers.
type AutoEncrypt struct {
	AllowTLS bool `key:"auto_encrypt.allow_tls"` // a server gives certificates to client agents
	TLS      bool `key:"auto_encrypt.tls"`       // this client agent gets its certificate from the servers
	// Fallback is set in place of TLS if cert_file is from the configured CA. The agent then uses a certificate from the servers
	// only if they would refuse the one in cert_file.
	Fallback bool
	// DNSNames and IPs are additional names for the certificate from the servers.
	DNSNames []string
	IPs      []net.IP
}

// autoEncrypt completes c.AutoEncrypt, and checks that the other settings fit it. On a client agent with auto_encrypt.tls, it
// also changes the TLS settings of internal RPC. If that agent already has a certificate from the configured CA, it keeps that
// certificate, and auto_encrypt is only a fallback.
func (b *builder) autoEncrypt(c *Config) {
	const tlsKey, allowKey = "auto_encrypt.tls", "auto_encrypt.allow_tls"
	a := &c.AutoEncrypt
	a.DNSNames, a.IPs = b.nameList("auto_encrypt.dns_san"), b.ipList("auto_encrypt.ip_san")
	rpc := &c.TLS.InternalRPC
	clientWantsCert := a.TLS && !c.Node.Server
	// A foreign certificate is one that the CA in ca_file has not signed, such as a public certificate for the web UI.
	// Internal RPC uses the certificate of auto_encrypt in its place. HTTPS keeps the foreign certificate.
	if clientWantsCert && rpc.HasForeignCert() {
		if key := "tls.internal_rpc.cert_file"; b.isSet(key) {
			b.warnf("%s has no effect: it is not from the CA in \"ca_file\", so RPC uses the auto_encrypt certificate", b.keyAt(key))
		}
		rpc.CertFile, rpc.KeyFile = "", ""
	}
	hasCert, hasCA := rpc.CertFile != "", cmp.Or(rpc.CAFile, rpc.CAPath) != ""
	if clientWantsCert {
		rpc.VerifyOutgoing = true // as in Consul, auto_encrypt.tls implies verify_outgoing
	}
	// This fault does not stop the agent, so the checks of the switch below must still run.
	if a.AllowTLS && !c.Node.Server {
		if b.mayBeElsewhere("server") {
			b.needsf("server", "%s is for servers only", b.keyAt(allowKey))
		} else {
			b.faultAndReset(allowKey, "is for servers only")
		}
		a.AllowTLS = false
	}
	switch {
	case a.TLS && c.Node.Server:
		b.errorf("%s is for client agents only", b.keyAt(tlsKey))
	case a.TLS && b.boolean("auto_config.enabled", false):
		b.errorf("%s and \"auto_config.enabled\" cannot be used together", b.keyAt(tlsKey))
	case a.TLS && !hasCA:
		b.needsf(caFileKey, "%s needs \"ca_file\", the servers' CA: without it, this agent would trust anyone who responds; "+
			"or let the agent join with a join token, which needs no files",
			b.keyAt(tlsKey))
	case a.TLS && hasCert:
		b.warnf("%s has no effect: this agent uses the certificate in \"cert_file\", as long as that is valid for RPC", b.keyAt(tlsKey))
		a.TLS, a.Fallback = false, true
	case a.TLS && len(c.Join.RetryLAN)+len(c.Join.CloudLAN) == 0:
		b.machineErrorf("%s needs \"retry_join\", the addresses of the servers that issue the certificate", b.keyAt(tlsKey))
	case a.AllowTLS && !c.Node.DevKeys && !hasCert:
		b.warnf("%s has no effect, because this server has no certificate: set \"cert_file\" and \"key_file\"", b.keyAt(allowKey))
	case a.AllowTLS && !c.Node.DevKeys && !rpc.VerifyIncoming:
		b.warnf("%s is true, but \"verify_incoming\" is not: this server also accepts agents without a certificate", b.keyAt(allowKey))
	}
}

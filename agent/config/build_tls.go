package config

import (
	"strings"

	"lictor/tlsutil"
)

var tlsVersions = map[string]string{
	"": "TLSv1_2", "TLS_AUTO": "TLSv1_2", "TLSv1_0": "TLSv1_0", "TLSv1_1": "TLSv1_1", "TLSv1_2": "TLSv1_2", "TLSv1_3": "TLSv1_3",
}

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

// stanza returns the TLS settings of one protocol. Unset keys are read from tls.defaults.
func (b *builder) stanza(prefix string) tlsutil.Stanza {
	from := func(key string) string { // the full key that the value comes from
		if b.isSet(prefix + key) {
			return prefix + key
		}
		return "tls.defaults." + key
	}
	var s tlsutil.Stanza
	b.read("tls.defaults", &s)
	b.read(strings.TrimSuffix(prefix, "."), &s)
	version := from("tls_min_version")
	known, ok := tlsVersions[b.str(version)]
	if !ok {
		b.errorOnce(version, "%s must be one of TLS_AUTO, TLSv1_0, TLSv1_1, TLSv1_2, TLSv1_3", b.keyAt(version))
	}
	s.MinVersion = known
	if known == "TLSv1_0" || known == "TLSv1_1" {
		b.warnOnce(version, "%s: versions below TLSv1_2 are not secure", b.keyAt(version))
	}
	suites := from("tls_cipher_suites")
	if text := b.str(suites); text != "" {
		inherited := strings.HasPrefix(suites, "tls.defaults.") && b.isSet(prefix+"tls_min_version")
		switch {
		case known == "TLSv1_3" && inherited:
		case known == "TLSv1_3":
			b.warnOnce(suites, "%s has no effect with TLSv1_3", b.keyAt(suites))
		default:
			s.CipherSuites = b.suites(suites, text)
		}
	}
	curves := from("tls_ecdh_curves")
	var err error
	if s.Curves, err = tlsutil.ParseCurves(b.str(curves)); err == nil {
		err = s.CheckCurves()
	}
	if err != nil { // a shorter list than the one that was meant could lack the post-quantum key exchange
		b.errorOnce(curves, "%s %w", b.keyAt(curves), err)
	}
	if (s.CertFile == "") != (s.KeyFile == "") {
		set, missing := from("cert_file"), from("key_file")
		if s.CertFile == "" {
			set, missing = missing, set
		}
		if n := b.tree.get(set); n != nil && n.oldKey != "" { // name the old key too, as in the file
			missing = strings.TrimPrefix(missing, "tls.defaults.")
		}
		b.errorOnce(set, "%s is set, but \"%s\" is not", b.keyAt(set), missing)
	}
	return s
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
			if b.first(key + name) {
				b.faultf("%s: %.64q is not a supported cipher suite; the agent runs without it", b.keyAt(key), name)
			}
			continue
		}
		out = append(out, name)
	}
	if len(out) == 0 {
		b.errorOnce(key, "%s has no supported cipher suite", b.keyAt(key))
	}
	return out
}

// checkTLS adds an error if a verify setting is on but the CA or certificate that it needs
// is not set. The agent must not start without the encryption that its configuration asks
// for.
func (b *builder) checkTLS(c *Config) {
	rpc, https := c.TLS.InternalRPC, c.TLS.HTTPS
	need := func(on bool, protocol, setting string, ok bool, needed string) {
		if !on || ok {
			return
		}
		key := "tls." + protocol + "." + setting
		if !b.isSet(key) {
			key = "tls.defaults." + setting
		}
		b.errorOnce(key+needed, "%s is true, so %s must be set", b.keyAt(key), needed)
	}
	hasCA := rpc.CAFile != "" || rpc.CAPath != ""
	const ca, cert = `"ca_file" or "ca_path"`, `"cert_file" and "key_file"`
	if rpc.VerifyServerHostname {
		need(true, "internal_rpc", "verify_server_hostname", hasCA, ca)
	} else {
		need(rpc.VerifyOutgoing, "internal_rpc", "verify_outgoing", hasCA, ca)
	}
	need(rpc.VerifyIncoming, "internal_rpc", "verify_incoming", hasCA, ca)
	need(rpc.VerifyIncoming, "internal_rpc", "verify_incoming", rpc.CertFile != "", cert)
	// Plaintext has no key exchange at all, so the setting would promise too much without these.
	if key := "tls.internal_rpc.require_post_quantum"; rpc.RequirePostQuantum && !(rpc.VerifyOutgoing && (rpc.VerifyIncoming || !c.Node.Server)) {
		b.errorOnce(key, "%s is true, so verify_outgoing must be true, and on servers verify_incoming, too: otherwise the agent would still accept plaintext", b.keyAt(key))
	}
	if len(c.Listeners.HTTPS) > 0 {
		need(https.VerifyIncoming, "https", "verify_incoming", https.CAFile != "" || https.CAPath != "", ca)
	}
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
	if c.AutoEncrypt.TLS { // the certificate comes from the servers, and verify_incoming needs it
		tc.InternalRPC.VerifyIncoming = false
		tc.HTTPS.VerifyIncoming = tc.HTTPS.VerifyIncoming && tc.HTTPS.CertFile != ""
	}
	return tc
}

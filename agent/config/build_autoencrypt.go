package config

import (
	"cmp"
	"net"
)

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

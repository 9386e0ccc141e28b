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
	// DNSNames and IPs are additional names for that certificate.
	DNSNames []string `key:"auto_encrypt.dns_san"`
	IPs      []net.IP
}

func (b *builder) autoEncrypt(c *Config) {
	const tls, allow = "auto_encrypt.tls", "auto_encrypt.allow_tls"
	a := &c.AutoEncrypt
	a.IPs = b.ipList("auto_encrypt.ip_san")
	rpc := &c.TLS.InternalRPC
	hasCert, hasCA := rpc.CertFile != "", cmp.Or(rpc.CAFile, rpc.CAPath) != ""
	if a.TLS && !c.Node.Server {
		rpc.VerifyOutgoing = true // as in Consul
	}
	switch {
	case a.TLS && c.Node.Server:
		b.errorf("%s is for client agents only", b.keyAt(tls))
	case a.AllowTLS && !c.Node.Server:
		b.fault(allow, "is for servers only")
		a.AllowTLS = false
	case a.TLS && b.boolean("auto_config.enabled", false):
		b.errorf("%s and \"auto_config.enabled\" cannot be used together", b.keyAt(tls))
	case a.TLS && !hasCA:
		b.errorf("%s needs \"ca_file\", the CA of the servers: without it, this agent would trust everybody who answers; or let the agent join with a join token, which needs no files", b.keyAt(tls))
	case a.TLS && hasCert:
		b.warnf("%s has no effect: this agent uses the certificate in \"cert_file\"", b.keyAt(tls))
		a.TLS = false
	case a.TLS && len(c.Join.RetryLAN)+len(c.Join.CloudLAN) == 0:
		b.machineErrorf("%s needs \"retry_join\", the addresses of the servers that issue the certificate", b.keyAt(tls))
	case a.AllowTLS && !b.dev && !hasCert:
		b.warnf("%s has no effect, because this server has no certificate: set \"cert_file\" and \"key_file\"", b.keyAt(allow))
	case a.AllowTLS && !b.dev && !rpc.VerifyIncoming:
		b.warnf("%s is true, but \"verify_incoming\" is not: this server also accepts agents without a certificate", b.keyAt(allow))
	}
}

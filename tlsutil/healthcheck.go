package tlsutil

import "crypto/tls"

// CheckConfig returns the tls.Config for the connection of a health check. If c is nil, it
// uses the system's CAs. If c is not nil (enable_agent_tls_for_checks), it uses the CA and
// the certificate of internal RPC, and also trusts the CAs of auto_encrypt, as Consul does.
// If serverName is "", the caller must set ServerName in the result.
//
// If skipVerify is set (tls_skip_verify in the check), the connection does not verify the
// server. This applies only to that check.
func CheckConfig(c *Configurator, serverName string, skipVerify bool) *tls.Config {
	tc := &tls.Config{ServerName: serverName, MinVersion: tls.VersionTLS12, InsecureSkipVerify: skipVerify}
	if c == nil {
		return tc
	}
	m := c.state.Load().rpc
	tc.RootCAs, tc.GetClientCertificate = m.withCAs(m.issuers).pool, m.clientCertificate
	// tls_min_version can lower the minimum, so that old services can be checked. It never raises the minimum above TLS 1.2.
	tc.MinVersion = min(tc.MinVersion, m.settings.MinVersion)
	return tc
}

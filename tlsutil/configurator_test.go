package tlsutil

import (
	"crypto/tls"
	"errors"
	"testing"

	"lictor/test/harness/expect"
)

func TestNoIncomingTLSWithoutACertificate(t *testing.T) {
	c := mustNew(t, rpcConfig(mustCA(t).Cert, nil, false, true, true))
	if _, err := c.IncomingRPC(); !errors.Is(err, ErrNoCertificate) {
		t.Errorf("RPC: %v", err)
	}
	if _, err := c.IncomingHTTPS(); !errors.Is(err, ErrNoCertificate) {
		t.Errorf("HTTPS: %v", err)
	}
}

// HTTP/2 is offered only if the connection gets a cipher suite with which it is allowed.
func TestHTTP2NeedsACipherSuiteWithoutCBC(t *testing.T) {
	cert := mustIssue(t, mustCA(t), RoleServer, "dc1")
	const cbc, gcm = tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA, tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
	for name, row := range map[string]struct {
		suites     []string // tls_cipher_suites
		minVersion string
		client     *tls.Config
		want       string
	}{
		"defaults":                 {nil, "", &tls.Config{}, "h2"},
		"TLS 1.3 and CBC suites":   {[]string{"TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA"}, "", &tls.Config{}, "h2"},
		"TLS 1.2":                  {nil, "", &tls.Config{MaxVersion: tls.VersionTLS12}, "h2"},
		"CBC configured":           {[]string{"TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA"}, "", &tls.Config{MaxVersion: tls.VersionTLS12}, "http/1.1"},
		"CBC and GCM configured":   {[]string{"TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"}, "", &tls.Config{MaxVersion: tls.VersionTLS12}, "h2"},
		"GCM only for RSA":         {[]string{"TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"}, "", &tls.Config{MaxVersion: tls.VersionTLS12}, "http/1.1"},
		"a client that has CBC":    {nil, "", &tls.Config{MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{cbc}}, "http/1.1"},
		"a client that has both":   {nil, "", &tls.Config{MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{cbc, gcm}}, "h2"},
		"a client that has TLS1.1": {nil, "TLSv1_1", &tls.Config{MinVersion: tls.VersionTLS11, MaxVersion: tls.VersionTLS11}, "http/1.1"},
	} {
		t.Run(name, func(t *testing.T) {
			if row.suites != nil || row.minVersion != "" || len(row.client.CipherSuites) == 1 {
				expect.NotApproved(t, "suites with CBC and SHA-1")
			}
			c := mustNew(t, Config{HTTPS: Stanza{CertPEM: cert.Cert, KeyPEM: cert.Key, CipherSuites: row.suites, MinVersion: row.minVersion}, Datacenter: "dc1", Domain: "consul"})
			server, err := c.IncomingHTTPS()
			if err != nil {
				t.Fatal(err)
			}
			row.client.InsecureSkipVerify, row.client.NextProtos = true, []string{"h2", "http/1.1"}
			conn, _, err, serverErr := handshake(t, server, row.client)
			if err != nil || serverErr != nil {
				t.Fatal(err, serverErr)
			}
			if cs := conn.ConnectionState(); cs.NegotiatedProtocol != row.want {
				t.Errorf("%s with %s, want %s", cs.NegotiatedProtocol, tls.CipherSuiteName(cs.CipherSuite), row.want)
			}
		})
	}
}

func TestCheckConfig(t *testing.T) {
	ca := mustCA(t)
	agent := mustNew(t, rpcConfig(ca.Cert, mustIssue(t, ca, RoleClient, "dc1"), false, true, false))
	server := mustNew(t, rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), true, true, false))
	in, err := server.IncomingRPC() // asks for a certificate of the CA
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		name   string
		client *tls.Config
		ok     bool
	}{
		{"the agent's material", CheckConfig(agent, "localhost", false), true},
		{"another name", CheckConfig(agent, "elsewhere.example", false), false},
		{"the system's CAs", CheckConfig(nil, "localhost", false), false},
		{"no verification, and no certificate", CheckConfig(nil, "localhost", true), false},
	} {
		_, _, serverErr, clientErr := handshake(t, in, tc.client)
		if ok := serverErr == nil && clientErr == nil; ok != tc.ok {
			t.Errorf("%s: %v %v", tc.name, serverErr, clientErr)
		}
	}
	if tc := CheckConfig(agent, "", true); tc.MinVersion < tls.VersionTLS12 {
		t.Error("a check may speak old versions")
	}
}

package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"testing"
	"time"
)

// returningClient is a client of the HTTPS API that keeps its session tickets.
type returningClient struct {
	*testing.T
	conf     *tls.Config
	agent    *Configurator
	settings Config
	ahead    time.Duration // of the agent's clock
}

// connect opens a connection. err is the agent's refusal.
func (c *returningClient) connect() (cs tls.ConnectionState, err error) {
	c.Helper()
	conf, err := c.agent.IncomingHTTPS()
	if err != nil {
		c.Fatal(err)
	}
	server, client, err, _ := handshake(c, conf, c.conf)
	if err == nil {
		go server.Close()
		client.Read(make([]byte, 1)) // with TLS 1.3, the ticket follows the handshake
	}
	return server.ConnectionState(), err
}

func (c *returningClient) reload(change func(*Stanza)) {
	c.Helper()
	change(&c.settings.HTTPS)
	if err := c.agent.Update(c.settings); err != nil {
		c.Fatal(err)
	}
}

// A client of the HTTPS API can resume its session, but never gets in with a ticket if a full handshake would refuse it.
//
// What we rely on in crypto/tls: it calls VerifyConnection for a resumed session too, with the certificates of the first handshake.
func TestResumedSessions(t *testing.T) {
	t.Parallel()
	const resumed, fullHandshake, refused = "resumed", "full handshake", "refused"
	ca, otherCA := mustCA(t), mustCA(t)
	own := mustIssue(t, ca, RoleServer, "dc1")
	clientCert := func(names int, lifetime time.Duration) []tls.Certificate {
		template := &x509.Certificate{
			NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(lifetime), ExtKeyUsage: []x509.ExtKeyUsage{clientAuth},
			DNSNames: slices.Repeat([]string{"program.example.com"}, names),
		}
		pair := issueRaw(t, ca, template)
		cert, err := tls.X509KeyPair(pair.Cert, pair.Key)
		if err != nil {
			t.Fatal(err)
		}
		return []tls.Certificate{cert}
	}
	usual, huge, renewed := clientCert(1, time.Hour), clientCert(4000, time.Hour), clientCert(1, day)
	manyCAs := slices.Clone(ca.Cert) // so many that the verifier builds the chains, and not crypto/tls
	for len(manyCAs) < 16*maxCANamesBytes {
		manyCAs = append(manyCAs, mustCA(t).Cert...)
	}
	nothing := func(*returningClient) {}
	revoke := func(c *returningClient) { c.agent.RefuseRevoked(usual[0].Leaf.Equal) }
	expire := func(c *returningClient) { c.ahead = 2 * time.Hour }
	andRenew := func(change func(*returningClient)) func(*returningClient) {
		return func(c *returningClient) { change(c); c.conf.Certificates = renewed }
	}
	requireCert := func(c *returningClient) { c.reload(func(s *Stanza) { s.VerifyIncoming = true }) }
	replaceCurve := func(c *returningClient) { c.reload(func(s *Stanza) { s.Curves = []tls.CurveID{tls.CurveP384} }) }
	replaceCA := func(c *returningClient) { c.reload(func(s *Stanza) { s.CAPEM = otherCA.Cert }) }

	for _, row := range []struct {
		name   string
		cas    []byte
		cert   []tls.Certificate // verify_incoming is on if there is one
		change func(*returningClient)
		want   string
	}{
		{"no change, no certificate", ca.Cert, nil, nothing, resumed},
		{"no change", ca.Cert, usual, nothing, resumed},
		{"no change, many CAs", manyCAs, usual, nothing, resumed},
		{"a certificate that fits into no ticket", ca.Cert, huge, nothing, fullHandshake},
		{"revoked", ca.Cert, usual, revoke, refused},
		{"revoked, many CAs", manyCAs, usual, revoke, refused},
		{"expired", ca.Cert, usual, expire, refused},
		{"expired, many CAs", manyCAs, usual, expire, refused},
		{"revoked and renewed", ca.Cert, usual, andRenew(revoke), fullHandshake},
		{"revoked and renewed, many CAs", manyCAs, usual, andRenew(revoke), fullHandshake},
		{"expired and renewed", ca.Cert, usual, andRenew(expire), fullHandshake},
		{"expired and renewed, many CAs", manyCAs, usual, andRenew(expire), fullHandshake},
		{"another CA", ca.Cert, usual, replaceCA, refused},
		{"another CA, many CAs", manyCAs, usual, replaceCA, refused},
		{"verify_incoming is turned on", ca.Cert, nil, requireCert, refused},
		{"the client's curve is turned off", ca.Cert, nil, replaceCurve, refused},
		{"any reload", ca.Cert, usual, func(c *returningClient) { c.reload(func(*Stanza) {}) }, fullHandshake},
		{"an old ticket", ca.Cert, nil, func(c *returningClient) { c.ahead = 8 * day }, fullHandshake},
	} {
		for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
			t.Run(fmt.Sprintf("%s/%s", row.name, tls.VersionName(version)), func(t *testing.T) {
				c := &returningClient{T: t, conf: &tls.Config{
					InsecureSkipVerify: true, ServerName: "agent", Certificates: row.cert, MaxVersion: version,
					CurvePreferences: []tls.CurveID{tls.CurveP256}, ClientSessionCache: tls.NewLRUClientSessionCache(1),
				}}
				c.settings = Config{
					HTTPS:      Stanza{CAPEM: row.cas, CertPEM: own.Cert, KeyPEM: own.Key, VerifyIncoming: row.cert != nil},
					Datacenter: "dc1", Domain: "consul", Clock: func() time.Time { return time.Now().Add(c.ahead) },
				}
				c.agent = mustNew(t, c.settings)
				if _, err := c.connect(); err != nil {
					t.Fatal(err)
				}
				row.change(c)
				cs, err := c.connect()
				got := fullHandshake
				if err != nil {
					got = refused
				} else if cs.DidResume {
					got = resumed
				}
				if got != row.want {
					t.Fatalf("%s (%v), want %s", got, err, row.want)
				}
				if err == nil && (len(cs.PeerCertificates) != len(row.cert) || c.agent.RecheckHTTPS(&cs) != nil) {
					t.Errorf("the connection has %d certificates, and its recheck returns %v", len(cs.PeerCertificates), c.agent.RecheckHTTPS(&cs))
				}
			})
		}
	}
}

// Connections between agents live long, so the RPC port issues no tickets.
func TestRPCResumesNoSession(t *testing.T) {
	t.Parallel()
	ca := mustCA(t)
	conf, err := mustNew(t, rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), false, false, false)).IncomingRPC()
	if err != nil {
		t.Fatal(err)
	}
	client := &tls.Config{InsecureSkipVerify: true, ServerName: "agent", MaxVersion: tls.VersionTLS12, ClientSessionCache: tls.NewLRUClientSessionCache(1)}
	for range 2 {
		if server, _, err, _ := handshake(t, conf, client); err != nil || server.ConnectionState().DidResume {
			t.Fatalf("resumed: %v, error: %v", server.ConnectionState().DidResume, err)
		}
	}
}

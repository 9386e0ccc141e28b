package tlsutil

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"testing"
	"time"
)

// verdictTable says what an agent of dc1 makes of each certificate of testPKI.holders. Each column stands for all doors that must
// agree: see testPKI.doors. A cell has "ok", the role that the holder gets ("-" is none, "+" marks further roles from a wildcard or
// an address), or the reason for the refusal. "no" is a refusal at a door that gives no reason.
const verdictTable = `
                              | caller role    anyone https  server named  dc2    token  anyCA  member  ofDC2
server                        | ok     server  ok     ok     ok     ok     name   ok     ok     server  no
server that has joined        | ok     server  ok     ok     ok     ok     name   ok     ok     server  no
client                        | ok     client  ok     ok     ok     name   name   name   name   client  no
cli                           | ok     cli+    ok     ok     ok     name   name   name   name   cli     no
remote server                 | ok     remote  ok     ok     ok     name   ok     name   name   remote  ok
client and server             | ok     client+ ok     ok     ok     ok     name   name   name   client+ no
wildcard                      | ok     -+      ok     ok     ok     ok     name   name   name   -+      no
wildcard of dc2               | ok     -+      ok     ok     ok     name   ok     name   name   -+      no
host name                     | ok     -+      ok     ok     ok     name   name   name   name   -       no
server in the common name     | ok     -+      ok     ok     ok     name   name   name   name   -       no
server, only serverAuth       | usage  no      ok     usage  ok     ok     name   ok     ok     usage   no
server, only clientAuth       | ok     server  ok     ok     usage  usage  name   usage  usage  server  no
remote, only serverAuth       | usage  no      ok     usage  ok     name   ok     name   name   usage   no

service                       | kind   no      ok     kind   kind   name   name   name   name   kind    no
service named server          | kind   no      ok     kind   kind   kind   name   kind   kind   kind    no
service named remote          | kind   no      ok     kind   kind   name   kind   name   name   kind    no
auto_encrypt                  | ok     client  ok     kind   kind   name   name   name   name   kind    no
auto_encrypt named server     | ok     server  ok     kind   kind   kind   name   kind   kind   kind    no
auto_encrypt named remote     | ok     remote  ok     kind   kind   name   kind   name   name   kind    no
Consul's client               | ok     client  ok     kind   kind   name   name   name   name   kind    no
Consul's client named server  | ok     server  ok     kind   kind   kind   name   kind   kind   kind    no
Consul's client named remote  | ok     remote  ok     kind   kind   name   kind   name   name   kind    no
Consul's server               | kind   no      ok     kind   kind   name   name   name   name   kind    no
Consul's server named server  | kind   no      ok     kind   kind   kind   name   kind   kind   kind    no
Consul's server named remote  | kind   no      ok     kind   kind   name   kind   name   name   kind    no

server, just expired          | dates  no      ok     dates  dates  dates  dates  dates  dates  server  no
server, long expired          | dates  no      ok     dates  dates  dates  dates  dates  dates  late    no
server, not yet valid         | dates  no      ok     dates  dates  dates  dates  dates  dates  dates   no
remote, just expired          | dates  no      ok     dates  dates  dates  dates  dates  dates  remote  no
server, revoked               | revok  no      revok  revok  revok  revok  name   revok  revok  revok   no
server, revoked and expired   | dates  no      revok  dates  dates  dates  dates  dates  dates  revok   no
client, revoked               | revok  no      revok  revok  revok  name   name   name   name   revok   no
remote, revoked               | revok  no      revok  revok  revok  name   revok  name   name   revok   no

server of an intermediate     | ok     server  ok     ok     ok     ok     name   ok     ok     server  no
server, intermediate expired  | dates  no      ok     dates  dates  dates  name   dates  dates  dates   no
server, cross-signed          | ok     server  ok     ok     ok     ok     name   ok     ok     server  no
server of another CA          | CA     no      ok     CA     CA     CA     name   CA     ok     CA      no
remote of another CA          | CA     no      ok     CA     CA     name   CA     CA     name   CA      no
server of a namesake CA       | CA     no      ok     CA     CA     CA     name   CA     ok     CA      no
server of the HTTPS CA        | CA     no      ok     ok     CA     CA     name   CA     ok     CA      no

client of the client CA       | ok     client  ok     CA     CA     name   name   CA     name   client  no
Consul's client of client CA  | ok     client  ok     CA     CA     name   name   CA     name   kind    no
wildcard client of client CA  | ok     client  ok     CA     CA     CA     name   CA     name   client  no
server of the client CA       | ok     -       ok     CA     CA     CA     name   CA     ok     -       no
cli of the client CA          | ok     -       ok     CA     CA     name   name   CA     name   -       no
remote of the client CA       | ok     -       ok     CA     CA     name   CA     CA     name   -       no

remote of dc2's CA            | ok     remote  ok     CA     CA     name   ok     CA     name   CA      ok
server of dc2's CA            | ok     -       ok     CA     CA     CA     name   CA     ok     CA      no
client of dc2's CA            | ok     -       ok     CA     CA     name   name   CA     name   CA      no
wildcard of dc2's CA          | ok     -       ok     CA     CA     name   ok     CA     name   CA      no
remote of dc3's CA            | ok     -       ok     CA     CA     name   CA     CA     name   CA      no
`

// What we rely on in crypto/tls: it sends the alerts for an unknown CA and an expired certificate only if it builds the chain itself.
// Why: every error of our verifier becomes the alert "bad certificate".
func TestEveryCertificateAtEveryDoor(t *testing.T) {
	t.Parallel()
	pki := newTestPKI(t)
	holders, doors := pki.holders(t), pki.doors(t)
	lines := slices.DeleteFunc(strings.Split(verdictTable, "\n"), func(line string) bool { return line == "" })
	columns := strings.Fields(lines[0])[1:]
	if len(lines[1:]) != len(holders) || len(columns) != len(doors) {
		t.Fatalf("the table has %d rows and %d columns, want %d and %d", len(lines[1:]), len(columns), len(holders), len(doors))
	}
	for _, line := range lines[1:] {
		name, cells, _ := strings.Cut(line, "|")
		name, wants := strings.TrimSpace(name), strings.Fields(cells)
		t.Run(name, func(t *testing.T) {
			for i, column := range columns {
				for door, try := range doors[column] {
					got, want := try(t, holders[name]), wants[i]
					isRefusalWithoutReason := got == "no" && want != "ok" && column != "role"
					if got != want && !isRefusalWithoutReason {
						t.Errorf("%s, %s: got %s, want %s", column, door, got, want)
					}
				}
			}
		})
	}
}

// An open connection was verified with a CA that is both ours and a CA for clients. Its server keeps its role when a reload brings a
// new certificate for our CA, although the chain of the handshake then ends at a CA that is only for clients.
func TestRoleSurvivesARenewedCA(t *testing.T) {
	t.Parallel()
	ca := rootCA(t, "ours", nil)
	own := mustIssue(t, ca, RoleServer, "dc1")
	c := mustNew(t, rpcConfig(ca.Cert, own, true, true, true))
	must(t, c.AcceptClients(ca.Cert))
	cs, err := holderOf(t, ca, mustIssue(t, ca, RoleServer, "dc1")).call(t, c.IncomingRPC)
	must(t, err)
	must(t, c.Update(rpcConfig(rootCA(t, "ours", ca.Key).Cert, own, true, true, true)))
	if id := c.Identify(cs); id.Role != RoleServer {
		t.Errorf("the peer has %s", id)
	}
}

// The signatures that a handshake has checked are not checked again. The test damages the signature after the handshake: a second check
// would fail.
func TestSignaturesAreCheckedOnce(t *testing.T) {
	t.Parallel()
	pki := newTestPKI(t)
	c, holders := pki.agent(t, true, true, true), pki.holders(t)
	for name, want := range map[string]Role{
		"server": RoleServer, "server, cross-signed": RoleServer,
		"client of the client CA": RoleClient, "remote of dc2's CA": RoleRemoteServer,
	} {
		cs, err := holders[name].call(t, c.IncomingRPC)
		must(t, err)
		cs.PeerCertificates[0].Signature = nil
		if err, id := c.Recheck(cs, Incoming, ""), c.Identify(cs); err != nil || id.Role != want {
			t.Errorf("%s: %v, %s", name, err, id)
		}
		cs.VerifiedChains = nil
		if c.Recheck(cs, Incoming, "") == nil {
			t.Errorf("%s: the damage does not show", name)
		}
	}
}

// Inspect predicts what an agent with the CA would do, also for certificates that the CA has signed for other uses.
func TestInspectAgreesWithTheVerifier(t *testing.T) {
	t.Parallel()
	pki := newTestPKI(t)
	holders := pki.holders(t)
	for name, want := range map[string]string{
		"server":                    "accepted accepted accepted",
		"client":                    "accepted accepted refused",
		"auto_encrypt named server": "accepted refused refused",
		"service named server":      "refused refused refused",
		"server of another CA":      "refused refused refused",
	} {
		r, err := Inspect(holders[name].Cert, pki.ours.Cert, "dc1", "consul", time.Now())
		must(t, err)
		var got []string
		for _, v := range r.Verdicts {
			word, _, _ := strings.Cut(v[1], ":")
			got = append(got, word)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: %q, want %s", name, r.Verdicts, want)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// testPKI has the CAs that the agent under test trusts, each for other peers.
type testPKI struct{ ours, https, clients, dc2, dc3 *Pair }

func newTestPKI(t *testing.T) testPKI {
	ca := func(name string) *Pair { return rootCA(t, name, nil) }
	return testPKI{ca("ours"), ca("https"), ca("clients"), ca("dc2"), ca("dc3")}
}

// rootCA returns a self-signed CA that has been valid for a long time. If keyPEM is nil, the CA has a new key.
func rootCA(t *testing.T, name string, keyPEM []byte) *Pair {
	key, keyPEM, err := CARequest{Key: keyPEM}.key()
	must(t, err)
	tpl := always.of(x509.Certificate{Subject: x509Name(name), IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	der, err := x509.CreateCertificate(rand.Reader, tpl, tpl, key.Public(), key)
	must(t, err)
	return &Pair{encode("CERTIFICATE", der), keyPEM}
}

// revokedSerial is the serial number of all revoked certificates.
var revokedSerial = big.NewInt(666)

func hasRevokedSerial(cert *x509.Certificate) bool { return cert.SerialNumber.Cmp(revokedSerial) == 0 }

// agent returns a server of dc1 with these verify settings.
func (p testPKI) agent(t *testing.T, in, out, name bool) *Configurator {
	cfg := rpcConfig(p.ours.Cert, mustIssue(t, p.ours, RoleServer, "dc1"), in, out, name)
	cfg.HTTPS = cfg.InternalRPC
	cfg.HTTPS.MoreCAs = p.https.Cert
	c := mustNew(t, cfg)
	must(t, c.AcceptClients(p.clients.Cert))
	must(t, c.TrustDatacenters(map[string]string{"dc2": string(p.dc2.Cert), "dc3": string(p.dc3.Cert)}))
	c.RefuseRevoked(hasRevokedSerial)
	return c
}

// holder is a peer that presents a certificate, and verifies nothing itself.
type holder struct {
	*Pair
	root  *Pair
	chain []*x509.Certificate
	conf  *tls.Config
}

func holderOf(t *testing.T, root, cert *Pair) holder {
	pair, intermediates, err := parseKeyPair(cert.Cert, cert.Key)
	must(t, err)
	conf := &tls.Config{Certificates: []tls.Certificate{*pair}, GetClientCertificate: clientCertGetter(pair), InsecureSkipVerify: true}
	return holder{cert, root, append([]*x509.Certificate{pair.Leaf}, intermediates...), conf}
}

// holders returns the rows of verdictTable. "server" has the name of the servers of dc1, and "remote" has that of dc2.
func (p testPKI) holders(t *testing.T) map[string]holder {
	const server, remote, client = "server.dc1.consul", "server.dc2.consul", "client.dc1.consul"
	type option = func(*x509.Certificate)
	issue := func(ca *Pair, names string, options ...option) holder {
		tpl := current.of(x509.Certificate{DNSNames: strings.Fields(names)})
		for _, apply := range options {
			apply(tpl)
		}
		return holderOf(t, ca, issueRaw(t, ca, tpl))
	}
	via := func(root *Pair, intermediate []byte, h holder) holder {
		return holderOf(t, root, &Pair{slices.Concat(h.Cert, intermediate), h.Key})
	}
	request := func(ca *Pair, r CertRequest) holder {
		r.Datacenter, r.Domain, r.Days = "dc1", "consul", 1
		cert, err := IssueCertificate(ca, r)
		must(t, err)
		return holderOf(t, ca, cert)
	}
	spiffe := func(path string) option {
		return func(c *x509.Certificate) { c.URIs = uris("spiffe://id.consul" + path) }
	}
	valid := func(v validity) option { return func(c *x509.Certificate) { *c = *v.of(*c) } }
	only := func(u x509.ExtKeyUsage) option {
		return func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{u} }
	}
	subject := func(name pkix.Name) option { return func(c *x509.Certificate) { c.Subject = name } }
	var (
		service      = spiffe("/ns/default/dc/dc1/svc/web")
		consulClient = spiffe("/agent/client/dc/dc1/id/web")
		consulServer = spiffe("/agent/server/dc/dc1")
		autoEncrypt  = subject(pkix.Name{OrganizationalUnit: []string{autoEncryptUnit}})
		revoked      = func(c *x509.Certificate) { c.SerialNumber = revokedSerial }

		middle, expiredMiddle = caFor(t, p.ours, "middle", always), caFor(t, p.ours, "middle", over)
		next, other           = rootCA(t, "next", nil), rootCA(t, "other", nil)
	)
	cross, err := CrossSign(p.ours, next.Cert)
	must(t, err)
	joined := CertRequest{Kind: RoleServer, Node: "s1", Since: time.Now(), URI: uris("spiffe://id.consul/agent/server/dc/dc1/id/s1")[0]}

	return map[string]holder{
		"server":                    request(p.ours, CertRequest{Kind: RoleServer}),
		"server that has joined":    request(p.ours, joined),
		"client":                    request(p.ours, CertRequest{Kind: RoleClient, Node: "web"}),
		"cli":                       request(p.ours, CertRequest{Kind: RoleCLI}),
		"remote server":             issue(p.ours, remote),
		"client and server":         issue(p.ours, client+" "+server),
		"wildcard":                  issue(p.ours, "*.dc1.consul"),
		"wildcard of dc2":           issue(p.ours, "*.dc2.consul"),
		"host name":                 issue(p.ours, "web.example.com"),
		"server in the common name": issue(p.ours, "", subject(x509Name(server))),
		"server, only serverAuth":   issue(p.ours, server, only(x509.ExtKeyUsageServerAuth)),
		"server, only clientAuth":   issue(p.ours, server, only(x509.ExtKeyUsageClientAuth)),
		"remote, only serverAuth":   issue(p.ours, remote, only(x509.ExtKeyUsageServerAuth)),

		"service":                      holderOf(t, p.ours, subjectCert(t, p.ours, Subject{Datacenter: "dc1", Service: "web"})),
		"service named server":         issue(p.ours, server, service),
		"service named remote":         issue(p.ours, remote, service),
		"auto_encrypt":                 request(p.ours, CertRequest{Kind: RoleClient, Node: "web", Open: true}),
		"auto_encrypt named server":    issue(p.ours, server, autoEncrypt),
		"auto_encrypt named remote":    issue(p.ours, remote, autoEncrypt),
		"Consul's client":              issue(p.ours, "localhost", consulClient),
		"Consul's client named server": issue(p.ours, server, consulClient),
		"Consul's client named remote": issue(p.ours, remote, consulClient),
		"Consul's server":              holderOf(t, p.ours, subjectCert(t, p.ours, Subject{Datacenter: "dc1", Server: true})),
		"Consul's server named server": issue(p.ours, server, consulServer),
		"Consul's server named remote": issue(p.ours, remote, consulServer),

		"server, just expired":        issue(p.ours, server, valid(over)),
		"server, long expired":        issue(p.ours, server, valid(validity{-100 * day, -50 * day})),
		"server, not yet valid":       issue(p.ours, server, valid(inHours)),
		"remote, just expired":        issue(p.ours, remote, valid(over)),
		"server, revoked":             issue(p.ours, server, revoked),
		"server, revoked and expired": issue(p.ours, server, revoked, valid(over)),
		"client, revoked":             issue(p.ours, client, revoked),
		"remote, revoked":             issue(p.ours, remote, revoked),

		"server of an intermediate":    via(p.ours, middle.Cert, issue(middle, server)),
		"server, intermediate expired": via(p.ours, expiredMiddle.Cert, issue(expiredMiddle, server)),
		"server, cross-signed":         via(next, cross, issue(next, server)),
		"server of another CA":         issue(other, server),
		"remote of another CA":         issue(other, remote),
		"server of a namesake CA":      issue(rootCA(t, "ours", nil), server),
		"server of the HTTPS CA":       issue(p.https, server),

		"client of the client CA":      issue(p.clients, client),
		"Consul's client of client CA": issue(p.clients, "localhost", consulClient),
		"wildcard client of client CA": issue(p.clients, client+" *.dc1.consul"),
		"server of the client CA":      issue(p.clients, server),
		"cli of the client CA":         issue(p.clients, "cli.dc1.consul"),
		"remote of the client CA":      issue(p.clients, remote),

		"remote of dc2's CA":   issue(p.dc2, remote),
		"server of dc2's CA":   issue(p.dc2, server),
		"client of dc2's CA":   issue(p.dc2, client),
		"wildcard of dc2's CA": issue(p.dc2, "*.dc2.consul"),
		"remote of dc3's CA":   issue(p.dc3, remote),
	}
}

// door shows a certificate to the agent in one way, and returns a cell of verdictTable.
type door func(*testing.T, holder) string

// doors returns the doors of each column of verdictTable.
func (p testPKI) doors(t *testing.T) map[string]map[string]door {
	lax, anyName, strict := p.agent(t, false, false, false), p.agent(t, true, true, false), p.agent(t, true, true, true)
	token := joinTarget(t, p.ours)
	token.IsRevoked = hasRevokedSerial
	rotating, anyCA := token, token
	rotating.CAHash, rotating.OtherCAs = joinTarget(t, mustCA(t)).CAHash, append(rotating.OtherCAs, token.CAHash)
	anyCA.AnyCA = true

	incoming := func(settings func() (*tls.Config, error)) door {
		return func(t *testing.T, h holder) string {
			_, err := h.call(t, settings)
			return reasonOf(err)
		}
	}
	outgoing := func(settings func(string) (*tls.Config, error), dc string) door {
		return func(t *testing.T, h holder) string {
			conf, err := settings(dc)
			must(t, err)
			return dial(t, h.conf, conf)
		}
	}
	fallback := func(string) (*tls.Config, error) { return lax.FallbackRPC(), nil }
	open := func(h holder) *tls.ConnectionState {
		return &tls.ConnectionState{Version: tls.VersionTLS13, PeerCertificates: h.chain}
	}
	recheck := func(c *Configurator, incoming bool, dc string) door {
		return func(_ *testing.T, h holder) string { return reasonOf(c.Recheck(open(h), Direction(incoming), dc)) }
	}
	recheckHTTPS := func(c *Configurator) door {
		return func(_ *testing.T, h holder) string { return reasonOf(c.RecheckHTTPS(open(h))) }
	}
	identify := func(c *Configurator) door {
		return func(t *testing.T, h holder) string {
			cs, _ := h.call(t, c.IncomingRPC)
			return roleIn(c.Identify(cs))
		}
	}
	judge := func(h holder, https bool, dc string) Judgement {
		if https {
			return lax.JudgeHTTPS(h.chain, ServerName(dc, "consul"))
		}
		return lax.Judge(h.chain, ServerName(dc, "consul"))
	}
	// asAgent returns an agent with the holder's certificate. It sends our CA to joining agents, whichever CA has signed the certificate.
	asAgent := func(t *testing.T, h holder) *Configurator {
		c := mustNew(t, rpcConfig(slices.Concat(h.root.Cert, p.ours.Cert), h.Pair, false, false, false))
		c.RefuseRevoked(hasRevokedSerial)
		return c
	}
	join := func(target JoinTarget) door {
		return func(t *testing.T, h holder) string {
			server, err := asAgent(t, h).IncomingJoining()
			must(t, err)
			conf, err := target.Config(nil)
			must(t, err)
			return dial(t, server, conf)
		}
	}

	return map[string]map[string]door{
		"caller": {
			"IncomingRPC": incoming(strict.IncomingRPC),
			"Recheck":     recheck(strict, true, ""),
			"Judge":       func(_ *testing.T, h holder) string { return reasonOf(judge(h, false, "dc1").Incoming) },
		},
		"role": {
			"Identify":                         identify(strict),
			"IdentifyCaller":                   func(_ *testing.T, h holder) string { return roleIn(strict.IdentifyCaller(h.chain)) },
			"Identify without verify_incoming": identify(p.agent(t, false, true, true)),
		},
		"anyone": {
			"IncomingRPC":      incoming(lax.IncomingRPC),
			"Recheck incoming": recheck(lax, true, ""),
			"Recheck outgoing": recheck(lax, false, "dc1"),
			"RecheckHTTPS":     recheckHTTPS(lax),
		},
		"https": {
			"IncomingHTTPS": incoming(strict.IncomingHTTPS),
			"RecheckHTTPS":  recheckHTTPS(strict),
			"Judge":         func(_ *testing.T, h holder) string { return reasonOf(judge(h, true, "dc1").Incoming) },
		},
		"server": {
			"OutgoingRPC": outgoing(anyName.OutgoingRPC, "dc1"),
			"FallbackRPC": outgoing(fallback, "dc1"),
			"Recheck":     recheck(anyName, false, "dc1"),
			"Judge":       func(_ *testing.T, h holder) string { return reasonOf(judge(h, false, "dc1").Outgoing) },
		},
		"named": {
			"OutgoingRPC":  outgoing(strict.OutgoingRPC, "dc1"),
			"VerifyingRPC": outgoing(lax.VerifyingRPC, "dc1"),
			"Recheck":      recheck(strict, false, "dc1"),
			"Judge":        func(_ *testing.T, h holder) string { return okIf(judge(h, false, "dc1").Hostname == nil) },
		},
		"dc2": {
			"OutgoingRPC": outgoing(strict.OutgoingRPC, "dc2"),
			"Recheck":     recheck(strict, false, "dc2"),
			"Judge":       func(_ *testing.T, h holder) string { return okIf(judge(h, false, "dc2").Hostname == nil) },
		},
		"token": {
			"JoinTarget":               join(token),
			"JoinTarget with OtherCAs": join(rotating),
			"IsJoinTarget":             func(t *testing.T, h holder) string { return okIf(asAgent(t, h).IsJoinTarget(token.CAHash)) },
		},
		"anyCA": {"JoinTarget": join(anyCA)},
		"member": {"IdentifyMember": func(t *testing.T, h holder) string {
			cs, err := h.call(t, strict.IncomingJoining)
			must(t, err)
			id, err := strict.IdentifyMember(cs.PeerCertificates, day)
			if err != nil {
				return reasonOf(err)
			}
			return roleIn(id)
		}},
		"ofDC2": {"IsServerOf": func(_ *testing.T, h holder) string {
			return okIf(strict.IsServerOf(h.chain, "dc2", slices.Concat(p.dc2.Cert, p.ours.Cert)))
		}},
	}
}

// call connects the holder to the agent, and returns the agent's view of the connection. It checks the alert that tells the holder
// the reason for a refusal.
func (h holder) call(t *testing.T, settings func() (*tls.Config, error)) (*tls.ConnectionState, error) {
	conf, err := settings()
	must(t, err)
	agent, peer, err, _ := handshake(t, conf, h.conf)
	if err != nil {
		alert, isSpecific := map[string]string{"CA": "unknown certificate authority", "dates": "expired certificate"}[reasonOf(err)]
		if !isSpecific {
			alert = "bad certificate"
		}
		if _, got := peer.Read(make([]byte, 1)); !strings.HasSuffix(fmt.Sprint(got), "remote error: tls: "+alert) {
			t.Errorf("refused with %q, but the peer hears %q", err, got)
		}
	}
	cs := agent.ConnectionState()
	return &cs, err
}

// dial connects the agent to a server, and returns the agent's verdict.
func dial(t *testing.T, server, agent *tls.Config) string {
	_, _, _, err := handshake(t, server, agent)
	return reasonOf(err)
}

func okIf(accepted bool) string {
	if accepted {
		return "ok"
	}
	return "no"
}

// reasonOf returns the cell of verdictTable for an error.
func reasonOf(err error) string {
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	says := func(text string) bool { return strings.Contains(err.Error(), text) }
	switch {
	case err == nil:
		return "ok"
	case errors.Is(err, errRevoked):
		return "revok"
	case errors.Is(err, errService), errors.Is(err, errConsulServer), errors.Is(err, errAutoEncrypt):
		return "kind"
	case errors.Is(err, ErrTooLate):
		return "late"
	case errors.As(err, new(x509.UnknownAuthorityError)), err == ErrOtherCluster:
		return "CA"
	case errors.As(err, new(x509.HostnameError)), says("is not a server in datacenter"):
		return "name"
	case isInvalid && invalid.Reason == x509.Expired, says("compare the clocks"):
		return "dates"
	case isInvalid && invalid.Reason == x509.IncompatibleUsage:
		return "usage"
	}
	return err.Error()
}

// roleIn returns the cell of verdictTable for an identity.
func roleIn(id Identity) string {
	if id.Serial == "" {
		return "no"
	}
	cell := map[Role]string{RoleNone: "-", RoleClient: "client", RoleCLI: "cli", RoleServer: "server", RoleRemoteServer: "remote"}[id.Role]
	if id.NeedsAddr() {
		cell += "+"
	}
	return cell
}

package tlsutil

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/internal/text/textfile"
)

func mustCA(t testing.TB) *Pair {
	t.Helper()
	p, err := CreateCA(CARequest{Domain: "consul", Days: 10})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func mustIssue(t testing.TB, ca *Pair, role Role, dc string) *Pair {
	t.Helper()
	p, err := IssueCertificate(ca, CertRequest{Kind: role, Datacenter: dc, Domain: "consul", Days: 5})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// issueRaw signs a template without any checks.
func issueRaw(t testing.TB, ca *Pair, tpl *x509.Certificate) *Pair {
	t.Helper()
	caCert, caKey, err := parseSigner(ca)
	if err != nil {
		t.Fatal(err)
	}
	key, keyPEM, err := newKey()
	if err != nil {
		t.Fatal(err)
	}
	if tpl.SerialNumber == nil {
		tpl.SerialNumber = big.NewInt(7)
	}
	der, err := x509.CreateCertificate(rand.Reader, tpl, caCert, key.Public(), caKey)
	if err != nil {
		t.Fatal(err)
	}
	return &Pair{Cert: encode("CERTIFICATE", der), Key: keyPEM}
}

func rpcConfig(ca []byte, cert *Pair, in, out, name bool) Config {
	s := Stanza{CAPEM: ca, VerifyIncoming: in, VerifyOutgoing: out, VerifyServerHostname: name}
	if cert != nil {
		s.CertPEM, s.KeyPEM = cert.Cert, cert.Key
	}
	return Config{InternalRPC: s, Datacenter: "dc1", Domain: "consul"}
}

func mustNew(t testing.TB, cfg Config) *Configurator {
	t.Helper()
	c, err := New(cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// handshake runs a TLS handshake over loopback, and returns the connection and the error of
// each side.
func handshake(t testing.TB, server *tls.Config, client *tls.Config) (*tls.Conn, *tls.Conn, error, error) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	raw, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	s, c := tls.Server(accepted, server), tls.Client(raw, client)
	t.Cleanup(func() { s.Close(); c.Close() })
	deadline := time.Now().Add(20 * time.Second)
	raw.SetDeadline(deadline)
	accepted.SetDeadline(deadline)
	done := make(chan error, 1)
	go func() { done <- s.Handshake() }()
	clientErr := c.Handshake()
	if clientErr != nil {
		raw.Close()
	}
	return s, c, <-done, clientErr
}

func TestRoleOf(t *testing.T) {
	for _, row := range []struct {
		names []string
		want  Role
	}{
		{[]string{"server.dc1.consul", "localhost"}, RoleServer},
		{[]string{"SERVER.DC1.Consul"}, RoleServer},
		{[]string{"server.dc2.consul"}, RoleRemoteServer},
		{[]string{"client.dc1.consul"}, RoleClient},
		{[]string{"cli.dc1.consul"}, RoleCLI},
		{[]string{"client.dc2.consul"}, RoleNone},
		{[]string{"server.dc1.consul", "client.dc1.consul"}, RoleClient},
		{[]string{"*.dc1.consul"}, RoleNone},
		{[]string{"server.*.consul"}, RoleNone},
		{[]string{"server.dc1.consul."}, RoleNone},
		{[]string{"node1.server.dc1.consul"}, RoleNone},
		{[]string{"server.dc1.consul.evil"}, RoleNone},
		{[]string{"server.consul"}, RoleNone},
		{[]string{"server..consul"}, RoleNone},
		{[]string{"ſerver.dc1.consul"}, RoleNone},
		{[]string{"localhost"}, RoleNone},
		{nil, RoleNone},
	} {
		if got, _ := roleOf(row.names, "dc1", "consul"); got != row.want {
			t.Errorf("%q: %s, want %s", row.names, got, row.want)
		}
	}
}

// The common name gives no role. Intermediates that the peer sends in the handshake are used.
func TestIdentify(t *testing.T) {
	ca := mustCA(t)
	server := mustNew(t, rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), true, true, true))
	now := time.Now()
	inter := issueRaw(t, ca, &x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(time.Hour)})
	leaf := issueRaw(t, inter, &x509.Certificate{DNSNames: []string{"server.dc1.consul"}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(time.Hour)})
	chained := &Pair{Cert: append(bytes.Clone(leaf.Cert), inter.Cert...), Key: leaf.Key}
	cn := issueRaw(t, ca, &x509.Certificate{Subject: x509Name("server.dc1.consul"), NotBefore: now.Add(-time.Hour), NotAfter: now.Add(time.Hour)})
	for name, row := range map[string]struct {
		cert *Pair
		want Role
	}{
		"client":       {mustIssue(t, ca, RoleClient, "dc1"), RoleClient},
		"intermediate": {chained, RoleServer},
		"common name":  {cn, RoleNone},
	} {
		t.Run(name, func(t *testing.T) {
			client := mustNew(t, rpcConfig(ca.Cert, row.cert, false, true, true))
			in, err := server.IncomingRPC()
			if err != nil {
				t.Fatal(err)
			}
			out, err := client.OutgoingRPC("dc1")
			if err != nil {
				t.Fatal(err)
			}
			s, _, serr, cerr := handshake(t, in, out)
			if serr != nil || cerr != nil {
				t.Fatal(serr, cerr)
			}
			cs := s.ConnectionState()
			if id := server.Identify(&cs); id.Role != row.want {
				t.Errorf("identified as %s", id)
			}
			if cs.Version != tls.VersionTLS13 {
				t.Errorf("two Lictors speak %s", tls.VersionName(cs.Version))
			}
			if cs.CurveID != tls.X25519MLKEM768 {
				t.Errorf("key exchange %s is not the hybrid one", cs.CurveID)
			}
		})
	}
	if id := server.Identify(nil); id.Role != RoleNone {
		t.Errorf("plaintext is %s", id)
	}
}

// A peer is accepted until one of the certificates between it and our CA expires. A connection that was open at that time stays accepted.
func TestRecheckWhenCertificatesExpire(t *testing.T) {
	t.Parallel()
	ca := mustCA(t)
	begun := time.Now()
	for name, ends := range map[string]struct{ intermediate, leaf time.Duration }{
		"the intermediate expires first": {time.Hour, 2 * time.Hour},
		"the peer's own expires first":   {2 * time.Hour, time.Hour},
	} {
		inter := issueRaw(t, ca, &x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign, NotBefore: begun.Add(-time.Hour), NotAfter: begun.Add(ends.intermediate)})
		leaf := issueRaw(t, inter, &x509.Certificate{DNSNames: []string{"client.dc1.consul"}, NotBefore: begun.Add(-time.Hour), NotAfter: begun.Add(ends.leaf)})
		pair, err := tls.X509KeyPair(append(bytes.Clone(leaf.Cert), inter.Cert...), leaf.Key)
		if err != nil {
			t.Fatal(err)
		}
		now := begun
		cfg := rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), true, true, true)
		cfg.Clock = func() time.Time { return now }
		server := mustNew(t, cfg)
		in, err := server.IncomingRPC()
		if err != nil {
			t.Fatal(err)
		}
		conn, _, err, _ := handshake(t, in, &tls.Config{Certificates: []tls.Certificate{pair}, InsecureSkipVerify: true})
		if err != nil {
			t.Fatal(err)
		}
		cs := conn.ConnectionState()
		for after, valid := range map[time.Duration]bool{59 * time.Minute: true, 61 * time.Minute: false} {
			now = begun.Add(after)
			if err := server.Recheck(&cs, Incoming, ""); (err == nil) != valid || (server.Identify(&cs).Role == RoleClient) != valid {
				t.Errorf("%s, after %s: %v, %s", name, after, err, server.Identify(&cs))
			}
			now = begun.Add(3 * time.Hour) // both have expired
			open := server.OpenSince(begun.Add(after))
			if err := open.Recheck(&cs, Incoming, ""); (err == nil) != valid || (open.Identify(&cs).Role == RoleClient) != valid {
				t.Errorf("%s, opened after %s: %v, %s", name, after, err, open.Identify(&cs))
			}
		}
	}
}

// For every combination of the verify settings, the agent uses TLS only if one of them
// requires it, and it refuses invalid servers with a reason.
func TestVerifyMatrix(t *testing.T) {
	ca, evil := mustCA(t), mustCA(t)
	cert := mustIssue(t, ca, RoleServer, "dc1")
	for n := range 8 {
		in, out, name := n&1 != 0, n&2 != 0, n&4 != 0
		c := mustNew(t, rpcConfig(ca.Cert, cert, in, out, name))
		conf, err := c.OutgoingRPC("dc1")
		if err != nil {
			t.Fatal(err)
		}
		if (conf != nil) != (out || name) {
			t.Errorf("incoming %v, outgoing %v, hostname %v: dials TLS: %v", in, out, name, conf != nil)
		}
		if conf == nil {
			continue
		}
		for what, row := range map[string]struct {
			cert *Pair
			ok   bool
			why  string
		}{
			"good":         {cert, true, ""},
			"client's":     {mustIssue(t, ca, RoleClient, "dc1"), !name, "server.dc1.consul"},
			"dc2's":        {mustIssue(t, ca, RoleServer, "dc2"), !name, "server.dc2.consul"},
			"another CA's": {mustIssue(t, evil, RoleServer, "dc1"), false, "unknown authority"},
		} {
			pair, err := tls.X509KeyPair(row.cert.Cert, row.cert.Key)
			if err != nil {
				t.Fatal(err)
			}
			_, _, _, cerr := handshake(t, &tls.Config{Certificates: []tls.Certificate{pair}}, conf)
			if (cerr == nil) != row.ok {
				t.Errorf("flags %d, %s: %v", n, what, cerr)
			}
			if cerr == nil {
				continue
			}
			if d := c.Diagnose(cerr, Outgoing); !strings.Contains(d.String(), row.why) {
				t.Errorf("flags %d, %s: explained as %q", n, what, d)
			}
		}
	}
}

// An open connection is verified with the current CA, not with the one at the time of its
// handshake. A session ticket does not change that.
func TestReload(t *testing.T) {
	old, next := mustCA(t), mustCA(t)
	server := mustNew(t, rpcConfig(old.Cert, mustIssue(t, old, RoleServer, "dc1"), true, true, true))
	client := mustNew(t, rpcConfig(old.Cert, mustIssue(t, old, RoleClient, "dc1"), false, true, true))
	in, _ := server.IncomingRPC()
	out, _ := client.OutgoingRPC("dc1")
	out.ClientSessionCache = tls.NewLRUClientSessionCache(8)
	s, _, serr, cerr := handshake(t, in, out)
	if serr != nil || cerr != nil {
		t.Fatal(serr, cerr)
	}
	cs := s.ConnectionState()
	if err := server.Recheck(&cs, Incoming, ""); err != nil {
		t.Errorf("before the change: %v", err)
	}
	if err := server.Recheck(nil, Incoming, ""); err == nil {
		t.Error("plaintext passes with verify_incoming")
	}
	bad := rpcConfig(next.Cert, mustIssue(t, old, RoleServer, "dc1"), true, true, true)
	bad.Server = true
	if err := server.Update(bad); err == nil || server.Recheck(&cs, Incoming, "") != nil {
		t.Errorf("a certificate of another CA was taken over: %v", err)
	}
	if err := server.Update(rpcConfig(next.Cert, mustIssue(t, next, RoleServer, "dc1"), true, true, true)); err != nil {
		t.Fatal(err)
	}
	if server.Recheck(&cs, Incoming, "") == nil || server.Identify(&cs).Role != RoleNone {
		t.Error("a client of the old CA still counts")
	}
	// A listener that was created before the change uses the new CA. It refuses a client of
	// the old CA, even if the client has a session ticket.
	trustsBoth := mustNew(t, rpcConfig(append(bytes.Clone(old.Cert), next.Cert...), mustIssue(t, old, RoleClient, "dc1"), false, true, true))
	again, _ := trustsBoth.OutgoingRPC("dc1")
	again.ClientSessionCache = out.ClientSessionCache
	s, _, serr, _ = handshake(t, in, again)
	if serr == nil {
		t.Errorf("accepted, resumed: %v", s.ConnectionState().DidResume)
	}
}

func TestBadSettings(t *testing.T) {
	ca := mustCA(t)
	cert, other := mustIssue(t, ca, RoleServer, "dc1"), mustIssue(t, ca, RoleServer, "dc1")
	dir := t.TempDir()
	write := func(name string, b []byte) string {
		p := filepath.Join(dir, name)
		if err := os.WriteFile(p, b, 0o600); err != nil {
			t.Fatal(err)
		}
		return p
	}
	caFile, certFile, keyFile := write("ca.pem", ca.Cert), write("cert.pem", cert.Cert), write("key.pem", cert.Key)
	empty := filepath.Join(dir, "empty")
	if err := os.Mkdir(empty, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, row := range map[string]struct {
		s    Stanza
		want []string
	}{
		"cert, no key":      {Stanza{CertFile: certFile}, []string{"key_file", certFile}},
		"key, no cert":      {Stanza{KeyFile: keyFile}, []string{"cert_file", keyFile}},
		"another's key":     {Stanza{CertFile: certFile, KeyFile: write("other.pem", other.Key)}, []string{"cert_file", "does not match"}},
		"no such file":      {Stanza{CAFile: filepath.Join(dir, "none.pem")}, []string{"ca_file", "none.pem"}},
		"CA is a key":       {Stanza{CAFile: keyFile}, []string{"ca_file", "no CERTIFICATE"}},
		"empty ca_path":     {Stanza{CAPath: empty}, []string{"ca_path", "no certificate files"}},
		"incoming, no CA":   {Stanza{CertFile: certFile, KeyFile: keyFile, VerifyIncoming: true}, []string{"verify_incoming", "ca_file"}},
		"outgoing, no CA":   {Stanza{VerifyOutgoing: true}, []string{"verify_outgoing", "ca_file"}},
		"hostname, no CA":   {Stanza{VerifyServerHostname: true}, []string{"verify_server_hostname"}},
		"incoming, no cert": {Stanza{CAFile: caFile, VerifyIncoming: true}, []string{"verify_incoming", "cert_file"}},
		"version":           {Stanza{MinVersion: "TLSv9"}, []string{"tls_min_version"}},
		"suite":             {Stanza{CipherSuites: []string{"TLS_RSA_WITH_AES_128_CBC_SHA"}}, []string{"tls_cipher_suites"}},
		"suite with 1.3":    {Stanza{MinVersion: "TLSv1_3", CipherSuites: []string{"TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"}}, []string{"tls_cipher_suites"}},
	} {
		_, err := New(Config{InternalRPC: row.s, Datacenter: "dc1", Domain: "consul"}, nil)
		if err == nil {
			t.Errorf("%s: accepted", name)
			continue
		}
		for _, want := range append(row.want, "tls.internal_rpc.") {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %q does not say %q", name, err, want)
			}
		}
		if strings.Contains(err.Error(), string(cert.Key[40:80])) {
			t.Errorf("%s: a key is in the error", name)
		}
	}
	// If both stanzas inherit a value, there is only one error about it.
	gone := Stanza{CAFile: caFile, CertFile: filepath.Join(dir, "none.pem"), KeyFile: keyFile}
	for _, load := range []func(Config) error{
		func(c Config) error { _, err := New(c, nil); return err },
		func(c Config) error { _, err := Check(c, time.Now()); return err },
	} {
		err := load(Config{InternalRPC: gone, HTTPS: gone, Datacenter: "dc1", Domain: "consul"})
		if err == nil || !strings.HasPrefix(err.Error(), "cert_file: ") || strings.Contains(err.Error(), "\n") {
			t.Errorf("shared key: %v", err)
		}
	}
	cfg := Config{InternalRPC: Stanza{CAFile: caFile, CertFile: certFile, KeyFile: keyFile}, Datacenter: "dc1", Domain: "consul", Server: true}
	cfg.InternalRPC.VerifyOutgoing = true
	if w, err := Check(cfg, time.Now()); err != nil || len(w) == 0 { // five days left: a warning
		t.Errorf("now: %v, %v", w, err)
	}
	if _, err := Check(cfg, time.Now().AddDate(0, 0, 6)); err == nil || !strings.Contains(err.Error(), "expired") {
		t.Errorf("in six days: %v", err)
	}
	if _, err := Check(cfg, time.Now().AddDate(0, 0, -1)); err == nil || !strings.Contains(err.Error(), "not valid before") {
		t.Errorf("yesterday: %v", err)
	}
}

// A certificate that no other agent would accept is an error in Prepare and Check.
// Smaller problems are warnings.
func TestWhatOthersWouldRefuse(t *testing.T) {
	must := func(p *Pair, err error) *Pair {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	short := must(CreateCA(CARequest{Domain: "consul", CommonName: "5 days", Days: 5}))
	long := must(CreateCA(CARequest{Domain: "consul", CommonName: "400 days", Days: 400}))
	issue := func(role Role) *Pair {
		return must(IssueCertificate(long, CertRequest{Kind: role, Datacenter: "dc1", Domain: "consul", Days: 200}))
	}
	both := append(bytes.Clone(short.Cert), long.Cert...)
	client, server := issue(RoleClient), issue(RoleServer)
	now := time.Now() // after the CA was created, so that less than five days are left
	stanza := func(ca []byte, p *Pair, names bool) Stanza {
		s := Stanza{CAPEM: ca, VerifyOutgoing: true, VerifyServerHostname: names}
		if p != nil {
			s.CertPEM, s.KeyPEM = p.Cert, p.Key
		}
		return s
	}
	for name, row := range map[string]struct {
		s        Stanza
		at       time.Time
		err, odd string
	}{
		"a server with a client's certificate":        {stanza(long.Cert, client, true), now, "does not contain the name server.dc1.consul", ""},
		"the same where nobody looks at names":        {stanza(long.Cert, client, false), now, "", "does not contain the name server.dc1.consul"},
		"an old CA beside the new one":                {stanza(both, server, true), now.AddDate(0, 0, 10), "", ""},
		"a CA that is over and nothing else to go by": {stanza(short.Cert, nil, false), now.AddDate(0, 0, 10), `CA "5 days": expired`, ""},
		"one that will be over":                       {stanza(short.Cert, nil, false), now, "", `CA "5 days" expires in 4 days`},
	} {
		cfg := Config{InternalRPC: row.s, Datacenter: "dc1", Domain: "consul", Server: true, Clock: func() time.Time { return row.at }}
		c := mustNew(t, Config{Datacenter: "dc1", Domain: "consul"})
		var reloaded []string
		r, err := c.Prepare(cfg)
		if err == nil {
			reloaded = r.Warnings()
		}
		checked, atCheck := Check(cfg, row.at)
		for from, err := range map[string]error{"Prepare": err, "Check": atCheck} {
			if (err != nil) != (row.err != "") || err != nil && !strings.Contains(err.Error(), row.err) {
				t.Errorf("%s: %s says %v, want %q", name, from, err, row.err)
			}
		}
		if row.err == "" && (!strings.Contains(strings.Join(checked, "\n"), row.odd) || !slices.Equal(checked, reloaded)) {
			t.Errorf("%s: warnings %q and %q, want %q", name, checked, reloaded, row.odd)
		}
	}
}

func TestBundles(t *testing.T) {
	ca := mustCA(t)
	cert := mustIssue(t, ca, RoleServer, "dc1")
	crlf := bytes.ReplaceAll(cert.Cert, []byte("\n"), []byte("\r\n"))
	for name, b := range map[string][]byte{
		"CRLF":               crlf,
		"no final newline":   bytes.TrimRight(cert.Cert, "\n"),
		"text around":        append([]byte("# a comment\nsubject=x\n"), cert.Cert...),
		"key first":          append(bytes.Clone(cert.Key), cert.Cert...),
		"chain, CA first":    append(bytes.Clone(ca.Cert), cert.Cert...),
		"chain, no newlines": append(append(bytes.TrimRight(cert.Cert, "\n"), '\n'), ca.Cert...),
	} {
		p, _, err := parseKeyPair(b, cert.Key)
		if err != nil || p.Leaf.Subject.CommonName != "server.dc1.consul" {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Both forms in which openssl writes a key with a password.
func TestEncryptedKeys(t *testing.T) {
	for name, key := range map[string]string{"of the algorithm": `-----BEGIN EC PRIVATE KEY-----
Proc-Type: 4,ENCRYPTED
DEK-Info: AES-256-CBC,2620C8F3732FBB6E7FFCD5D70D349226

/8HpIiCuVe7yCl+bkRmmI1fdLkLdRKGo5pE6DkRtTUqXWrvnUEyqbiHSxGccePJQ
7ooDKIPkqmPYmCTY7QXIteH94EwzZnrrK3BIq/gexwc3QeR7QN5Ce/7XHaoKfBpz
cijZ+0hpZLtEdHqykH2RgUA1v54u5sqv6LJQifu0tUg=
-----END EC PRIVATE KEY-----
`, "PKCS #8": `-----BEGIN ENCRYPTED PRIVATE KEY-----
MIHsMFcGCSqGSIb3DQEFDTBKMCkGCSqGSIb3DQEFDDAcBAh+VvyX3RDAmAICCAAw
DAYIKoZIhvcNAgkFADAdBglghkgBZQMEASoEEPxL/iy/MkABFgiCEKBpmb8EgZAU
jo5gB+XenPrzsHshTWERZK6OwVrM2XyTDZ/AiboHwJk7Injoe2OJ8NzQfcpYQpqs
Fkef2EqPeAUEeQ9loVS8fUfklB1KGnJrtpjZDqx8IITr9wJeYDDirDzU7hfYrmgH
M02yANpux+hDyLXaJRE49cApvYOudmkXTLbbXwZ+cIInBpxT1vG71GCS84S6fow=
-----END ENCRYPTED PRIVATE KEY-----
`} {
		if _, err := ParseKey([]byte(key)); err == nil || !strings.Contains(err.Error(), "is encrypted") || !strings.Contains(err.Error(), "openssl pkey -in") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestFiles(t *testing.T) {
	dir := t.TempDir()
	ca := mustCA(t)
	cert, key := filepath.Join(dir, "c.pem"), filepath.Join(dir, "k.pem")
	if err := SavePair(cert, key, ca); err != nil {
		t.Fatal(err)
	}
	for path, mode := range map[string]os.FileMode{cert: 0o644, key: 0o600} {
		if st, err := os.Stat(path); err != nil || st.Mode().Perm() != mode {
			t.Errorf("%s: %v, %v", path, st.Mode(), err)
		}
	}
	if err := SavePair(filepath.Join(dir, "new.pem"), key, mustCA(t)); err == nil || err.Error() != key+" already exists." {
		t.Errorf("overwrote, or says %v", err)
	}
	if _, err := os.Stat(filepath.Join(dir, "new.pem")); !os.IsNotExist(err) {
		t.Error("half a pair was left behind")
	}
	link := filepath.Join(dir, "link")
	if err := os.Symlink(filepath.Join(dir, "target"), link); err != nil {
		t.Fatal(err)
	}
	if err := SaveNew(link, []byte("x"), KeyMode); err == nil {
		t.Error("a symlink was followed")
	}
}

func TestRenewAndInspect(t *testing.T) {
	ca := mustCA(t)
	old := mustIssue(t, ca, RoleServer, "dc1")
	renewed, err := Renew(ca, old.Cert, 9)
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := parseKeyPair(renewed, old.Key); err != nil {
		t.Errorf("the key does not fit any more: %v", err)
	}
	a, err := Inspect(old.Cert, ca.Cert, "dc1", "consul", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	b, err := Inspect(renewed, ca.Cert, "dc2", "consul", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	if a.Serial == b.Serial || a.Subject != b.Subject || strings.Join(a.DNSNames, ",") != strings.Join(b.DNSNames, ",") || !b.NotAfter.After(a.NotAfter) {
		t.Errorf("renewed %+v to %+v", a, b)
	}
	if a.Role != "server of dc1" || a.Chain != "yes" || a.Verdicts[2][1] != "accepted" || !strings.HasPrefix(b.Verdicts[2][1], "refused") {
		t.Errorf("inspected as %+v and %+v", a, b)
	}
	long, err := IssueCertificate(ca, CertRequest{Kind: RoleClient, Datacenter: "dc1", Domain: "consul", Days: 9999})
	if err != nil {
		t.Fatal(err)
	}
	if r, err := Inspect(long.Cert, nil, "dc1", "consul", time.Now()); err != nil || r.Left(time.Now()) > 11*24*time.Hour {
		t.Errorf("a certificate outlives its CA: %v, %v", r, err)
	}
	for _, dc := range []string{"a.b", "DC 1", "", strings.Repeat("x", 64), "-x"} {
		if _, err := IssueCertificate(ca, CertRequest{Kind: RoleServer, Datacenter: dc, Domain: "consul", Days: 1}); err == nil {
			t.Errorf("a certificate for datacenter %q", dc)
		}
	}
	narrow, err := CreateCA(CARequest{Domain: "consul", Days: 1, NameConstraint: true})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := IssueCertificate(narrow, CertRequest{Kind: RoleServer, Datacenter: "dc1", Domain: "consul", Days: 1, DNSNames: []string{"evil.example"}}); err == nil {
		t.Error("a name outside the CA's constraint was signed")
	}
}

// A higher tls_min_version applies to open connections too, even if no certificate is
// required.
func TestRecheckOfTheVersion(t *testing.T) {
	ca := mustCA(t)
	cfg := rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), false, false, false)
	cfg.HTTPS = cfg.InternalRPC
	c := mustNew(t, cfg)
	old := &tls.ConnectionState{Version: tls.VersionTLS12}
	if err := errors.Join(c.Recheck(old, Incoming, ""), c.RecheckHTTPS(old)); err != nil {
		t.Fatal(err)
	}
	cfg.InternalRPC.MinVersion, cfg.HTTPS.MinVersion = "TLSv1_3", "TLSv1_3"
	if err := c.Update(cfg); err != nil {
		t.Fatal(err)
	}
	if c.Recheck(old, Incoming, "") == nil || c.RecheckHTTPS(old) == nil {
		t.Error("a connection of TLS 1.2 may stay")
	}
	if err := errors.Join(c.Recheck(nil, Incoming, ""), c.Recheck(&tls.ConnectionState{Version: tls.VersionTLS13}, Incoming, "")); err != nil {
		t.Error(err)
	}
}

// After a reload that turns on verify_server_hostname, an open connection to an agent that has only the certificate of a
// client may not stay, and whoever asks beforehand is told.
func TestRecheckOfTheName(t *testing.T) {
	ca := mustCA(t)
	own := mustIssue(t, ca, RoleServer, "dc1")
	for role, stays := range map[Role]bool{RoleServer: true, RoleClient: false} {
		certs, err := ParseCertificates(mustIssue(t, ca, role, "dc1").Cert)
		if err != nil {
			t.Fatal(err)
		}
		open := &tls.ConnectionState{Version: tls.VersionTLS13, PeerCertificates: certs}
		c := mustNew(t, rpcConfig(ca.Cert, own, true, true, false))
		if err := c.Recheck(open, Outgoing, "dc1"); err != nil {
			t.Errorf("%s, without verify_server_hostname: %v", role, err)
		}
		if j := c.Judge(certs, ServerName("dc1", "consul")); j.Outgoing != nil || (j.Hostname == nil) != stays {
			t.Errorf("%s is judged %+v", role, j)
		}
		if err := c.Update(rpcConfig(ca.Cert, own, true, true, true)); err != nil {
			t.Fatal(err)
		}
		if err := c.Recheck(open, Outgoing, "dc1"); (err == nil) != stays {
			t.Errorf("%s, with verify_server_hostname: %v", role, err)
		}
	}
}

// Any input gives certificates or an error, but no panic.
func FuzzParseBundle(f *testing.F) {
	ca := mustCA(f)
	f.Add(ca.Cert)
	f.Add(ca.Key)
	f.Add(append(bytes.Clone(ca.Key), ca.Cert...))
	f.Add([]byte("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"))
	f.Fuzz(func(t *testing.T, b []byte) {
		certs, err := ParseCertificates(b)
		if err == nil && len(certs) == 0 {
			t.Error("no certificate and no error")
		}
		if _, err := ParseKey(b); err != nil && len(err.Error()) > 200 {
			t.Errorf("a long error: %q", err)
		}
		parseKeyPair(b, ca.Key)
		Inspect(b, ca.Cert, "dc1", "consul", time.Now())
	})
}

// TestReadPEM reads a certificate and its key as Windows saves them.
func TestReadPEM(t *testing.T) {
	ca := mustCA(t)
	wide := []byte("\xff\xfe")
	for _, c := range ca.Key {
		wide = append(wide, c, 0)
	}
	dir := t.TempDir()
	s := Stanza{CertFile: filepath.Join(dir, "cert.pem"), KeyFile: filepath.Join(dir, "key.pem")}
	for file, b := range map[string][]byte{s.CertFile: append([]byte("\ufeff"), ca.Cert...), s.KeyFile: wide, filepath.Join(dir, "empty.pem"): nil} {
		if err := os.WriteFile(file, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	m := &material{}
	m.loadCert(s, func(key string, err error) { t.Errorf("%s: %v", key, err) })
	if m.cert == nil {
		t.Error("there is no certificate")
	}
	if _, err := ReadPEM(filepath.Join(dir, "empty.pem")); !errors.Is(err, textfile.ErrEmpty) {
		t.Errorf("an empty file: %v", err)
	}
}

package advice

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/tlsutil"
)

// certFixture is a server and a client with hand-made certificates, and the folder of their CA. Neither agent runs yet.
type certFixture struct {
	*testing.T
	cluster        *harness.Cluster
	server, client *harness.Agent
	ca             *tlsutil.Pair
	caDir          string
	keys           map[*harness.Agent]harness.Keys
}

// The datacenter is not the default of "tls cert create", so that advice which forgets -dc fails.
const certDatacenter = "east"

func newCertFixture(t *testing.T, caDays int) *certFixture {
	c := harness.NewChecked(t)
	f := &certFixture{T: t, cluster: c, server: c.AddServer("s1"), client: c.AddClient("c1"), keys: map[*harness.Agent]harness.Keys{}}
	f.ca = f.newCA("root", nil, caDays)
	f.caDir = f.folderOf(f.ca)
	for _, a := range c.Agents() {
		a.Set(harness.Keys{"datacenter": certDatacenter})
		harness.ShortenRPCHold(a)
		f.put(a, "ca.pem", f.ca.Cert)
		f.issue(a, f.ca, 300, nil)
		f.set(a, harness.TLSFiles, harness.VerifyKeys(true, true, true))
	}
	return f
}

// sign creates a key and a certificate that expires in so many days. Without a parent, it is self-signed.
func (f *certFixture) sign(tpl *x509.Certificate, parent *tlsutil.Pair, days int) *tlsutil.Pair {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	harness.Must(f, err)
	tpl.NotBefore, tpl.NotAfter = time.Now().AddDate(0, 0, -30), time.Now().AddDate(0, 0, days).Add(time.Hour)
	signer, signerKey := tpl, any(key)
	if parent != nil {
		signer, err = tlsutil.ParseCA(slices.Concat(parent.Cert, parent.Key))
		harness.Must(f, err)
		signerKey, err = tlsutil.ParseKey(parent.Key)
		harness.Must(f, err)
	}
	der, err := x509.CreateCertificate(rand.Reader, tpl, signer, key.Public(), signerKey)
	harness.Must(f, err)
	keyDER, err := x509.MarshalECPrivateKey(key)
	harness.Must(f, err)
	return &tlsutil.Pair{
		Cert: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		Key:  pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: keyDER}),
	}
}

func (f *certFixture) newCA(name string, parent *tlsutil.Pair, days int) *tlsutil.Pair {
	return f.sign(&x509.Certificate{
		Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}, parent, days)
}

// folderOf saves a CA as "tls ca create" does.
func (f *certFixture) folderOf(ca *tlsutil.Pair) string {
	dir := f.TempDir()
	harness.Must(f, tlsutil.SavePair(filepath.Join(dir, "consul-agent-ca.pem"), filepath.Join(dir, "consul-agent-ca-key.pem"), ca))
	return dir
}

// issue gives an agent a certificate for its role, followed by that of its issuer. edit may be nil.
func (f *certFixture) issue(a *harness.Agent, ca *tlsutil.Pair, days int, edit func(*x509.Certificate)) {
	tpl := &x509.Certificate{DNSNames: []string{harness.RoleName(a.Server, certDatacenter)}, IPAddresses: []net.IP{net.ParseIP(a.IP)}}
	if edit != nil {
		edit(tpl)
	}
	p := f.sign(tpl, ca, days)
	f.put(a, "cert.pem", p.Cert, ca.Cert)
	f.put(a, "key.pem", p.Key)
}

func (f *certFixture) put(a *harness.Agent, name string, parts ...[]byte) {
	harness.Must(f, a.Put(map[string][]byte{name: slices.Concat(parts...)}))
}

func (f *certFixture) read(dir, name string) []byte {
	b, err := os.ReadFile(filepath.Join(dir, name))
	harness.Must(f, err)
	return b
}

// set changes an agent's configuration. A nil value removes its key.
func (f *certFixture) set(a *harness.Agent, parts ...harness.Keys) {
	if f.keys[a] == nil {
		f.keys[a] = harness.Keys{}
	}
	for _, p := range parts {
		maps.Copy(f.keys[a], p)
	}
	maps.DeleteFunc(f.keys[a], func(_ string, v any) bool { return v == nil })
	harness.Configure(f, a, f.keys[a])
}

// setAdvised sets those keys of a strict agent that an advice names.
func (f *certFixture) setAdvised(a *harness.Agent, advice string) {
	for _, keys := range []harness.Keys{harness.TLSFiles, harness.VerifyKeys(true, true, true)} {
		for key, value := range keys {
			if strings.Contains(advice, key) {
				f.set(a, harness.Keys{key: value})
			}
		}
	}
}

// run runs a command in a folder, and returns all that it has printed. The command must succeed.
func (f *certFixture) run(dir string, args ...string) string {
	f.Helper()
	r, err := f.cluster.OK(dir, args...)
	harness.Must(f, err)
	return r.Stdout + r.Stderr
}

// ask runs a command against an agent, and returns all that it has printed, whatever its exit status.
func (f *certFixture) ask(a *harness.Agent, args ...string) string {
	r, err := a.CLI(a.Dir, args...)
	harness.Must(f, err)
	return r.Stdout + r.Stderr
}

// validate checks the TLS settings of an agent.
func (f *certFixture) validate(a *harness.Agent) string {

	settings := harness.Keys{"server": a.Server, "datacenter": certDatacenter, "data_dir": "unused", "bind_addr": a.IP}
	maps.Copy(settings, f.keys[a])
	b, err := json.Marshal(settings)
	harness.Must(f, err)
	f.put(a, "validated.json", b)
	return f.ask(a, "validate", "validated.json")
}

// create runs the "tls cert create" of an advice with further flags, and gives the result to an agent.
func (f *certFixture) create(a *harness.Agent, advice string, flags ...string) {
	dir := f.folderOf(f.ca)
	args := slices.Concat(strings.Fields(advised(f.T, advice, `tls cert create(?: -[\w=]+)*`)), flags)
	saved := regexp.MustCompile(`Saved (\S+)`).FindAllStringSubmatch(f.run(dir, args...), -1)
	f.put(a, "cert.pem", f.read(dir, saved[0][1]))
	f.put(a, "key.pem", f.read(dir, saved[1][1]))
}

// renew runs the "tls cert renew" of an advice for an agent's certificate, in the folder of a CA.
func (f *certFixture) renew(a *harness.Agent, advice, caDir string) string {
	command := advised(f.T, advice, `tls cert renew(?: -[\w=]+)*`)
	command = strings.NewReplacer("CA_FILE", "consul-agent-ca.pem", "CA_KEY", "consul-agent-ca-key.pem").Replace(command)
	return f.run(caDir, append(strings.Fields(command), filepath.Join(a.Dir, "cert.pem"))...)
}

// replaceCA follows the advice for a CA that expires. reload is false if the agents do not run.
func (f *certFixture) replaceCA(advice string, reload bool) {
	dir := f.TempDir()
	f.run(dir, advisedCommand(f.T, advice, "tls ca create")...)
	advised(f.T, advice, `append it to ca_file on all agents, then renew all .* reload the agents after each step`)
	for _, step := range []func(*harness.Agent){
		func(a *harness.Agent) {
			f.put(a, "ca.pem", f.read(a.Dir, "ca.pem"), f.read(dir, "consul-agent-ca.pem"))
		},
		func(a *harness.Agent) {
			if out := f.renew(a, advice, dir); strings.Contains(out, "WARNING") {
				f.Errorf("the new CA shortens the certificate:\n%s", out)
			}
		},
	} {
		for _, a := range f.cluster.Agents() {
			step(a)
			if reload {
				harness.ReloadByCommand(f, a)
			}
		}
	}
}

// start starts both agents, and does not wait for the client's calls.
func (f *certFixture) start() {
	harness.Must(f, f.server.Start("-bootstrap-expect=1"))
	harness.AwaitLeader(f, f.server)
	harness.Must(f, f.client.Start())
}

// awaitText waits until a source has a match of pattern, and returns that match.
func (f *certFixture) awaitText(what, pattern string, source func() string) (match string) {
	f.Helper()
	harness.Await(f, what+" to say "+pattern, func() error {
		text := strings.Join(strings.Fields(source()), " ")
		if match = regexp.MustCompile(pattern).FindString(text); match == "" {
			return errors.New(text)
		}
		return nil
	})
	return match
}

// Whichever link of the server's chain expires, all who report it give the same advice, and that advice helps.
func TestAdviceAboutExpiry(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for _, link := range []tlsutil.Link{tlsutil.LinkOwn, tlsutil.LinkIntermediate, tlsutil.LinkCA} {
		for _, days := range []int{10, -2} {
			t.Run(fmt.Sprintf("%s in %d days", link.Of("a certificate"), days), func(t *testing.T) {
				t.Parallel()
				daysOf := map[tlsutil.Link]int{tlsutil.LinkOwn: 300, tlsutil.LinkIntermediate: 900, tlsutil.LinkCA: 1000}
				daysOf[link] = days
				f := newCertFixture(t, daysOf[tlsutil.LinkCA])
				s := f.server
				f.issue(s, f.newCA("issuing", f.ca, daysOf[tlsutil.LinkIntermediate]), daysOf[tlsutil.LinkOwn], nil)
				f.start()

				sources := map[string]func() string{
					"health":   func() string { return f.ask(s, "health") },
					"validate": func() string { return f.validate(s) },
					"status":   func() string { return f.ask(s, "encryption", "status") },
					"report":   func() string { return f.ask(s, "encryption", "report") },
				}
				fix := regexp.QuoteMeta(link.AdviceForFiles())
				cause := link.Of("its certificate") + " (expires in 10 days|expired on)"
				advice := f.awaitText("health", fix, sources["health"])
				f.awaitText("the log", fix, s.Log().String)
				f.awaitText("validate", fix, sources["validate"])
				f.awaitText("status", "(?i)"+cause, sources["status"])
				f.awaitText("report", "(?i)"+cause, sources["report"])
				if days > 0 {
					f.awaitText("the client's log", fix, func() string { _ = f.client.RPC(); return f.client.Log().String() })
				}
				if days > 0 && link == tlsutil.LinkCA { // the server knows only the client's symptom
					f.awaitText("health", "Run lictor health on c1", sources["health"])
					f.awaitText("the client's health", "For c1: "+fix, func() string { return f.ask(f.client, "health") })
				}

				switch link {
				case tlsutil.LinkOwn:
					f.renew(s, advice, f.caDir)
					harness.ReloadByCommand(t, s)
				case tlsutil.LinkIntermediate:
					f.renew(s, advice, f.folderOf(f.newCA("next", f.ca, 900)))
					harness.ReloadByCommand(t, s)
				case tlsutil.LinkCA:
					f.replaceCA(advice, true)
				}
				harness.Await(t, "the client's calls", f.client.RPC)
				alarm := regexp.MustCompile(`expires (in|soon)|expired (on|at)|has expired\.|its CA expires`)
				for name, source := range sources {
					harness.Await(t, name+" to be content", func() error {
						if text := source(); alarm.MatchString(text) {
							return errors.New(text)
						}
						return nil
					})
				}
			})
		}
	}
}

// A client cannot renew its certificate while its only server is down. It starts all the same, and says for how long it can go on.
func TestAdviceAboutAnOverdueRenewal(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	clocks, s := harness.WrongClocks(t), authorityConsole(t)
	client := s.admit("c1")
	f := &certFixture{T: t}
	health := func() string { return f.ask(client.Agent, "health") }
	for _, a := range []*harness.Agent{client.Agent, s.Agent} {
		a.Kill()
		clocks.Set(a, 10*24*time.Hour)
	}
	harness.Must(t, client.Start())
	const overdue = "c1 cannot renew its certificate"
	f.awaitText("health", overdue, health)
	f.awaitText("health", "the certificate is valid until", health)

	s.restart()
	harness.Await(t, "health to be content", func() error {
		if text := health(); strings.Contains(text, overdue) {
			return errors.New(text)
		}
		return nil
	})
	client.writes()
}

// Both commands that sign say when their CA shortens a certificate, or has expired.
func TestAdviceOfTheCommandsThatSign(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for _, days := range []int{20, -2} {
		f := newCertFixture(t, days)
		for _, args := range [][]string{{"create", "-client"}, {"renew", filepath.Join(f.client.Dir, "cert.pem")}} {
			r, err := f.cluster.CLI(f.caDir, append([]string{"tls", "cert"}, args...)...)
			if err != nil || (r.Code == 0) != (days > 0) {
				t.Fatalf("%s with %d days left: %+v, %v", args, days, r, err)
			}
			advised(t, r.Stderr, `is valid only until \S+ \(20 days\), because the CA "root" expires|CA: expired at`)
			f.replaceCA(r.Stderr, false)
		}
		if text := f.validate(f.server); strings.Contains(text, "expire") {
			t.Errorf("with the new CA:\n%s", text)
		}
	}

	f := newCertFixture(t, 900)
	for _, args := range [][]string{{"create", "-client"}, {"renew", "-ca=" + filepath.Join(f.caDir, "consul-agent-ca.pem"),
		"-key=" + filepath.Join(f.caDir, "consul-agent-ca-key.pem"), filepath.Join(f.server.Dir, "ca.pem")}} {
		dir := t.TempDir()
		r, err := f.cluster.CLI(dir, append([]string{"tls", "cert"}, args...)...)
		harness.Must(t, err)
		f.run(dir, strings.Fields(advised(t, r.Stderr, `(?:create one with: lictor|create a new CA with) (tls ca create)`))...)
		f.run(dir, "tls", "cert", "create", "-client")
	}
}

func TestAdviceAboutTLSSettings(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	type keys = harness.Keys
	tls := func(k keys) keys { return keys{"tls": keys{"internal_rpc": k}} }
	setting := func(k keys) func(*certFixture) { return func(f *certFixture) { f.set(f.server, k) } }
	then := func(k keys) func(*certFixture, string) { return func(f *certFixture, _ string) { f.set(f.server, k) } }
	setAdvised := func(f *certFixture, advice string) { f.setAdvised(f.server, advice) }
	for name, row := range map[string]struct {
		cause  func(*certFixture)
		advice string
		follow func(f *certFixture, advice string)
	}{
		"no CA":          {setting(keys{"ca_file": nil}), `"ca_file" or "ca_path" must be set`, setAdvised},
		"no certificate": {setting(keys{"cert_file": nil, "key_file": nil}), `"cert_file" and "key_file" must be set`, setAdvised},
		"HTTPS without a certificate": {setting(keys{"cert_file": nil, "key_file": nil, "verify_incoming": nil, "ports": keys{"https": 8501}}),
			`set "cert_file" and "key_file"`, setAdvised},
		"ca_path under ca_file": {setting(keys{"tls": keys{"https": keys{"ca_path": "."}}}), `write ca_file = "" next to it`,
			func(f *certFixture, _ string) {
				f.set(f.server, keys{"tls": keys{"https": keys{"ca_path": "ca.pem", "ca_file": ""}}})
			}},
		"an old key that is ignored": {setting(keys{"verify_incoming_https": false}), `set "tls.https.verify_incoming" to false`,
			then(keys{"verify_incoming_https": nil, "tls": keys{"https": keys{"verify_incoming": false}}})},
		"an unknown version": {setting(keys{"tls_min_version": "1.2"}), `TLSv1_2`, then(keys{"tls_min_version": "TLSv1_2"})},
		"curves with an old version": {setting(tls(keys{"tls_min_version": "TLSv1_1", "tls_ecdh_curves": "X25519"})), `raise that to TLSv1_2`,
			then(tls(keys{"tls_min_version": "TLSv1_2", "tls_ecdh_curves": "X25519"}))},
		"no post-quantum curve": {setting(tls(keys{"require_post_quantum": true, "tls_ecdh_curves": "X25519"})), `add X25519MLKEM768`,
			then(tls(keys{"require_post_quantum": true, "tls_ecdh_curves": "X25519,X25519MLKEM768"}))},
		"no name of a server": {
			func(f *certFixture) {
				f.issue(f.server, f.ca, 300, func(c *x509.Certificate) { c.DNSNames = []string{"db.example"} })
			},
			`create a certificate with tls cert create.*`, func(f *certFixture, advice string) { f.create(f.server, advice) }},
		"only for callers": {func(f *certFixture) { f.issue(f.server, f.ca, 300, onlyFor(x509.ExtKeyUsageClientAuth)) },
			`create a new certificate \(tls cert create, with -server`,
			func(f *certFixture, advice string) { f.create(f.server, advice, "-server", "-dc="+certDatacenter) }},
		"a key that all can read": {func(f *certFixture) { harness.Must(f, os.Chmod(filepath.Join(f.server.Dir, "key.pem"), 0o666)) },
			`run (chmod \S+) on it`, func(f *certFixture, advice string) { f.tool(advice + " key.pem") }},
		"an encrypted key": {
			func(f *certFixture) {
				f.tool("openssl pkey -in key.pem -out locked.pem -aes256 -passout pass:secret")
				f.set(f.server, keys{"key_file": "locked.pem"})
			},
			`openssl pkey -in OLD_FILE -out NEW_FILE`,
			func(f *certFixture, advice string) {
				f.tool(strings.NewReplacer("OLD_FILE", "locked.pem", "NEW_FILE", "open.pem").Replace(advice) + " -passin pass:secret")
				f.set(f.server, keys{"key_file": "open.pem"})
			}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newCertFixture(t, 900)
			row.cause(f)
			row.follow(f, advised(t, f.validate(f.server), row.advice))
			if text := f.validate(f.server); regexp.MustCompile(row.advice).MatchString(text) || !strings.Contains(text, "is valid") {
				t.Errorf("afterwards:\n%s", text)
			}
		})
	}
}

// The agent's configuration has checks of its own for these mistakes. Other programs that use tlsutil get this advice.
func TestAdviceAboutAStanza(t *testing.T) {
	t.Parallel()
	f := &certFixture{T: t}
	ca := f.newCA("root", nil, 900)
	dir := f.folderOf(ca)
	certFile, keyFile := filepath.Join(dir, "consul-agent-ca.pem"), filepath.Join(dir, "consul-agent-ca-key.pem")
	s := tlsutil.Stanza{VerifyIncoming: true, MinVersion: "TLSv1_3", CipherSuites: []string{"TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"}}
	check := func() error { _, err := tlsutil.Check(tlsutil.Config{InternalRPC: s}, time.Now()); return err }
	advised(t, fmt.Sprint(check()), `tls_cipher_suites: .* remove it`)
	s.CipherSuites = nil
	advised(t, fmt.Sprint(check()), `set ca_file or ca_path`)
	s.CAFile = certFile
	advised(t, fmt.Sprint(check()), `set cert_file and key_file`)
	s.CertFile, s.KeyFile = certFile, keyFile
	harness.Must(t, check())
}

func onlyFor(usage x509.ExtKeyUsage) func(*x509.Certificate) {
	return func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{usage} }
}

// tool runs another program in the server's folder. It skips the test if the program is not installed.
func (f *certFixture) tool(line string) {
	args := strings.Fields(line)
	if _, err := exec.LookPath(args[0]); err != nil {
		f.Skip(err)
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = f.server.Dir
	if out, err := cmd.CombinedOutput(); err != nil {
		f.Fatalf("%s: %v: %s", line, err, out)
	}
}

// After a refusal, the logs of both ends and "tls check" advise what makes the client's calls work.
func TestAdviceAfterARefusal(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	type keys = harness.Keys
	noCert := keys{"cert_file": nil, "key_file": nil, "verify_incoming": nil}
	noTLS := keys{"ca_file": nil, "cert_file": nil, "key_file": nil, "verify_incoming": nil, "verify_outgoing": nil, "verify_server_hostname": nil}
	setOnClient := func(f *certFixture, advice string) { f.setAdvised(f.client, advice) }
	renewClient := func(f *certFixture, advice string) { f.renew(f.client, advice, f.caDir) }
	for name, row := range map[string]struct {
		cause                 func(*certFixture)
		client, server, check string // the advice in the logs, and of "tls check" on the client; the first one is followed
		follow                func(f *certFixture, advice string)
	}{
		"a client without TLS": {func(f *certFixture) { f.set(f.client, noTLS) },
			`set verify_outgoing = true here, with ca_file, cert_file and key_file`,
			`set verify_outgoing = true on the peer, with ca_file, cert_file and key_file`,
			`set ca_file, cert_file, key_file and verify_outgoing = true here`, setOnClient},
		"a client without a certificate": {func(f *certFixture) { f.set(f.client, noCert) },
			`set cert_file and key_file here`, `set cert_file and key_file on the peer`, "", setOnClient},
		"a server without TLS": {func(f *certFixture) { f.set(f.server, noTLS) },
			`set cert_file and key_file there`, `set cert_file, key_file and ca_file here`, `set cert_file, key_file and ca_file there`,
			func(f *certFixture, advice string) { f.setAdvised(f.server, advice) }},
		"an expired client": {func(f *certFixture) { f.issue(f.client, f.ca, -2, nil) },
			`renew our certificate \(tls cert renew\) and reload`, `renew it there \(tls cert renew\) and reload`, "", renewClient},
		"a client from another CA": {func(f *certFixture) { f.issue(f.client, f.newCA("other", nil, 900), 300, nil) },
			`sign our certificate with a CA that is in ca_file on the peer`, `sign the peer's certificate with a CA that is in ca_file here`, "",
			func(f *certFixture, _ string) { renewClient(f, "tls cert renew") }},
		"a server from another CA": {func(f *certFixture) { f.issue(f.server, f.newCA("other", nil, 900), 300, nil) },
			`give the agent with the wrong CA \(see lictor encryption status\) a certificate from the cluster's CA`, "", "",
			func(f *certFixture, _ string) { f.renew(f.server, "tls cert renew", f.caDir) }},
		"a client's certificate for servers only": {func(f *certFixture) { f.issue(f.client, f.ca, 300, onlyFor(x509.ExtKeyUsageServerAuth)) },
			"", `issue a new one for server and client authentication \(as tls cert create does\)`, "",
			func(f *certFixture, advice string) { f.create(f.client, advice, "-client", "-dc="+certDatacenter) }},
		"a server without its name": {
			func(f *certFixture) {
				f.issue(f.server, f.ca, 300, func(c *x509.Certificate) { c.DNSNames = []string{"db.example"} })
			},
			`give the server a certificate with that name \(tls cert create -server -dc=east\)`, `create one with tls cert create -server -dc=east`, "",
			func(f *certFixture, advice string) { f.create(f.server, advice) }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newCertFixture(t, 900)
			row.cause(f)
			f.start()
			var advice []string
			for _, end := range []struct {
				a       *harness.Agent
				pattern string
			}{{f.client, row.client}, {f.server, row.server}} {
				if end.pattern != "" {
					advice = append(advice, f.awaitText(end.a.Name, end.pattern, func() string { _ = f.client.RPC(); return end.a.Log().String() }))
				}
			}
			if row.check != "" {
				f.validate(f.client) // writes the file
				advised(t, f.ask(f.client, "tls", "check", "-config-file=validated.json", f.server.Addr("8300")), row.check)
			}
			row.follow(f, advice[0])
			for _, a := range f.cluster.Agents() {
				harness.ReloadByCommand(t, a)
			}
			harness.Await(t, "the client's calls", f.client.RPC)
		})
	}
}

// A reload that would cut an agent off is refused. The order that it advises works.
func TestAdviceOfARefusedReload(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	f := newCertFixture(t, 900)
	f.start()
	harness.Await(t, "the client's calls", f.client.RPC)
	next, cert, key := f.newCA("next", nil, 900), f.read(f.client.Dir, "cert.pem"), f.read(f.client.Dir, "key.pem")
	f.issue(f.client, next, 300, nil)
	advised(t, f.ask(f.client, "reload"), `first give all agents a ca_file with both CAs, and then the new certificates`)
	f.put(f.client, "cert.pem", cert)
	f.put(f.client, "key.pem", key)
	for _, a := range f.cluster.Agents() {
		f.put(a, "ca.pem", f.ca.Cert, next.Cert)
		harness.ReloadByCommand(t, a)
	}
	for _, a := range f.cluster.Agents() {
		f.issue(a, next, 300, nil)
		harness.ReloadByCommand(t, a)
	}
	harness.Await(t, "the client's calls", f.client.RPC)
}

// The callers of the HTTPS API get advice from the agent's log, and from "tls check".
func TestAdviceForCallersOfHTTPS(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	f := newCertFixture(t, 900)
	s := f.server
	f.issue(s, f.ca, 300, func(c *x509.Certificate) { c.IPAddresses = nil })
	s.Flags("-https-port=8501")
	f.start()
	call := func(flags ...string) string {
		return f.ask(f.client, append([]string{"catalog", "datacenters", "-http-addr=https://" + s.Addr("8501")}, flags...)...)
	}
	check := func() string {
		return f.ask(f.client, "tls", "check", "-https", "-ca-file=ca.pem", "-cert-file=cert.pem", "-key-file=key.pem", s.Addr("8501"))
	}
	const nameAdvice = `give it a certificate with this name \(tls cert create -additional-dnsname, (-additional-ipaddress)\)`
	advised(t, call("-ca-file=ca.pem"), `Set -tls-server-name to a name in the certificate`)
	f.wantDatacenter(call("-ca-file=ca.pem", "-client-cert=cert.pem", "-client-key=key.pem", "-tls-server-name=server.east.consul"))
	f.create(s, "tls cert create -server -dc="+certDatacenter, advised(t, check(), nameAdvice)+"="+s.IP)
	harness.ReloadByCommand(t, s)
	if text := check(); regexp.MustCompile(nameAdvice).MatchString(text) {
		t.Errorf("with the new certificate:\n%s", text)
	}

	// A CA that is cut off is named.
	f.put(f.client, "cut.pem", f.newCA("other", nil, 900).Cert, f.ca.Cert[:200])
	advised(t, call("-ca-file=cut.pem"), `cut.pem: line \d+: the "CERTIFICATE" block is not used`)

	f.awaitText("the log", `give the client our CA \(-ca-file\)`, func() string { call(); return s.Log().String() })
	f.awaitText("the log", `a certificate signed by our CA \(-client-cert, -client-key\)`,
		func() string { call("-ca-file=ca.pem"); return s.Log().String() })
	advised(t, call("-http-addr=http://"+s.Addr("8501")), `Use an https:// address, and specify the CA with -ca-file`)
	advised(t, call(), `Specify that CA's certificate file with -ca-file`)
	f.awaitText("the command", `pass a certificate signed by its CA with -client-cert and -client-key`,
		func() string { return call("-ca-file=ca.pem") })
	withAllFlags := func() string { return call("-ca-file=ca.pem", "-client-cert=cert.pem", "-client-key=key.pem") }
	f.wantDatacenter(withAllFlags())

	// A reload would refuse these certificates.
	restart := func() { s.Kill(); harness.Must(t, s.Start("-bootstrap-expect=1")) }
	f.issue(s, f.ca, -2, nil)
	restart()
	f.renew(s, advised(t, withAllFlags(), `If it has expired, renew it with lictor tls cert renew, and run lictor reload`), f.caDir)
	harness.ReloadByCommand(t, s)
	f.wantDatacenter(withAllFlags())

	f.issue(s, f.newCA("issuing", f.ca, -2), 300, nil)
	restart()
	advised(t, withAllFlags(), `lictor validate on the agent's machine to see what to do`)
	f.renew(s, f.validate(s), f.folderOf(f.newCA("next", f.ca, 900)))
	harness.ReloadByCommand(t, s)
	f.wantDatacenter(withAllFlags())
}

func (f *certFixture) wantDatacenter(output string) {
	f.Helper()
	if output != certDatacenter+"\n" {
		f.Errorf("the command has printed: %s", output)
	}
}

// A cluster whose own CA expires soon is told to rotate it, although its certificates are renewed as usual.
func TestAdviceAboutTheClustersCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	harness.Must(t, s.Start("-authority", "-bootstrap-expect=1"))
	harness.AwaitLeader(t, s)
	f := &certFixture{T: t, cluster: c}
	dir := f.folderOf(f.newCA("ending", nil, 20))
	health := func() string { return f.ask(s, "health") }
	f.awaitText("import", "issue certificates from this CA", func() string {
		return f.ask(s, "authority", "import", filepath.Join(dir, "consul-agent-ca.pem"), filepath.Join(dir, "consul-agent-ca-key.pem"))
	})
	followCommand(t, s, f.awaitText("health", `the CA "ending" is valid until .*`, health), "authority rotate")
	harness.Await(t, "health to be content", func() error {
		if text := health(); strings.Contains(text, "expires soon") {
			return errors.New(text)
		}
		return nil
	})
}

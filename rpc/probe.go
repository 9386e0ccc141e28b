package rpc

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// ProbeConfig configures a Probe. Zero fields mean the defaults in the comments.
type ProbeConfig struct {
	Addr string // host:port; required
	// TLS has the settings that the probe uses and judges. The default has no CA and no
	// certificate.
	TLS *tlsutil.Configurator
	// Datacenter is the datacenter of the server. Its certificate should have the name
	// server.<datacenter>.<domain>. The default is our own datacenter.
	Datacenter string
	// ServerName is the name that the certificate should have instead. For an HTTPS API,
	// the default is the host in Addr.
	ServerName string
	LocalAddr  netip.Addr    // source address; any
	HTTPS      bool          // the port is an HTTPS API and not an RPC port
	Timeout    time.Duration // for each of the at most five connections; 5s
}

// Behind says what listens at an address.
type Behind string

// Values of Behind.
const (
	BehindRPC     Behind = "rpc"     // an RPC port
	BehindHTTPS   Behind = "https"   // an HTTPS API
	BehindNobody  Behind = "nobody"  // no connection could be opened
	BehindSilence Behind = "silence" // a port that accepts connections but does not answer
	BehindHTTP    Behind = "http"    // a web server without TLS
	BehindSSH     Behind = "ssh"     // an SSH server
	BehindTLS     Behind = "tls"     // TLS without the first byte that an RPC port expects
	BehindOther   Behind = "other"   // something else, or a port that closes every connection
)

// ProbeResult is the result of a Probe. "Here" is the agent with the settings of
// ProbeConfig.TLS, "there" the probed one.
type ProbeResult struct {
	Addr      string
	Reachable bool // a TCP connection could be opened
	// Behind says what listens there. If that is not what the probe asked for, Err
	// describes it, and the fields below are zero.
	Behind Behind
	Err    string

	AcceptsPlaintext bool // a call in plaintext was answered
	AcceptsTLS       bool // a TLS handshake got as far as the certificate
	AcceptsNoCert    bool // a call over TLS without a certificate was answered
	AsksCert         bool // the handshake asks for a certificate
	RequiresCert     bool // a connection without a certificate was refused
	// TLSWhy says why TLS does not work, or not with our settings. "" means that it
	// works.
	TLSWhy string

	// Version, CipherSuite and Curve are those of the last successful handshake: the one
	// with our settings, if there was one.
	Version, CipherSuite, Curve string

	Chain []CertSummary       // the certificates that were shown, the leaf first
	Leaf  tlsutil.Description `json:"-"` // more about the first of them
	// CertificateOK means that the certificate is valid, signed by our CA and for a
	// server, so that verify_outgoing accepts it. CertificateWhy says why not.
	CertificateOK  bool
	CertificateWhy string
	// NameOK means that the certificate also has the name NameWanted, so that
	// verify_server_hostname accepts it. NameWhy says why not.
	NameOK     bool
	NameWanted string
	NameWhy    string

	HaveCert     bool   // our settings have a certificate
	CertAccepted bool   // a call with our certificate was answered
	CertWhy      string // why our certificate was refused

	// Usable means that an agent with our settings can connect. If it cannot, Why says
	// why, and Fix what to change.
	Usable   bool
	Why, Fix string
	// Verdicts says for each verify setting, here and there, whether a connection passes
	// it.
	Verdicts []Verdict
}

// CertSummary is one certificate of a chain.
type CertSummary struct {
	Subject             string
	Names               []string
	Role                string // "server of dc1", "client of dc1", "CA", "none"
	Issuer, Serial      string
	NotBefore, NotAfter time.Time
	DaysLeft            int // negative once it has expired
}

// Verdict says whether a connection passes one setting of one of its ends.
type Verdict struct {
	Setting string // "verify_incoming", "verify_outgoing", "verify_server_hostname"
	End     string // "here" or "there", the end that has the setting
	Pass    bool
	Seen    bool   // a connection has shown it; otherwise it follows from the certificates
	Why     string // why Pass is false
}

// Probe tests what a port accepts. On each connection it sends at most one Status.Ping,
// or a HEAD request if the port may be a web server. It tries connections that the
// settings of cfg.TLS would not allow, and then judges the results by these settings. The
// other end logs what it refuses. Servers of this program count the connections as probes
// (Counts.Probes). They recognize the refused ones by the first and the last connection, which
// show our certificate, and do not warn about them. Probe returns when it has finished, or when ctx ends, with what it has
// seen.
func Probe(ctx context.Context, cfg ProbeConfig) ProbeResult {
	setDefault(&cfg.Timeout, 5*time.Second)
	p := &prober{cfg: cfg, r: ProbeResult{Addr: cfg.Addr}}
	if p.cfg.TLS == nil {
		var err error
		if p.cfg.TLS, err = tlsutil.New(tlsutil.Config{Datacenter: cfg.Datacenter, Domain: "consul"}, nil); err != nil {
			p.r.Err = err.Error()
			return p.r
		}
	}
	if cfg.HTTPS {
		p.https(ctx)
	} else {
		p.rpc(ctx)
	}
	return p.r
}

type prober struct {
	cfg   ProbeConfig
	r     ProbeResult
	chain []*x509.Certificate
}

// outcome is the result of one connection.
type outcome struct {
	answered bool   // the expected answer has arrived
	first    []byte // the first bytes of any other answer
	err      error  // why the connection ended without the expected answer
}

func (o outcome) silent() bool {
	return !o.answered && len(o.first) == 0 && isTimeout(o.err)
}

const (
	isWebServer = "it is a web server"
	isHTTPS     = "it expects TLS from the first byte, as an HTTPS API does"
	isSilent    = "it accepts the connection but does not answer"
)

// otherProtocol recognizes another protocol by its first bytes, and describes it. It
// returns "" if there are none.
func (o outcome) otherProtocol() (Behind, string) {
	switch {
	case len(o.first) == 0:
		return "", ""
	case bytes.HasPrefix(o.first, []byte("HTTP/")):
		return BehindHTTP, isWebServer
	case bytes.HasPrefix(o.first, []byte("SSH-")):
		return BehindSSH, "it is an SSH server"
	case len(o.first) > 2 && (o.first[0] == 0x15 || o.first[0] == 0x16) && o.first[1] == 3: // a TLS record
		return BehindTLS, isHTTPS
	}
	return BehindOther, fmt.Sprintf("it speaks another protocol, which begins with %.32q", o.first)
}

// plain calls ask with a plaintext connection.
func (p *prober) plain(ctx context.Context, ask func(net.Conn) outcome) outcome {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.Timeout)
	defer cancel()
	c, err := dialTCP(ctx, p.cfg.Addr, p.cfg.LocalAddr)
	if err != nil {
		return outcome{err: err}
	}
	defer c.Close()
	p.r.Reachable = true
	deadline, _ := ctx.Deadline()
	c.SetDeadline(deadline)
	defer context.AfterFunc(ctx, func() { c.SetDeadline(past) })()
	o := ask(c)
	if isAlert(o.err) {
		linger(c) // until the server has counted the refusal, which the last connection turns into a probe
	}
	return o
}

// secure sends prefix, makes a TLS handshake, and calls ask with the connection. hasCert
// says whether the server has shown a certificate, and asksCert whether it has asked for
// one.
func (p *prober) secure(ctx context.Context, opts tlsutil.ProbeOptions, prefix []byte, ask func(net.Conn) outcome) (o outcome, hasCert, asksCert bool) {
	opts.HTTPS = p.cfg.HTTPS
	opts.OnCertRequest = func() { asksCert = true }
	opts.OnServerCert = func(cs tls.ConnectionState) {
		hasCert = true
		p.r.Version, p.r.CipherSuite = tls.VersionName(cs.Version), tls.CipherSuiteName(cs.CipherSuite)
		p.chain = cs.PeerCertificates
	}
	o = p.plain(ctx, func(raw net.Conn) outcome {
		seen := &firstBytes{Conn: raw}
		under := net.Conn(seen)
		if len(prefix) > 0 {
			under = &prefixConn{Conn: seen, prefix: prefix}
		}
		conn := tls.Client(under, p.cfg.TLS.ProbeConfig(opts))
		if err := conn.Handshake(); err != nil {
			return outcome{first: seen.first, err: err}
		}
		p.r.Curve = conn.ConnectionState().CurveID.String()
		return ask(conn)
	})
	return o, hasCert, asksCert
}

// firstBytes keeps the first 32 bytes that were read.
type firstBytes struct {
	net.Conn
	first []byte
}

func (c *firstBytes) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if room := 32 - len(c.first); room > 0 {
		c.first = append(c.first, b[:min(n, room)]...)
	}
	return n, err
}

// ping calls Status.Ping over c.
func ping(c net.Conn) outcome {
	seen := &firstBytes{Conn: c}
	w := getWire(seen)
	defer w.release()
	err := w.compose(&requestHeader{wire.MethodStatusPing, 1}, nil)
	if err == nil {
		err = send(c, append([]byte{ByteRPC}, w.out.b...))
	}
	if err != nil {
		return outcome{err: err}
	}
	var response responseHeader
	switch err = w.readHeader(maxResponseHeader, nil, &response); {
	case err == nil && response.Seq == 1:
		return outcome{answered: true}
	case err == nil || errors.Is(err, errMalformed):
		err = errors.New("the answer does not belong to the request")
	}
	return outcome{first: seen.first, err: err}
}

// send writes a request. If that fails, it returns the error of a read, which says more.
func send(c net.Conn, request []byte) error {
	_, err := c.Write(request)
	if err != nil {
		_, readErr := io.ReadFull(c, make([]byte, 1))
		err = cmp.Or(readErr, err)
	}
	return err
}

// head sends a HEAD request. A web server that expects TLS may answer in plaintext that
// it does. That is not the expected answer.
func head(c net.Conn) outcome {
	const request = "HEAD /v1/status/leader HTTP/1.1\r\nHost: lictor\r\nConnection: close\r\n\r\n"
	if err := send(c, []byte(request)); err != nil {
		return outcome{err: err}
	}
	b := make([]byte, len("HTTP/"))
	n, err := io.ReadFull(c, b)
	if b = b[:n]; string(b) == "HTTP/" {
		var rest []byte
		rest, err = io.ReadAll(io.LimitReader(c, 4<<10)) // the server closes the connection after its answer
		b = append(b, rest...)
	}
	if bytes.HasPrefix(b, []byte("HTTP/")) && !bytes.Contains(b, []byte("HTTPS server")) {
		return outcome{answered: true}
	}
	return outcome{first: b, err: cmp.Or(err, io.EOF)}
}

// foundOther ends the probe, because the port is not of the expected kind.
func (p *prober) foundOther(b Behind, what string) {
	p.r.Behind, p.r.Err = b, what
	p.r.AcceptsPlaintext, p.r.Version, p.r.CipherSuite, p.r.Curve = false, "", "", ""
}

// unreachable ends the probe and returns true if the first connection could not be
// opened.
func (p *prober) unreachable(o outcome) bool {
	if p.r.Reachable {
		return false
	}
	what := "no connection: " + clip(o.err.Error(), maxTroubleText)
	if isTimeout(o.err) {
		what = "no connection: the host did not answer in time"
	}
	p.foundOther(BehindNobody, what)
	return true
}

func (p *prober) rpc(ctx context.Context) {
	var o outcome
	announce := p.cfg.TLS.RPC().HasCert
	if announce { // so that the server expects the refusals
		o, _, _ = p.secure(ctx, tlsutil.ProbeOptions{OurVersions: true, PresentCert: true}, []byte{ByteTLS}, ping)
	}
	if !announce || p.r.Reachable && !o.silent() {
		o = p.plain(ctx, ping)
	}
	if p.unreachable(o) {
		return
	}
	if b, what := o.otherProtocol(); b != "" {
		p.foundOther(b, what)
		return
	}
	if o.silent() {
		// A web server waits for the rest of its request.
		if w := p.plain(ctx, head); w.answered {
			p.foundOther(BehindHTTP, isWebServer)
		} else {
			p.foundOther(BehindSilence, isSilent)
		}
		return
	}
	p.r.AcceptsPlaintext = o.answered
	refusal := p.tls(ctx, []byte{ByteTLS}, ping)
	switch {
	// After an alert, it speaks TLS after the first byte, but refuses our versions or ciphers.
	case p.r.AcceptsTLS, p.r.AcceptsPlaintext, isAlert(refusal.err):
		p.r.Behind = BehindRPC
		p.judge()
	default:
		if _, ok, _ := p.secure(ctx, tlsutil.ProbeOptions{}, nil, head); ok {
			p.foundOther(BehindTLS, isHTTPS)
			return
		}
		if b, what := refusal.otherProtocol(); b != "" {
			p.foundOther(b, what)
			return
		}
		p.foundOther(BehindOther, "it closes every connection: it may be the port of another protocol, or a server that refuses this address")
	}
}

func (p *prober) https(ctx context.Context) {
	o := p.plain(ctx, head)
	if p.unreachable(o) {
		return
	}
	if o.answered {
		p.foundOther(BehindHTTP, isWebServer+" without TLS")
		p.r.AcceptsPlaintext = true
		return
	}
	if b, what := o.otherProtocol(); b == BehindSSH || b == BehindOther {
		p.foundOther(b, what)
		return
	}
	refusal := p.tls(ctx, nil, head)
	switch {
	case p.r.AcceptsTLS, isAlert(refusal.err):
		p.r.Behind = BehindHTTPS
		p.judge()
	case refusal.silent():
		p.foundOther(BehindSilence, isSilent)
	default:
		_, ok, _ := p.secure(ctx, tlsutil.ProbeOptions{}, []byte{ByteTLS}, ping)
		if !ok {
			ok = p.plain(ctx, ping).answered
		}
		if ok {
			p.foundOther(BehindRPC, "it is an RPC port")
			return
		}
		p.foundOther(BehindOther, "it does not support TLS: "+p.r.TLSWhy)
	}
}

// tls makes two connections over TLS: one with all versions and without a certificate,
// and one with our settings. It returns the outcome of the first.
func (p *prober) tls(ctx context.Context, prefix []byte, ask func(net.Conn) outcome) outcome {
	o, ok, asked := p.secure(ctx, tlsutil.ProbeOptions{}, prefix, ask)
	p.r.AcceptsTLS, p.r.AsksCert, p.r.AcceptsNoCert = ok, asked, o.answered
	if !ok {
		p.r.TLSWhy = p.cfg.TLS.Diagnose(o.err, false).String()
		return o
	}
	p.r.RequiresCert = asked && !o.answered && (isAlert(o.err) || hungUp(o.err))
	settings := p.cfg.TLS.RPC()
	if p.cfg.HTTPS {
		settings = p.cfg.TLS.HTTPS()
	}
	p.r.HaveCert = settings.HasCert
	ours, ok, _ := p.secure(ctx, tlsutil.ProbeOptions{OurVersions: true, PresentCert: true}, prefix, ask)
	switch {
	case !ok:
		p.r.TLSWhy = p.cfg.TLS.Diagnose(ours.err, false).String()
	case ours.answered:
		p.r.CertAccepted = p.r.HaveCert
	default:
		p.r.CertWhy = p.cfg.TLS.Diagnose(ours.err, false).String()
	}
	return o
}

// judge compares the findings with our settings.
func (p *prober) judge() {
	r, conf := &p.r, p.cfg.TLS
	now := conf.Now()
	for _, c := range p.chain[:min(len(p.chain), maxChain)] {
		r.Chain = append(r.Chain, CertSummary{
			Subject: clip(c.Subject.String(), maxTroubleText), Names: c.DNSNames[:min(len(c.DNSNames), maxChain)], Role: conf.RoleText(c),
			Issuer: clip(c.Issuer.String(), maxTroubleText), Serial: c.SerialNumber.Text(16),
			NotBefore: c.NotBefore.UTC(), NotAfter: c.NotAfter.UTC(), DaysLeft: daysLeft(c.NotAfter, now),
		})
	}
	if len(p.chain) > 0 {
		r.Leaf = tlsutil.Describe(p.chain[0])
	}
	r.NameWanted = p.cfg.ServerName
	switch {
	case r.NameWanted != "":
	case p.cfg.HTTPS:
		r.NameWanted, _, _ = net.SplitHostPort(p.cfg.Addr)
	default:
		r.NameWanted = conf.ServerName(p.cfg.Datacenter)
	}
	var chainDiag, nameDiag tlsutil.Diagnosis
	theirs := tlsutil.Judgement{Incoming: errNoneShown, Outgoing: errNoneShown, Hostname: errNoneShown}
	if r.AcceptsTLS {
		theirs = conf.Judge(p.chain, p.cfg.HTTPS, r.NameWanted)
	}
	if r.CertificateOK = theirs.Outgoing == nil; !r.CertificateOK {
		chainDiag = conf.Diagnose(theirs.Outgoing, false)
		r.CertificateWhy = chainDiag.Reason
	}
	if r.NameOK = theirs.Hostname == nil; !r.NameOK {
		nameDiag = conf.Diagnose(theirs.Hostname, false)
		r.NameWhy = nameDiag.Reason
	}
	p.judgeUse(chainDiag, nameDiag)
	if !p.cfg.HTTPS {
		p.judgeSettings(theirs)
	}
}

// maxChain limits the certificates in a result, and the names of each.
const maxChain = 16

var errNoneShown = tlsutil.Diagnosis{Kind: tlsutil.KindNoTLS, Reason: "it does not support TLS, so it shows no certificate", Fix: "set cert_file, key_file and ca_file there"}.Err()

var errOtherCA = tlsutil.Diagnosis{Kind: tlsutil.KindCA, Reason: "its certificate is not accepted here, so it may not know the CA of ours"}.Err()

func daysLeft(end, now time.Time) int {
	left := end.Sub(now)
	days := int(left / (24 * time.Hour))
	if left < 0 {
		days--
	}
	return days
}

// judgeUse sets Usable, Why and Fix. An agent connects as Pool.connect does.
func (p *prober) judgeUse(chain, name tlsutil.Diagnosis) {
	r, s := &p.r, p.cfg.TLS.RPC()
	refuse := func(why, fix string) { r.Why, r.Fix = why, fix }
	must, byName := s.VerifyOutgoing, s.VerifyServerHostname
	if p.cfg.HTTPS {
		must, byName = true, true
	}
	if !must && r.AcceptsPlaintext {
		r.Usable = true
		return
	}
	if !must && (!s.HasCert || !s.HasCA) {
		refuse("it refuses plaintext. With verify_outgoing off, an agent uses TLS only if it has a certificate and a CA, and these settings have none", "set ca_file, cert_file, key_file and verify_outgoing = true here")
		return
	}
	answered := r.CertAccepted || !r.HaveCert && r.AcceptsNoCert && r.TLSWhy == ""
	switch {
	case !r.AcceptsTLS && r.AcceptsPlaintext:
		refuse("it does not support TLS, which these settings require (verify_outgoing)", "set cert_file, key_file and ca_file there, or verify_outgoing = false here until they are")
	case r.TLSWhy != "":
		refuse(r.TLSWhy, "")
	case !r.CertificateOK:
		refuse(chain.Reason, chain.Fix)
	case byName && !r.NameOK:
		if p.cfg.HTTPS {
			name.Fix = "use a name that is in its certificate, or give it a certificate with this name (tls cert create -additional-dnsname, -additional-ipaddress)"
		}
		refuse(name.Reason, name.Fix)
	case !answered && r.CertWhy != "":
		refuse(r.CertWhy, "")
	case !answered:
		refuse("it does not answer over TLS", "read its log")
	default:
		r.Usable = true
	}
}

// judgeSettings sets Verdicts. theirs says whether the certificate of the other end is good.
func (p *prober) judgeSettings(theirs tlsutil.Judgement) {
	r, conf := &p.r, p.cfg.TLS
	add := func(setting, end string, seen bool, err error) {
		v := Verdict{Setting: setting, End: end, Pass: err == nil, Seen: seen}
		if err != nil {
			v.Why = conf.Diagnose(err, false).Reason
		}
		r.Verdicts = append(r.Verdicts, v)
	}
	ours := conf.JudgeOurs()
	for _, j := range []*tlsutil.Judgement{&ours, &theirs} {
		for _, e := range []*error{&j.Incoming, &j.Outgoing, &j.Hostname} {
			if errors.Is(*e, tlsutil.ErrNoCertificate) {
				*e = tlsutil.Diagnosis{Kind: tlsutil.KindNoCert, Reason: "these settings have no certificate"}.Err()
			}
		}
	}
	add("verify_outgoing", "here", r.AcceptsTLS, theirs.Outgoing)
	add("verify_server_hostname", "here", r.AcceptsTLS, theirs.Hostname)
	add("verify_incoming", "here", false, theirs.Incoming)
	switch {
	case r.RequiresCert && r.CertAccepted:
		add("verify_incoming", "there", true, nil)
	case r.RequiresCert && r.HaveCert && r.CertWhy != "":
		add("verify_incoming", "there", true, tlsutil.Diagnosis{Kind: tlsutil.KindRefused, Reason: strings.TrimSuffix(r.CertWhy, ";")}.Err())
	case ours.Incoming == nil && r.AcceptsTLS && theirs.Outgoing != nil:
		add("verify_incoming", "there", false, errOtherCA) // it does not tell which CA it trusts
	default:
		add("verify_incoming", "there", false, ours.Incoming)
	}
	if conf.RPC().CertRole == tlsutil.RoleServer { // agents connect only to servers
		add("verify_outgoing", "there", false, ours.Outgoing)
		add("verify_server_hostname", "there", false, ours.Hostname)
	}
}

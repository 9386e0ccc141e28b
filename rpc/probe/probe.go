// Package probe finds out what listens at an address, which kinds of connections it accepts, and whether an agent with our TLS settings
// could use it. "lictor tls check" and "lictor encryption verify" use it, for RPC ports and for HTTPS APIs. It plays no part in calls.
//
// probe.go has the order of the tests, conn.go makes the connections, and judge.go compares the findings with the settings.
package probe

import (
	"cmp"
	"context"
	"crypto/x509"
	"net"
	"net/netip"
	"time"

	"lictor/internal/text/clip"
	"lictor/rpc"
	"lictor/rpc/internal/socket"
	"lictor/tlsutil"
)

// Config configures a probe. Zero fields mean the defaults in the comments.
type Config struct {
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
	LocalAddr  netip.Addr    // source address; default: any
	HTTPS      bool          // the port is an HTTPS API and not an RPC port
	Timeout    time.Duration // for each of the at most five connections; default: 5s
	// MemberAPI lets CertificateOK accept any known CA for an HTTPS API: see tlsutil.Configurator.JudgeMemberAPI.
	MemberAPI bool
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
	BehindTLS     Behind = "tls"     // TLS that begins at once; an RPC port expects ByteTLS before the handshake
	BehindOther   Behind = "other"   // something else, or a port that closes every connection
)

// Result is the result of a probe. "Here" means the agent with the settings of Config.TLS, and "there" the probed agent.
type Result struct {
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

	Chain []CertSummary       // the certificates that the server sent, the leaf first
	Leaf  tlsutil.Description `json:"-"` // details of the leaf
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
	Seen    bool   // a connection has confirmed the verdict; otherwise it is inferred from the certificates
	Why     string // why Pass is false
}

// Run tests what a port accepts. On each connection it sends at most one Status.Ping, or a HEAD request if the port may be a
// web server. It also tries connections that the settings of cfg.TLS would not allow, and then judges the results by those
// settings.
//
// The other end logs what it refuses. Lictor's servers count the connections as probes (rpc.Counts.Probes), and do not warn about
// the refused ones. They recognize a probe by its first and last connection, which present our certificate.
//
// Run returns when it has finished. If ctx ends earlier, it returns the findings so far.
func Run(ctx context.Context, cfg Config) Result {
	cfg.Timeout = cmp.Or(cfg.Timeout, 5*time.Second)
	p := &prober{cfg: cfg, r: Result{Addr: cfg.Addr}}
	if p.cfg.TLS == nil {
		var err error
		p.cfg.TLS, err = tlsutil.New(tlsutil.Config{Datacenter: cfg.Datacenter, Domain: "consul"}, nil)
		if err != nil {
			p.r.Err = err.Error()
			return p.r
		}
	}
	if cfg.HTTPS {
		p.probeHTTPS(ctx)
	} else {
		p.probeRPC(ctx)
	}
	return p.r
}

// prober has the state of one probe.
type prober struct {
	cfg   Config
	r     Result
	chain []*x509.Certificate // the certificates that the server has sent in the last handshake
}

// recordOtherPort records that the port is not of the expected kind. The caller then ends the probe.
func (p *prober) recordOtherPort(b Behind, description string) {
	p.r.Behind, p.r.Err = b, description
	p.r.AcceptsPlaintext, p.r.Version, p.r.CipherSuite, p.r.Curve = false, "", "", ""
}

// recordIfUnreachable reports whether the first connection could not be opened. If so, it records that result.
func (p *prober) recordIfUnreachable(o outcome) bool {
	if p.r.Reachable {
		return false
	}
	description := "no connection: " + clip.To(o.err.Error(), maxQuotedText)
	if socket.IsTimeout(o.err) {
		description = "no connection: the host did not answer in time"
	}
	p.recordOtherPort(BehindNobody, description)
	return true
}

// probeRPC probes an address that should be an RPC port.
func (p *prober) probeRPC(ctx context.Context) {
	o := p.pingInPlaintext(ctx)
	if p.recordIfUnreachable(o) {
		return
	}
	if b, description := o.otherProtocol(); b != "" {
		p.recordOtherPort(b, description)
		return
	}
	if o.silent() {
		// A web server is silent too, because it waits for the rest of an HTTP request. Send one to find out.
		if web := p.overTCP(ctx, askHead); web.answered {
			p.recordOtherPort(BehindHTTP, webServerText)
		} else {
			p.recordOtherPort(BehindSilence, silentPortText)
		}
		return
	}
	p.r.AcceptsPlaintext = o.answered
	withoutCert := p.probeTLS(ctx, []byte{rpc.ByteTLS}, askPing)
	switch {
	// An alert means that the port speaks TLS after ByteTLS, but refuses our versions or ciphers.
	case p.r.AcceptsTLS, p.r.AcceptsPlaintext, socket.IsAlert(withoutCert.err):
		p.r.Behind = BehindRPC
		p.judge()
	default:
		// This is no RPC port. Try TLS without ByteTLS before it, as for an HTTPS API.
		if _, serverSentCert, _ := p.overTLS(ctx, tlsutil.ProbeOptions{}, nil, askHead); serverSentCert {
			p.recordOtherPort(BehindTLS, httpsText)
			return
		}
		if b, description := withoutCert.otherProtocol(); b != "" {
			p.recordOtherPort(b, description)
			return
		}
		p.recordOtherPort(BehindOther,
			"it closes every connection: it may be the port of another protocol, or a server that refuses this address")
	}
}

// pingInPlaintext begins the probe of an RPC port, and returns the outcome of a plaintext ping.
//
// If we have a certificate, it first announces the probe with a ping over TLS, so that the server expects the refusals that
// follow. If that announcement finds the port unreachable or silent, its outcome is returned, and no plaintext ping is sent.
func (p *prober) pingInPlaintext(ctx context.Context) outcome {
	if p.cfg.TLS.RPC().HasCert {
		announcement, _, _ := p.overTLS(ctx, tlsutil.ProbeOptions{OurVersions: true, PresentCert: true}, []byte{rpc.ByteTLS}, askPing)
		if !p.r.Reachable || announcement.silent() {
			return announcement
		}
	}
	return p.overTCP(ctx, askPing)
}

// probeHTTPS probes an address that should be an HTTPS API.
func (p *prober) probeHTTPS(ctx context.Context) {
	o := p.overTCP(ctx, askHead)
	if p.recordIfUnreachable(o) {
		return
	}
	if o.answered {
		p.recordOtherPort(BehindHTTP, webServerText+" without TLS")
		p.r.AcceptsPlaintext = true
		return
	}
	if b, description := o.otherProtocol(); b == BehindSSH || b == BehindOther {
		p.recordOtherPort(b, description)
		return
	}
	withoutCert := p.probeTLS(ctx, nil, askHead)
	switch {
	case p.r.AcceptsTLS, socket.IsAlert(withoutCert.err):
		p.r.Behind = BehindHTTPS
		p.judge()
	case withoutCert.silent():
		p.recordOtherPort(BehindSilence, silentPortText)
	default:
		// This is no HTTPS API. Try it as an RPC port, with TLS and then in plaintext.
		_, isRPCPort, _ := p.overTLS(ctx, tlsutil.ProbeOptions{}, []byte{rpc.ByteTLS}, askPing)
		if !isRPCPort {
			isRPCPort = p.overTCP(ctx, askPing).answered
		}
		if isRPCPort {
			p.recordOtherPort(BehindRPC, "it is an RPC port")
			return
		}
		p.recordOtherPort(BehindOther, "it does not support TLS: "+p.r.TLSWhy)
	}
}

// probeTLS makes two connections over TLS, and records what the server accepts. The first offers all TLS versions and no certificate.
// The second has our settings, and is left out if the server has sent no certificate on the first connection. probeTLS returns the
// outcome of the first connection. On each connection, prefix is sent before the handshake, and ask makes the request after it.
func (p *prober) probeTLS(ctx context.Context, prefix []byte, ask func(net.Conn) outcome) outcome {
	o, serverSentCert, asksCert := p.overTLS(ctx, tlsutil.ProbeOptions{}, prefix, ask)
	p.r.AcceptsTLS, p.r.AsksCert, p.r.AcceptsNoCert = serverSentCert, asksCert, o.answered
	if !serverSentCert {
		p.r.TLSWhy = p.cfg.TLS.Diagnose(o.err, tlsutil.Outgoing).String()
		return o
	}
	wasRefused := socket.IsAlert(o.err) || socket.HungUp(o.err)
	p.r.RequiresCert = asksCert && !o.answered && wasRefused
	settings := p.cfg.TLS.RPC()
	if p.cfg.HTTPS {
		settings = p.cfg.TLS.HTTPS()
	}
	p.r.HaveCert = settings.HasCert
	withOurSettings, serverSentCert, _ := p.overTLS(ctx, tlsutil.ProbeOptions{OurVersions: true, PresentCert: true}, prefix, ask)
	switch {
	case !serverSentCert:
		p.r.TLSWhy = p.cfg.TLS.Diagnose(withOurSettings.err, tlsutil.Outgoing).String()
	case withOurSettings.answered:
		p.r.CertAccepted = p.r.HaveCert
	default:
		p.r.CertWhy = p.cfg.TLS.Diagnose(withOurSettings.err, tlsutil.Outgoing).String()
	}
	return o
}

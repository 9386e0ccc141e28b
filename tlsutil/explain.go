package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"
)

// This file turns the errors of TLS connections into a reason and a fix that an operator can act on. It uses the error
// types of crypto/tls and crypto/x509 where they exist, and the error texts otherwise.

// Kind says why a connection failed.
type Kind string

// The kinds of failures. KindOther and KindTimeout may have causes other than encryption.
const (
	KindOther     Kind = "other"
	KindTimeout   Kind = "timeout"
	KindPlaintext Kind = "plaintext"        // one side sent plaintext, but the other requires TLS
	KindNoTLS     Kind = "no TLS"           // one side sent TLS, but the other does not support it
	KindNoCert    Kind = "no certificate"   // a certificate is required, but none was presented
	KindCA        Kind = "unknown CA"       // the CA that signed the certificate is not trusted
	KindDates     Kind = "dates"            // the certificate has expired, or is not valid yet
	KindName      Kind = "name"             // the certificate does not have the required name
	KindUsage     Kind = "usage"            // the certificate's extended key usage does not allow this
	KindRole      Kind = "role"             // the certificate's role does not allow this
	KindVersion   Kind = "version"          // the two sides have no TLS version, cipher suite or key exchange in common
	KindRefused   Kind = "refused"          // the peer refused our certificate without saying why
	KindClosed    Kind = "closed"           // the peer closed the connection during the handshake
	KindHandshake Kind = "handshake failed" // another failure of TLS
)

// Encryption reports whether a failure of this kind is about encryption or identity.
func (k Kind) Encryption() bool { return k != "" && k != KindOther && k != KindTimeout }

// Diagnosis explains why a connection failed.
type Diagnosis struct {
	Kind   Kind
	Reason string // what was presented and what was expected
	Fix    string // what to change, and on which side; "" if unknown
}

// String returns the reason and the fix in one line.
func (d Diagnosis) String() string {
	if d.Fix == "" {
		return d.Reason
	}
	return d.Reason + "; " + d.Fix
}

// alerts explains the TLS alerts that a peer sends. text is a part of the error of crypto/tls, which offers no other way to
// distinguish alerts; the first matching entry is used. If aboutOurCert is set, describeOurCert adds a description of our
// certificate to the diagnosis.
var alerts = []struct {
	text         string
	aboutOurCert bool
	Diagnosis
}{
	{"certificate required", false, Diagnosis{KindNoCert,
		"the peer requires a certificate (verify_incoming), but we presented none",
		"set cert_file and key_file here"}},
	{"bad certificate", true, Diagnosis{KindRefused, "the peer refused our certificate", "see the peer's log for the reason"}},
	{"unknown certificate authority", true, Diagnosis{KindCA, "the peer does not trust our certificate's CA",
		"sign our certificate with a CA that is in ca_file on the peer"}},
	{"expired certificate", true, Diagnosis{KindDates,
		"the peer says that our certificate has expired: compare the clocks, and its dates (tls cert inspect)",
		"renew it (tls cert renew) and reload the agent, or fix whichever clock is wrong"}},
	{"revoked certificate", true, Diagnosis{KindRefused, "the peer says that our certificate was revoked", "issue a new one"}},
	{"unsupported certificate", true, Diagnosis{KindUsage,
		"the peer does not accept a certificate of this type or with this key usage",
		"issue a new one for server and client authentication (as tls cert create does)"}},
	{"unknown certificate", true, Diagnosis{KindRefused, "the peer refused our certificate", "see the peer's log for the reason"}},
	{"access denied", true, Diagnosis{KindRole, "the peer denied access to our certificate", "see the peer's log for the reason"}},
	{"protocol version not supported", false, Diagnosis{KindVersion,
		"the peer does not support a TLS version that we allow (tls_min_version)",
		"compare tls_min_version on both sides, and update the older program"}},
	{"handshake failure", false, Diagnosis{KindVersion, "the peer found no TLS version, cipher suite or key exchange in common",
		"compare tls_min_version, tls_cipher_suites, tls_ecdh_curves and require_post_quantum on both sides, " +
			"and update the older program"}},
	{"no application protocol", false, Diagnosis{KindNoTLS, "the peer does not support the protocol that we asked for",
		"check the address and the port"}},
}

// stalledHandshake explains a handshake that timed out. The fix mentions the MTU, because the handshake has the first
// large packets of a connection.
var stalledHandshake = Diagnosis{KindTimeout, "the peer did not finish the TLS handshake in time",
	"if the peer is not frozen or overloaded, the path may drop large packets: lower the interface's MTU to the path MTU, " +
		"or clamp the TCP MSS on the tunnel"}

// ErrStalled means that a TLS handshake timed out on one side. The error text includes the fix.
var ErrStalled = errors.New(stalledHandshake.String())

// maxReason is the longest part of another error that a reason contains. The peer may have
// chosen a part of that text.
const maxReason = 300

// Direction says which end has opened a connection.
type Direction bool

// The directions.
const (
	Incoming Direction = true  // the peer has opened the connection
	Outgoing Direction = false // this agent has opened the connection
)

// Diagnose explains why a connection of internal RPC failed with err, which must not be
// nil. c may be nil for an agent without TLS.
func (c *Configurator) Diagnose(err error, dir Direction) Diagnosis {
	if c == nil {
		return diagnoser{now: time.Now(), incoming: dir == Incoming}.diagnose(err)
	}
	st := c.state.Load()
	return diagnoser{now: st.rpc.now(), incoming: dir == Incoming, agentState: st, m: st.rpc}.diagnose(err)
}

// DiagnoseHTTPS explains why a connection to the HTTPS API failed. The peers of that API
// are programs and browsers, not agents.
func (c *Configurator) DiagnoseHTTPS(err error) Diagnosis {
	st := c.state.Load()
	return diagnoser{now: st.rpc.now(), incoming: true, agentState: st, m: st.https, https: true}.diagnose(err)
}

// Now returns the time at which certificates must be valid; see Config.Clock.
func (c *Configurator) Now() time.Time {
	if c == nil {
		return time.Now()
	}
	return c.state.Load().rpc.now()
}

// diagnoser has the facts that help to explain an error.
type diagnoser struct {
	now        time.Time
	incoming   bool
	agentState *state    // our settings; nil for an agent without TLS
	m          *material // the settings of the connection's protocol; nil if agentState is nil
	https      bool      // the connection was to the HTTPS API
}

func (d diagnoser) diagnose(err error) Diagnosis {
	var (
		diagnosedErr diagnosed
		verifyErr    *tls.CertificateVerificationError
		headerErr    tls.RecordHeaderError
		opErr        *net.OpError
		netErr       net.Error
	)
	switch {
	case errors.As(err, &diagnosedErr):
		return diagnosedErr.Diagnosis
	case errors.Is(err, ErrStalled):
		return stalledHandshake
	case errors.As(err, &verifyErr):
		return d.refusedPeerCert(verifyErr.Err, verifyErr.UnverifiedCertificates)
	case errors.As(err, &headerErr):
		return Diagnosis{KindNoTLS, "the peer does not support TLS on this port",
			"check the address and the port, and which program listens there"}
	case errors.Is(err, ErrNoCertificate):
		return Diagnosis{KindNoTLS, "the peer uses TLS, but this agent has no certificate (cert_file, key_file)",
			"set cert_file, key_file and ca_file here"}
	case errors.As(err, &opErr) && opErr.Op == "dial" && opErr.Timeout():
		return Diagnosis{KindTimeout, "the peer did not accept the connection in time", ""}
	case errors.As(err, &netErr) && netErr.Timeout():
		return stalledHandshake
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		return d.closed()
	}
	text := err.Error()
	if _, alert, ok := strings.Cut(text, "remote error: tls: "); ok {
		return d.alert(alert)
	}
	return d.localError(text)
}

// closed explains a connection that the peer has closed. A crash of the peer looks the same, so the fix never advises
// turning a protection off.
func (d diagnoser) closed() Diagnosis {
	if d.incoming {
		return Diagnosis{KindClosed, "the peer closed the connection during the TLS handshake: see its log for the reason", ""}
	}
	return Diagnosis{KindClosed,
		"the peer closed the connection during the TLS handshake: see its log for the reason (it may not accept TLS on this port)",
		"if it has not just stopped and has no certificate yet, set cert_file and key_file there"}
}

// alert explains a TLS alert from the peer.
func (d diagnoser) alert(alert string) Diagnosis {
	for _, a := range alerts {
		if !strings.Contains(alert, a.text) {
			continue
		}
		diagnosis := a.Diagnosis
		isHandshakeFailure := a.text == "handshake failure"
		if isHandshakeFailure && !d.incoming && d.agentState != nil && d.m.cert == nil {
			// TLS 1.2 uses this alert for a missing certificate too.
			diagnosis.Reason += ", or it requires a certificate, and this agent has none"
			diagnosis.Fix += "; set cert_file and key_file here"
		}
		if isHandshakeFailure && d.agentState != nil && d.m.settings.RequirePostQuantum {
			diagnosis = noPostQuantum
		}
		diagnosis.Reason = fmt.Sprintf("%s (alert %.64q)", diagnosis.Reason, alert)
		if a.aboutOurCert {
			d.describeOurCert(&diagnosis)
		}
		return diagnosis
	}
	return Diagnosis{KindHandshake, fmt.Sprintf("the peer ended the connection (alert %.64q)", alert), "see the peer's log for the reason"}
}

// describeOurCert extends a diagnosis for a peer that refused our certificate. It adds a description of the certificate,
// and the most likely fix.
func (d diagnoser) describeOurCert(diagnosis *Diagnosis) {
	if d.agentState == nil || d.m.cert == nil {
		return
	}
	cfg, leaf := d.agentState.cfg, d.m.cert.Leaf
	diagnosis.Reason += fmt.Sprintf(": ours has %s; our clock says %s", describeCert(leaf), d.now.UTC().Format(time.RFC3339))
	role, _ := roleOf(leaf.DNSNames, cfg.Datacenter, cfg.Domain)
	isDistrusted := diagnosis.Kind == KindRefused || diagnosis.Kind == KindCA
	switch end := d.m.chain.ending(); {
	case end.link != LinkOwn && d.now.After(end.notAfter()):
		diagnosis.Reason += fmt.Sprintf("; %s %s", end.link.Of("our certificate"), validAt(end.cert, d.now))
		diagnosis.Fix = end.link.Advice(isClusterIssued(leaf))
	case isClusterIssued(leaf) && (validAt(leaf, d.now) != nil || diagnosis.Kind == KindDates):
		diagnosis.Fix = checkClocks
	case validAt(leaf, d.now) != nil:
		diagnosis.Fix = "renew our certificate (tls cert renew) and reload the agent, or fix whichever clock is wrong"
	case d.https && isDistrusted:
		diagnosis.Fix = "give the client our CA (-ca-file), and let it use a name or address that is in our certificate"
	case diagnosis.Kind == KindRefused && d.incoming && role != RoleServer:
		diagnosis.Fix = fmt.Sprintf("it is not a server certificate, and peers with verify_server_hostname require the name %s: "+
			"create one with tls cert create -server%s", ServerName(cfg.Datacenter, cfg.Domain), placeFlags(cfg.Datacenter, cfg.Domain))
	case diagnosis.Kind == KindRefused && d.incoming:
		diagnosis.Fix = "run lictor encryption status on the peer, which shows the cause and the fix"
	}
}

// checkClocks is the fix for the dates of a certificate that the servers have issued.
const checkClocks = "fix whichever clock is wrong: the agent renews this certificate automatically"

// noPostQuantum explains a refused key exchange while require_post_quantum is on.
var noPostQuantum = Diagnosis{KindVersion, "the peer supports no post-quantum key exchange, and require_post_quantum is on here",
	"update the program on the peer, and add X25519MLKEM768 to its tls_ecdh_curves if that is set"}

// noKeyExchange explains that a peer has offered none of the key exchanges that we permit.
func (d diagnoser) noKeyExchange() Diagnosis {
	switch {
	case d.agentState != nil && d.m.settings.RequirePostQuantum:
		return noPostQuantum
	case d.agentState != nil && d.m.settings.Curves != "":
		return Diagnosis{KindVersion, "the peer supports none of the key exchanges in tls_ecdh_curves here, which is " + d.m.settings.Curves,
			"compare tls_ecdh_curves and require_post_quantum on both sides, and update the older program"}
	}
	return Diagnosis{KindVersion,
		"the peer accepts only key exchanges that this agent does not support, probably post-quantum ones (require_post_quantum)",
		"update this program"}
}

// localError explains an error that crypto/tls found on our side.
func (d diagnoser) localError(text string) Diagnosis {
	quoted := fmt.Sprintf("%.*q", maxReason, text)
	switch {
	case strings.Contains(text, "client didn't provide a certificate") && d.https:
		return Diagnosis{KindNoCert, "the client presented no certificate, but verify_incoming is on for HTTPS",
			"give the client a certificate signed by our CA (-client-cert, -client-key)"}
	case strings.Contains(text, "client didn't provide a certificate"):
		return Diagnosis{KindNoCert, "the peer presented no certificate, but verify_incoming is on",
			"set cert_file and key_file on the peer"}
	case strings.Contains(text, "unsupported protocol version"),
		strings.Contains(text, "only unsupported versions"),
		strings.Contains(text, "no supported versions"):
		if d.agentState != nil && d.m.settings.OnlyPostQuantum { // post-quantum needs TLS 1.3, whatever tls_min_version says
			return d.noKeyExchange()
		}
		minVersionNote := ""
		if d.agentState != nil {
			minVersionNote = ", which is " + tls.VersionName(d.m.settings.MinVersion)
		}
		return Diagnosis{KindVersion, fmt.Sprintf("the peer supports only TLS versions below our tls_min_version%s: %s", minVersionNote, quoted),
			"update the program on the peer"}
	case strings.Contains(text, "no key exchanges supported by both"):
		return d.noKeyExchange()
	case strings.Contains(text, "cipher suite") && d.agentState != nil && d.m.settings.Curves != "":
		// Each suite of TLS 1.2 needs a curve, so a missing common curve also causes an error about cipher suites.
		return Diagnosis{KindVersion, "the two sides have no TLS cipher suite or no key exchange in common: " + quoted,
			"compare tls_cipher_suites and tls_ecdh_curves on both sides"}
	case strings.Contains(text, "cipher suite"):
		return Diagnosis{KindVersion, "the two sides have no TLS cipher suite in common: " + quoted,
			"compare tls_cipher_suites on both sides"}
	case strings.Contains(text, "tls: "):
		return Diagnosis{KindHandshake, quoted, ""}
	}
	return Diagnosis{KindOther, quoted, ""}
}

// describeCert describes a certificate for a message. It quotes and shortens names, because
// a peer may have chosen them.
func describeCert(c *x509.Certificate) string {
	return fmt.Sprintf("names %s, serial %s, issuer %.64q, valid %s to %s",
		quoteNames(c.DNSNames), c.SerialNumber.Text(16), c.Issuer.CommonName,
		c.NotBefore.UTC().Format(time.RFC3339), c.NotAfter.UTC().Format(time.RFC3339))
}

// refusedPeerCert explains why this agent refused the peer's certificate.
func (d diagnoser) refusedPeerCert(err error, certs []*x509.Certificate) Diagnosis {
	var (
		text     = "no certificate"
		unknown  x509.UnknownAuthorityError
		invalid  x509.CertificateInvalidError
		hostname x509.HostnameError
	)
	if len(certs) > 0 {
		text = describeCert(certs[0])
	}
	switch {
	case errors.As(err, &hostname):
		var dc, domain string
		if place, isServerName := strings.CutPrefix(hostname.Host, "server."); isServerName {
			dc, domain, _ = strings.Cut(place, ".")
		}
		return Diagnosis{KindName,
			fmt.Sprintf("the peer's certificate does not have the required name %q: presented %s", hostname.Host, text),
			"give the server a certificate with that name (tls cert create -server" + placeFlags(dc, domain) + "), " +
				"or compare datacenter and domain on both sides"}
	case errors.As(err, &unknown):
		return Diagnosis{KindCA,
			"the peer's certificate is not signed by our CA (certificate signed by unknown authority): presented " + text, d.unknownCAFix(certs)}
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return d.refusedDates(invalid.Cert, certs, text)
	case errors.As(err, &invalid) && invalid.Reason == x509.IncompatibleUsage:
		return Diagnosis{KindUsage, "the peer's certificate does not allow this use (extended key usage): presented " + text,
			"issue a new one for server and client authentication (as tls cert create does)"}
	}
	return Diagnosis{KindHandshake,
		fmt.Sprintf("the peer's certificate could not be verified: %.*q, presented %s", maxReason, err, text), ""}
}

// refusedDates explains that a link of a peer's chain is not valid now. invalid is the certificate at which crypto/x509 has stopped, and
// may be nil. presented describes the peer's certificate.
func (d diagnoser) refusedDates(invalid *x509.Certificate, certs []*x509.Certificate, presented string) Diagnosis {
	diagnosis := Diagnosis{KindDates,
		fmt.Sprintf("the peer's certificate has expired or is not valid yet: our clock says %s, presented %s",
			d.now.UTC().Format(time.RFC3339), presented),
		"renew it there (tls cert renew) and reload that agent, or fix whichever clock is wrong"}
	if invalid == nil {
		return diagnosis
	}
	if isClusterIssued(invalid) {
		diagnosis.Fix = checkClocks
	}
	if d.now.Before(invalid.NotBefore) {
		diagnosis.Fix = "it is not valid yet: fix whichever clock is wrong"
	} else if d.agentState != nil && len(certs) > 0 {
		// crypto/x509 stops at the peer's own certificate, even if that has expired together with its CA.
		// The chain is not verified, so check its signatures: an outsider must not be able to blame our CA.
		end := longestChain(certs[0], certs[1:], slices.Concat(d.m.cas, d.agentState.callers.cas), hasSigned).ending()
		if end.link != LinkOwn && d.now.After(end.notAfter()) {
			invalid, diagnosis.Fix = end.cert, forPeer+end.link.Advice(isClusterIssued(certs[0]))
		}
	}
	if isAboutCA := len(certs) > 0 && !invalid.Equal(certs[0]); isAboutCA {
		diagnosis.Reason += fmt.Sprintf("; the CA %.64q is the one that is not valid now: it is valid %s to %s", invalid.Subject.CommonName,
			invalid.NotBefore.UTC().Format(time.RFC3339), invalid.NotAfter.UTC().Format(time.RFC3339))
	}
	return diagnosis
}

// unknownCAFix returns the fix for a peer whose CA this agent does not trust. To trust a CA lets in all who have a certificate from it,
// so that is advised only between datacenters, which may each have their own.
func (d diagnoser) unknownCAFix(certs []*x509.Certificate) string {
	if d.incoming {
		return "sign the peer's certificate with a CA that is in ca_file here"
	}
	if st := d.agentState; st != nil && len(certs) > 0 {
		if role, _ := roleOf(certs[0].DNSNames, st.cfg.Datacenter, st.cfg.Domain); role == RoleRemoteServer {
			return "if that datacenter's CA is yours, add it to ca_file here"
		}
	}
	return "give the agent with the wrong CA (see lictor encryption status) a certificate from the cluster's CA, and that CA in ca_file"
}

// diagnosed is an error that contains its own diagnosis.
type diagnosed struct{ Diagnosis }

func (d diagnosed) Error() string { return d.Reason }

// Err returns an error for which Diagnose returns d.
func (d Diagnosis) Err() error { return diagnosed{d} }

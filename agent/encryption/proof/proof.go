// Package proof finds out whether a cluster is encrypted. It needs two kinds of evidence
// for each member. First, it connects to the member's ports and sends gossip pings, to
// see what the member accepts; the pings change nothing on the member. An attacker on the
// network path could refuse these probes in the member's place. So it also asks the
// member for its settings, over a TLS connection on which the member has shown its
// certificate.
//
// A proof covers only what this agent can reach at this moment. It does not see other
// addresses of a member, ports that the member does not announce, or who else holds the
// gossip key. Certificates name roles and not machines. So one server could lie about
// another server, and anybody with a client's certificate could lie about a client agent
// that cannot answer.
package proof

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"lictor/agent/encryption"
	"lictor/gossip"
	rpcprobe "lictor/rpc/probe"
	"lictor/rpc/wire"
)

// This file turns the results of the probes into checks. A member is strict if it passes all its checks: it encrypts what it sends, and
// refuses plaintext, other gossip keys, and callers without a certificate. Each gossip port gets three pings, over both UDP and TCP: in
// plaintext, with a random key, and with this agent's key. A strict member answers only the last.

// Report is the result of a verification.
type Report struct {
	Node, Datacenter string // of the agent that ran the verification
	Key              string // fingerprint of the gossip key that the agent used; "" if it has none
	// Strict is true if every live member passed every check. It is false if a live
	// member could not be reached.
	Strict  bool
	Verdict []string // sentences, for people
	Members []Member // servers first, by pool and name
}

// Member is the result for one member of one pool.
type Member struct {
	Name, Datacenter string
	Pool             string // "LAN", "WAN" or "area"
	Address          string // its gossip address
	Status           string // as this agent's gossip sees it; only live members are probed
	Server           bool
	Strict           bool
	Why              []string `json:",omitempty"` // why the member is not strict
	Checks           []Check  `json:",omitempty"`
	// RPC and HTTPS are nil if no handshake with that port has succeeded.
	RPC, HTTPS *Handshake `json:",omitempty"`
	// Inventory is the member's own list of its listeners, keys and certificates, or nil. The list may be unauthenticated if the entry
	// of Checks for the probe Settings says "not proven".
	Inventory *wire.EncryptionInventory `json:",omitempty"`
}

// Handshake is what a TLS port has negotiated with the agent that tested it.
type Handshake struct {
	Version, CipherSuite, KeyExchange string
	RequiresCert                      bool // it has refused a caller without a certificate
	Certificate                       wire.CertificateDescription
}

// handshakeOf returns what a probe has negotiated, or nil if it has completed no TLS handshake. r may be nil.
func handshakeOf(r *rpcprobe.Result) *Handshake {
	completed := r != nil && r.AcceptsTLS && r.Curve != "" // a probe sets Curve only after a complete handshake
	if !completed {
		return nil
	}
	return &Handshake{r.Version, r.CipherSuite, r.Curve, r.RequiresCert, wire.CertificateDescription(r.Leaf)}
}

// Check is the result of one probe.
type Check struct {
	Probe string // one of the constants below
	// Saw is the outcome in a word or two, such as "refused". If a gossip ping has different outcomes over the two transports, Saw has
	// both: "UDP refused, TCP accepted".
	Saw string
	OK  bool   // the member behaved as a strict member does
	Why string `json:",omitempty"` // why OK is false; "" if another check has the reason
}

func (c Check) sawOnAnyTransport(outcome string) bool { return strings.Contains(c.Saw, outcome) }

// SawPlaintext returns whether the member has accepted or sent plaintext in this probe, where other machines can reach it.
func (c Check) SawPlaintext() bool {
	switch c.Probe {
	case GossipPlain, RPCPlain:
		return c.sawOnAnyTransport(accepted)
	case GossipKey:
		return c.sawOnAnyTransport(answeredPlain)
	}
	return c.Saw == open || c.Saw == plainHTTP
}

// Disproves reports whether the check shows that the member is not strict. A check can also fail without showing that, because the
// network or the testing agent may be the cause.
func (c Check) Disproves() bool {
	acceptsTooMuch := c.SawPlaintext() || c.sawOnAnyTransport(accepted)
	hasOldTLS := c.Probe == RPCTLS && c.Why != "" // only judgeTLS gives this check a reason
	sawWeakness := acceptsTooMuch || hasOldTLS || c.Saw == notStrict
	return !c.OK && sawWeakness
}

// The names of the probes, in the order in which they appear in Member.Checks.
const (
	GossipPlain    = "gossip.plaintext"
	GossipOtherKey = "gossip.other_key"
	GossipKey      = "gossip.key"
	RPCPlain       = "rpc.plaintext"
	RPCNoCert      = "rpc.no_certificate"
	RPCCert        = "rpc.certificate"
	RPCTLS         = "rpc.tls"
	RPCCall        = "rpc.call"
	HTTP           = "http"
	HTTPS          = "https"
	Settings       = "settings"
)

// Values of Check.Saw that the code compares.
const (
	refused     = "refused"
	accepted    = "accepted"
	answered    = "answered"
	noAnswer    = "no answer"
	unreachable = "unreachable"
	notGossip   = "not gossip"
	closed      = "closed"
	open        = "open"
	plainHTTP   = "plain HTTP"
	strict      = "strict"
	notStrict   = "not strict"
	notProven   = "not proven"
	autoEncrypt = "auto_encrypt"
)

// evidence holds the results of the probes of one member. A field is nil if its probe did
// not run.
type evidence struct {
	gossip *gossip.ProbeResult
	rpc    *rpcprobe.Result
	// One result for each port that may serve plain HTTP or HTTPS.
	http, https []*rpcprobe.Result
	selfReport  *selfReport
	// apiHandshake is what the member's HTTPS port has negotiated. It is set even if this agent cannot judge the certificate.
	apiHandshake *Handshake
}

// selfReport is what a member reports about its own settings, or why it did not report
// them.
type selfReport struct {
	reports []wire.EncryptionReport
	err     error
}

// saysAutoEncryptHTTPS reports whether all reports of the member say that it serves HTTPS with a certificate from auto_encrypt. s may be nil.
func (s *selfReport) saysAutoEncryptHTTPS() bool {
	denies := func(r wire.EncryptionReport) bool { return !encryption.HasAutoEncryptHTTPS(&r) }
	return s != nil && s.err == nil && len(s.reports) > 0 && !slices.ContainsFunc(s.reports, denies)
}

// judge adds the checks for the evidence to m, and sets Strict and Why.
func (m *Member) judge(s evidence) {
	if s.gossip != nil {
		m.Checks = append(m.Checks, judgeGossip(*s.gossip)...)
	}
	if s.rpc != nil {
		m.Checks = append(m.Checks, judgeRPC(*s.rpc)...)
	}
	if len(s.http) > 0 {
		m.Checks = append(m.Checks, judgeAll(s.http, judgeHTTP))
	}
	if len(s.https) > 0 {
		hasAutoEncrypt := s.selfReport.saysAutoEncryptHTTPS()
		m.Checks = append(m.Checks, judgeAll(s.https, func(r rpcprobe.Result) Check { return judgeHTTPS(r, hasAutoEncrypt) }))
	}
	if s.selfReport != nil {
		m.Checks = append(m.Checks, judgeSettings(*s.selfReport))
		if len(s.selfReport.reports) > 0 {
			m.Inventory = s.selfReport.reports[0].Inventory
		}
	}
	m.RPC, m.HTTPS = handshakeOf(s.rpc), s.apiHandshake
	m.Strict = len(m.Checks) > 0
	for _, c := range m.Checks {
		m.Strict = m.Strict && c.OK
		if c.Why != "" {
			m.Why = append(m.Why, c.Why)
		}
	}
}

var errNoReport = errors.New("it did not report them")

// judgeSettings judges what a member says about itself. If several reports claim to come
// from the member, all must be strict, because one of them may come from an impostor.
func judgeSettings(s selfReport) Check {
	if s.err != nil || len(s.reports) == 0 {
		return Check{Probe: Settings, Saw: notProven, Why: "its settings are unknown: " + cmp.Or(s.err, errNoReport).Error()}
	}
	var weaknesses []string
	for i := range s.reports {
		weaknesses = append(weaknesses, encryption.Weaknesses(&s.reports[i])...)
	}
	if len(weaknesses) > 0 {
		slices.Sort(weaknesses)
		return Check{Probe: Settings, Saw: notStrict, Why: "according to its own settings, " + strings.Join(slices.Compact(weaknesses), ", ")}
	}
	return Check{Probe: Settings, Saw: strict, OK: true}
}

// Unproven returns whether the member passed all probes but did not prove its settings.
func (m *Member) Unproven() bool {
	return !m.Strict && len(m.Checks) > 0 && !slices.ContainsFunc(m.Checks, func(c Check) bool { return !c.OK && c.Saw != notProven })
}

// judgeGossip returns the checks for the three kinds of pings: in plaintext, with a random key, and with this agent's key.
func judgeGossip(r gossip.ProbeResult) []Check {
	plain := byTransport{forbiddenPingOutcome(r.UDP.Plain, r.UDP.Key), forbiddenPingOutcome(r.TCP.Plain, r.TCP.Key)}
	randomKey := byTransport{forbiddenPingOutcome(r.UDP.OtherKey, r.UDP.Key), forbiddenPingOutcome(r.TCP.OtherKey, r.TCP.Key)}
	ownKey := byTransport{cmp.Or(ownKeyPingTexts[r.UDP.Key], noAnswer), cmp.Or(ownKeyPingTexts[r.TCP.Key], noAnswer)}
	sendFailed := r.TCP.Plain == gossip.Unreachable || r.UDP.Plain == gossip.Unreachable
	if !reached(r.UDP) && !reached(r.TCP) && sendFailed {
		why := "its gossip port cannot be reached from here"
		if detail := cmp.Or(r.TCP.Detail, r.UDP.Detail); detail != "" {
			why += " (" + detail + ")"
		}
		return []Check{
			{Probe: GossipPlain, Saw: unreachable}, {Probe: GossipOtherKey, Saw: unreachable},
			{Probe: GossipKey, Saw: unreachable, Why: why},
		}
	}
	plainCheck := Check{Probe: GossipPlain, Saw: plain.String(), OK: plain.both(refused)}
	randomKeyCheck := Check{Probe: GossipOtherKey, Saw: randomKey.String(), OK: randomKey.both(refused)}
	ownKeyCheck := Check{Probe: GossipKey, Saw: ownKey.String(), OK: ownKey.both(answered)}
	if transports := plain.transports(accepted); transports != "" {
		plainCheck.Why = "it accepts plaintext gossip over " + transports
	}
	if transports := randomKey.transports(accepted); transports != "" {
		randomKeyCheck.Why = "it answers gossip that is encrypted with a random key, over " + transports
	}
	if !ownKeyCheck.OK {
		ownKeyCheck.Why = fmt.Sprintf("gossip with our key: %s", ownKey)
		switch {
		case r.UDP.Key == gossip.NotSent:
			ownKeyCheck.Why = "this agent has no gossip key to test it with"
		case ownKey.either(anotherKey):
			ownKeyCheck.Why = "its gossip is encrypted with a different key than ours"
		case ownKey.either(answeredPlain):
			ownKeyCheck.Why = "it answers gossip with our key in plaintext"
		case ownKey.either(refused) && plain.either(accepted):
			ownKeyCheck.Why = "it has no gossip key, or a different one than ours"
		}
	}
	return []Check{plainCheck, randomKeyCheck, ownKeyCheck}
}

// reached reports whether the peer has reacted to any of the pings.
func reached(p gossip.Pings) bool {
	return slices.ContainsFunc([]gossip.Outcome{p.Plain, p.OtherKey, p.Key}, func(o gossip.Outcome) bool {
		return o != gossip.Ignored && o != gossip.NotSent && o != gossip.Unreachable
	})
}

// byTransport holds the outcome of one kind of ping over UDP and over TCP.
type byTransport struct{ udp, tcp string }

func (o byTransport) both(outcome string) bool { return o.udp == outcome && o.tcp == outcome }

func (o byTransport) either(outcome string) bool { return o.udp == outcome || o.tcp == outcome }

// transports returns the transports that had this outcome, or "" if neither had it.
func (o byTransport) transports(outcome string) string {
	switch {
	case o.both(outcome):
		return "UDP and TCP"
	case o.udp == outcome:
		return "UDP"
	case o.tcp == outcome:
		return "TCP"
	}
	return ""
}

func (o byTransport) String() string {
	if o.udp == o.tcp {
		return o.udp
	}
	return "UDP " + o.udp + ", TCP " + o.tcp
}

// forbiddenPingOutcome returns the value of Check.Saw for a ping that a strict member must refuse. ownKeyPing is the outcome of the
// ping with this agent's key, over the same transport.
func forbiddenPingOutcome(ping, ownKeyPing gossip.Outcome) string {
	switch {
	case ping.Answered():
		return accepted
	case ping == gossip.AnsweredOtherwise:
		return notGossip
	case ping == gossip.Unreachable:
		return unreachable
	case ping == gossip.Refused:
		return refused
	case ping == gossip.AnsweredUnknown: // this agent cannot decrypt the reply, and assumes that it is an error message
		return refused
	case ownKeyPing.Answered(): // the member is reachable, so its silence is a refusal
		return refused
	}
	return noAnswer
}

// Values of Check.Saw that only the ping with this agent's key can have.
const (
	answeredPlain = "answered in plaintext"
	anotherKey    = "another key"
	noKeyHere     = "no key here"
)

// ownKeyPingTexts maps the outcome of the ping with this agent's key to the value of Check.Saw. For an outcome that is not listed, the
// value is noAnswer.
var ownKeyPingTexts = map[gossip.Outcome]string{
	gossip.AnsweredEncrypted: answered,
	gossip.AnsweredPlain:     answeredPlain,
	gossip.AnsweredUnknown:   anotherKey,
	gossip.AnsweredOtherwise: notGossip,
	gossip.Refused:           refused,
	gossip.Unreachable:       unreachable,
	gossip.NotSent:           noKeyHere,
}

// judgeRPC returns the five checks of a server's RPC port. If the port cannot be tested further, the remaining checks fail without a
// reason of their own.
func judgeRPC(r rpcprobe.Result) []Check {
	if r.Behind != rpcprobe.BehindRPC { // nothing listens at the address, or something else than an RPC server
		outcome := "not RPC"
		if r.Behind == rpcprobe.BehindNobody {
			outcome = unreachable
		}
		return []Check{
			{Probe: RPCPlain, Saw: outcome, Why: fmt.Sprintf("behind its RPC address %s: %s", r.Addr, cmp.Or(r.Err, outcome))},
			{Probe: RPCNoCert, Saw: outcome}, {Probe: RPCCert, Saw: outcome}, {Probe: RPCTLS, Saw: outcome}, {Probe: RPCCall, Saw: outcome},
		}
	}
	plain := Check{Probe: RPCPlain, Saw: refused, OK: true}
	if r.AcceptsPlaintext {
		plain = Check{Probe: RPCPlain, Saw: accepted, Why: "it answers RPC in plaintext"}
	}
	if !r.AcceptsTLS {
		return []Check{
			plain, {Probe: RPCNoCert, Saw: "no TLS"}, {Probe: RPCCert, Saw: "none"}, {Probe: RPCTLS, Saw: "none"},
			{Probe: RPCCall, Saw: "no TLS", Why: withReason("its RPC port does not speak TLS with this agent", r.TLSWhy)},
		}
	}
	noCert := Check{Probe: RPCNoCert, Saw: refused, OK: true}
	switch {
	case r.AcceptsNoCert:
		noCert = Check{Probe: RPCNoCert, Saw: accepted, Why: "it answers RPC over TLS without a certificate"}
	case !r.RequiresCert:
		noCert = Check{Probe: RPCNoCert, Saw: "not known", Why: "it is unknown whether it answers RPC without a certificate"}
	}
	cert := Check{Probe: RPCCert, Saw: r.NameWanted, OK: true}
	switch {
	case !r.CertificateOK:
		cert = Check{Probe: RPCCert, Saw: "not verified",
			Why: withReason("its RPC certificate is not a server certificate from our CA", r.CertificateWhy)}
	case !r.NameOK:
		cert = Check{Probe: RPCCert, Saw: "wrong name", Why: withReason("its RPC certificate is not for "+r.NameWanted, r.NameWhy)}
	}
	call := Check{Probe: RPCCall, Saw: answered, OK: true}
	switch {
	case !r.HaveCert:
		call = Check{Probe: RPCCall, Saw: "no certificate here", Why: "this agent has no RPC certificate to present"}
	case !r.CertAccepted:
		call = Check{Probe: RPCCall, Saw: refused, Why: withReason("it refuses this agent's RPC certificate", r.CertWhy)}
	}
	return []Check{plain, noCert, cert, judgeTLS(r), call}
}

// judgeTLS requires that the probe has negotiated TLS 1.2 or later. It reports the key exchange and the cipher suite, but does not
// judge them.
//
// The values are normally from the probe's last connection, which has this agent's own TLS settings. If the server refuses those
// settings, the values are from an earlier connection, which also offers old versions of TLS and insecure cipher suites. The check RPCCall
// fails in that case.
func judgeTLS(r rpcprobe.Result) Check {
	words := []string{r.Version, r.Curve, strings.TrimPrefix(r.CipherSuite, "TLS_")}
	words = slices.DeleteFunc(words, func(w string) bool { return w == "" })
	c := Check{Probe: RPCTLS, Saw: strings.Join(words, " "), OK: true}
	if r.Version != tls.VersionName(tls.VersionTLS12) && r.Version != tls.VersionName(tls.VersionTLS13) {
		c.OK, c.Why = false, "its RPC port speaks "+cmp.Or(r.Version, "an unknown TLS version")
	}
	return c
}

// judgeAll combines the checks of several ports into one. It fails if any port fails,
// with the reasons of all that failed.
func judgeAll(ports []*rpcprobe.Result, judge func(rpcprobe.Result) Check) Check {
	combined := judge(*ports[0])
	for _, r := range ports[1:] {
		switch c := judge(*r); {
		case combined.OK && !c.OK: // the first failure replaces a success
			combined = c
		case combined.OK && combined.Saw == closed: // among successes, an open port is more informative than a closed one
			combined = c
		case !c.OK:
			combined.Why += "; " + c.Why
		}
	}
	return combined
}

// judgeHTTP judges a port that may serve plain HTTP. Plain HTTP is allowed on a loopback
// address, which other machines cannot reach.
func judgeHTTP(r rpcprobe.Result) Check {
	c := Check{Probe: HTTP, Saw: closed, OK: true}
	switch {
	case r.Behind == rpcprobe.BehindNobody:
	case r.Behind != rpcprobe.BehindHTTP:
		c.Saw = "no HTTP"
	case isLoopback(r.Addr):
		c.Saw = "open, on loopback"
	default:
		c = Check{Probe: HTTP, Saw: open, Why: "plain HTTP is open to the network at " + r.Addr}
	}
	return c
}

// judgeHTTPS judges a port of the member that has answered with HTTPS, or that has the same number as this agent's HTTPS port. The port
// must be closed, or have a certificate that verifies. For hasAutoEncrypt, see encryption.HasAutoEncryptHTTPS.
func judgeHTTPS(r rpcprobe.Result, hasAutoEncrypt bool) Check {
	switch {
	case r.Behind == rpcprobe.BehindNobody:
		return Check{Probe: HTTPS, Saw: closed, OK: true}
	case r.Behind == rpcprobe.BehindHTTP && !isLoopback(r.Addr):
		return Check{Probe: HTTPS, Saw: plainHTTP, Why: "plain HTTP is open to the network at " + r.Addr}
	case r.Behind != rpcprobe.BehindHTTPS:
		return Check{Probe: HTTPS, Saw: "not HTTPS", Why: fmt.Sprintf("behind its HTTPS address %s: %s", r.Addr, cmp.Or(r.Err, string(r.Behind)))}
	case hasAutoEncrypt && r.AcceptsTLS:
		return Check{Probe: HTTPS, Saw: autoEncrypt, OK: true}
	case !r.CertificateOK:
		why := withReason("its HTTPS certificate is not a server certificate from a known CA", cmp.Or(r.CertificateWhy, r.TLSWhy))
		return Check{Probe: HTTPS, Saw: "not verified", Why: withReason(why, r.Fix)}
	}
	return Check{Probe: HTTPS, Saw: "verified", OK: true}
}

func isLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && net.ParseIP(host).IsLoopback()
}

func withReason(what, why string) string {
	if why == "" {
		return what
	}
	return what + ": " + why
}

package pki_test

import (
	"crypto/x509"
	"regexp"
	"slices"
	"strings"
	"time"

	"lictor/test/consul"
)

// described is for Reason.Before if the release with the change is not known. It is built with a Go that has the change.
const described = "1.21"

const (
	rpcCall    = `(write|snapshot|Raft) from .*`
	reload     = `(confirmed )?reload of .*`
	accepted   = `"works.*`
	refusal    = `"refused: .*`
	serverCall = `(write|snapshot) from (leader|follower|remote) .*`
	denied     = `.*Permission denied: .* may be .*`

	presentsOld = "Lictor presents its old certificate until the new one is valid, and Consul presents the new one at once"
)

// reasons are the differences that stay. Request is matched against the facts of a step, and Where against its name.
var reasons = []consul.Reason{
	// Lictor refuses, and the reason names the attack. Where it has Before, later releases of Consul refuse too.
	{Request: given("caller-lacks-its-name", "callee-verifies-names"), Where: `Raft from .*`, Consul: accepted, Before: "1.10.2",
		Why: "whoever has any certificate of the CA, such as a client agent, could rewrite the Raft log (CVE-2021-37219)"},
	{Request: given("caller-lacks-its-name", "callee-verifies-names"), Where: serverCall, Consul: accepted, Lictor: denied,
		Why: "whoever has any certificate of the CA and reaches gossip could pass for a server, and copy tokens and config entries"},
	{Request: given("caller-lacks-its-name", "caller-named-client-or-cli"), Where: serverCall + `|Raft from .*`, Consul: accepted,
		Lictor: denied + `|.*Raft is for servers.*`,
		Why:    "without verify_server_hostname too, whoever steals the certificate of a client or an operator could pass for a server"},
	{Request: given("callee-named-only-in-cn"), Consul: accepted, Lictor: `.*(required name|does not contain the name|legacy Common Name) .*`, Before: described,
		Why: "a common name is free text, which a CA may sign unchecked, so its holder could pass for a server"},
	{Request: given("sha1"), Consul: accepted, Lictor: refusal, Before: described,
		Why: "with a collision of SHA-1, whoever gets one certificate signed has a second one with a name of his choice"},
	{Request: given("callee-verifies-less"), Where: `Raft from .*`, Consul: accepted, Lictor: `.*not adding a server .*`,
		Why: "a server that verifies less than the others would give all data of the cluster to callers whom the others refuse"},
	{Where: `reload of .*`, Consul: accepted, Lictor: `.*this reload would lower security.*`,
		Why: "a file that is lost or cut short would open a running agent to anybody; with allow-lower-security the reload works"},

	// The new files work in neither program.
	{Request: given("broken-in-consul"), Where: reload, Consul: accepted, Lictor: `.*(cert_file|ca_file|ca_path|would lose contact with all servers).*`,
		Why: "Lictor keeps the files that work, and Consul loads files with which its connections fail"},
	{Request: given("reloaded-too-early"), Where: rpcCall, Consul: refusal, Lictor: accepted, Why: presentsOld},
	{Request: given("reloaded-too-early"), Where: `HTTPS .*`, Consul: `.*verified false"`, Lictor: `.*certificate \[first\].*`,
		Why: presentsOld},

	// The new files may work, but a server cannot tell.
	{Request: given("distrusts-itself"), Where: `(confirmed )?reload of (leader|follower|remote) .*`, Consul: accepted,
		Lictor: `.*is not signed by the CA in .*`,
		Why:    "a certificate that the server's own CAs do not verify would cut it off from all agents with the same ca_file; a restart takes it"},

	// The client has auto_encrypt and a file, and a reload has made the servers refuse the file.
	{Request: given("caller-auto-encrypts", "caller-file-is-no-longer-trusted", "callee-asks-certificate"), Where: `snapshot from .*`,
		Consul: accepted, Lictor: `.*the peer does not trust our certificate's CA.*`,
		Why: "a client that prefers its file starts even if no server answers; it turns to auto_encrypt when its calls have failed for seconds"},

	// The peer has only the root CA.
	{Request: given("issuer-only-in-ca-file"), Consul: refusal + `|.*verified false"`, Lictor: accepted,
		Why: "Lictor sends an intermediate CA that is only in its ca_file, and Consul does not"},

	// The caller is one that Consul's settings permit, and Consul's own caller does not get through.
	{Request: given("caller-verifies-nothing", "caller-is-trusted", "callee-asks-certificate"), Where: rpcCall, Consul: refusal,
		Lictor: accepted,
		Why:    "without verify_outgoing, Lictor calls again with TLS and its certificate if plaintext is refused, and Consul does not"},
	{Request: given("caller-verifies-nothing", "callee-asks-no-certificate"), Where: `(snapshot|write) from .*`, Consul: refusal,
		Lictor: accepted, Before: described,
		Why: "with a CA and without verify_outgoing, some calls of Consul 1.7 fail although the server asks for no certificate"},
	{Request: given("(caller-is-trusted|caller-auto-encrypts|callee-asks-no-certificate)"), Where: `snapshot from .*`,
		Consul: `"refused: failed to decode response: .*connection reset by peer"`, Lictor: accepted, Before: described,
		Why: "Consul 1.7 resets some connections for snapshots after both ends have accepted each other"},
	{Request: given("caller-is-trusted", "caller-constrained-without-names", "callee-asks-certificate"), Consul: refusal, Lictor: accepted,
		Before: described,
		Why:    "the Go of Consul 1.7 takes a common name for a host name, and so refuses a certificate without other names under name constraints"},
}

// given returns a pattern for facts that have these words, in this order.
func given(words ...string) string { return `(.* )?` + strings.Join(words, ` (.* )?`) + `( .*)?` }

// facts returns words that are true of a step, so that a reason excuses no more than it says.
func facts(files map[stage]*pki, s step, inConsul outcomes) string {
	var words []string
	note := func(word string, isTrue bool) {
		if isTrue {
			words = append(words, word)
		}
	}
	callees := files[s.to.files]
	callee := callees.holders[s.to.name]
	hasSHA1, tooEarly, issuerInCAFile := callees.hasSHA1(callee), callees.isReloadedEarly(callee), callee.hasIssuerOnlyInCAFile()
	if s.hasPeer() {
		callers := files[s.from.files]
		caller := callers.holders[s.from.name]
		leaf := callers.issued[caller.name].cert
		note("caller-verifies-nothing", !caller.has("verify_outgoing") && !caller.has("verify_server_hostname"))
		note("caller-is-trusted", callers.isTrusted(caller.name, callees, callee.name))
		note("caller-constrained-without-names", caller.isNamedOnlyInCN() && callers.hasNameConstraints(caller, callees.pool(callee.trusts)))
		note("caller-auto-encrypts", callers.autoEncrypts(caller.name))
		note("caller-file-is-no-longer-trusted",
			files[atStart].isTrusted(caller.name, files[atStart], callee.name) && !callers.isTrusted(caller.name, callees, callee.name))
		note("caller-lacks-its-name", leaf.VerifyHostname(callers.expand(caller.roleName())) != nil)
		note("caller-named-client-or-cli", slices.ContainsFunc(leaf.DNSNames, clientOrCLI.MatchString))
		note("callee-verifies-less", caller.verifiesMoreThan(callee))
		hasSHA1 = hasSHA1 || callers.hasSHA1(caller)
		tooEarly = tooEarly || callers.isReloadedEarly(caller)
		issuerInCAFile = issuerInCAFile || caller.hasIssuerOnlyInCAFile()
	} else {
		note("broken-in-consul", !inConsul.showWorking(s.to))
		note("distrusts-itself", !callees.isVerified(callee, callees.pool(callee.trusts), x509.ExtKeyUsageAny))
	}
	asksCertificate := callee.asksCertificate()
	note("callee-asks-certificate", asksCertificate)
	note("callee-asks-no-certificate", !asksCertificate)
	note("callee-verifies-names", asksCertificate && callee.has("verify_server_hostname"))
	note("callee-named-only-in-cn", callee.isNamedOnlyInCN())
	note("sha1", hasSHA1)
	note("reloaded-too-early", tooEarly)
	note("issuer-only-in-ca-file", issuerInCAFile)
	return strings.Join(words, " ")
}

// hasIssuerOnlyInCAFile reports whether an intermediate CA has signed the holder's certificate, and is in its ca_file but not in its cert_file.
func (h *holder) hasIssuerOnlyInCAFile() bool {
	isIntermediate := h.issuer == upper || h.issuer == lower
	return isIntermediate && slices.Contains(h.trusts, h.issuer) && !slices.Contains(h.chain, h.issuer)
}

// isTrusted reports whether a caller has a certificate in a file that the CAs of a callee verify.
func (k *pki) isTrusted(caller string, callees *pki, callee string) bool {
	h := k.holders[caller]
	return !h.noCertificate && k.isVerified(h, callees.pool(callees.holders[callee].trusts), clientAuth)
}

func (k *pki) isVerified(h *holder, roots *x509.CertPool, usage x509.ExtKeyUsage) bool {
	return len(k.verifiedChains(h, roots, usage)) > 0
}

func (k *pki) verifiedChains(h *holder, roots *x509.CertPool, usage x509.ExtKeyUsage) [][]*x509.Certificate {
	options := x509.VerifyOptions{Roots: roots, Intermediates: k.pool(h.chain), KeyUsages: []x509.ExtKeyUsage{usage}}
	chains, _ := k.issued[h.name].cert.Verify(options) // after an error, there are none
	return chains
}

func (k *pki) hasNameConstraints(h *holder, roots *x509.CertPool) bool {
	return slices.ContainsFunc(slices.Concat(k.verifiedChains(h, roots, clientAuth)...), func(c *x509.Certificate) bool {
		return len(c.PermittedDNSDomains)+len(c.ExcludedDNSDomains) > 0
	})
}

func (h *holder) isNamedOnlyInCN() bool { return len(h.DNSNames)+len(h.IPAddresses)+len(h.URIs) == 0 }

func (h *holder) asksCertificate() bool {
	return h.has("verify_incoming") || h.has("verify_incoming_rpc")
}

func (h *holder) verifiesMoreThan(other *holder) bool {
	moreIncoming := h.asksCertificate() && !other.asksCertificate()
	moreNames := h.has("verify_server_hostname") && !other.has("verify_server_hostname")
	return moreIncoming || moreNames
}

var clientOrCLI = regexp.MustCompile(`^(client|cli)\.`)

// isReloadedEarly reports whether a reload has given an agent a certificate that is not valid yet, or whose issuer is not.
func (k *pki) isReloadedEarly(h *holder) bool {
	if k.stage != afterReload || h.name == operator {
		return false
	}
	return slices.ContainsFunc(h.chain, func(name string) bool { return k.issued[name].cert.NotBefore.After(time.Now()) })
}

func (k *pki) hasSHA1(h *holder) bool {
	return strings.Contains(k.issued[h.name].cert.SignatureAlgorithm.String(), "SHA1")
}

// showWorking reports whether an agent had calls with other agents, all of them worked, and the operator could verify it.
func (o outcomes) showWorking(agent end) (working bool) {
	for s, outcome := range o {
		isItsStep := s.from == agent || s.to == agent
		switch {
		case !s.hasPeer() || !isItsStep:
		case strings.HasSuffix(outcome, "verified false"):
			return false
		case s.from.name == operator: // some of these calls are meant to be refused
		case isRefusal(outcome):
			return false
		default:
			working = true
		}
	}
	return working
}

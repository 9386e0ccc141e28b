package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file has the verifier: the one function that decides whether a peer's certificate chain is good for a purpose. Handshakes call
// it, and so do the later checks of open connections, and the tools that predict a handshake.

// purpose is what a peer wants to be accepted as.
type purpose uint8

const (
	asCaller           purpose = iota + 1 // calls the RPC port
	asHTTPSClient                         // calls the HTTPS API
	asServer                              // answers RPC, with verify_server_hostname off
	asNamedServer                         // answers RPC, with verify_server_hostname on
	asHTTPSServer                         // answers a probe of the HTTPS API
	asNamedHTTPSServer                    // the same, at the name or address that the probe has dialed
	asRenewingMember                      // asks for a new certificate
	asJoinTarget                          // answers an agent that joins or renews, and gets that agent's secrets
	asHostJoinTarget                      // the same, with a certificate that has only host names
	asRemoteServer                        // calls from another datacenter, whose CAs may not be trusted for RPC yet
	asMemberAPI                           // answers the test of the cluster's encryption on the HTTPS API
	asAnyClient                           // calls a program
	asAnyServer                           // answers a program
)

// rule is what a purpose requires of a chain. Revocation is not a part of the rule, because it applies to every purpose.
type rule struct {
	cas   caRule
	kind  func(leaf *x509.Certificate) error // refuses certificates that the CA has signed for other uses
	usage x509.ExtKeyUsage
	name  nameRule
	dates dateRule
}

var rules = [...]rule{
	asCaller:           {callerCAs, checkAgentCert, clientAuth, anyName, validNow},
	asHTTPSClient:      {httpsCAs, checkMemberCert, clientAuth, anyName, validNow},
	asServer:           {serverCAs, checkMemberCert, serverAuth, anyName, validNow},
	asNamedServer:      {serverCAs, checkMemberCert, serverAuth, hostName, validNow},
	asHTTPSServer:      {httpsCAs, checkMemberCert, serverAuth, anyName, validNow},
	asNamedHTTPSServer: {httpsCAs, checkMemberCert, serverAuth, hostName, validNow},
	asRenewingMember:   {memberCAs, checkMemberCert, clientAuth, anyName, mayHaveExpired},
	asJoinTarget:       {givenCAs, checkMemberCert, serverAuth, serverRole, validNow},
	asHostJoinTarget:   {givenCAs, checkMemberCert, serverAuth, anyName, validNow},
	asRemoteServer:     {givenCAs, checkMemberCert, clientAuth, serverRole, validNow},
	asMemberAPI:        {knownCAs, checkMemberCert, serverAuth, anyName, validNow},
	asAnyClient:        {givenCAs, anyKind, clientAuth, anyName, validNow},
	asAnyServer:        {givenCAs, anyKind, serverAuth, anyName, validNow},
}

func anyKind(*x509.Certificate) error { return nil }

const clientAuth, serverAuth = x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth

// caRule says which CAs may have signed the chain. Not every CA gives every role: see state.identify.
type caRule uint8

const (
	givenCAs  caRule = iota // only claim.cas
	httpsCAs                // our CAs for HTTPS
	serverCAs               // our CAs for RPC, and those that TrustDatacenters has for claim.datacenter
	memberCAs               // our CAs for RPC, and those of AcceptClients
	callerCAs               // our CAs for RPC, those of AcceptClients, and all of TrustDatacenters
	knownCAs                // every CA of this datacenter that we know, and those of the system; gives no access
)

// nameRule says which names the certificate must have.
type nameRule uint8

const (
	// serverRole requires names that give the role of a server of claim.datacenter: see roleOf. A wildcard is not enough, because client
	// agents may have the same wildcard.
	serverRole nameRule = iota
	hostName            // the certificate is valid for claim.host, perhaps by a wildcard
	anyName
)

// dateRule says when the chain must be valid.
type dateRule uint8

const (
	validNow       dateRule = iota
	mayHaveExpired          // the certificate may have expired, but not longer ago than claim.grace
)

// claim is the chain of a peer, and what the peer wants to be accepted as.
type claim struct {
	as    purpose
	chain []*x509.Certificate // as the peer has presented it, with its own certificate first
	// verified are the chains that crypto/tls has built for clientAuth in the handshake of an incoming connection. They are optional, and
	// save checking the same signatures again.
	verified [][]*x509.Certificate

	// The rule of the purpose says which of these fields are needed.
	cas        []*x509.Certificate
	datacenter string
	host       string
	grace      time.Duration
}

// verifier has the facts by which claims are judged. It is made for one moment, and not kept.
type verifier struct {
	st         *state
	now        time.Time
	isRevoked  func(*x509.Certificate) bool // nil if no revocations are known
	serverKeys serverKeys                   // see LimitServers
	// openSince is when the peer's connection was opened, or zero. A certificate or a CA that has expired since then is accepted.
	openSince time.Time
}

// verifier returns a verifier with the settings st, the present time, and the present revocations.
func (c *Configurator) verifier(st *state) verifier {
	return verifier{st: st, now: st.rpc.now(), isRevoked: c.isRevokedCert, serverKeys: c.loadServerKeys()}
}

var (
	errNoPeerCert = Diagnosis{KindNoCert, "the peer presented no certificate", "set cert_file and key_file on the peer"}.Err()
	errNoCA       = Diagnosis{KindCA, "there is no CA to verify the peer against", "set ca_file or ca_path here"}.Err()
)

// verify judges a claim by the rule of its purpose. If it accepts the claim, it returns the chains from the peer's certificate to the
// trusted CAs. An error of crypto/x509 is wrapped in a *tls.CertificateVerificationError, as crypto/tls does.
func (v verifier) verify(c claim) ([][]*x509.Certificate, error) {
	r := rules[c.as]
	trusted := v.trusted(r.cas, c)
	switch {
	case len(c.chain) == 0:
		return nil, errNoPeerCert
	case trusted.pool == nil: // crypto/x509 would use the CAs of the system
		return nil, errNoCA
	}
	leaf := c.chain[0]
	opts := x509.VerifyOptions{Roots: trusted.pool, KeyUsages: []x509.ExtKeyUsage{r.usage}, CurrentTime: v.now}
	if r.name == hostName {
		opts.DNSName = c.host
	}
	if r.dates == mayHaveExpired && v.now.After(leaf.NotAfter) {
		opts.CurrentTime = leaf.NotAfter // the last moment at which it was valid
	}

	chains, err := trusted.chainsSince(v.openSince, c, opts)
	if err != nil {
		return nil, &tls.CertificateVerificationError{UnverifiedCertificates: c.chain, Err: err}
	}
	// A trusted CA has signed the certificate, so the remaining checks can rely on its contents.
	if r.dates == mayHaveExpired && v.now.After(leaf.NotAfter.Add(c.grace)) {
		return nil, fmt.Errorf("%w, at %s: join again with a new token", ErrTooLate, leaf.NotAfter.UTC().Format(time.RFC3339))
	}
	if r.name == serverRole && !v.namesServerOf(leaf, c.datacenter) {
		return nil, fmt.Errorf("the other end is not a server in datacenter %s: its certificate has the names %s",
			c.datacenter, quoteNames(leaf.DNSNames))
	}
	if err := r.kind(leaf); err != nil {
		return nil, err
	}
	if err := v.checkRevoked(c.chain); err != nil {
		return nil, err
	}
	if err := v.checkServerKey(c); err != nil {
		return nil, err
	}
	return chains, nil
}

// check is like verify, for callers that need only the verdict.
func (v verifier) check(c claim) error {
	_, err := v.verify(c)
	return err
}

// checkRevoked returns an error if the first certificate of a chain has been revoked.
func (v verifier) checkRevoked(chain []*x509.Certificate) error {
	if v.isRevoked != nil && len(chain) > 0 && v.isRevoked(chain[0]) {
		return errRevoked
	}
	return nil
}

// trusted returns the material that has the CAs for a claim.
func (v verifier) trusted(cas caRule, c claim) *material {
	switch cas {
	case httpsCAs:
		return v.st.https
	case serverCAs:
		return v.st.forServersOf(c.datacenter)
	case memberCAs:
		return v.st.clients
	case callerCAs:
		return v.st.callers
	case knownCAs:
		return withSystemCAs(slices.Concat(v.st.https.cas, v.st.clients.cas, v.st.rpc.issuers))
	}
	return new(material).withCAs(c.cas)
}

// systemCAs returns a copy of the system's CAs. Tests replace it.
var systemCAs = x509.SystemCertPool

// withSystemCAs returns a material whose pool has cas and the system's CAs.
func withSystemCAs(cas []*x509.Certificate) *material {
	pool, err := systemCAs()
	if err != nil { // the system has none that can be read
		pool = x509.NewCertPool()
	}
	for _, ca := range cas {
		pool.AddCert(ca)
	}
	return &material{pool: pool, cas: cas}
}

// namesServerOf reports whether the names in leaf give the role of a server of the datacenter dc.
func (v verifier) namesServerOf(leaf *x509.Certificate, dc string) bool {
	role, roleDC := roleOf(leaf.DNSNames, v.st.cfg.Datacenter, v.st.cfg.Domain)
	return (role == RoleServer || role == RoleRemoteServer) && roleDC == strings.ToLower(dc)
}

// chainsSince is like chainsOf, and adds the chains that have expired since the time begin, unless that time is zero. If there is no chain,
// the error is that for the earliest time, so it does not blame such an expiry.
func (m *material) chainsSince(begin time.Time, c claim, opts x509.VerifyOptions) ([][]*x509.Certificate, error) {
	chains, err := m.chainsOf(c, opts)
	if begin.IsZero() {
		return chains, err
	}
	// A chain was last valid when one of its links was.
	links := slices.Concat(c.chain[:1], possibleIssuers(c.chain[0], c.chain[1:]), m.cas)
	expired := slices.DeleteFunc(links, func(link *x509.Certificate) bool {
		return link.NotAfter.Before(begin) || !opts.CurrentTime.After(link.NotAfter)
	})
	slices.SortFunc(expired, byExpiry)
	for _, link := range slices.Backward(expired) {
		var earlier [][]*x509.Certificate
		opts.CurrentTime = link.NotAfter
		earlier, err = m.chainsOf(c, opts)
		chains = append(chains, earlier...)
	}
	if len(chains) == 0 {
		return nil, err
	}
	return chains, nil
}

// chainsOf returns the chains from the peer's certificate to the CAs of m. It checks signatures only if no chain of the handshake will do.
func (m *material) chainsOf(c claim, opts x509.VerifyOptions) ([][]*x509.Certificate, error) {
	// An incoming handshake checks no name, and no other usage than clientAuth.
	handshakeSuffices := opts.DNSName == "" && slices.Equal(opts.KeyUsages, []x509.ExtKeyUsage{clientAuth})
	if chains := m.stillValid(c.verified, opts.CurrentTime); handshakeSuffices && len(chains) > 0 {
		return chains, nil
	}
	return buildChains(c.chain[0], c.chain[1:], opts)
}

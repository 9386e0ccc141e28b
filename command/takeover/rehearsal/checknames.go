package rehearsal

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"lictor/agent/config"
	"lictor/tlsutil"
	"lictor/version"
)

// With enable_agent_tls_for_checks, Consul before 1.17 expects the agent's own name in the certificate of a check's target. Lictor expects
// the target's host, as later releases do. This file finds the checks that would become critical.

const keyAgentTLS = "enable_agent_tls_for_checks"

// checkTarget is what the definition of a check says about its connection.
type checkTarget struct {
	url         string // of an HTTP check
	tlsAddr     string // "host:port" of another check that uses TLS
	ignoresHost bool   // the check has tls_server_name or tls_skip_verify
	isFromAPI   bool   // so its definition is unknown, and it may ignore the host
}

func newCheckTarget(httpURL, grpc string, grpcUsesTLS bool, h2ping string, h2pingUsesTLS, ignoresHost bool) checkTarget {
	target := checkTarget{url: httpURL, ignoresHost: ignoresHost}
	switch {
	case grpc != "" && grpcUsesTLS:
		target.tlsAddr, _, _ = strings.Cut(grpc, "/")
	case h2pingUsesTLS:
		target.tlsAddr = h2ping
	}
	return target
}

// addr returns the "host:port" at which the check makes a TLS handshake, or "".
func (c checkTarget) addr() string {
	if u, err := url.Parse(c.url); err == nil && u.Scheme == "https" {
		return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443"))
	}
	return c.tlsAddr
}

func checksInDebugConfig(debugConfig object) (targets []checkTarget) {
	definitions, _ := debugConfig["Checks"].([]any)
	services, _ := debugConfig["Services"].([]any)
	for _, v := range services {
		service, _ := v.(object)
		list, _ := service["Checks"].([]any)
		definitions = slices.Concat(definitions, list, []any{service["Check"]})
	}
	for _, v := range definitions {
		d, _ := v.(object)
		targets = append(targets, newCheckTarget(text(d, "HTTP"), text(d, "GRPC"), d["GRPCUseTLS"] == true,
			text(d, "H2PING"), d["H2PingUseTLS"] == true, d["TLSSkipVerify"] == true || text(d, "TLSServerName") != ""))
	}
	return targets
}

func checksInFiles(cfg *config.Config) (targets []checkTarget) {
	definitions := slices.Clone(cfg.Checks)
	for _, s := range cfg.Services {
		definitions = append(definitions, s.Checks...)
	}
	for _, d := range definitions {
		targets = append(targets, newCheckTarget(d.HTTP, d.GRPC, d.GRPCUseTLS, d.H2Ping, d.H2PingUseTLS, d.TLSSkipVerify || d.TLSServerName != ""))
	}
	return targets
}

// answeredURL finds the URL in the output of an HTTPS check that has got a response.
var answeredURL = regexp.MustCompile(`^HTTP \S+ (https://\S+): \d{3} `)

// checksFromAPI returns the HTTPS checks of an agent that are not in its configuration. Only their output says what they connect to.
func (r *run) checksFromAPI(ctx context.Context, a *agent) (targets []checkTarget, err error) {
	answer, _, err := r.get(ctx, "/v1/health/node/"+a.name, "")
	all, _ := answer.([]any)
	for _, v := range all {
		check, _ := v.(object)
		match := answeredURL.FindStringSubmatch(text(check, "Output"))
		if match != nil && !slices.ContainsFunc(a.checks, func(c checkTarget) bool { return c.url == match[1] }) {
			targets = append(targets, checkTarget{url: match[1], isFromAPI: true})
		}
	}
	return targets, err
}

// compareCheckNames records the checks of an agent that depend on its name. nextConfig may be nil.
func (r *run) compareCheckNames(ctx context.Context, a *agent, nextConfig *config.Config) error {
	if !a.hasOn(keyAgentTLS) || version.Compare(a.setting(config.ReleaseKey), "1.17") >= 0 {
		return nil
	}
	fromAPI, err := r.checksFromAPI(ctx, a)
	if err != nil {
		return err
	}
	configured := a.checks
	if nextConfig != nil {
		configured = checksInFiles(nextConfig)
	}
	ownName := cmp.Or(a.setting("server_name"), a.name)
	for _, c := range slices.Concat(configured, fromAPI) {
		host, _, err := net.SplitHostPort(c.addr())
		if err != nil || c.ignoresHost || strings.EqualFold(host, ownName) {
			continue
		}
		var cert *x509.Certificate
		if isLocal(a.addr) { // from another machine, the address may lead elsewhere
			cert = certificateAt(ctx, c.addr())
		}
		switch {
		case cert != nil && cert.VerifyHostname(host) == nil: // the check goes on passing
		case c.isFromAPI && cert == nil:
			r.addNotAsked("whether the check of %s on %s needs tls_server_name, because of %s. Also rehearse there", c.addr(), a.name, keyAgentTLS)
		case c.isFromAPI && cert.VerifyHostname(ownName) != nil: // it has got a response, so it ignores both names
		default:
			r.addSetting(a.name, config.Difference{
				Key: keyAgentTLS,
				Effect: fmt.Sprintf("With %s, Consul expects the name %q in the certificate at %s. Lictor expects %q, and without it the check "+
					"would be critical", keyAgentTLS, ownName, c.addr(), host),
				Advice: fmt.Sprintf("Add that host to the certificate, or give the check: tls_server_name = %q. "+
					"Consul before 1.10 may not restart with that key", ownName),
			})
		}
	}
	return nil
}

// certificateAt returns the unverified certificate of the TLS server at addr, or nil. It ends the handshake there, so the server needs no
// certificate from the caller, and gets no request.
func certificateAt(ctx context.Context, addr string) (cert *x509.Certificate) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	dialer := tls.Dialer{Config: tlsutil.UnverifiedConfig()}
	dialer.Config.VerifyConnection = func(cs tls.ConnectionState) error {
		cert = cs.PeerCertificates[0]
		return errors.ErrUnsupported
	}
	_, _ = dialer.DialContext(ctx, "tcp", addr) // it always fails
	return cert
}

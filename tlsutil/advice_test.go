package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net/netip"
	"net/url"
	"regexp"
	"strings"
	"testing"
)

// issuedByCluster returns the certificate of a client agent, as the servers issue it. isOpen is for auto_encrypt.
func issuedByCluster(t *testing.T, ca *Pair, isOpen bool) *Pair {
	t.Helper()
	key, keyPEM, err := newKey()
	if err != nil {
		t.Fatal(err)
	}
	template, err := CertRequest{Kind: RoleClient, Datacenter: "dc1", Domain: "consul", Days: 1, Open: isOpen}.template()
	if err != nil {
		t.Fatal(err)
	}
	template.URIs = []*url.URL{Subject{Node: "web", Datacenter: "dc1"}.URI("example.consul")}
	cert, err := sign(ca, template, key.Public(), day)
	if err != nil {
		t.Fatal(err)
	}
	return &Pair{Cert: cert, Key: keyPEM}
}

// Each failure, on each end, in each setup.
func TestAdviceSuitsTheCluster(t *testing.T) {
	ca := mustCA(t)
	issued, own := issuedByCluster(t, ca, false), mustIssue(t, ca, RoleServer, "dc1")
	chain, _ := ParseCertificates(issued.Cert)
	failures := []error{io.EOF, ErrStalled, tls.RecordHeaderError{}, errNoPeerCert, errNoCA, errService, errConsulServer, errAutoEncrypt,
		noPostQuantum.Err(), Diagnosis{KindPlaintext, "plaintext", "set cert_file"}.Err()}
	for _, a := range alerts {
		failures = append(failures, errors.New("remote error: tls: "+a.text))
	}
	for _, text := range []string{"client didn't provide a certificate", "no supported versions", "no key exchanges supported by both", "cipher suite"} {
		failures = append(failures, errors.New("tls: "+text))
	}
	for _, err := range []error{x509.UnknownAuthorityError{}, x509.HostnameError{},
		x509.CertificateInvalidError{Cert: chain[0], Reason: x509.Expired}, x509.CertificateInvalidError{Reason: x509.IncompatibleUsage}} {
		failures = append(failures, &tls.CertificateVerificationError{UnverifiedCertificates: chain, Err: err})
	}
	lowers, needsFiles := regexp.MustCompile(`false|lower tls_|change require_|add it to|shut out|loses? contact`), regexp.MustCompile(`_file|tls cert (create|renew)`)
	for _, state := range []struct {
		setup    Setup
		cert     *Pair
		hasToken bool
	}{{SetupByHand, nil, false}, {SetupByHand, own, false}, {SetupManaged, own, false}, {SetupManaged, issued, true},
		{SetupOutside, nil, true}, {SetupOutside, own, true}} {
		c := mustNew(t, rpcConfig(ca.Cert, state.cert, false, true, false))
		c.UseSetup(func(netip.Addr) Setup { return state.setup })
		advise := func(err error, incoming bool) Diagnosis {
			return c.Advise(c.Diagnose(err, Direction(incoming)), netip.Addr{}, Direction(incoming))
		}
		for _, err := range failures {
			for _, d := range []Diagnosis{advise(err, true), advise(err, false)} {
				mayBeAboutOwnFiles := state.cert != issued && (d.Kind == KindDates || d.Kind == KindVersion)
				isWrong := strings.Contains(d.Fix, "join token")
				if state.hasToken {
					isWrong = needsFiles.MatchString(d.Fix) && !mayBeAboutOwnFiles
				}
				if strings.Contains(d.Fix, "join token") {
					isGuarded := strings.Contains(d.Fix, "start this agent") || strings.Contains(d.Fix, "is yours and was not evicted")
					isWrong = isWrong || !isGuarded || !strings.Contains(d.Fix, "-server")
				}
				if isWrong || lowers.MatchString(d.Fix) {
					t.Errorf("setup %d: %s", state.setup, d)
				}
			}
		}
		if d := advise(ErrNoCertificate, true); state.cert == nil && strings.Contains(d.Fix, "join token") != state.hasToken || lowers.MatchString(d.Fix) {
			t.Errorf("setup %d: %s", state.setup, d)
		}
		if d := advise(errRevoked, true); !strings.Contains(d.Fix, "if the machine is yours") {
			t.Errorf("setup %d: %s", state.setup, d)
		}
	}
}

func TestOnlyTheCAOfAnotherDatacenterIsToBeTrusted(t *testing.T) {
	ca := mustCA(t)
	c := mustNew(t, rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), true, true, true))
	for dc, want := range map[string]string{"dc1": "a certificate from the cluster's CA", "dc2": "add it to ca_file"} {
		chain, _ := ParseCertificates(mustIssue(t, mustCA(t), RoleServer, dc).Cert)
		err := &tls.CertificateVerificationError{UnverifiedCertificates: chain, Err: x509.UnknownAuthorityError{}}
		if d := c.Diagnose(err, Outgoing); !strings.Contains(d.Fix, want) {
			t.Errorf("%s: %s", dc, d)
		}
	}
}

// The servers have certificates from an operator's CA, and issue those of client agents with another CA. HTTPS has a third one.
func TestJudgeMemberAPI(t *testing.T) {
	manual, cluster := mustCA(t), mustCA(t)
	cfg := rpcConfig(manual.Cert, mustIssue(t, manual, RoleServer, "dc1"), true, true, true)
	forHTTPS, public := mustCA(t), mustCA(t)
	cfg.HTTPS = Stanza{CAPEM: forHTTPS.Cert}
	systemCAs = func() (*x509.CertPool, error) { return Pool(mustParse(t, public.Cert)...), nil }
	t.Cleanup(func() { systemCAs = x509.SystemCertPool })
	c := mustNew(t, cfg)
	if err := c.AcceptClients(cluster.Cert); err != nil || len(c.ClientCAs()) != 1 {
		t.Fatal(err, c.ClientCAs())
	}
	for name, row := range map[string]struct {
		cert   *Pair
		passes bool
	}{
		"made by hand":    {mustIssue(t, manual, RoleClient, "dc1"), true},
		"auto_config":     {issuedByCluster(t, cluster, false), true},
		"auto_encrypt":    {issuedByCluster(t, cluster, true), false},
		"cluster's CA":    {mustIssue(t, cluster, RoleClient, "dc1"), true},
		"CA for HTTPS":    {mustIssue(t, forHTTPS, RoleClient, "dc1"), true},
		"system's CA":     {mustIssue(t, public, RoleClient, "dc1"), true},
		"unknown CA":      {mustIssue(t, mustCA(t), RoleClient, "dc1"), false},
		"another cluster": {issuedByCluster(t, mustCA(t), false), false},
	} {
		chain, _ := ParseCertificates(row.cert.Cert)
		if err := c.JudgeMemberAPI(chain); (err == nil) != row.passes || err != nil && c.Diagnose(err, Outgoing).Fix == "" {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// The system's CAs count only in the test of the encryption.
func TestSystemCAsGiveNoAccess(t *testing.T) {
	ours, public := mustCA(t), mustCA(t)
	systemCAs = func() (*x509.CertPool, error) { return Pool(mustParse(t, public.Cert)...), nil }
	t.Cleanup(func() { systemCAs = x509.SystemCertPool })
	cfg := rpcConfig(ours.Cert, mustIssue(t, ours, RoleServer, "dc1"), true, true, true)
	cfg.HTTPS = cfg.InternalRPC
	c, chain := mustNew(t, cfg), mustParse(t, mustIssue(t, public, RoleServer, "dc1").Cert)
	if err := c.JudgeMemberAPI(chain); err != nil {
		t.Fatal(err)
	}
	for protocol, j := range map[string]Judgement{"RPC": c.Judge(chain, "server.dc1.consul"), "HTTPS": c.JudgeHTTPS(chain, "server.dc1.consul")} {
		if j.Incoming == nil || j.Outgoing == nil {
			t.Errorf("%s: %+v", protocol, j)
		}
	}
}

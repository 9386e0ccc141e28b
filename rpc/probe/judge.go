package probe

import "lictor/internal/text/clip"

import (
	"errors"
	"net"
	"time"

	"lictor/tlsutil"
)

// This file compares the findings of a probe, which makes test connections to the port of another agent, with our TLS settings.
//
// Two certificates take part. In Result, CertificateOK, CertificateWhy and NameOK are about the probed agent's certificate ("theirs").
// HaveCert, CertAccepted and CertWhy are about the certificate that the probe has presented ("ours").

// judge completes the result. It describes the server's certificates, says whether their chain and name pass our verification, and
// concludes whether an agent with our settings can connect.
func (p *prober) judge() {
	r, conf := &p.r, p.cfg.TLS
	now := conf.Now()
	for _, c := range p.chain[:min(len(p.chain), maxChain)] {
		r.Chain = append(r.Chain, CertSummary{
			Subject: clip.To(c.Subject.String(), maxQuotedText), Names: c.DNSNames[:min(len(c.DNSNames), maxChain)], Role: conf.RoleText(c),
			Issuer: clip.To(c.Issuer.String(), maxQuotedText), Serial: c.SerialNumber.Text(16),
			NotBefore: c.NotBefore.UTC(), NotAfter: c.NotAfter.UTC(), DaysLeft: daysLeft(c.NotAfter, now),
		})
	}
	if len(p.chain) > 0 {
		r.Leaf = tlsutil.Describe(p.chain[0])
	}
	switch {
	case p.cfg.ServerName != "":
		r.NameWanted = p.cfg.ServerName
	case p.cfg.HTTPS:
		r.NameWanted, _, _ = net.SplitHostPort(p.cfg.Addr)
	default:
		r.NameWanted = conf.ServerName(p.cfg.Datacenter)
	}
	var chainDiag, nameDiag tlsutil.Diagnosis
	theirCert := tlsutil.Judgement{Incoming: errNoServerCert, Outgoing: errNoServerCert, Hostname: errNoServerCert}
	if r.AcceptsTLS {
		judge := conf.Judge
		if p.cfg.HTTPS {
			judge = conf.JudgeHTTPS
		}
		theirCert = judge(p.chain, r.NameWanted)
		if p.cfg.MemberAPI {
			theirCert.Outgoing = conf.JudgeMemberAPI(p.chain)
		}
	}
	r.CertificateOK = theirCert.Outgoing == nil
	if !r.CertificateOK {
		chainDiag = conf.Diagnose(theirCert.Outgoing, tlsutil.Outgoing)
		r.CertificateWhy = chainDiag.Reason
	}
	r.NameOK = theirCert.Hostname == nil
	if !r.NameOK {
		nameDiag = conf.Diagnose(theirCert.Hostname, tlsutil.Outgoing)
		r.NameWhy = nameDiag.Reason
	}
	p.judgeUse(chainDiag, nameDiag)
	if !p.cfg.HTTPS {
		p.judgeSettings(theirCert)
	}
}

// maxQuotedText limits each text in a result that the other end may have chosen, in bytes.
const maxQuotedText = 1 << 10

// maxChain limits the certificates in a result, and the names of each.
const maxChain = 16

// errNoServerCert is the verdict on the certificate of a server that does not support TLS.
var errNoServerCert = tlsutil.Diagnosis{
	Kind:   tlsutil.KindNoTLS,
	Reason: "it does not support TLS, so it shows no certificate",
	Fix:    "set cert_file, key_file and ca_file there",
}.Err()

// errOtherCA is the presumed verdict of the server on our certificate, if the server's certificate fails our verification.
var errOtherCA = tlsutil.Diagnosis{
	Kind:   tlsutil.KindCA,
	Reason: "its certificate is not accepted here, so it may not know the CA of ours",
}.Err()

// daysLeft returns the days until the expiry, rounded down. The result is negative once the expiry has passed.
func daysLeft(expiry, now time.Time) int {
	timeLeft := expiry.Sub(now)
	days := int(timeLeft / (24 * time.Hour))
	if timeLeft < 0 {
		days--
	}
	return days
}

// judgeUse sets Usable, Why and Fix. It follows the decisions of a client.Pool that dials. chainDiag and nameDiag say what is wrong
// with the server's certificate chain and with its name.
func (p *prober) judgeUse(chainDiag, nameDiag tlsutil.Diagnosis) {
	r, s := &p.r, p.cfg.TLS.RPC()
	refuse := func(why, fix string) { r.Why, r.Fix = why, fix }
	requiresTLS, verifiesName := s.VerifyOutgoing, s.VerifyServerHostname
	if p.cfg.HTTPS {
		requiresTLS, verifiesName = true, true
	}
	if !requiresTLS && r.AcceptsPlaintext {
		r.Usable = true
		return
	}
	canFallBackToTLS := s.HasCert && s.HasCA
	if !requiresTLS && !canFallBackToTLS {
		refuse("it refuses plaintext. With verify_outgoing off, an agent uses TLS only if it has a certificate and a CA, "+
			"and these settings have none",
			"set ca_file, cert_file, key_file and verify_outgoing = true here")
		return
	}
	answeredWithOurCert := r.CertAccepted
	answeredWithoutCert := !r.HaveCert && r.AcceptsNoCert && r.TLSWhy == ""
	answered := answeredWithOurCert || answeredWithoutCert
	theirCertOK, whyOurCertFails := r.CertificateOK, r.CertWhy
	switch {
	case !r.AcceptsTLS && r.AcceptsPlaintext:
		refuse("it does not support TLS, which these settings require (verify_outgoing)",
			"set cert_file, key_file and ca_file there")
	case r.TLSWhy != "":
		refuse(r.TLSWhy, "")
	case !theirCertOK:
		refuse(chainDiag.Reason, chainDiag.Fix)
	case verifiesName && !r.NameOK:
		if p.cfg.HTTPS {
			nameDiag.Fix = "use a name that is in its certificate, or give it a certificate with this name " +
				"(tls cert create -additional-dnsname, -additional-ipaddress)"
		}
		refuse(nameDiag.Reason, nameDiag.Fix)
	case !answered && whyOurCertFails != "":
		refuse(whyOurCertFails, "")
	case !answered:
		refuse("it does not answer over TLS", "read its log")
	default:
		r.Usable = true
	}
}

// evidence says what a verdict rests on.
type evidence int

const (
	inferred evidence = iota // the certificates
	observed                 // a connection of the probe
)

// judgeSettings sets Verdicts: one for each verify setting on this agent ("here") and on the probed agent ("there").
//
// theirCert and ourCert say which verify settings each certificate passes. Both are verified with our CAs, because the probed agent does
// not tell which CAs it trusts.
func (p *prober) judgeSettings(theirCert tlsutil.Judgement) {
	r, conf := &p.r, p.cfg.TLS
	add := func(setting, end string, basis evidence, err error) {
		v := Verdict{Setting: setting, End: end, Pass: err == nil, Seen: basis == observed}
		if err != nil {
			v.Why = conf.Diagnose(err, tlsutil.Outgoing).Reason
		}
		r.Verdicts = append(r.Verdicts, v)
	}
	ourCert := conf.JudgeOurs()
	// Give the error for a missing certificate a text that suits a verdict.
	for _, j := range []*tlsutil.Judgement{&ourCert, &theirCert} {
		for _, e := range []*error{&j.Incoming, &j.Outgoing, &j.Hostname} {
			if errors.Is(*e, tlsutil.ErrNoCertificate) {
				*e = tlsutil.Diagnosis{Kind: tlsutil.KindNoCert, Reason: "these settings have no certificate"}.Err()
			}
		}
	}

	// Would our settings accept their certificate? The last verdict is for the opposite direction, in which the probed agent calls us.
	ofTheirCert := inferred
	if r.AcceptsTLS {
		ofTheirCert = observed
	}
	add("verify_outgoing", "here", ofTheirCert, theirCert.Outgoing)
	add("verify_server_hostname", "here", ofTheirCert, theirCert.Hostname)
	add("verify_incoming", "here", inferred, theirCert.Incoming)

	// Would their settings accept our certificate? If our CAs verify our certificate but not theirs, they probably trust another CA.
	seemsToHaveOtherCA := ourCert.Incoming == nil && r.AcceptsTLS && theirCert.Outgoing != nil
	switch {
	case r.RequiresCert && r.CertAccepted:
		add("verify_incoming", "there", observed, nil)
	case r.RequiresCert && r.HaveCert && r.CertWhy != "":
		refusal := tlsutil.Diagnosis{Kind: tlsutil.KindRefused, Reason: r.CertWhy}
		add("verify_incoming", "there", observed, refusal.Err())
	case seemsToHaveOtherCA:
		add("verify_incoming", "there", inferred, errOtherCA)
	default:
		add("verify_incoming", "there", inferred, ourCert.Incoming)
	}
	if conf.RPC().CertRole == tlsutil.RoleServer { // agents connect only to servers
		add("verify_outgoing", "there", inferred, ourCert.Outgoing)
		add("verify_server_hostname", "there", inferred, ourCert.Hostname)
	}
}

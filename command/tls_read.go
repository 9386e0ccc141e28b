package command

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"lictor/atomicfile"
	"lictor/plural"
	"lictor/tlsutil"
)

const hoursPerDay = 24

var tlsCertInspectCommand = &command{
	name:     "tls cert inspect",
	args:     "FILE...",
	synopsis: "Show certificates, and whether other agents would accept them",
	example:  "tls cert inspect -days=30 *.pem",
	about: "Shows the subject, names, role, issuer, dates and key of each certificate, whether the CA in -ca signed it, and whether an agent in -dc " +
		"would accept it with each of the verify settings. Private keys are skipped, so *.pem is fine.\n" +
		"The exit status is 1 if a file cannot be read or is not a certificate. With -days, it is also 1 if any certificate in a file, including CAs, expires within that time.",
	takes: atLeast(1, "Give at least one certificate file"),
	define: func(fs *flag.FlagSet) action {
		ca := fs.String("ca", "", "`file` of the CA that should have signed the certificates.")
		dc := fs.String("dc", "dc1", "`datacenter` of the agent that verifies the certificates.")
		domain := fs.String("domain", "consul", "`domain` of the agents.")
		days := fs.Int("days", -1, "Exit with status 1 if any certificate in a file expires within this number of `days`.")
		return func(in *invocation) int {
			var caPEM []byte
			if *ca != "" {
				var err error
				if caPEM, err = tlsutil.ReadPEM(*ca); err != nil {
					return in.fail("Error reading CA: %s", err)
				}
			}
			status, now := 0, time.Now()
			for _, file := range in.args {
				b, err := tlsutil.ReadPEM(file)
				var r *tlsutil.Report
				if err == nil {
					if r, err = tlsutil.Inspect(b, caPEM, strings.ToLower(*dc), *domain, now); err != nil {
						err = fmt.Errorf("%s: %w", file, err)
					}
				}
				if errors.Is(err, tlsutil.ErrOnlyKey) { // the user may give *.pem
					in.ui.Output(file + "\n  a private key: skipped")
					continue
				}
				if err != nil {
					in.ui.Error(err.Error())
					status = 1
					continue
				}
				in.ui.Output(inspectText(file, r, now))
				if *days >= 0 && r.FirstExpiry.Sub(now) < time.Duration(*days)*hoursPerDay*time.Hour {
					in.ui.Error(cleanText(fmt.Sprintf("%s: expires within %s: %s", file, plural.Count(*days, "day"), r.FirstToExpire)))
					status = 1
				}
			}
			return status
		}
	},
}

// inspectText returns the text that inspect prints for a file.
func inspectText(file string, r *tlsutil.Report, now time.Time) string {
	left := r.Left(now)
	validity := plural.Count(int(left.Hours()/hoursPerDay), "day")
	if left < 0 {
		validity = fmt.Sprintf("EXPIRED %s ago", plural.Count(int(-left.Hours()/hoursPerDay), "day"))
	}
	var b strings.Builder
	row := func(name, format string, args ...any) {
		fmt.Fprintf(&b, "  %-23s %s\n", name+":", clean(fmt.Sprintf(format, args...)))
	}
	fmt.Fprintf(&b, "%s\n", file)
	row("Subject", "%s", r.Subject)
	row("Role", "%s", r.Role)
	row("DNS names", "%s", cmp.Or(strings.Join(r.DNSNames, ", "), "-"))
	ips := make([]string, len(r.IPs))
	for i, ip := range r.IPs {
		ips[i] = ip.String()
	}
	row("IP addresses", "%s", cmp.Or(strings.Join(ips, ", "), "-"))
	if len(r.URIs) > 0 {
		row("URIs", "%s", strings.Join(r.URIs, ", "))
	}
	row("Issuer", "%s", r.Issuer)
	row("Serial", "%s", r.Serial)
	row("SHA-256", "%s", r.Fingerprint)
	row("Key", "%s", r.KeyType)
	row("Valid", "%s to %s", r.NotBefore.UTC().Format(time.RFC3339), r.NotAfter.UTC().Format(time.RFC3339))
	row("Left", "%s", validity)
	if r.Intermediates > 0 {
		row("More in the file", "%s", plural.Count(r.Intermediates, "certificate"))
	}
	if r.Chain != "" {
		row("Signed by the CA", "%s", r.Chain)
	}
	for _, v := range r.Verdicts {
		row(v[0], "%s", v[1])
	}
	return strings.TrimSuffix(b.String(), "\n")
}

var tlsCertRenewCommand = &command{
	name:     "tls cert renew",
	args:     "FILE",
	synopsis: "Renew a certificate",
	example:  "tls cert renew consul-server-dc1-0.pem",
	about: "Issues a new certificate with the key and names of the one in FILE, a new serial number and new dates. It replaces FILE in one step and keeps " +
		"the old certificate as FILE.bak. With -out, it writes the new certificate to another file. To use it, run " + program + " reload on the agent.",
	takes: between(1, 1, "Give one certificate file"),
	define: func(fs *flag.FlagSet) action {
		var caFile, keyFile string
		caFlags(fs, &caFile, &keyFile)
		domain := fs.String("domain", "consul", "`domain` of the agents. The names of the CA's files begin with it.")
		days := fs.Int("days", tlsutil.DefaultCertDays, "The certificate is valid for this number of `days`, but never longer than the CA.")
		var out destination
		fs.Var(&out, "out", "Write the new certificate to this `file`, which must not exist, and do not change FILE.")
		return func(in *invocation) int {
			if *days <= 0 {
				return in.misuse("-days must be positive")
			}
			caFile = strings.ReplaceAll(caFile, domainMark, *domain)
			keyFile = strings.ReplaceAll(keyFile, domainMark, *domain)
			return in.renew(in.args[0], string(out), caFile, keyFile, *days)
		}
	},
}

func (in *invocation) renew(file, out, caFile, keyFile string, days int) int {
	old, err := tlsutil.ReadPEM(file)
	if err != nil {
		return in.fail("Error reading the certificate: %s", err)
	}
	ca, err := readCA(caFile, keyFile)
	if err != nil {
		return in.fail("%s", err)
	}
	in.ui.Output(fmt.Sprintf("==> Using %s and %s", caFile, keyFile))
	renewed, err := tlsutil.Renew(ca, old, days)
	if err != nil {
		return in.fail("Error renewing %s: %s", file, err)
	}
	if out != "" {
		if err := tlsutil.SaveNew(out, renewed, tlsutil.CertMode); err != nil {
			return in.fail("%s", err)
		}
		return in.print("==> Saved " + out)
	}
	if err := atomicfile.Write(file+".bak", old, tlsutil.CertMode); err != nil {
		return in.fail("%s", err)
	}
	if err := atomicfile.Write(file, renewed, tlsutil.CertMode); err != nil {
		return in.fail("%s", err)
	}
	in.ui.Output("==> Saved the old certificate as " + file + ".bak")
	return in.print("==> Saved " + file)
}

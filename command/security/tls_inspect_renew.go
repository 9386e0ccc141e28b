package security

import (
	"cmp"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"lictor/command/cli"
	"lictor/internal/atomicfile"
	"lictor/internal/text/plural"
	"lictor/tlsutil"
)

// This file has the two commands that read existing certificates: "tls cert inspect" and "tls cert renew".

const hoursPerDay = 24

var tlsCertInspectCommand = &cli.Command{
	Name:    "tls cert inspect",
	Args:    "FILE...",
	Summary: "Show certificates, and whether other agents would accept them",
	Example: "tls cert inspect -days=30 *.pem",
	About: "Shows the subject, names, role, issuer, dates and key of each certificate, whether the CA in -ca signed it, and whether " +
		"an agent in -dc " +
		"would accept it with each of the verify settings. Of private keys it checks only the type, so *.pem is fine.\n" +
		"The exit status is 1 if a file cannot be read, is not a certificate, or has a key or a signature that agents cannot use. " +
		"With -days, it is also 1 if any certificate in a file, including CAs, expires within that time.",
	Takes: cli.AtLeast(1, "Specify at least one certificate file"),
	Define: func(fs *flag.FlagSet) cli.Action {
		ca := fs.String("ca", "", "CA `file` to verify the certificates against.")
		dc := fs.String("dc", "dc1", "`datacenter` of the agent that verifies the certificates.")
		domain := fs.String("domain", "consul", "`domain` of the agents.")
		days := fs.Int("days", -1, "Exit with status 1 if any certificate in a file expires within this many `days`.")
		return func(in *cli.Invocation) int {
			var caPEM []byte
			if *ca != "" {
				var err error
				if caPEM, err = readPEM(in, *ca); err != nil {
					return in.Fail("Error reading CA: %s", err)
				}
			}
			status, now := 0, time.Now()
			for _, file := range in.Args {
				r, err := inspectFile(in, file, caPEM, strings.ToLower(*dc), *domain, now)
				if err != nil {
					in.UI.Error(cli.EscapeText(err.Error()))
					status = 1
				}
				if r != nil && *days >= 0 && r.FirstExpiry.Sub(now) < time.Duration(*days)*hoursPerDay*time.Hour {
					in.UI.Error(cli.EscapeText(fmt.Sprintf("%s: expires within %s: %s", file, plural.Count(*days, "day"), r.FirstToExpire)))
					status = 1
				}
			}
			return status
		}
	},
}

// inspectFile prints the report about a file, and returns it unless the file has no certificate. The error says why agents cannot use the file.
func inspectFile(in *cli.Invocation, file string, ca []byte, dc, domain string, now time.Time) (*tlsutil.Report, error) {
	b, err := readPEM(in, file)
	if err != nil {
		return nil, err
	}
	var keyErr error
	if privateKeysIn(b) != nil {
		_, keyErr = tlsutil.ParseKey(b)
	}
	if errors.Is(keyErr, tlsutil.ErrEncryptedKey) { // *.pem may include a key that is not meant for an agent
		in.UI.Warn(fmt.Sprintf("%s: %s", file, keyErr))
		keyErr = nil
	}
	r, err := tlsutil.Inspect(b, ca, dc, domain, now)
	switch {
	case err == nil:
		in.UI.Output(inspectText(file, r, now))
		err = cmp.Or(r.Unusable, keyErr)
	case errors.Is(err, tlsutil.ErrOnlyKey):
		if err = keyErr; err == nil {
			in.UI.Output(file + "\n  a private key: skipped")
		}
	}
	if err != nil {
		err = fmt.Errorf("%s: %w", file, err)
	}
	return r, err
}

// inspectText returns the text that inspect prints for a file.
func inspectText(file string, r *tlsutil.Report, now time.Time) string {
	left := r.Left(now)
	validity := plural.Count(int(left.Hours()/hoursPerDay), "day")
	if left < 0 {
		validity = fmt.Sprintf("EXPIRED %s ago", plural.Count(int(-left.Hours()/hoursPerDay), "day"))
	}
	if link := r.Expiry.Link; link != tlsutil.LinkOwn {
		validity += fmt.Sprintf(", with %s: %s", link.Of("the certificate"), r.Expiry.LinkName)
	}
	var b strings.Builder
	row := func(name, format string, args ...any) {
		fmt.Fprintf(&b, "  %-23s %s\n", name+":", cli.Escape(fmt.Sprintf(format, args...)))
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
		setting, verdict := v[0], v[1]
		row(setting, "%s", verdict)
	}
	return strings.TrimSuffix(b.String(), "\n")
}

var tlsCertRenewCommand = &cli.Command{
	Name:    "tls cert renew",
	Args:    "FILE",
	Summary: "Renew a certificate",
	Example: "tls cert renew consul-server-dc1-0.pem",
	About: "Issues a new certificate with the key and names of the one in FILE, a new serial number and new dates. It replaces " +
		"FILE atomically and keeps the old certificate as FILE.bak. With -out, it writes the new certificate to another file. To " +
		"use it, run " + cli.Program +
		" reload on the agent.",
	Takes: cli.Between(1, 1, "Specify one certificate file"),
	Define: func(fs *flag.FlagSet) cli.Action {
		var caFile, keyFile string
		caFlags(fs, &caFile, &keyFile)
		domain := fs.String("domain", "consul", "`domain` of the agents. The CA file names begin with it.")
		days := fs.Int("days", tlsutil.DefaultCertDays, "The certificate is valid for this many `days`, but never longer than the CA.")
		var out cli.DestinationFlag
		fs.Var(&out, "out", "Write the new certificate to this `file`, which must not exist, and do not change FILE.")
		return func(in *cli.Invocation) int {
			if *days <= 0 {
				return in.Misuse("-days must be positive")
			}
			caFile = strings.ReplaceAll(caFile, domainPlaceholder, *domain)
			keyFile = strings.ReplaceAll(keyFile, domainPlaceholder, *domain)
			return renewCertificate(in, in.Args[0], string(out), caFile, keyFile, *days)
		}
	},
}

func renewCertificate(in *cli.Invocation, file, outFile, caFile, keyFile string, days int) int {
	output, err := in.FindResultOutput(cmp.Or(outFile, file))
	if err != nil {
		return in.Fail("%s", err)
	}
	if outFile == "" && output.IsStream {
		return in.Fail("%s is not a file that can be replaced: use -out to choose where the new certificate goes", file)
	}
	oldPEM, err := readPEM(in, file)
	if err != nil {
		return in.Fail("Error reading the certificate: %s", err)
	}
	ca, err := readCA(in, caFile, keyFile)
	if err != nil {
		return in.Fail("%s", err)
	}
	in.UI.Output(fmt.Sprintf("==> Using %s and %s", caFile, keyFile))
	renewed, err := tlsutil.Renew(ca, oldPEM, days)
	if err != nil {
		return in.Fail("Error renewing %s: %s%s", file, err, adviceIfExpired(ca))
	}
	warnIfShortened(in, renewed, ca)
	if outFile != "" {
		if err := in.SaveNew(output, renewed, tlsutil.CertMode); err != nil {
			return in.Fail("%s", err)
		}
		return in.Print("==> Saved " + outFile)
	}
	if err := replaceCertificate(output.Path, file+".bak", oldPEM, renewed); err != nil {
		return in.Fail("%s", err)
	}
	in.UI.Output("==> Saved the old certificate as " + file + ".bak")
	return in.Print("==> Saved " + file)
}

// replaceCertificate saves the old content of path as backup, and writes the renewed certificate to path. A private key in the file is
// kept. In that case both files get the owner and the mode of the old file, so that the same users can read the key.
func replaceCertificate(path, backup string, old, renewed []byte) error {
	write := func(name string, b []byte) error { return atomicfile.Write(name, b, tlsutil.CertMode) }
	if keys := privateKeysIn(old); keys != nil {
		info, err := os.Stat(path)
		if err != nil {
			return err
		}
		renewed = slices.Concat(renewed, keys)
		write = func(name string, b []byte) error { return atomicfile.WriteLike(name, b, info) }
	}
	if err := write(backup, old); err != nil {
		return err
	}
	return write(path, renewed)
}

// privateKeysIn returns the blocks of a PEM file that are private keys.
func privateKeysIn(file []byte) (keys []byte) {
	clean, _ := tlsutil.CleanPEM(file)
	for block, rest := pem.Decode(clean); block != nil; block, rest = pem.Decode(rest) {
		if strings.HasSuffix(block.Type, "PRIVATE KEY") {
			keys = append(keys, pem.EncodeToMemory(block)...)
		}
	}
	return keys
}

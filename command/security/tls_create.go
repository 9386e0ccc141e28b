package security

import (
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"lictor/command/cli"
	"lictor/internal/text/plural"
	"lictor/tlsutil"
)

// domainPlaceholder is replaced with the domain in the names of the CA's files.
const domainPlaceholder = "#DOMAIN#"

var tlsCACreateCommand = &cli.Command{
	Name:    "tls ca create",
	Summary: "Create a certificate authority",
	Example: "tls ca create -days=1825",
	About: "Creates a certificate authority for the cluster and saves its certificate and key in the current folder. It never " +
		"overwrites files. Keep the key on a machine that you trust: anyone who has it can issue certificates for any agent.",
	Takes: cli.Between(0, 0, "tls ca create takes no arguments"),
	Define: func(fs *flag.FlagSet) cli.Action {
		var r tlsutil.CARequest
		fs.StringVar(&r.Domain, "domain", "consul", "`domain` of the agents. The file names begin with it.")
		fs.IntVar(&r.Days, "days", tlsutil.DefaultCADays, "The CA is valid for this many `days`.")
		fs.StringVar(&r.CommonName, "common-name", "", "Common `name` of the CA. The default contains its serial number.")
		fs.BoolVar(&r.NameConstraint, "name-constraint", false,
			"Restrict the CA to names in -domain, localhost, and -additional-name-constraint.")
		fs.Var((*cli.ListFlag)(&r.AdditionalNames), "additional-name-constraint",
			"Another `name` that the CA may sign. Needs -name-constraint. May be given several times.")
		fs.StringVar(&r.ClusterID, "cluster-id", "", "`id` of the cluster, added to the CA certificate as a URI.")
		return func(in *cli.Invocation) int {
			r.Domain = strings.TrimSuffix(strings.ToLower(r.Domain), ".")
			ca, err := tlsutil.CreateCA(r)
			if err != nil {
				return in.Fail("Error creating the CA: %s", err)
			}
			return savePair(in, r.Domain+"-agent-ca.pem", r.Domain+"-agent-ca-key.pem", ca)
		}
	},
}

// savePair writes a certificate and its key to new files and returns the exit status.
func savePair(in *cli.Invocation, cert, key string, p *tlsutil.Pair) int {
	if err := tlsutil.SavePair(cert, key, p); err != nil {
		return in.Fail("%s", err)
	}
	in.WarnIfExposed(key)
	in.UI.Output("==> Saved " + cert)
	return in.Print("==> Saved " + key)
}

const needsOneKindText = "Please provide either -server, -client, or -cli"

const serverWarning = `==> WARNING: anyone who has a server certificate and its key can
    act as a server of this datacenter and read all of its data.
    Copy them only to servers, and protect them like the CA key.`

var tlsCertCreateCommand = &cli.Command{
	Name:    "tls cert create",
	Summary: "Create a certificate for an agent or an operator",
	Example: "tls cert create -server -dc=dc1\ntls cert create -client",
	About: "Creates a private key and a certificate, signed by the CA in the current folder: with -server for a server " +
		"agent, with -client for a client agent, and with -cli for an operator. The name in the certificate decides its " +
		"holder's permissions. The command never overwrites files.",
	Takes: cli.Between(0, 0, needsOneKindText),
	Define: func(fs *flag.FlagSet) cli.Action {
		var r tlsutil.CertRequest
		var server, client, operator bool
		var caFile, keyFile string
		var ips cli.ListFlag
		fs.BoolVar(&server, "server", false, "Create a certificate for a server agent.")
		fs.BoolVar(&client, "client", false, "Create a certificate for a client agent.")
		fs.BoolVar(&operator, "cli", false, "Create a certificate for an operator.")
		fs.StringVar(&r.Datacenter, "dc", "dc1", "`datacenter` of the agent.")
		fs.StringVar(&r.Domain, "domain", "consul", "`domain` of the agents.")
		fs.StringVar(&r.Node, "node", "",
			"Node `name` of the agent. Adds <node>.server.<dc>.<domain> to the certificate, or <node>.client.<dc>.<domain>.")
		fs.IntVar(&r.Days, "days", tlsutil.DefaultCertDays,
			"The certificate is valid for this many `days`, but never longer than the CA.")
		caFlags(fs, &caFile, &keyFile)
		fs.Var((*cli.ListFlag)(&r.DNSNames), "additional-dnsname", "Another DNS `name` for the certificate. May be given several times.")
		fs.Var(&ips, "additional-ipaddress", "Another IP `address` for the certificate. May be given several times.")
		return func(in *cli.Invocation) int {
			kinds := map[tlsutil.Role]bool{tlsutil.RoleServer: server, tlsutil.RoleClient: client, tlsutil.RoleCLI: operator}
			n := 0
			for role, on := range kinds {
				if on {
					r.Kind = role
					n++
				}
			}
			if n != 1 {
				return in.Misuse(needsOneKindText)
			}
			if r.Node != "" && operator {
				return in.Misuse("-node requires -server or -client")
			}
			for _, ip := range ips {
				parsed := net.ParseIP(ip)
				if parsed == nil {
					return in.Fail("-additional-ipaddress: %q is not an IP address", ip)
				}
				r.IPs = append(r.IPs, parsed)
			}
			r.Domain = strings.TrimSuffix(strings.ToLower(r.Domain), ".")
			r.Datacenter = strings.ToLower(r.Datacenter)
			return issueCertificate(in, r, caFile, keyFile)
		}
	},
}

// caFlags registers the flags that name the CA's files.
func caFlags(fs *flag.FlagSet, ca, key *string) {
	fs.StringVar(ca, "ca", domainPlaceholder+"-agent-ca.pem", "CA certificate `file`. "+domainPlaceholder+" is replaced with -domain.")
	fs.StringVar(key, "key", domainPlaceholder+"-agent-ca-key.pem", "CA private key `file`. "+domainPlaceholder+" is replaced with -domain.")
}

func issueCertificate(in *cli.Invocation, r tlsutil.CertRequest, caFile, keyFile string) int {
	caFile = strings.ReplaceAll(caFile, domainPlaceholder, r.Domain)
	keyFile = strings.ReplaceAll(keyFile, domainPlaceholder, r.Domain)
	ca, err := readCA(in, caFile, keyFile)
	if err != nil {
		return in.Fail("%s", err)
	}
	if r.Kind == tlsutil.RoleServer {
		in.UI.Output(serverWarning)
	}
	in.UI.Output(fmt.Sprintf("==> Using %s and %s", caFile, keyFile))
	pair, err := tlsutil.IssueCertificate(ca, r)
	if err != nil {
		return in.Fail("Error creating the certificate: %s%s", err, adviceIfExpired(ca))
	}
	warnIfShortened(in, pair.Cert, ca)
	name := fmt.Sprintf("%s-%s-%s", r.Domain, r.Kind, r.Datacenter)
	// Consul's file names begin with the datacenter, and scripts for Consul expect those names.
	if cli.AsConsul {
		name = fmt.Sprintf("%s-%s-%s", r.Datacenter, r.Kind, r.Domain)
	}
	prefix, err := unusedPrefix(name)
	if err != nil {
		return in.Fail("%s", err)
	}
	return savePair(in, prefix+".pem", prefix+"-key.pem", pair)
}

// warnIfShortened warns if a new certificate stops working together with a CA, and not on a date of its own.
func warnIfShortened(in *cli.Invocation, cert []byte, ca *tlsutil.Pair) {
	if e, err := tlsutil.ExpiryOfIssued(cert, ca.Cert); err == nil && e.Link != tlsutil.LinkOwn {
		in.UI.Warn(cli.EscapeText(fmt.Sprintf("==> WARNING: the certificate is valid only until %s (%s), because the CA %q expires "+
			"then.\n"+
			"    Before that day, %s.", e.NotAfter.UTC().Format(time.DateOnly),
			plural.Count(int(time.Until(e.NotAfter).Hours()/hoursPerDay), "day"), e.LinkName, e.Link.Advice(e.Issued))))
	}
}

// adviceIfExpired returns a line to append to the error of a CA that cannot sign, if the CA has expired.
func adviceIfExpired(ca *tlsutil.Pair) string {
	cert, err := tlsutil.ParseCA(slices.Concat(ca.Cert, []byte("\n"), ca.Key))
	if err != nil || time.Now().Before(cert.NotAfter) {
		return ""
	}
	link := tlsutil.LinkIntermediate
	if tlsutil.IsSelfSigned(cert) {
		link = tlsutil.LinkCA
	}
	return "\nTo replace it, " + link.AdviceForFiles() + "."
}

// readPEM reads a file with certificates or keys, and warns about each damaged block in it.
func readPEM(in *cli.Invocation, file string) ([]byte, error) {
	b, err := tlsutil.ReadPEM(file)
	_, damaged := tlsutil.CleanPEM(b)
	for _, reason := range damaged {
		in.UI.Warn(fmt.Sprintf("%s: %s", file, reason))
	}
	return b, err
}

func readCA(in *cli.Invocation, caFile, keyFile string) (*tlsutil.Pair, error) {
	cert, err := readPEM(in, caFile)
	if err != nil {
		return nil, fmt.Errorf("Error reading CA: %w (create one with: %s tls ca create)", err, cli.Program)
	}
	key, err := readPEM(in, keyFile)
	if err != nil {
		return nil, fmt.Errorf("Error reading CA key: %w", err)
	}
	return &tlsutil.Pair{Cert: cert, Key: key}, nil
}

// maxNumbered limits the search for an unused file name.
const maxNumbered = 100000

// unusedPrefix returns prefix-<n> with the lowest number n for which neither a certificate
// nor a key exists.
func unusedPrefix(prefix string) (string, error) {
	for n := range maxNumbered {
		p := fmt.Sprintf("%s-%d", prefix, n)
		_, certErr := os.Lstat(p + ".pem")
		_, keyErr := os.Lstat(p + "-key.pem")
		if errors.Is(certErr, fs.ErrNotExist) && errors.Is(keyErr, fs.ErrNotExist) {
			return p, nil
		}
	}
	return "", fmt.Errorf("there are %d certificates named %s-<n>.pem in this folder", maxNumbered, prefix)
}

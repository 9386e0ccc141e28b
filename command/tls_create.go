package command

import (
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net"
	"os"
	"strings"

	"lictor/tlsutil"
)

// domainMark is replaced with the domain in the names of the CA's files.
const domainMark = "#DOMAIN#"

var tlsCACreateCommand = &command{
	name:     "tls ca create",
	synopsis: "Make a certificate authority",
	example:  "tls ca create -days=1825",
	about: "Makes a certificate authority for the cluster and saves its certificate and its key in the current folder. " +
		"It never overwrites files. Keep the key on a machine that you trust: anyone who has it can make certificates for any agent.",
	takes: between(0, 0, "tls ca create takes no arguments"),
	define: func(fs *flag.FlagSet) action {
		var r tlsutil.CARequest
		fs.StringVar(&r.Domain, "domain", "consul", "`domain` of the agents. The file names begin with it.")
		fs.IntVar(&r.Days, "days", tlsutil.DefaultCADays, "The CA is valid for this number of `days`.")
		fs.StringVar(&r.CommonName, "common-name", "", "Common `name` of the CA. The default contains its serial number.")
		fs.BoolVar(&r.NameConstraint, "name-constraint", false, "Restrict the CA to names in -domain, localhost, and -additional-name-constraint.")
		fs.Var((*list)(&r.AdditionalNames), "additional-name-constraint", "Another `name` that the CA may sign. Needs -name-constraint. May be given several times.")
		fs.StringVar(&r.ClusterID, "cluster-id", "", "`id` of the cluster, added to the CA's certificate as a URI.")
		return func(in *invocation) int {
			r.Domain = strings.TrimSuffix(strings.ToLower(r.Domain), ".")
			ca, err := tlsutil.CreateCA(r)
			if err != nil {
				return in.fail("Error creating the CA: %s", err)
			}
			return in.savePair(r.Domain+"-agent-ca.pem", r.Domain+"-agent-ca-key.pem", ca)
		}
	},
}

// savePair writes a certificate and its key to new files and returns the exit status.
func (in *invocation) savePair(cert, key string, p *tlsutil.Pair) int {
	if err := tlsutil.SavePair(cert, key, p); err != nil {
		return in.fail("%s", err)
	}
	in.ui.Output("==> Saved " + cert)
	return in.print("==> Saved " + key)
}

const oneKind = "Please provide either -server, -client, or -cli"

const serverWarning = `==> WARNING: anyone who has a server certificate and its key can
    act as a server of this datacenter and read all of its data.
    Copy them only to servers, and protect them as well as the key
    of the CA.`

var tlsCertCreateCommand = &command{
	name:     "tls cert create",
	synopsis: "Make a certificate for an agent or an operator",
	example:  "tls cert create -server -dc=dc1\ntls cert create -client",
	about: "Makes a private key and a certificate, signed by the CA in the current folder: with -server for a server agent, with -client for a client agent, " +
		"and with -cli for an operator. The name in the certificate decides what its holder may do. It never overwrites files.",
	takes: between(0, 0, oneKind),
	define: func(fs *flag.FlagSet) action {
		var r tlsutil.CertRequest
		var server, client, operator bool
		var caFile, keyFile string
		var ips list
		fs.BoolVar(&server, "server", false, "Make a certificate for a server agent.")
		fs.BoolVar(&client, "client", false, "Make a certificate for a client agent.")
		fs.BoolVar(&operator, "cli", false, "Make a certificate for an operator.")
		fs.StringVar(&r.Datacenter, "dc", "dc1", "`datacenter` of the agent.")
		fs.StringVar(&r.Domain, "domain", "consul", "`domain` of the agents.")
		fs.StringVar(&r.Node, "node", "", "Node `name` of the agent. Adds <node>.server.<dc>.<domain> to the certificate, or <node>.client.<dc>.<domain>.")
		fs.IntVar(&r.Days, "days", tlsutil.DefaultCertDays, "The certificate is valid for this number of `days`, but never longer than the CA.")
		caFlags(fs, &caFile, &keyFile)
		fs.Var((*list)(&r.DNSNames), "additional-dnsname", "Another DNS `name` for the certificate. May be given several times.")
		fs.Var(&ips, "additional-ipaddress", "Another IP `address` for the certificate. May be given several times.")
		return func(in *invocation) int {
			kinds := map[tlsutil.Role]bool{tlsutil.RoleServer: server, tlsutil.RoleClient: client, tlsutil.RoleCLI: operator}
			n := 0
			for role, on := range kinds {
				if on {
					r.Kind = role
					n++
				}
			}
			if n != 1 {
				return in.misuse(oneKind)
			}
			if r.Node != "" && operator {
				return in.misuse("-node requires -server or -client")
			}
			for _, ip := range ips {
				parsed := net.ParseIP(ip)
				if parsed == nil {
					return in.fail("-additional-ipaddress: %q is not an IP address", ip)
				}
				r.IPs = append(r.IPs, parsed)
			}
			r.Domain = strings.TrimSuffix(strings.ToLower(r.Domain), ".")
			r.Datacenter = strings.ToLower(r.Datacenter)
			return in.issue(r, caFile, keyFile)
		}
	},
}

// caFlags registers the flags that name the CA's files.
func caFlags(fs *flag.FlagSet, ca, key *string) {
	fs.StringVar(ca, "ca", domainMark+"-agent-ca.pem", "`file` of the CA's certificate. "+domainMark+" is replaced with -domain.")
	fs.StringVar(key, "key", domainMark+"-agent-ca-key.pem", "`file` of the CA's private key. "+domainMark+" is replaced with -domain.")
}

func (in *invocation) issue(r tlsutil.CertRequest, caFile, keyFile string) int {
	caFile = strings.ReplaceAll(caFile, domainMark, r.Domain)
	keyFile = strings.ReplaceAll(keyFile, domainMark, r.Domain)
	ca, err := readCA(caFile, keyFile)
	if err != nil {
		return in.fail("%s", err)
	}
	if r.Kind == tlsutil.RoleServer {
		in.ui.Output(serverWarning)
	}
	in.ui.Output(fmt.Sprintf("==> Using %s and %s", caFile, keyFile))
	pair, err := tlsutil.IssueCertificate(ca, r)
	if err != nil {
		return in.fail("Error creating the certificate: %s", err)
	}
	name := fmt.Sprintf("%s-%s-%s", r.Domain, r.Kind, r.Datacenter)
	if asConsul {
		name = fmt.Sprintf("%s-%s-%s", r.Datacenter, r.Kind, r.Domain)
	}
	prefix, err := unusedPrefix(name)
	if err != nil {
		return in.fail("%s", err)
	}
	return in.savePair(prefix+".pem", prefix+"-key.pem", pair)
}

func readCA(caFile, keyFile string) (*tlsutil.Pair, error) {
	cert, err := tlsutil.ReadPEM(caFile)
	if err != nil {
		return nil, fmt.Errorf("Error reading CA: %w (make one with: %s tls ca create)", err, program)
	}
	key, err := tlsutil.ReadPEM(keyFile)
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

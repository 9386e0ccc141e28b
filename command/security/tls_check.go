package security

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"lictor/agent/config"
	"lictor/command/cli"
	rpcprobe "lictor/rpc/probe"
	"lictor/tlsutil"
)

// Exit codes of tls check, besides 0 for success and 1 for an error.
const (
	checkRefused = 2 // the port belongs to an agent, but our agent could not connect to it
	checkOther   = 3 // nothing answers at the port, or something that is not an agent
)

// Default ports of addresses without one. The configuration may set others.
const (
	serverPort = 8300
	httpsPort  = 8501
)

// tlsCheck has the flags of tls check.
type tlsCheck struct {
	paths      cli.ListFlag
	format     string
	flagFiles  tlsutil.Stanza // the files of -ca-file, -cert-file and -key-file
	dc, domain string
	serverName string
	https      bool
	asJSON     bool
	timeout    time.Duration

	autoEncrypt bool // the configuration has auto_encrypt.tls
}

var tlsCheckCommand = &cli.Command{
	Name:    "tls check",
	Args:    "ADDRESS[:PORT]",
	Summary: "Test whether an agent could connect to a port",
	Example: "tls check -config-dir=/etc/lictor.d 10.0.0.1:8300\ntls check -ca-file=ca.pem -cert-file=cert.pem -key-file=key.pem 10.0.0.1",
	About: "Connects to a port as an agent with the given configuration would. Shows whether the port accepts plaintext, which TLS " +
		"version and certificates it uses, whether it asks for a certificate and accepts ours, and which verify settings would " +
		"refuse the connection on either side. With -ca-file and no configuration, it acts as an agent that verifies servers and " +
		"their names. It sends only Status.Ping or, over HTTPS, a HEAD request. The other side logs what it refuses.\n\n" +
		"The exit status is 0 if an agent with these settings could connect, 2 if it could not, 3 if nothing responds or the port " +
		"is not an agent's, and 1 for an error.",
	Details: "The default port is 8300, or 8501 with -https. If the configuration sets data_dir, the command also uses the " +
		"certificate and the settings that the agent got from its cluster. To read those, run it as the agent's user.\n\n" +
		"In the table, \"a connection\" means that a setting was tested. \"the certificates\" means that the result follows from " +
		"the certificates, if the other side has the same CA.",
	Takes: cli.Between(1, 1, "Specify one address, such as 10.0.0.1:8300"),
	Define: func(fs *flag.FlagSet) cli.Action {
		c := &tlsCheck{}
		fs.Var(&c.paths, "config-file", "Configuration `file` of the agent. May be given several times.")
		fs.Var(&c.paths, "config-dir", "`folder` with configuration files of the agent. May be given several times.")
		fs.StringVar(&c.format, "config-format", "", "Read every configuration file as this `format`: hcl or json.")
		fs.StringVar(&c.flagFiles.CAFile, "ca-file", "", "CA `file` to verify with. The default comes from the configuration.")
		fs.StringVar(&c.flagFiles.CertFile, "cert-file", "", "Certificate `file` to present. The default comes from the configuration.")
		fs.StringVar(&c.flagFiles.KeyFile, "key-file", "", "Private key `file` for -cert-file.")
		fs.StringVar(&c.dc, "dc", "", "`datacenter` of the server. The default comes from the configuration, or is dc1.")
		fs.StringVar(&c.domain, "domain", "", "`domain` of the agents. The default comes from the configuration, or is consul.")
		fs.StringVar(&c.serverName, "server-name", "",
			"`name` that the certificate must contain. The default is server.<dc>.<domain> or, with -https, the address.")
		fs.BoolVar(&c.https, "https", false, "Test an HTTPS API, not an RPC port.")
		fs.BoolVar(&c.asJSON, "json", false, "Print the result as JSON.")
		cli.DurationVar(fs, &c.timeout, "timeout", 5*time.Second,
			"Timeout for each connection, as a `duration`. There are up to five connections.")
		return c.run
	},
}

func (c *tlsCheck) run(in *cli.Invocation) int {
	switch {
	case c.timeout <= 0:
		return in.Misuse("-timeout must be positive")
	case c.format != "" && c.format != "hcl" && c.format != "json":
		return in.Misuse("-config-format must be either 'hcl' or 'json'")
	}
	probe, err := c.loadConfig(in, in.Args[0])
	if err != nil {
		return in.Fail("Error: %s", err)
	}
	r := rpcprobe.Run(in.Ctx, probe)
	if in.Ctx.Err() != nil {
		return in.Fail("Interrupted")
	}
	if c.asJSON {
		in.PrintJSON(r, 4)
	} else {
		in.UI.Output(cli.EscapeText(checkReport(r)))
	}
	// r.Why is the reason why an agent could not connect, and r.CertWhy is the reason why the server refuses our certificate, or
	// its absence. If the two are the same, the certificate is what stops the connection.
	failsAtOurCert := r.Why == r.CertWhy
	onlyLacksCert := r.RequiresCert && !r.HaveCert && failsAtOurCert
	switch {
	case r.Err != "":
		in.UI.Error(cli.EscapeText(fmt.Sprintf("%s: %s", r.Addr, r.Err)))
		return checkOther
	case c.autoEncrypt && !c.https && onlyLacksCert:
		in.UI.Error("The test is incomplete: the server requires a certificate. With auto_encrypt the agent gets one at startup, " +
			"but this command does not request one. Pass -cert-file and -key-file, or see lictor encryption status")
		return checkRefused
	case !r.Usable:
		in.UI.Error(cli.EscapeText("An agent with these settings cannot connect: " + r.Why))
		if r.Fix != "" {
			in.UI.Error(cli.EscapeText("Fix: " + r.Fix))
		}
		return checkRefused
	}
	if !c.asJSON {
		in.UI.Output("An agent with these settings can connect." + cli.EscapeText(stricterSettings(r)))
	}
	return 0
}

// stricterSettings warns which verify settings, if they were turned on, would refuse this
// connection. The End of a verdict says which side has the setting: "here" (ours) or "there".
func stricterSettings(r rpcprobe.Result) string {
	var failing []string
	for _, v := range r.Verdicts {
		onlyAffectsIncoming := v.Setting == "verify_incoming" && v.End == "here" // this command tests an outgoing connection
		if !v.Pass && !onlyAffectsIncoming {
			failing = append(failing, v.Setting+" "+v.End)
		}
	}
	if len(failing) == 0 {
		return ""
	}
	return " It could NOT connect with " + strings.Join(failing, ", or ") + ": the table says why."
}

// loadConfig returns the settings for the test: those of the configuration, changed by the flags. It also sets c.autoEncrypt.
func (c *tlsCheck) loadConfig(in *cli.Invocation, addr string) (rpcprobe.Config, error) {
	tc := tlsutil.Config{Datacenter: "dc1", Domain: "consul"}
	probe := rpcprobe.Config{ServerName: c.serverName, Datacenter: strings.ToLower(c.dc), HTTPS: c.https, Timeout: c.timeout}
	port := serverPort
	if c.https {
		port = httpsPort
	}
	if len(c.paths) > 0 {
		cfg, err := config.LoadPathsAsMember(c.paths, c.format)
		if err != nil {
			return probe, err
		}
		if cfg.Member.Unreadable != nil {
			in.UI.Warn(fmt.Sprintf("The test does not use any certificate or settings that the agent got from its cluster: %s\n"+
				"To include them, run this command as the agent's user.", cfg.Member.Unreadable))
		}
		tc = cfg.TLSUtil()
		c.autoEncrypt = cfg.AutoEncrypt.TLS
		if bind := cfg.Network.Bind; !bind.IsUnspecified() && isLocal(bind) {
			probe.LocalAddr = bind // the agent connects from this address too
		}
		configured := cfg.Ports.Server
		if c.https {
			configured = cfg.Ports.HTTPS
		}
		if configured > 0 {
			port = configured
		}
	} else if c.flagFiles.CAFile != "" {
		// With a CA and no configuration, act as an agent that verifies servers and their names.
		tc.InternalRPC.VerifyOutgoing, tc.InternalRPC.VerifyServerHostname = true, true
	}
	// -dc names the datacenter of the server. Without a configuration, our side is taken to be in that datacenter too.
	if c.dc != "" && len(c.paths) == 0 {
		tc.Datacenter = strings.ToLower(c.dc)
	}
	if c.domain != "" {
		tc.Domain = strings.TrimSuffix(strings.ToLower(c.domain), ".")
	}
	err := c.applyFileFlags(in, &tc)
	if err != nil {
		return probe, err
	}
	if probe.TLS, err = tlsutil.New(tc, nil); err != nil {
		return probe, err
	}
	probe.Addr, err = withPort(addr, port)
	return probe, err
}

// applyFileFlags replaces the CA, the certificate and the key in tc with the files that the flags name, for both RPC and HTTPS.
func (c *tlsCheck) applyFileFlags(in *cli.Invocation, tc *tlsutil.Config) error {
	// Give tlsutil the contents too. With only the paths, it would read each file for RPC and again for HTTPS. That fails if the
	// file is a pipe, as in -key-file=<(COMMAND).
	if err := c.readFiles(in); err != nil {
		return err
	}
	for _, s := range []*tlsutil.Stanza{&tc.InternalRPC, &tc.HTTPS} {
		if c.flagFiles.CAFile != "" {
			s.CAFile, s.CAPath, s.CAPEM = c.flagFiles.CAFile, "", c.flagFiles.CAPEM
		}
		if c.flagFiles.CertFile != "" || c.flagFiles.KeyFile != "" {
			s.CertFile, s.KeyFile = c.flagFiles.CertFile, c.flagFiles.KeyFile
			s.CertPEM, s.KeyPEM = c.flagFiles.CertPEM, c.flagFiles.KeyPEM
		}
	}
	return nil
}

// readFiles reads the files that c.flagFiles names into its PEM fields.
func (c *tlsCheck) readFiles(in *cli.Invocation) error {
	m := &c.flagFiles
	var caErr, certErr, keyErr error
	if m.CAFile != "" {
		m.CAPEM, caErr = readPEM(in, m.CAFile)
	}
	if m.CertFile != "" && m.KeyFile != "" { // tlsutil reports if one of them is missing
		m.CertPEM, certErr = readPEM(in, m.CertFile)
		m.KeyPEM, keyErr = readPEM(in, m.KeyFile)
	}
	return errors.Join(caErr, certErr, keyErr)
}

// isLocal reports whether ip is an address of this machine.
func isLocal(ip netip.Addr) bool {
	ln, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(ip, 0)))
	if err != nil {
		return false
	}
	ln.Close()
	return true
}

// withPort adds the port to an address that has none.
func withPort(addr string, port int) (string, error) {
	if ip, err := netip.ParseAddr(strings.Trim(addr, "[]")); err == nil {
		return netip.AddrPortFrom(ip, uint16(port)).String(), nil
	}
	host, p, err := net.SplitHostPort(addr)
	switch {
	case err != nil && !strings.Contains(addr, ":"):
		return net.JoinHostPort(addr, strconv.Itoa(port)), nil
	case err != nil || host == "" || p == "":
		return "", fmt.Errorf("%q is not an address: use host or host:port", addr)
	}
	return addr, nil
}

// behindNames has the words for what the probe has found behind a port.
var behindNames = map[rpcprobe.Behind]string{
	rpcprobe.BehindRPC: "RPC port", rpcprobe.BehindHTTPS: "HTTPS API",
	rpcprobe.BehindNobody: "nothing answers", rpcprobe.BehindSilence: "a port that sends no answer",
	rpcprobe.BehindHTTP: "a web server without TLS", rpcprobe.BehindSSH: "SSH", rpcprobe.BehindTLS: "another TLS port", rpcprobe.BehindOther: "something else",
}

// checkReport returns the result for people.
func checkReport(r rpcprobe.Result) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s", r.Addr, behindNames[r.Behind])
	if r.Err != "" {
		return b.String()
	}
	row := func(name, format string, args ...any) {
		fmt.Fprintf(&b, "\n  %-23s %s", name+":", fmt.Sprintf(format, args...))
	}
	plaintext := "refused"
	if r.AcceptsPlaintext {
		plaintext = "ACCEPTED"
	}
	row("Plaintext", "%s", plaintext)
	if r.Version != "" {
		row("TLS", "%s, %s, key exchange %s", r.Version, r.CipherSuite, cmp.Or(r.Curve, "-"))
	} else {
		row("TLS", "no")
	}
	if r.TLSWhy != "" {
		row("TLS with our settings", "%s", r.TLSWhy)
	}
	if r.AcceptsTLS {
		row("Without a certificate", "%s", map[bool]string{true: "accepted", false: "refused"}[r.AcceptsNoCert])
		row("Asks for a certificate", "%s", yesNo(r.AsksCert))
		switch {
		case !r.HaveCert:
			row("Our certificate", "none to show")
		case r.CertAccepted && r.AsksCert:
			row("Our certificate", "accepted")
		case r.CertAccepted:
			row("Our certificate", "not asked for")
		default:
			row("Our certificate", "refused: %s", r.CertWhy)
		}
		row("Signed by our CA", "%s", verdictText(r.CertificateOK, r.CertificateWhy))
		row("Valid for the name", "%s: %s", r.NameWanted, verdictText(r.NameOK, r.NameWhy))
	}
	for i, c := range r.Chain {
		fmt.Fprintf(&b, "\n\n  Certificate %d\n", i+1)
		b.WriteString(cli.Indent(cli.Table([][]string{
			{"Subject", cmp.Or(c.Subject, "-")},
			{"Role", c.Role},
			{"DNS names", cmp.Or(strings.Join(c.Names, ", "), "-")},
			{"Issuer", cmp.Or(c.Issuer, "-")},
			{"Serial", c.Serial},
			{"Valid", c.NotBefore.Format(time.RFC3339) + " to " + c.NotAfter.Format(time.RFC3339)},
			{"Days left", strconv.Itoa(c.DaysLeft)},
		}), "    "))
	}
	if len(r.Verdicts) > 0 {
		rows := [][]string{{"Setting", "On", "Passes", "Based on", "Why not"}}
		for _, v := range r.Verdicts {
			evidence := "the certificates"
			if v.Seen {
				evidence = "a connection"
			}
			rows = append(rows, []string{v.Setting, v.End, yesNo(v.Pass), evidence, cmp.Or(v.Why, "-")})
		}
		b.WriteString("\n\n" + cli.Indent(cli.Table(rows), "  "))
	}
	return b.String() + "\n"
}

func verdictText(ok bool, why string) string {
	if ok {
		return "yes"
	}
	return "NO: " + why
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

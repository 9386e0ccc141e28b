package security

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/posener/complete"

	"lictor/agent/httpapi/trust"
	"lictor/command/cli"
	"lictor/tlsutil"
)

var authorityStatusCommand = &cli.Command{
	Name:    "authority status",
	Summary: "Show the cluster's CA, and which agents have a certificate from it",
	About: "Prints the CAs of the agent's datacenter and when they expire, which agents do not trust the CA that signs new certificates, " +
		"how many agents have a certificate that the servers issued or one that was created manually, how many join tokens are open, " +
		"and which earlier CAs programs can still use.",
	Reaches: cli.TheAPI,
	Define: func(fs *flag.FlagSet) cli.Action {
		format := cli.FormatFlag(fs)
		return func(in *cli.Invocation) int {
			var status trust.AuthorityStatus
			if _, err := in.API().Raw().Query("/v1/authority", &status, nil); err != nil {
				return in.Fail("Error getting the CA status: %s", in.Reason(err))
			}
			if *format == "json" {
				return in.PrintJSON(status, 2)
			}
			return in.Print(authorityText(&status, in.Env.Terminal()))
		}
	},
}

var authorityImportCommand = &cli.Command{
	Name:    "authority import",
	Args:    "CA.pem CA-key.pem",
	Summary: "Let the servers issue certificates from your own CA",
	Example: "authority import consul-agent-ca.pem consul-agent-ca-key.pem",
	About: "Gives the servers your own CA and its private key. From then on, that CA signs the certificates of new agents, and " +
		"agents with manually created certificates keep working. Agents accept the new CA if they already trust it, or if they " +
		"trust the cluster's current CA, which signs the new one. If anything is wrong, the cluster keeps its current CA.\n" +
		"Run this command on a server, as root or as the agent's user, or use the server's HTTPS API with an operator certificate. " +
		"The key is never sent in plaintext over a network.",
	Reaches:    cli.TheAPI,
	Positional: complete.PredictFiles("*.pem"),
	Takes:      cli.Between(2, 2, "Specify the CA certificate file and its private key file"),
	Action: func(in *cli.Invocation) int {
		ca, err := readCA(in, in.Args[0], in.Args[1])
		if err != nil {
			return in.Fail("%s", err)
		}
		if _, err := tlsutil.ParseCA(slices.Concat(ca.Cert, []byte("\n"), ca.Key)); err != nil {
			return in.Fail("%s and %s are not a CA certificate and its private key: %s", in.Args[0], in.Args[1], err)
		}
		if c := in.API(); c.Err == nil && !c.IsPrivate() {
			return in.Fail("The private key would be sent to %s in plaintext, or to an unverified server. Run the command on "+
				"a server, or use an https:// address and verify its certificate",
				c.Addr)
		}
		if _, err := in.API().Raw().Write("/v1/authority/import",
			map[string]string{"Cert": string(ca.Cert), "Key": string(ca.Key)}, nil, nil); err != nil {
			return in.Fail("Error importing the CA: %s", in.Reason(err))
		}
		code := in.Print("The servers now issue certificates from this CA. Keep your copy of the key in a safe place, and " +
			"remove it from this machine.")
		in.UI.Warn(adviceForPrograms(in))
		return code
	},
}

func authorityText(s *trust.AuthorityStatus, term cli.Terminal) string {
	cas := [][]string{{"CA", "Fingerprint", "Expires", "Signs new certificates"}}
	for _, ca := range s.CAs {
		cas = append(cas, []string{ca.Name, ca.Fingerprint, cli.FormatTime(ca.NotAfter), yesNo(ca.Active)})
	}
	trust := trustText(s.Agents, term)
	// While the CA is being changed, say which agents need the old CA. It does not matter yet which agents trust the new one:
	// they accept its certificates even before it is among their roots.
	if len(s.CAs) > 1 {
		trust = oldCAText(s.Agents, term)
	}
	parts := []string{cli.Table(cas), cli.Table(certificateRows(s.Agents)), trust + "\n" + openTokensText(s.OpenTokens)}
	if len(s.CrossSignatures) > 0 {
		parts = append(parts, crossSignaturesText(s.CrossSignatures))
	}
	return strings.Join(parts, "\n\n")
}

// oldCAText says which agents still need an old CA.
func oldCAText(agents []trust.AuthorityAgent, term cli.Terminal) string {
	var needOldCA []string
	for _, a := range agents {
		if a.NeedsOldCA != "" {
			needOldCA = append(needOldCA, a.Node+" ("+a.NeedsOldCA+")")
		}
	}
	if len(needOldCA) == 0 {
		return "The CA is being rotated, and no agent needs the old one any more. The servers keep it until its last " +
			"certificate expires. To drop it now: " +
			cli.Program + " authority rotate -finish"
	}
	return cli.EscapeText("The CA is being rotated. These agents still need the old one: " + term.SomeOf(needOldCA) + ".")
}

// certificateRows counts the agents with each kind of certificate.
func certificateRows(agents []trust.AuthorityAgent) [][]string {
	rows := [][]string{{"Certificate", "Agents", "Expires first"}}
	for _, kind := range []string{trust.CertificateIssued, trust.CertificateByHand, trust.CertificateNone, ""} {
		n, earliest := 0, trust.AuthorityAgent{}
		for _, a := range agents {
			if a.Certificate != kind {
				continue
			}
			n++
			expiresFirst := earliest.NotAfter.IsZero() || a.NotAfter.Before(earliest.NotAfter)
			if !a.NotAfter.IsZero() && expiresFirst {
				earliest = a
			}
		}
		if n == 0 {
			continue
		}
		expires := "-"
		if !earliest.NotAfter.IsZero() {
			expires = cli.FormatTime(earliest.NotAfter) + ", " + earliest.Node
		}
		rows = append(rows, []string{cmp.Or(kind, "unknown"), strconv.Itoa(n), expires})
	}
	return rows
}

// trustText says which agents do not trust the active CA.
func trustText(agents []trust.AuthorityAgent, term cli.Terminal) string {
	if isOnlyForClients(agents) {
		return "The agents verify the servers with your own CA. The cluster's CA signs the certificates of services, and of clients " +
			"with auto_encrypt or auto_config, and the servers accept those clients."
	}
	var distrusting, unknown []string
	for _, a := range agents {
		switch {
		case a.TrustsCA == nil:
			unknown = append(unknown, a.Node)
		case !*a.TrustsCA:
			distrusting = append(distrusting, a.Node)
		}
	}
	text := fmt.Sprintf("Agents that trust the CA for new certificates: %d of %d.", len(agents)-len(distrusting)-len(unknown), len(agents))
	if len(distrusting) > 0 {
		text += "\nThese do not: " + term.SomeOf(distrusting) + "."
	}
	if len(unknown) > 0 {
		text += "\nThese have not reported: " + term.SomeOf(unknown) + "."
	}
	return cli.EscapeText(text)
}

// isOnlyForClients reports whether the active CA is used as in Consul: servers accept clients with its certificates, and no agent has to trust it.
func isOnlyForClients(agents []trust.AuthorityAgent) bool {
	acceptsClients := func(a trust.AuthorityAgent) bool { return a.AcceptsClients }
	trusts := func(a trust.AuthorityAgent) bool { return a.TrustsCA != nil && *a.TrustsCA }
	refusesClients := func(a trust.AuthorityAgent) bool { return a.Server && a.TrustsCA != nil && !a.AcceptsClients }
	return slices.ContainsFunc(agents, acceptsClients) && !slices.ContainsFunc(agents, trusts) && !slices.ContainsFunc(agents, refusesClients)
}

func openTokensText(n *int) string {
	list := cli.Program + " join-token list"
	switch {
	case n == nil:
		return "Only servers can list join tokens. On a server, run: " + list
	case *n == 1:
		return "1 join token is open. To see it: " + list
	}
	return fmt.Sprintf("%d join tokens are open. To see them: %s", *n, list)
}

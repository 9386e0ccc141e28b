package command

import (
	"cmp"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/posener/complete"

	"lictor/agent/httpapi"
	"lictor/tlsutil"
)

var authorityStatusCommand = &command{
	name:     "authority status",
	synopsis: "Show the cluster's CA, and which agents have a certificate from it",
	about: "Prints the CAs of the agent's datacenter and when they expire, which agents do not trust the CA that signs new certificates, " +
		"how many agents have a certificate that the servers issued or one that was made by hand, and how many join tokens are open.",
	reaches: theAPI,
	define: func(fs *flag.FlagSet) action {
		format := formatFlag(fs)
		return func(in *invocation) int {
			var status httpapi.AuthorityStatus
			if _, err := in.api().Raw().Query("/v1/authority", &status, nil); err != nil {
				return in.fail("Error asking for the cluster's authority: %s", in.reason(err))
			}
			if *format == "json" {
				return in.printJSON(status, 2)
			}
			return in.print(authorityText(&status, in.env.terminal()))
		}
	},
}

var authorityImportCommand = &command{
	name:     "authority import",
	args:     "CA.pem CA-key.pem",
	synopsis: "Let the servers issue certificates from your own CA",
	example:  "authority import consul-agent-ca.pem consul-agent-ca-key.pem",
	about: "Gives the servers a CA that you have made, with its private key. From then on it signs the certificates of new agents, " +
		"and agents with certificates that you have made by hand keep working beside them. Agents accept it if they trust it already, or if they trust the present CA of the cluster, which then signs the new one. If anything is wrong, the cluster keeps its present CA.\n" +
		"Run this command on a server, as root or as the agent's own user, or use the server's HTTPS API with an operator's certificate. The key is never sent in plaintext over a network.",
	reaches:    theAPI,
	positional: complete.PredictFiles("*.pem"),
	takes:      between(2, 2, "Give the file of the CA's certificate and the file of its private key"),
	run: func(in *invocation) int {
		ca, err := readCA(in.args[0], in.args[1])
		if err != nil {
			return in.fail("%s", err)
		}
		if _, err := tlsutil.ParseCA(slices.Concat(ca.Cert, []byte("\n"), ca.Key)); err != nil {
			return in.fail("%s and %s are not a CA with its private key: %s", in.args[0], in.args[1], err)
		}
		if c := in.api(); c.err == nil && !c.isPrivate() {
			return in.fail("The private key would cross the network to %s in plaintext, or to somebody else. Run the command on a server, or give an address with https:// and verify its certificate", c.addr)
		}
		if _, err := in.api().Raw().Write("/v1/authority/import", map[string]string{"Cert": string(ca.Cert), "Key": string(ca.Key)}, nil, nil); err != nil {
			return in.fail("Error importing the CA: %s", in.reason(err))
		}
		return in.print("The servers issue certificates from this CA now. Keep your copy of the key in a safe place, and remove it from this machine.")
	},
}

// isPrivate reports whether nobody on a network can read what the client sends: the agent is
// on this machine, or HTTPS verifies it.
func (h *httpClient) isPrivate() bool {
	scheme, addr, ok := strings.Cut(h.addr, "://")
	if !ok {
		scheme, addr = "http", h.addr
	}
	if h.conf.Scheme == "https" || scheme == "https" {
		return !h.conf.TLSConfig.InsecureSkipVerify
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = addr
	}
	ip, err := netip.ParseAddr(host)
	return scheme == "unix" || host == "localhost" || err == nil && ip.IsLoopback()
}

func authorityText(s *httpapi.AuthorityStatus, term terminal) string {
	cas := [][]string{{"CA", "Fingerprint", "Expires", "Signs new certificates"}}
	for _, ca := range s.CAs {
		cas = append(cas, []string{ca.Name, ca.Fingerprint, formatTime(ca.NotAfter), yesNo(ca.Active)})
	}
	trust := trustText(s.Agents, term)
	if len(s.CAs) > 1 { // agents accept certificates from the new CA before they trust it
		trust = oldCAText(s.Agents, term)
	}
	return strings.Join([]string{table(cas), table(certificateRows(s.Agents)), trust + "\n" + openTokensText(s.OpenTokens)}, "\n\n")
}

// oldCAText says which agents still need an old CA.
func oldCAText(agents []httpapi.AuthorityAgent, term terminal) string {
	var need []string
	for _, a := range agents {
		if a.NeedsOldCA != "" {
			need = append(need, a.Node+" ("+a.NeedsOldCA+")")
		}
	}
	if len(need) == 0 {
		return "The CA is being changed, and no agent needs the old one any more. The servers keep it for machines that are switched off now. To drop it at once: " + program + " authority rotate -finish"
	}
	return cleanText("The CA is being changed. These agents still need the old one: " + term.someOf(need) + ".")
}

// certificateRows counts the agents with each kind of certificate.
func certificateRows(agents []httpapi.AuthorityAgent) [][]string {
	rows := [][]string{{"Certificate", "Agents", "Expires first"}}
	for _, kind := range []string{httpapi.CertificateIssued, httpapi.CertificateByHand, httpapi.CertificateNone, ""} {
		n, first := 0, httpapi.AuthorityAgent{}
		for _, a := range agents {
			if a.Certificate != kind {
				continue
			}
			n++
			if !a.NotAfter.IsZero() && (first.NotAfter.IsZero() || a.NotAfter.Before(first.NotAfter)) {
				first = a
			}
		}
		if n == 0 {
			continue
		}
		ends := "-"
		if !first.NotAfter.IsZero() {
			ends = formatTime(first.NotAfter) + ", " + first.Node
		}
		rows = append(rows, []string{cmp.Or(kind, "unknown"), strconv.Itoa(n), ends})
	}
	return rows
}

// trustText says which agents do not trust the active CA.
func trustText(agents []httpapi.AuthorityAgent, term terminal) string {
	var no, unknown []string
	for _, a := range agents {
		switch {
		case a.TrustsCA == nil:
			unknown = append(unknown, a.Node)
		case !*a.TrustsCA:
			no = append(no, a.Node)
		}
	}
	text := fmt.Sprintf("Agents that trust the CA for new certificates: %d of %d.", len(agents)-len(no)-len(unknown), len(agents))
	if len(no) > 0 {
		text += "\nThese do not: " + term.someOf(no) + "."
	}
	if len(unknown) > 0 {
		text += "\nThese have not said: " + term.someOf(unknown) + "."
	}
	return cleanText(text)
}

func openTokensText(n *int) string {
	list := program + " join-token list"
	switch {
	case n == nil:
		return "Only servers know the join tokens. On a server, run: " + list
	case *n == 1:
		return "1 join token is open. To see it: " + list
	}
	return fmt.Sprintf("%d join tokens are open. To see them: %s", *n, list)
}

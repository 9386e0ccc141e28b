package security

import (
	"cmp"
	"flag"
	"fmt"
	"strings"

	"lictor/agent/encryption/proof"
	"lictor/command/cli"
)

var encryptionVerifyCommand = &cli.Command{
	Name:    "encryption verify",
	Summary: "Test whether every member refuses unencrypted traffic",
	Example: "encryption verify\nencryption verify -json",
	About: "Makes the agent connect to the ports of every member and test what they accept. It also asks every member for its own " +
		"settings, over TLS with verified certificates: someone on the network path can refuse plaintext in place of the member, but " +
		"cannot impersonate it.\n" +
		"Gossip, over UDP and TCP: the member must refuse a ping in plaintext and a ping with the wrong key, and answer a ping with " +
		"the cluster's key.\n" +
		"Server RPC: the server must refuse plaintext and callers without a certificate, and present a certificate signed by our CA " +
		"for its name.\n" +
		"API: plain HTTP must be closed to the network, and HTTPS must present a certificate signed by our CA. The ports tested are " +
		"this agent's own and those that members report.\n" +
		"The tests change nothing. Members log what they refuse.\n" +
		"The exit status is 0 only if every live member passed every test. Members that are not alive are listed, but not tested.",
	Reaches: cli.AnAgent,
	Define: func(fs *flag.FlagSet) cli.Action {
		asJSON := fs.Bool("json", false, "Print the whole report as JSON.")
		lan := fs.Bool("lan", false, "Test only the LAN pool, not the WAN gossip between servers.")
		return func(in *cli.Invocation) int {
			r, err := in.Agent().VerifyEncryption(in.Ctx, "", proof.PoolsFor(*lan))
			if err != nil {
				return in.Fail("Error verifying the encryption: %s", err)
			}
			if *asJSON {
				in.PrintJSON(r, 2)
			} else {
				in.UI.Output(proofText(r))
			}
			if !r.Strict {
				return 1
			}
			return 0
		}
	},
}

// proofColumn is a column of the report: its title, and the probe whose result it shows.
type proofColumn struct{ title, probe string }

var (
	proofColumns = []proofColumn{
		{"Plaintext", proof.GossipPlain}, {"Other key", proof.GossipOtherKey}, {"Our key", proof.GossipKey},
		{"HTTP", proof.HTTP}, {"HTTPS", proof.HTTPS}, {"Settings", proof.Settings},
	}
	// Servers have a second table. In one table, rows would be twice as wide as a terminal.
	proofRPCColumns = []proofColumn{
		{"RPC plaintext", proof.RPCPlain}, {"RPC no cert", proof.RPCNoCert}, {"RPC cert", proof.RPCCert},
		{"RPC call", proof.RPCCall}, {"RPC TLS", proof.RPCTLS},
	}
)

// proofText returns a report for people: a table of the members of each pool, a table of the
// members whose RPC was tested, the failures, and the verdict.
func proofText(r *proof.Report) string {
	rows := [][]string{{"Node", "Pool", "Address", "Status"}}
	rpcRows := [][]string{{"Node", "Pool"}}
	for _, c := range proofColumns {
		rows[0] = append(rows[0], c.title)
	}
	for _, c := range proofRPCColumns {
		rpcRows[0] = append(rpcRows[0], c.title)
	}
	rows[0] = append(rows[0], "Strict")
	var failures strings.Builder
	for _, m := range r.Members {
		row := []string{m.Name, m.Pool, m.Address, m.Status}
		for _, c := range proofColumns {
			row = append(row, probeResult(m, c.probe))
		}
		strict := "no"
		switch {
		case m.Status != "alive":
			strict = "not reachable"
		case m.Strict:
			strict = "yes"
		case m.Unproven():
			strict = "not proven"
		}
		rows = append(rows, append(row, strict))
		rpcRow := []string{m.Name, m.Pool}
		rpcTested := false
		for _, c := range proofRPCColumns {
			result := probeResult(m, c.probe)
			rpcRow = append(rpcRow, result)
			rpcTested = rpcTested || result != "-"
		}
		if rpcTested {
			rpcRows = append(rpcRows, rpcRow)
		}
		for _, w := range m.Why {
			fmt.Fprintf(&failures, "\n  %s (%s, %s): %s", cli.Escape(m.Name), cli.Escape(m.Pool), cli.Escape(m.Address), cli.Escape(w))
		}
	}
	text := cli.Table(rows) + "\n"
	if len(rpcRows) > 1 {
		text += "\n" + cli.Table(rpcRows) + "\n"
	}
	if failures.Len() > 0 {
		text += "\nNot strict:" + failures.String() + "\n"
	}
	if r.Key != "" {
		text += fmt.Sprintf("\nTested from %s with the gossip key %s.", cli.Escape(r.Node), cli.Escape(r.Key))
	} else {
		text += fmt.Sprintf("\nTested from %s, which has no gossip key.", cli.Escape(r.Node))
	}
	for _, v := range r.Verdict {
		text += "\n" + cli.Escape(v)
	}
	return text
}

// probeResult returns the result of a probe of m, or "-" if that probe has no result.
func probeResult(m proof.Member, probe string) string {
	for _, c := range m.Checks {
		if c.Probe == probe {
			return cmp.Or(c.Saw, "-")
		}
	}
	return "-"
}

package security

import (
	"flag"
	"strings"
	"time"

	"lictor/agent/httpapi/trust"
	"lictor/command/cli"
)

var authorityMembersCommand = &cli.Command{
	Name:    "authority members",
	Summary: "List the machines that can get a certificate, even if they are down",
	About: "Lists the roster: the agents whose keys the cluster has recorded, each with its other names. A member that is " +
		"down has failed or left, and can come back without a join token until it expires. Agents with auto_encrypt or with " +
		"manually created certificates are not in the roster.\n" +
		"A machine that is gone for good needs no action. Evict it only if someone else may have its disk, because an eviction also " +
		"revokes all multi-use join tokens.\n" +
		"Run this command on a server, or use a server's HTTP API.",
	Reaches: cli.TheAPI,
	Define: func(fs *flag.FlagSet) cli.Action {
		format := cli.FormatFlag(fs)
		return func(in *cli.Invocation) int {
			members := []trust.RosterMember{}
			if _, err := in.API().Raw().Query("/v1/authority/members", &members, nil); err != nil {
				return in.Fail("Error listing the roster: %s", in.Reason(err))
			}
			switch {
			case *format == "json":
				return in.PrintJSON(members, 2)
			case len(members) == 0:
				in.UI.Error("The roster is empty, because no agent has a certificate from the cluster. See " + cli.Program + " secure -help")
			default:
				in.UI.Output(rosterTable(members))
			}
			return 0
		}
	},
}

func rosterTable(members []trust.RosterMember) string {
	formatTime := func(t *time.Time) string {
		if t == nil {
			return "-"
		}
		return cli.FormatTime(*t)
	}
	rows := [][]string{{"Node", "Type", "Status", "Had CA key", "Joined", "Expires", "Other names"}}
	for _, m := range members {
		kind := "client"
		if m.Server {
			kind = "server"
		}
		rows = append(rows, []string{m.Node, kind, m.Status, yesNo(m.HadCAKey), formatTime(m.Joined), formatTime(m.Expires), strings.Join(m.OtherNames, ", ")})
	}
	return cli.Table(rows)
}

package security

import (
	"cmp"
	"encoding/hex"
	"flag"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/agent/httpapi/local"
	"lictor/agent/httpapi/trust"
	"lictor/agent/members"
	"lictor/agent/trust/authority"
	"lictor/command/cli"
	"lictor/internal/text/plural"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

var joinTokenCreateCommand = &cli.Command{
	Name:    "join-token create",
	Summary: "Create a token that lets a new agent join the cluster",
	Example: "join-token create\njoin-token create -server -node=server-2 -ttl=10m",
	About: "Creates a token for a new agent. The agent uses it to get its certificate, the CA and the gossip key from the " +
		"servers. Only the token is printed to standard output, " +
		"so a script can use TOKEN=$(" + cli.Program + " join-token create). Anyone with " +
		"the token can join the cluster, so keep it secret. Run this command on a server, as root or as the agent's user, or use " +
		"the server's HTTPS API with an operator certificate.",
	Reaches: cli.TheAPI,
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &joinTokenOptions{}
		fs.BoolVar(&o.server, "server", false, "The new agent will be a server. Servers can see and change everything.")
		fs.StringVar(&o.node, "node", "", "Only the node with this `name` can use the token.")
		cli.DurationVar(fs, &o.ttl, "ttl", time.Hour, "The token expires after this `duration`.")
		fs.IntVar(&o.uses, "uses", 1, "The `number` of agents that can join with the token.")
		o.format = cli.FormatFlag(fs)
		return o.create
	},
}

type joinTokenOptions struct {
	server bool
	node   string
	ttl    time.Duration
	uses   int
	format *string
}

func (o *joinTokenOptions) create(in *cli.Invocation) int {
	switch {
	case o.ttl <= 0:
		return in.Fail("-ttl must be greater than 0")
	case o.uses < 1:
		return in.Fail("-uses must be 1 or more")
	}
	var token wire.CreateJoinTokenReply
	body := map[string]any{"Server": o.server, "Node": o.node, "TTL": o.ttl.String(), "Uses": o.uses}
	if _, err := in.API().Raw().Write("/v1/authority/join-token", body, &token, nil); err != nil {
		return in.Fail("Error creating a join token: %s", in.Reason(err))
	}
	if *o.format == "json" {
		return in.PrintJSON(token, 2)
	}
	in.UI.Output(token.Token)
	in.UI.Error(cli.EscapeText(fmt.Sprintf("This token is valid for %s until %s. %s\nTo revoke the token: %s join-token revoke %s",
		o.holder(), cli.FormatTime(token.Expires), o.howToJoin(askServer(in.API())), cli.Program, shell.Word(token.ID))))
	return 0
}

// howToJoin says how to start the new agent. A client gets its ACL settings from the servers. A server does not, and the cluster refuses
// a server that lacks them.
func (o *joinTokenOptions) howToJoin(server serverFacts) string {
	var flags []string
	if o.server {
		flags = append(flags, "-server")
	}
	if o.node != "" {
		flags = append(flags, "-node="+shell.Word(o.node))
	}
	flags = append(flags, "-retry-join="+shell.Word(server.joinAddress))
	if server.rpcPort != defaultRPCPort { // a new agent assumes that the servers use its own ports.server
		flags = append(flags, fmt.Sprint("-server-port=", server.rpcPort))
	}
	line := strings.Join(flags, " ") + " -join-token-file=FILE"
	if o.server && server.needsSettings {
		return "Write it to a file on the new machine. Give that server the same acl and primary_datacenter settings as this one, " +
			"and start it with these flags:\n\t" + line
	}
	return fmt.Sprintf("Write it to a file on the new machine, and run there:\n\t%s agent %s -data-dir=DIR", cli.Program, line)
}

// The ports that an agent uses unless its configuration has others.
const defaultRPCPort, defaultGossipPort = 8300, 8301

// serverFacts is what a new agent must know about the server that has created its token.
type serverFacts struct {
	joinAddress   string
	rpcPort       int
	needsSettings bool // it has access control, or is in a secondary datacenter
}

// askServer returns the facts about the server behind h. If the server does not tell them, for example because the caller's ACL token
// lacks agent:read, the address is a placeholder.
func askServer(h *cli.HTTPClient) serverFacts {
	var self struct {
		Config local.SelfConfig
		Member api.AgentMember
	}
	if _, err := h.Raw().Query("/v1/agent/self", &self, nil); err != nil {
		return serverFacts{joinAddress: "ADDRESS", rpcPort: defaultRPCPort, needsSettings: true}
	}
	tags := members.ParseTags(self.Member.Tags)
	facts := serverFacts{
		joinAddress: self.Member.Addr, rpcPort: cmp.Or(int(tags.RPCPort), defaultRPCPort),
		needsSettings: tags.ACLs || self.Config.PrimaryDatacenter != self.Config.Datacenter,
	}
	if self.Member.Port != defaultGossipPort {
		facts.joinAddress = net.JoinHostPort(self.Member.Addr, strconv.Itoa(int(self.Member.Port)))
	}
	return facts
}

// holder says who may use the token.
func (o *joinTokenOptions) holder() string {
	text := "one " + agentKind(o.server)
	if o.uses > 1 {
		text = plural.Count(o.uses, agentKind(o.server))
	}
	if o.node != "" {
		text += " named " + o.node
	}
	return text
}

func agentKind(server bool) string {
	if server {
		return "server"
	}
	return "client agent"
}

var joinTokenListCommand = &cli.Command{
	Name:    "join-token list",
	Summary: "List the join tokens, and who has used them",
	About: "Lists the join tokens of the cluster without their secrets. New agents can join only with a token whose state is open. " +
		"Run this command on a server, or use a server's HTTP API.",
	Reaches: cli.TheAPI,
	Define: func(fs *flag.FlagSet) cli.Action {
		format := cli.FormatFlag(fs)
		return func(in *cli.Invocation) int {
			tokens := []trust.JoinToken{}
			if _, err := in.API().Raw().Query("/v1/authority/join-tokens", &tokens, nil); err != nil {
				return in.Fail("Error listing the join tokens: %s", in.Reason(err))
			}
			switch {
			case *format == "json":
				return in.PrintJSON(tokens, 2)
			case len(tokens) == 0:
				in.UI.Error("There are no join tokens. To create one: " + cli.Program + " join-token create")
			default:
				in.UI.Output(joinTokenTable(tokens))
			}
			return 0
		}
	},
}

func joinTokenTable(tokens []trust.JoinToken) string {
	rows := [][]string{{"ID", "State", "For", "Node", "Uses", "Expires", "Used by"}}
	for _, t := range tokens {
		var users []string
		for _, u := range t.UsedBy {
			users = append(users, u.Node+" ("+u.Addr+")")
		}
		rows = append(rows, []string{
			t.ID, t.State, agentKind(t.Server), cmp.Or(t.Node, "any"),
			fmt.Sprintf("%d of %d", len(t.UsedBy), t.Uses), cli.FormatTime(t.Expires), strings.Join(users, ", "),
		})
	}
	return cli.Table(rows)
}

var joinTokenRevokeCommand = &cli.Command{
	Name:    "join-token revoke",
	Args:    "ID",
	Summary: "Revoke a join token",
	Example: "join-token revoke 5f0c6a1e9b3d7248",
	About: "Revokes a join token. Agents that have joined with it stay in the cluster. join-token list shows the IDs. Run this command " +
		"on a server, as root or as the agent's user, or use the server's HTTPS API with an operator certificate.",
	Reaches: cli.TheAPI,
	Takes:   cli.OneName("Specify the ID of one join token"),
	Action: func(in *cli.Invocation) int {
		id := in.Args[0]
		if token, err := authority.ParseJoinToken(id); err == nil {
			id = token.ID
		}
		// The ID becomes part of a URL, which may be logged. So it must never be a
		// token with its secret.
		if _, err := hex.DecodeString(id); err != nil {
			return in.Fail("This is not the ID of a join token. To see the IDs: %s join-token list", cli.Program)
		}
		if _, err := in.API().Raw().Delete("/v1/authority/join-token/"+id, nil); err != nil {
			return in.Fail("Error revoking the join token: %s", in.Reason(err))
		}
		return in.Print("Revoked join token " + id)
	},
}

package command

import (
	"cmp"
	"encoding/hex"
	"flag"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"lictor/agent/httpapi"
	"lictor/agent/server/security/authority"
	"lictor/plural"
	"lictor/rpc/wire"
)

var joinTokenCreateCommand = &command{
	name:     "join-token create",
	synopsis: "Make a token with which a new agent joins the cluster",
	example:  "join-token create\njoin-token create -server -node=server-2 -ttl=10m",
	about: "Makes a token for a new agent. With it, the agent gets its certificate, the CA and the gossip key from the servers. " +
		"Standard output has the token alone, so a script can use TOKEN=$(" + program + " join-token create). " +
		"Whoever has the token can join the cluster: keep it secret. Run this command on a server, as root or as the agent's own user, or use the server's HTTPS API with an operator's certificate.",
	reaches: theAPI,
	define: func(fs *flag.FlagSet) action {
		o := &joinTokenOptions{}
		fs.BoolVar(&o.server, "server", false, "The new agent will be a server. Servers see and change everything.")
		fs.StringVar(&o.node, "node", "", "Only the node with this `name` may use the token.")
		fs.DurationVar(&o.ttl, "ttl", time.Hour, "How long the token works.")
		fs.IntVar(&o.uses, "uses", 1, "The `number` of agents that may join with the token.")
		o.format = formatFlag(fs)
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

func (o *joinTokenOptions) create(in *invocation) int {
	switch {
	case o.ttl <= 0:
		return in.fail("-ttl must be longer than 0")
	case o.uses < 1:
		return in.fail("-uses must be 1 or more")
	}
	var token wire.CreateJoinTokenReply
	body := map[string]any{"Server": o.server, "Node": o.node, "TTL": o.ttl.String(), "Uses": o.uses}
	if _, err := in.api().Raw().Write("/v1/authority/join-token", body, &token, nil); err != nil {
		return in.fail("Error making a join token: %s", in.reason(err))
	}
	if *o.format == "json" {
		return in.printJSON(token, 2)
	}
	in.ui.Output(token.Token)
	server := ""
	if o.server {
		server = " -server"
	}
	in.ui.Error(cleanText(fmt.Sprintf("This token is for %s, until %s. Write it to a file on the new machine, and run there:\n\t%s agent%s -retry-join=%s -join-token-file=FILE -data-dir=DIR\nTo make the token useless: %s join-token revoke %s",
		o.holder(), formatTime(token.Expires), program, server, wire.ShellWord(in.api().joinAddress()), program, wire.ShellWord(token.ID))))
	return 0
}

// defaultGossipPort is the port that agents add to an address without one.
const defaultGossipPort = 8301

// joinAddress returns the address at which other agents can join the agent, or "ADDRESS" if
// the agent does not tell it.
func (h *httpClient) joinAddress() string {
	self, _ := h.Agent().Self()
	addr, _ := self["Member"]["Addr"].(string)
	port, _ := self["Member"]["Port"].(float64)
	switch {
	case addr == "":
		return "ADDRESS"
	case port == defaultGossipPort:
		return addr
	}
	return net.JoinHostPort(addr, strconv.Itoa(int(port)))
}

// holder says who may use the token.
func (o *joinTokenOptions) holder() string {
	text := "one " + agentKind(o.server)
	if o.uses > 1 {
		text = plural.Count(o.uses, agentKind(o.server))
	}
	if o.node != "" {
		text += " with the name " + o.node
	}
	return text
}

func agentKind(server bool) string {
	if server {
		return "server"
	}
	return "client agent"
}

var joinTokenListCommand = &command{
	name:     "join-token list",
	synopsis: "List the join tokens, and who has used them",
	about:    "Lists the join tokens of the cluster without their secrets. New agents can join only with a token whose state is open. Run this command on a server, or use the HTTP API of one.",
	reaches:  theAPI,
	define: func(fs *flag.FlagSet) action {
		format := formatFlag(fs)
		return func(in *invocation) int {
			tokens := []httpapi.JoinToken{}
			if _, err := in.api().Raw().Query("/v1/authority/join-tokens", &tokens, nil); err != nil {
				return in.fail("Error listing the join tokens: %s", in.reason(err))
			}
			switch {
			case *format == "json":
				return in.printJSON(tokens, 2)
			case len(tokens) == 0:
				in.ui.Error("There are no join tokens. To make one: " + program + " join-token create")
			default:
				in.ui.Output(joinTokenTable(tokens))
			}
			return 0
		}
	},
}

func joinTokenTable(tokens []httpapi.JoinToken) string {
	rows := [][]string{{"ID", "State", "For", "Node", "Uses", "Expires", "Used by"}}
	for _, t := range tokens {
		var users []string
		for _, u := range t.UsedBy {
			users = append(users, u.Node+" ("+u.Addr+")")
		}
		rows = append(rows, []string{
			t.ID, t.State, agentKind(t.Server), cmp.Or(t.Node, "any"), fmt.Sprintf("%d of %d", len(t.UsedBy), t.Uses), formatTime(t.Expires), strings.Join(users, ", "),
		})
	}
	return table(rows)
}

var joinTokenRevokeCommand = &command{
	name:     "join-token revoke",
	args:     "ID",
	synopsis: "Make a join token useless",
	example:  "join-token revoke 5f0c6a1e9b3d7248",
	about: "Makes a join token useless. Agents that have joined with it stay in the cluster. join-token list shows the IDs. " +
		"Run this command on a server, as root or as the agent's own user, or use the server's HTTPS API with an operator's certificate.",
	reaches: theAPI,
	takes:   oneName("Give the ID of one join token"),
	run: func(in *invocation) int {
		id := in.args[0]
		if token, err := authority.ParseJoinToken(id); err == nil {
			id = token.ID
		}
		// The ID becomes part of a URL, which may be logged. So it must never be a
		// token with its secret.
		if _, err := hex.DecodeString(id); err != nil {
			return in.fail("This is not the ID of a join token. To see the IDs: %s join-token list", program)
		}
		if _, err := in.api().Raw().Delete("/v1/authority/join-token/"+id, nil); err != nil {
			return in.fail("Error revoking the join token: %s", in.reason(err))
		}
		return in.print("Revoked join token " + id)
	},
}

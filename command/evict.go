package command

import (
	"cmp"
	"flag"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/agent/httpapi"
	"lictor/plural"
	"lictor/rpc/wire"
)

var evictCommand = &command{
	name:     "evict",
	args:     "NODE",
	synopsis: "Shut out a machine that was stolen or broken into",
	example:  "evict web-7\nevict -dry-run web-7",
	about: "Makes everything useless that the machine knows. Its certificates and join tokens are revoked, and its connections are closed. " +
		"All other agents get a new gossip key over TLS, which the machine cannot read. If it was a server, the cluster gets a new CA, too, because every server has the key of the CA. " +
		"Then the machine is removed from the member list and from the catalog.\n" +
		"If the machine is yours again, start its agent with a new join token. It keeps its data directory.\n" +
		"Run this command on a server, as root or as the agent's own user, or use the server's HTTPS API with an operator's certificate.",
	reaches: theAPI,
	names:   nameSources{"1": memberNames},
	takes:   oneName("Give the name of one node"),
	define: func(fs *flag.FlagSet) action {
		yes := fs.Bool("yes", false, "Do not ask.")
		force := fs.Bool("force", false, "Do not wait for agents that do not answer. Somebody with the gossip key can invent some.")
		dry := fs.Bool("dry-run", false, "Say what would be done, and do nothing.")
		return func(in *invocation) int {
			return evict(in, in.args[0], *yes, *dry, *force)
		}
	},
}

func evict(in *invocation, node string, yes, dry, force bool) int {
	c := in.api()
	members, err := c.Members(in.ctx, false)
	if err != nil {
		return in.fail("Error asking for the members: %s", err)
	}
	known, server := false, false
	for _, m := range members {
		if wire.SameName(m.Name, node) {
			node, known, server = m.Name, true, isServer(m)
		}
	}
	if !known {
		in.ui.Warn(cleanText("No member has the name " + node + ". Check the spelling: " + program + " members"))
	}
	if self, _ := c.identity(); slices.ContainsFunc(members, func(m *api.AgentMember) bool { return m.Name == self && !isServer(m) }) {
		return in.fail("Only a server can shut out a machine. Run the same command on one.")
	}
	in.ui.Output(cleanText(evictionPlan(node, server)))
	if dry {
		return 0
	}
	if !yes && !in.confirm("\nShut out "+clean(node)+" now?") {
		in.ui.Output("Nothing was changed.")
		return 1
	}
	var done httpapi.Eviction
	if _, err := c.Raw().Write("/v1/operator/evict/"+url.PathEscape(node), map[string]bool{"Force": force}, &done, nil); err != nil {
		return in.fail("Error shutting out %s: %s", node, in.reason(err))
	}
	text, complete := evictionText(node, &done)
	in.ui.Output(cleanText(text))
	if !complete {
		return 2
	}
	return 0
}

// evictionPlan says what the command evict does.
func evictionPlan(node string, server bool) string {
	lines := []string{"To shut out " + node + ":", "  revoke its certificates and the join tokens that it has used, and close its connections"}
	if server {
		lines = append(lines, "  make a new CA, because this server has the key of the present one, and give every agent a new certificate")
	}
	return strings.Join(append(lines, "  give all other agents a new gossip key, over TLS", "  remove it from the member list and from the catalog"), "\n")
}

// evictionText says what was done. complete is false if the machine may still use something.
func evictionText(node string, e *httpapi.Eviction) (text string, complete bool) {
	complete = true
	lines := []string{"", "The certificates and join tokens of " + node + " are worth nothing now."}
	switch {
	case len(e.NeedOldCA) > 0:
		complete = false
		lines = append(lines, "The cluster has a new CA, but these agents still accept the old one, whose key "+node+" has:", "  "+strings.Join(e.NeedOldCA, "\n  "))
		lines = append(lines, "An agent gives it up by itself when it renews its certificate. If it has a ca_file of its own, remove the old CA there, and reload it.")
	case e.Server:
		lines = append(lines, "The cluster has a new CA. Nobody accepts the old one.")
	}
	if !e.Known && !e.Server {
		complete = false
		lines = append(lines, "The cluster does not know "+node+" any more. If it was a server, it has the key of the CA. Then change the CA, too: "+program+" authority rotate")
	}
	if e.ByHand {
		complete = false
		lines = append(lines, "The cluster accepts certificates that were made by hand. If "+node+" has one without its name in it, that one still works. Then change the CA: "+program+" authority rotate")
	}
	if e.Tokens > 0 {
		lines = append(lines, fmt.Sprintf("%s for this node %s deleted.", plural.Count(e.Tokens, "token"), plural.Pick(e.Tokens, "is", "are")))
	}
	if e.TokensLeft > 0 {
		complete = false
		lines = append(lines, fmt.Sprintf("The primary datacenter still has %s for this node. Find and delete %s there: %s acl token list, %s acl token delete",
			plural.Count(e.TokensLeft, "valid token"), plural.Pick(e.TokensLeft, "it", "them"), program, program))
	}
	if e.KnowsAll {
		complete = false
		lines = append(lines, node+" was a server, and knows the secrets of all tokens. Replace them, the management tokens first: "+program+" acl token list")
	}
	if len(e.Rejoin) > 0 {
		lines = append(lines, "These agents have no certificate from the new CA. Give each of them a join token:", "  "+strings.Join(e.Rejoin, "\n  "))
	}
	if e.GossipKey.Done {
		others := plural.Pick(e.GossipKey.Agents, "The other agent uses", "All "+plural.Count(e.GossipKey.Agents, "other agent")+" use")
		lines = append(lines, fmt.Sprintf("%s only the new gossip key %s.", others, e.GossipKey.Key))
	} else {
		complete = false
		lines = append(lines, rotationWaits(e.GossipKey, "Until then, "+node+" can read gossip. If you do not know one of them, or can do without it: "+program+" evict -force "+wire.ShellArgument(node)))
	}
	if len(e.GossipKey.Left) > 0 {
		lines = append(lines, "These members did not answer, and did not get the new key. An agent with a certificate from the cluster gets it by itself when it can ask a server:")
		lines = append(lines, waitingLines(e.GossipKey.Left)...)
	}
	if e.Removed {
		lines = append(lines, node+" is no longer in the member list, nor in the catalog.")
	} else {
		lines = append(lines, node+" is still in the member list, because the others have not noticed yet that it is gone. To remove it: "+program+" force-leave -prune "+wire.ShellArgument(node))
	}
	return strings.Join(lines, "\n"), complete
}

// rotationWaits says for which agents a change of the gossip key waits, and what that means.
func rotationWaits(r *httpapi.KeyRotation, consequence string) string {
	first := fmt.Sprintf("The change to the gossip key %s waits for these agents, and goes on by itself when they answer. %s", r.Key, consequence)
	return strings.Join(append([]string{first}, waitingLines(r.Waiting)...), "\n")
}

func waitingLines(all []wire.SecureWaiting) (lines []string) {
	for _, w := range all {
		lines = append(lines, "  "+waitingName(w)+": "+w.Why)
	}
	return lines
}

func waitingName(w wire.SecureWaiting) string { return cmp.Or(w.Node, "datacenter "+w.Datacenter) }

package security

import (
	"cmp"
	"flag"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/agent/httpapi/trust"
	"lictor/agent/members"
	"lictor/command/cli"
	"lictor/gossip"
	"lictor/internal/text/plural"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

var evictCommand = &cli.Command{
	Name:    "evict",
	Args:    "NODE",
	Summary: "Evict a machine that was stolen or compromised",
	Example: "evict web-7\nevict -dry-run web-7",
	About: "Invalidates the credentials that the machine holds. Its certificates and join tokens are revoked, and its connections are " +
		"closed. All other agents get a new gossip key over TLS, which the machine cannot read. If it was a server, the cluster also " +
		"gets a new CA, because every server holds the CA key. Then the machine is removed from the member list and from the catalog. " +
		"The leader finishes the eviction even if the command is interrupted.\n" +
		"All multi-use join tokens are revoked too, even those that the machine never used. For a server, all join tokens are. To remove " +
		"a machine that is merely gone, use " + cli.Program + " force-leave instead.\n" +
		"NODE is any name that the machine has had. If the machine is the leader, another server becomes the leader first.\n" +
		"The exit status is 1 if the eviction cannot continue yet, and 2 if the machine may still have a valid secret. Follow the " +
		"instructions in the output, and run the command again.\n" +
		"If you get the machine back, start its agent with a new join token. It keeps its data directory.\n" +
		"Run this command on a server, as root or as the agent's user, or use the server's HTTPS API with an operator certificate.",
	Reaches: cli.TheAPI,
	Names:   cli.NameSources{"1": cli.MemberNames},
	Takes:   cli.OneName("Specify one node name"),
	Define: func(fs *flag.FlagSet) cli.Action {
		yes := fs.Bool("yes", false, "Do not ask for confirmation.")
		force := fs.Bool("force", false, "Do not wait for agents that do not respond. Anyone with the gossip key can create fake agents.")
		dry := fs.Bool("dry-run", false, "Show what would be done, without changing anything.")
		return func(in *cli.Invocation) int {
			return evict(in, in.Args[0], *yes, *dry, *force)
		}
	},
}

// evict prints what it will do, asks for confirmation, and has the servers evict the node. It returns the exit status,
// which is 2 if the machine may still have a valid secret.
func evict(in *cli.Invocation, node string, confirmed, dryRun, force bool) int {
	c := in.API()
	lan, err := c.Members(in.Ctx, gossip.LAN)
	if err != nil {
		return in.Fail("Error listing the members: %s", err)
	}
	isMember, isServer := false, false
	for _, m := range lan {
		if wire.SameName(m.Name, node) {
			node, isMember, isServer = m.Name, true, cli.IsServer(m)
		}
	}
	if !isMember {
		in.UI.Warn(cli.EscapeText("No member is named " + node +
			". Unless you have evicted it before, check the spelling: " + cli.Program + " members\n" +
			"To evict a machine of another datacenter, run this command on a server of that datacenter."))
	}
	agentName, _ := c.Identity()
	talksToClientAgent := slices.ContainsFunc(lan, func(m *api.AgentMember) bool { return m.Name == agentName && !cli.IsServer(m) })
	if talksToClientAgent {
		return in.Fail("Only a server can evict a machine. Run the same command on a server.")
	}
	in.UI.Output(cli.EscapeText(evictionPlan(node, isServer)))
	if dryRun {
		return 0
	}
	if !confirmed && !in.Confirm("\nEvict "+cli.Escape(node)+" now?") {
		in.UI.Output("Nothing was changed.")
		return 1
	}
	eviction, err := awaitEviction(in, c, node, force)
	if err != nil {
		return in.Fail("Error evicting %s: %s", node, in.Reason(err))
	}
	text, complete := evictionText(node, eviction)
	in.UI.Output(cli.EscapeText(text))
	// Warn of the agents that have missed the new gossip key. If the machine was a server, leave out those of its datacenter:
	// they have missed the new CA too, and evictionText has named them already.
	isNamed := func(a wire.AwayAgent) bool { return eviction.Server && a.Datacenter == eviction.Datacenter }
	missesKey.warn(in, slices.DeleteFunc(eviction.GossipKey.Away, isNamed))
	if eviction.Known {
		in.UI.Warn(nextAfterEviction(in, eviction.Server))
	}
	if !complete {
		return 2
	}
	return 0
}

// evictionNoticeInterval is the interval at which the command evict says that it is still waiting.
const evictionNoticeInterval = 15 * time.Second

// awaitEviction makes the cluster evict a machine, and waits for the result.
func awaitEviction(in *cli.Invocation, c *cli.HTTPClient, node string, force bool) (*trust.Eviction, error) {
	var eviction trust.Eviction
	result := make(chan error, 1)
	go func() {
		_, err := c.Raw().Write("/v1/operator/evict/"+url.PathEscape(node), map[string]bool{"Force": force}, &eviction, nil)
		result <- err
	}()
	for {
		select {
		case err := <-result:
			return &eviction, err
		case <-time.After(evictionNoticeInterval):
			in.UI.Warn("Still waiting for the leader, or for agents that do not respond. If you interrupt this, the leader continues.")
		}
	}
}

// evictionPlan says what the command evict does.
func evictionPlan(node string, server bool) string {
	lines := []string{"To evict " + node + ":",
		"  revoke its certificates, the join tokens that it has used and multi-use join tokens, and close its connections"}
	if server {
		lines = append(lines, "  create a new CA, because this server holds the current CA key, and give every agent a new certificate")
	} else {
		lines = append(lines, "  if it was ever a server that held the CA key, replace the CA too")
	}
	return strings.Join(append(lines,
		"  give all other agents a new gossip key, over TLS",
		"  remove it from the member list and from the catalog"), "\n")
}

// evictionText says what was done. complete is false if the evicted machine may still have a valid key, certificate or token.
func evictionText(node string, e *trust.Eviction) (text string, complete bool) {
	complete = e.Known
	lines := []string{"", "The certificates and join tokens of " + node + " are no longer valid."}
	if !e.Known {
		lines = []string{"",
			"Datacenter " + e.Datacenter + " has no record of " + node + ". It has only revoked its own certificates and join tokens " +
				"with that name, if there are any.",
			"If the name is mistyped, or the machine is in another datacenter, the machine is not evicted, and gets the new gossip " +
				"key too. Correct the name, or run this command on a server of that datacenter.",
			"If it was once a server of " + e.Datacenter + ", it holds the CA key, so rotate the CA too: " + cli.Program + " authority rotate",
		}
	}
	addList := func(heading string, list []string) {
		if len(list) > 0 {
			lines = append(lines, heading, agentLines(list))
		}
	}
	addList("The machine also has these names, which are revoked too:", e.OtherNames)
	addList("These join tokens are revoked, because the machine may have them. Create new ones for your other machines:", e.JoinTokens)
	switch {
	case len(e.NeedOldCA) > 0:
		complete = false
		lines = append(lines,
			"The cluster has a new CA, but these agents still accept the old one, whose key "+node+" has:", agentLines(e.NeedOldCA))
		lines = append(lines,
			"An agent drops the old CA automatically when it renews its certificate. If it has its own ca_file, remove the "+
				"old CA from that file and reload the agent. If the file contains no other CA, "+
				"remove the ca_file setting instead. Do not add the new CA to the file, because the eviction may replace that one too.")
	case e.Server && e.ByHand:
		lines = append(lines, "The cluster has replaced its own CA, but not the one in the servers' ca_file.")
	case e.Server:
		lines = append(lines, "The cluster has a new CA. No agent accepts the old one.")
	}
	if e.ByHand {
		complete = false
		lines = append(lines, "The cluster accepts manually created certificates. If "+node+
			" has one without its name in it, or one that is dated in the future, that certificate still works. In that case, "+
			"rotate the CA: "+cli.Program+
			" authority rotate, after "+cli.Program+" authority import if the CA is your own. Replace the other manually created "+
			"certificates, remove the old CA from every ca_file, and run "+cli.Program+" authority rotate -finish")
	}
	if e.Tokens > 0 {
		lines = append(lines, fmt.Sprintf("%s for this node %s deleted.",
			plural.Count(e.Tokens, "token"), plural.Pick(e.Tokens, "is", "are")))
	}
	if e.TokensLeft > 0 {
		complete = false
		lines = append(lines,
			fmt.Sprintf("The cluster still has %s for this node. Find and delete %s, in the primary datacenter unless the token is local: "+
				"%s acl token list, %s acl token delete",
				plural.Count(e.TokensLeft, "valid token"), plural.Pick(e.TokensLeft, "it", "them"), cli.Program, cli.Program))
	}
	switch {
	case e.OldTokenCount > 0:
		addList(fmt.Sprintf("%s was a server, and knows the secrets of %s. Replace each of them, in this order: "+
			"%[3]s acl token clone, %[3]s acl token delete", node, plural.Count(e.OldTokenCount, "ACL token"), cli.Program), e.OldTokens)
		if unlisted := e.OldTokenCount - len(e.OldTokens); unlisted > 0 {
			lines = append(lines, "  and "+plural.Count(unlisted, "other")+", which this command will list when you run it again")
		}
	case e.KnowsAll: // the eviction is not finished
		lines = append(lines,
			node+" was a server, and knows the secrets of all tokens. When the eviction has finished, replace them, starting with the "+
				"management tokens: "+cli.Program+" acl token list")
	}
	complete = complete && !e.KnowsAll && len(e.WaysIn) == 0
	addList("These ACL tokens may write the services of "+node+". Replace those that were on the machine: "+
		cli.Program+" acl token clone, "+cli.Program+" acl token delete", e.ServiceTokens)
	addList(node+" can still get in if it has one of these:", e.WaysIn)
	if e.Server {
		addList("These agents have no certificate from the new CA. Give each of them a join token:", e.Rejoin)
	} else {
		addList("These agents are shut out too. If one of them is another machine of yours, restart it with a join token:", e.Rejoin)
	}
	addList("These members are down, and will get a new certificate automatically. If you do not expect one of them back, "+
		"the thief may have its key: evict it too. Do that before you create join tokens, because an eviction revokes multi-use join tokens:", e.ComeBack)
	addList("These members joined during the eviction. If you do not recognize one of them, evict it too:", e.Admitted)
	if e.GossipKey.Done {
		others := plural.Pick(e.GossipKey.Agents, "The other agent uses", "All "+plural.Count(e.GossipKey.Agents, "other agent")+" use")
		switch {
		case len(e.GossipKey.Left) > 0:
			others = "The other agents that responded use"
		case !e.Known: // the machine may be one of them
			others = "All agents use"
		}
		lines = append(lines, fmt.Sprintf("%s only the new gossip key %s.", others, e.GossipKey.Key))
	} else {
		complete = false
		lines = append(lines, pendingRotationText(e.GossipKey, "Until then, "+node+
			" can read gossip. If you do not recognize one of them, or can do without it: "+
			cli.Program+" evict -force "+shell.Argument(node)))
		lines = append(lines, "With -force, an agent or datacenter without a certificate from the cluster is cut off until you give it "+
			"the new key by hand.")
		if slices.ContainsFunc(e.GossipKey.Waiting, func(w wire.SecureWaiting) bool { return w.Why == members.NotTakenOver }) {
			lines = append(lines, "To keep a datacenter that runs Consul connected, finish its takeover instead: "+cli.Program+" takeover")
		}
	}
	if len(e.GossipKey.Left) > 0 {
		lines = append(lines,
			"These members did not respond, and did not get the new key. An agent with a certificate from the cluster gets "+
				"it automatically when it can reach a server:")
		lines = append(lines, waitingLines(e.GossipKey.Left)...)
		lines = append(lines, "Any other agent or datacenter is cut off until you put the key into encrypt on each agent, and "+
			"reload it. With Consul, stop the agent, delete the keyring files in data_dir/serf, and start it. To see the key: "+
			cli.Program+" keyring -list-primary -show-keys")
	}
	switch {
	case !e.Known:
	case e.Removed:
		lines = append(lines, node+" is no longer in the member list or the catalog.")
	default:
		lines = append(lines, node+" is still in the member list, because the other members have not yet noticed that it is "+
			"down. The leader will remove it when they do.")
	}
	lines = append(lines, "Any other ACL token that was on the machine stays valid until you delete it.")
	return strings.Join(lines, "\n"), complete
}

// maxAgentLines is how many agents agentLines names.
const maxAgentLines = 100

// agentLines returns an indented line for each agent of a list, up to maxAgentLines, and a count of the rest.
func agentLines(list []string) string {
	if len(list) > maxAgentLines {
		list = append(slices.Clip(list[:maxAgentLines]), "and "+plural.Count(len(list)-maxAgentLines, "other"))
	}
	return "  " + strings.Join(list, "\n  ")
}

// pendingRotationText says for which agents a change of the gossip key waits, and what that means.
func pendingRotationText(r *trust.KeyRotation, consequence string) string {
	first := fmt.Sprintf("The rotation to gossip key %s is waiting for these agents, and will continue when they respond. %s",
		r.Key, consequence)
	return strings.Join(append([]string{first}, waitingLines(r.Waiting)...), "\n")
}

func waitingLines(all []wire.SecureWaiting) (lines []string) {
	for _, w := range all {
		lines = append(lines, "  "+waitingName(w)+": "+w.Why)
		if w.Others > 0 {
			lines = append(lines, "  and "+plural.Count(w.Others, "other"))
		}
	}
	return lines
}

func waitingName(w wire.SecureWaiting) string { return cmp.Or(w.Node, "datacenter "+w.Datacenter) }

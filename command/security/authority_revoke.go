package security

import (
	"net/url"

	"lictor/command/cli"
	"lictor/rpc/wire"
)

var authorityRevokeCommand = &cli.Command{
	Name:    "authority revoke",
	Args:    "NODE",
	Summary: "Revoke the certificates of an agent",
	Example: "authority revoke web-1",
	About: "Revokes all certificates that the agent with this node name has now, and the join tokens that it has used. " +
		"The servers refuse these certificates at once, close their connections, and do not renew them. " +
		"If the machine is yours again, start its agent with a new join token. It keeps its data directory.\n" +
		"The machine still knows the gossip key: change that next. A certificate without a node name cannot be revoked in this way: " +
		"change the CA. So it is with the machine of a server, which has the private key of the CA.\n" +
		"Run this command on a server, as root or as the agent's own user, or use the server's HTTPS API with an operator's certificate.",
	Details: "A server is also removed from the Raft cluster. Restoring an older snapshot does not undo a revocation. Agents of " +
		"Consul do not learn of revocations.",
	Reaches: cli.TheAPI,
	Names:   cli.NameSources{"1": cli.MemberNames},
	Takes:   cli.OneName("Give the name of one node"),
	Action: func(in *cli.Invocation) int {
		node := in.Args[0]
		var reply wire.RevokeReply
		if _, err := in.API().Raw().Write("/v1/authority/revoke/"+url.PathEscape(node), nil, &reply, nil); err != nil {
			return in.Fail("Error revoking the certificates of %s: %s", node, in.Reason(err))
		}
		in.UI.Output(cli.EscapeText("The servers refuse all certificates that " + node + " had until now.\n" +
			"The machine still knows the gossip key, and can read and send gossip. Change the key next: " +
			"see guides/stolen-machine.md in the manual."))
		if reply.ByHand {
			in.UI.Warn("The cluster accepts certificates that were made by hand. One without the name of the node, " +
				"or one that is dated in the future, cannot be revoked: change the CA then.")
		}
		if inCatalog := reply.Known; !inCatalog {
			in.UI.Warn(cli.EscapeText("The catalog has no node with this name: check the spelling (" + cli.Program + " members)."))
		}
		return 0
	},
}

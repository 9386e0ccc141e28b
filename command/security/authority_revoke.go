package security

import (
	"net/url"

	"lictor/command/cli"
	"lictor/rpc/wire"
)

var authorityRevokeCommand = &cli.Command{
	Name:    "authority revoke",
	Args:    "NODE",
	Summary: "Revoke an agent's certificates",
	Example: "authority revoke web-1",
	About: "Revokes all certificates that the agent with this node name currently holds, and the join tokens that it has used, " +
		"even if other machines still need them. The servers refuse these certificates at once, close their connections, and do not " +
		"renew them. If you get the machine back, start its agent with a new join token. It keeps its data directory.\n" +
		"The machine still knows the gossip key: rotate that key next. Also rotate the CA if the machine was a server, because servers " +
		"hold the CA's private key, or if its certificate has no node name, because such a certificate cannot be revoked.\n" +
		"Run this command on a server, as root or as the agent's user, or use the server's HTTPS API with an operator certificate.",
	Details: "A server is also removed from the Raft cluster. Restoring an older snapshot does not undo a revocation. Consul " +
		"agents do not learn about revocations.",
	Reaches: cli.TheAPI,
	Names:   cli.NameSources{"1": cli.MemberNames},
	Takes:   cli.OneName("Specify one node name"),
	Action: func(in *cli.Invocation) int {
		node := in.Args[0]
		var reply wire.RevokeReply
		if _, err := in.API().Raw().Write("/v1/authority/revoke/"+url.PathEscape(node), nil, &reply, nil); err != nil {
			return in.Fail("Error revoking the certificates of %s: %s", node, in.Reason(err))
		}
		in.UI.Output(cli.EscapeText("The servers now refuse all certificates that " + node + " has held.\n" +
			"The machine still knows the gossip key, and can read and send gossip. Rotate the key next: see " +
			"guides/stolen-machine.md in the manual."))
		if reply.ByHand {
			in.UI.Warn("The cluster accepts manually created certificates. If such a certificate has no node name or is " +
				"dated in the future, it cannot be revoked: rotate the CA instead.")
		}
		if inCatalog := reply.Known; !inCatalog {
			in.UI.Warn(cli.EscapeText("The catalog has no node with this name: check the spelling (" + cli.Program + " members)."))
		}
		return 0
	},
}

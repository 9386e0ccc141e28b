package command

import (
	"net/url"

	"lictor/rpc/wire"
)

var authorityRevokeCommand = &command{
	name:     "authority revoke",
	args:     "NODE",
	synopsis: "Shut out a machine: revoke the certificates of its agent",
	example:  "authority revoke web-1",
	about: "Revokes all certificates that the agent with this node name has now, and the join tokens that it has used. The servers refuse these certificates at once, close their connections, and do not renew them. " +
		"If the machine is yours again, start its agent with a new join token. It keeps its data directory.\n" +
		"The machine still knows the gossip key: change that next. A certificate without a node name cannot be revoked in this way: change the CA. So it is with the machine of a server, which has the private key of the CA.\n" +
		"Run this command on a server, as root or as the agent's own user, or use the server's HTTPS API with an operator's certificate.",
	reaches: theAPI,
	names:   nameSources{"1": memberNames},
	takes:   oneName("Give the name of one node"),
	run: func(in *invocation) int {
		node := in.args[0]
		var done wire.RevokeReply
		if _, err := in.api().Raw().Write("/v1/authority/revoke/"+url.PathEscape(node), nil, &done, nil); err != nil {
			return in.fail("Error revoking the certificates of %s: %s", node, in.reason(err))
		}
		in.ui.Output(cleanText("The servers refuse all certificates that " + node + " had until now.\n" +
			"The machine still knows the gossip key, and can read and send gossip. Change the key next: see \"When a machine was stolen\" in the guide on key rotation."))
		if !done.Known {
			in.ui.Warn(cleanText("The catalog has no node with this name: check the spelling (" + program + " members)."))
		}
		return 0
	},
}

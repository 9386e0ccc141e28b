package security

import (
	"flag"
	"io"

	"lictor/command/cli"
	"lictor/rpc/wire"
)

var authorityRotateCommand = &cli.Command{
	Name:    "authority rotate",
	Summary: "Give the cluster a new CA while it runs",
	About: "Makes a new CA, which signs new certificates from then on. The old CA signs the new one, so no agent refuses another one. " +
		"All agents that have their certificate from the servers renew it within minutes, and trust both CAs.\n" +
		"The servers drop the old CA when the last certificate from it has expired, which takes about a month because of machines that " +
		"are down. To drop it earlier, use -finish. " +
		"If agents still need the old CA or are down, -finish names them and changes nothing: " +
		"give those with certificates that were made by hand a join token, or new certificates. " +
		"An agent that has left, and has a certificate from the cluster, gets a new one when it is back.\n" +
		"Run this command on a server, as root or as the agent's own user, or use the server's HTTPS API with an operator's certificate.",
	Reaches: cli.TheAPI,
	Define: func(fs *flag.FlagSet) cli.Action {
		finish := fs.Bool("finish", false, "End the change of the CA: drop the old one now.")
		force := fs.Bool("force", false, "With -finish, drop the old CA even if agents need it. They then lose contact with the cluster.")
		return func(in *cli.Invocation) int {
			if *force && !*finish {
				return in.Misuse("-force needs -finish")
			}
			path := "/v1/authority/rotate"
			if *finish {
				path = "/v1/authority/finish"
			}
			var reply wire.CAChangeReply
			_, err := in.API().Raw().Write(path, map[string]bool{"Force": *force}, &reply, nil)
			switch {
			case err == nil, err == io.EOF: // the body is empty if no agent is away
			case cli.IsKind(err, wire.ErrOldCANeeded):
				return in.Fail("Error changing the CA: %s\nNothing was changed. Start agents that are down, or remove them: "+
					"%s force-leave NODE. "+
					"With -force, all that are named lose contact with the cluster, and need a join token.", in.Reason(err), cli.Program)
			default:
				return in.Fail("Error changing the CA: %s", in.Reason(err))
			}
			if *finish {
				lostItsCA.warn(in, reply.Away)
				in.UI.Output("The cluster trusts only its new CA now.")
			} else {
				missesNewCA.warn(in, reply.Away)
				in.UI.Output("The cluster has a new CA, and the agents renew their certificates now. To see how far they are: " +
					cli.Program + " authority status")
			}
			const replaced = true
			in.UI.Warn(nextAfterNewCA(in, replaced))
			return 0
		}
	},
}

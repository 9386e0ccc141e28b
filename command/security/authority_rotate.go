package security

import (
	"flag"
	"io"

	"lictor/command/cli"
	"lictor/rpc/wire"
)

var authorityRotateCommand = &cli.Command{
	Name:    "authority rotate",
	Summary: "Replace the CA of a running cluster",
	About: "Creates a new CA, which signs new certificates from then on. The old CA cross-signs the new one, so programs and join tokens " +
		"keep working, also after the rotation. Agents with a certificate from the servers renew it within minutes, and trust both CAs.\n" +
		"The agents stop trusting the old CA after about a month, because of machines that are down. " +
		"To drop it earlier, use -finish. If agents still need the old CA or are down, -finish lists them and changes nothing. Give " +
		"each agent with a manually created certificate a join token or a new certificate. If an agent with a certificate from the " +
		"cluster has left, it gets a new one when it returns.\n" +
		"Run this command on a server, as root or as the agent's user, or use the server's HTTPS API with an operator certificate.",
	Reaches: cli.TheAPI,
	Define: func(fs *flag.FlagSet) cli.Action {
		finish := fs.Bool("finish", false, "Finish the rotation: drop the old CA now.")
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
			case err == nil, err == io.EOF: // the body is empty if there is nothing to report
			case cli.IsKind(err, wire.ErrOldCANeeded):
				return in.Fail("Error rotating the CA: %s\n"+
					"Nothing was changed. Start agents that are down, or remove them: %s force-leave NODE. With -force, all listed "+
					"agents lose contact with the cluster and need a join token.", in.Reason(err), cli.Program)
			default:
				return in.Fail("Error rotating the CA: %s", in.Reason(err))
			}
			if reply.NoOldCA {
				defer tellJoinTokens(in, &reply)
				return in.Printf("Nothing was dropped, because no CA rotation is in progress. The cluster still uses its current CA.\n" +
					"If you have finished a rotation, and an agent has its own ca_file, make sure that the old CA is no longer in it.")
			}
			if *finish {
				lostItsCA.warn(in, reply.Away)
				in.UI.Output(cli.EscapeText(droppedCAText(reply.OldCAInFile)))
			} else {
				missesNewCA.warn(in, reply.Away)
				in.UI.Output("The cluster has a new CA, and the agents are renewing their certificates. To see their progress: " +
					cli.Program + " authority status")
			}
			tellJoinTokens(in, &reply)
			in.UI.Warn(nextAfterNewCA(in, replacedCA))
			return 0
		}
	},
}

// droppedCAText is the result of -finish. oldCAInFile are the agents whose own configuration is known to trust the old CA.
func droppedCAText(oldCAInFile []string) string {
	if len(oldCAInFile) == 0 {
		// The servers know the old CA only until it is dropped, and only agents that respond report their files.
		return "The cluster has dropped the old CA. If an agent has its own ca_file, make sure that the old CA is no longer in it."
	}
	return "The cluster has dropped the old CA, but these agents still accept it because it is in their ca_file:\n" + agentLines(oldCAInFile) +
		"\nReplace it with the new CA in that file, and reload each agent."
}

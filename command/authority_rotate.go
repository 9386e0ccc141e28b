package command

import "flag"

var authorityRotateCommand = &command{
	name:     "authority rotate",
	synopsis: "Give the cluster a new CA while it runs",
	about: "Makes a new CA, which signs new certificates from then on. The old CA signs the new one, so no agent refuses another one. " +
		"All agents that have their certificate from the servers renew it within minutes, and trust both CAs.\n" +
		"The servers drop the old CA when the last certificate from it has ended, which takes about a month because of machines that are switched off. To drop it earlier, use -finish. " +
		"If agents still need the old CA, -finish names them and changes nothing: give those with certificates that were made by hand a join token, or new certificates. " +
		"An agent that was off must then join again with a join token.\n" +
		"Run this command on a server, as root or as the agent's own user, or use the server's HTTPS API with an operator's certificate.",
	reaches: theAPI,
	define: func(fs *flag.FlagSet) action {
		finish := fs.Bool("finish", false, "End the change of the CA: drop the old one now.")
		force := fs.Bool("force", false, "With -finish, drop the old CA even if agents need it. They are then shut out.")
		return func(in *invocation) int {
			path, done := "/v1/authority/rotate", "The cluster has a new CA, and the agents renew their certificates now. To see how far they are: "+program+" authority status"
			switch {
			case *force && !*finish:
				return in.misuse("-force needs -finish")
			case *finish:
				path, done = "/v1/authority/finish", "The cluster trusts only its new CA now."
			}
			if _, err := in.api().Raw().Write(path, map[string]bool{"Force": *force}, nil, nil); err != nil {
				return in.fail("Error changing the CA: %s", in.reason(err))
			}
			return in.print(done)
		}
	},
}

package command

import "flag"

var forceLeaveCommand = &command{
	name:     "force-leave",
	args:     "NODE",
	synopsis: "Remove a failed member from the cluster",
	example:  "force-leave -prune web-1",
	about: "Marks a failed member as left, so that the other members stop trying to reach it. A member that is still alive joins again by itself. " +
		"A lost server no longer shows in \"" + program + " health\", and a node that only the catalog knows is removed with its services. " +
		"Members of the WAN pool are named NODE.DATACENTER.",
	reaches: anAgent,
	names:   nameSources{"1": memberNames},
	takes:   between(1, 1, "A single node name must be specified to force leave."),
	define: func(fs *flag.FlagSet) action {
		prune := fs.Bool("prune", false, "Remove the member from the list at once.")
		wan := fs.Bool("wan", false, "Remove the member from the WAN pool only.")
		enterpriseFlags(fs)
		return func(in *invocation) int {
			if err := in.agent().ForceLeave(in.ctx, in.args[0], *prune, *wan); err != nil {
				return in.fail("Error force leaving: %s", err)
			}
			return 0
		}
	},
}

package command

import (
	"context"
	"flag"
)

func forceLeaveCommand() *command {
	return &command{
		name:     "force-leave",
		args:     "NODE",
		synopsis: "Remove a failed member from the cluster",
		example:  "force-leave -prune web-1",
		about: "Marks a failed member as left, so that the other members stop trying to reach it. A member that is still alive joins again by itself. " +
			"A lost server no longer shows in \"" + program + " health\", and a node that only the catalog knows is removed with its services. " +
			"Members of the WAN pool are named NODE.DATACENTER.",
		reachesAgent: true,
		names:        nameSources{"1": memberNames},
		define: func(fs *flag.FlagSet) action {
			prune := fs.Bool("prune", false, "Remove the member from the list at once.")
			wan := fs.Bool("wan", false, "Remove the member from the WAN pool only.")
			enterpriseFlags(fs)
			return func(ctx context.Context, in *invocation) int {
				if len(in.args) != 1 {
					return in.misuse("A single node name must be specified to force leave.")
				}
				c, ok := in.connect(ctx)
				if !ok {
					return 1
				}
				defer c.Close()
				if err := c.ForceLeave(ctx, in.args[0], *prune, *wan); err != nil {
					return in.fail("Error force leaving: %s", err)
				}
				return 0
			}
		},
	}
}

package agent

import "lictor/command/cli"

var leaveCommand = &cli.Command{
	Name:         "leave",
	Summary:      "Make an agent leave the cluster and stop",
	About:        "Makes the agent leave the cluster gracefully and stop. The other members then list it as left, not as failed.",
	Reaches:      cli.AnAgent,
	ChangesAgent: true,
	Action: func(in *cli.Invocation) int {
		if err := in.Agent().Leave(in.Ctx); err != nil {
			return in.Fail("Error leaving: %s", err)
		}
		return in.Print("Graceful leave complete")
	},
}

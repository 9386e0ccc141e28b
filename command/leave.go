package command

import (
	"context"
	"flag"
)

func leaveCommand() *command {
	return &command{
		name:         "leave",
		synopsis:     "Make an agent leave the cluster and stop",
		example:      "leave",
		about:        "Makes the agent leave the cluster gracefully and stop. The other members then list it as left, not as failed.",
		reachesAgent: true,
		changesAgent: true,
		define: func(*flag.FlagSet) action {
			return askAgent(func(ctx context.Context, in *invocation, c agentClient) int {
				if err := c.Leave(ctx); err != nil {
					return in.fail("Error leaving: %s", err)
				}
				in.ui.Output("Graceful leave complete")
				return 0
			})
		},
	}
}

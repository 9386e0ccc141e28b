package command

import (
	"context"
	"flag"
	"fmt"
	"strings"
)

func joinCommand() *command {
	return &command{
		name:     "join",
		args:     "ADDRESS...",
		synopsis: "Make an agent join a cluster",
		example:  "join 10.0.0.1 10.0.0.2",
		about: "Tells a running agent to join the cluster of the agents at the given addresses. One address of the cluster is enough. " +
			"The exit status is 0 if at least one of the agents answered.",
		reachesAgent: true,
		changesAgent: true,
		define: func(fs *flag.FlagSet) action {
			wan := fs.Bool("wan", false, "Join the WAN pool: servers of other datacenters.")
			enterpriseFlags(fs)
			return func(ctx context.Context, in *invocation) int {
				if len(in.args) == 0 {
					return in.misuse("At least one address to join must be specified.")
				}
				c, ok := in.connect(ctx)
				if !ok {
					return 1
				}
				defer c.Close()
				joined := 0
				for _, addr := range in.args {
					if err := c.Join(ctx, addr, *wan); adviceIn(err) != nil {
						return in.fail("%s", err) // our own agent does not answer: other addresses would fail too
					} else if err != nil {
						why := strings.TrimPrefix(err.Error(), addr+": ")
						in.ui.Error(cleanText(fmt.Sprintf("Error joining address '%s': %s", addr, why)))
						continue
					}
					joined++
				}
				if joined == 0 {
					return in.fail("Failed to join any nodes.")
				}
				in.ui.Output(fmt.Sprintf("Successfully joined cluster by contacting %d nodes.", joined))
				return 0
			}
		},
	}
}

// enterpriseFlags registers flags of Consul Enterprise. They have no effect, but scripts give
// them. Help texts recognize them by the end of their usage.
func enterpriseFlags(fs *flag.FlagSet) {
	fs.String("namespace", "", "any `name`; accepted, without effect")
	fs.String("partition", "", "any `name`; accepted, without effect")
}

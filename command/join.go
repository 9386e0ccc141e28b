package command

import (
	"flag"
	"fmt"
	"strings"
)

var joinCommand = &command{
	name:     "join",
	args:     "ADDRESS...",
	synopsis: "Make an agent join a cluster",
	example:  "join 10.0.0.1 10.0.0.2",
	about: "Tells a running agent to join the cluster of the agents at the given addresses. One address of the cluster is enough. " +
		"The exit status is 0 if at least one of the agents answered.",
	reaches:      anAgent,
	changesAgent: true,
	takes:        atLeast(1, "At least one address to join must be specified."),
	define: func(fs *flag.FlagSet) action {
		wan := fs.Bool("wan", false, "Join the WAN pool: servers of other datacenters.")
		enterpriseFlags(fs)
		return func(in *invocation) int {
			c := in.agent()
			joined := 0
			for _, addr := range in.args {
				if err := c.Join(in.ctx, addr, *wan); adviceIn(err) != nil {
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
			return in.printf("Successfully joined cluster by contacting %d nodes.", joined)
		}
	},
}

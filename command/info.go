package command

import (
	"fmt"
	"maps"
	"slices"
)

var infoCommand = &command{
	name:     "info",
	synopsis: "Show the state of an agent",
	about:    "Prints figures about the running agent: its gossip pools, Raft, encryption, checks and runtime. The output contains no secrets.",
	reaches:  anAgent,
	run: func(in *invocation) int {
		stats, err := in.agent().Stats(in.ctx)
		if err != nil {
			return in.fail("Error querying agent: %s", err)
		}
		for _, group := range slices.Sorted(maps.Keys(stats)) {
			in.ui.Output(clean(group) + ":")
			for _, key := range slices.Sorted(maps.Keys(stats[group])) {
				in.ui.Output(fmt.Sprintf("\t%s = %s", clean(key), clean(stats[group][key])))
			}
		}
		return 0
	},
}

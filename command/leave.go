package command

var leaveCommand = &command{
	name:         "leave",
	synopsis:     "Make an agent leave the cluster and stop",
	about:        "Makes the agent leave the cluster gracefully and stop. The other members then list it as left, not as failed.",
	reaches:      anAgent,
	changesAgent: true,
	run: func(in *invocation) int {
		if err := in.agent().Leave(in.ctx); err != nil {
			return in.fail("Error leaving: %s", err)
		}
		return in.print("Graceful leave complete")
	},
}

package wire

// Names of Serf events. Consul uses the first two, too.
const (
	// EventPrefix comes before the name of a user event.
	EventPrefix = "consul:event:"
	// ElectedEvent tells all members who the leader is, after an election and after a restore. Its payload is the name of the leader.
	ElectedEvent = "consul:new-leader"
	// EvictedEvent tells all members which node is being evicted. Its payload is the name of the node.
	EvictedEvent = "lictor:evicted"
)

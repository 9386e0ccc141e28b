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

// EventFireRequest is the request of Internal.EventFire. Payload is an encoded UserEvent.
type EventFireRequest struct {
	Datacenter string
	Name       string
	Payload    []byte
	QueryOptions
}

// EventFireResponse is the reply of Internal.EventFire.
type EventFireResponse struct {
	QueryMeta
}

// UserEvent is the payload of a Serf event with the name "consul:event:<name>". The
// receiver sets LTime from the Serf event; it is not sent.
type UserEvent struct {
	ID            string
	Name          string `codec:"n"`
	Payload       []byte `codec:"p,omitempty"`
	NodeFilter    string `codec:"nf,omitempty"`
	ServiceFilter string `codec:"sf,omitempty"`
	TagFilter     string `codec:"tf,omitempty"`
	Version       int    `codec:"v"`
	LTime         uint64 `codec:"-"`
}

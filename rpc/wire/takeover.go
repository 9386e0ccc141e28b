package wire

// MeshDataRequest is the request of Takeover.Kept, which returns the service mesh data that Lictor has kept from Consul. Old agents
// of Lictor, up to commit 83c8b90, read this data only with this call, and not with Consul's methods.
type MeshDataRequest struct {
	Datacenter string
	// What is a kind of config entry, MeshDataIntentions or MeshDataCA. Name selects one config entry, and "" selects all.
	What, Name string
	QueryOptions
}

// Values of MeshDataRequest.What that are no kind of config entries.
const (
	MeshDataIntentions = "intentions"
	MeshDataCA         = "ca"
)

// FinishTakeoverRequest is the request of Takeover.Finish.
type FinishTakeoverRequest struct {
	Datacenter string
	WriteRequest
}

// These values say how the state of a server that was taken over compares with the state of the other servers. StateDiffers is
// followed by the number of objects that differ.
const (
	StateUnknown     = "comparing"
	StateNotCompared = "not compared" // no token may read everything, or the state is too large
	StateSame        = "same"
	StateDiffers     = "differs:"
)

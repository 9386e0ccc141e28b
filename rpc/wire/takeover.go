package wire

// MeshDataRequest is the request of Takeover.Kept: for config entries (What is their kind), "intentions" or "ca".
// Agents up to commit 83c8b90 know only this call for them, and not Consul's.
type MeshDataRequest struct {
	Datacenter string
	What, Name string // Name is that of one config entry; "" for all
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

// What a server that was taken over says of its state, compared with that of the others. The last one is followed by how many objects differ.
const (
	StateUnknown     = "comparing"
	StateNotCompared = "not compared" // no token may read everything, or the state is too large
	StateSame        = "same"
	StateDiffers     = "differs:"
)

package wire

// KeptRequest is the request of Takeover.Kept: for config entries (What is their kind), "intentions" or "ca".
// Agents up to commit 83c8b90 know only this call for them, and not Consul's.
type KeptRequest struct {
	Datacenter string
	What, Name string // Name is that of one config entry; "" for all
	QueryOptions
}

// Values of KeptRequest.What that are no kind of config entries.
const (
	KeptIntentions = "intentions"
	KeptCA         = "ca"
)

// RequestDatacenter returns the datacenter that must answer.
func (r *KeptRequest) RequestDatacenter() string { return r.Datacenter }

// FinishTakeoverRequest is the request of Takeover.Finish.
type FinishTakeoverRequest struct {
	Datacenter string
	WriteRequest
}

// RequestDatacenter returns the datacenter that must answer.
func (r *FinishTakeoverRequest) RequestDatacenter() string { return r.Datacenter }

// What a server that was taken over says of its state, compared with that of the others. The last one is followed by how many objects differ.
const (
	StateUnknown     = "comparing"
	StateNotCompared = "not compared" // no token may read everything, or the state is too large
	StateSame        = "same"
	StateDiffers     = "differs:"
)

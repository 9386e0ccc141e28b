package wire

// WriteMarkRequest is the request of Status.WriteMark.
type WriteMarkRequest struct{ Datacenter string }

// RequestDatacenter returns the datacenter that must answer.
func (r *WriteMarkRequest) RequestDatacenter() string { return r.Datacenter }

// WriteMark is the reply of Status.WriteMark. An agent needs it to give IDs to its writes (see rpc.WriteID).
type WriteMark struct {
	// TakesIDs is false if a server of the datacenter does not know write IDs.
	TakesIDs bool
	// Index is that of a committed log entry. So each write that begins later gets a higher index.
	Index uint64
}

// ErrWriteIDRefused means that a server has not run this copy of a write, because it cannot know whether another copy has run.
const ErrWriteIDRefused Error = "this server cannot know whether it has seen the ID of this write"

// ErrWriteMarkTooOld is the ErrWriteIDRefused of a server that would take an ID with a newer mark.
const ErrWriteMarkTooOld = ErrWriteIDRefused + ": its memory does not reach back far enough"
